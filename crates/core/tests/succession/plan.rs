//! The parameters of one schedule: how often each kind of event happens. Most schedules leave several kinds out, so
//! that the others reach deeper states.

use onceward_core::limits::bounds::{CACHED_BUCKETS_MAX, LEADER_LEASE_US, PREVIOUS_LEADER_US};

use crate::{dice::SeededRng, plans::PlanMode};

pub const SECOND_US: u64 = 1_000_000;

/// The parameters of a schedule. A frequency of `n` means one in `n` chances, and 0 means never.
#[derive(Debug, Clone, Copy)]
pub struct ScheduleParams {
    /// The longest time that an entry is in flight. It is set only in a schedule without faults, whose denials and
    /// peeks are checked too.
    pub calm_flight_us: Option<u64>,
    pub tick_us: u64,
    /// Whether all ticks are equally long, so that many events happen exactly at a deadline.
    pub is_regular: bool,
    /// Whether the leaders' clocks run up to 1 % slower than true time.
    pub has_drift: bool,
    /// The length of a leader's lease. Without drift, it may use up the whole margin that a successor leaves.
    pub lease_us: u64,
    pub begins_at_format2: bool,
    /// Whether callers mostly call previous leaders, so that debits are used up and little is logged.
    pub is_sneaky: bool,
    /// Whether changes may give a policy another algorithm or window length.
    pub reshapes: bool,
    pub holds_in_log: bool,
    pub room: usize,
    pub crashes: u64,
    pub stalls: u64,
    pub losses: u64,
    pub hand_overs: u64,
    pub changes: u64,
    pub gifts: u64,
    pub expiries: u64,
    pub cache_misses: u64,
    pub idleness: u64,
    /// The frequency of runs of more crashes than a shard remembers. `change_storms` is the same for policy changes.
    pub crash_storms: u64,
    pub change_storms: u64,
    pub plans: PlanMode,
    pub switches: u64,
    /// The frequency of checks that reserve their costs, which are settled later.
    pub leases: u64,
}

impl ScheduleParams {
    pub fn draw(plans: PlanMode, dice: &mut SeededRng) -> ScheduleParams {
        let (has_drift, reshapes) = (dice.one_in(4), dice.one_in(2));
        let plan = ScheduleParams {
            calm_flight_us: None,
            tick_us: dice.pick(&[20_000, 100_000, 250_000, 250_000, 500_000]),
            is_regular: dice.one_in(2),
            has_drift,
            lease_us: if has_drift { LEADER_LEASE_US } else { PREVIOUS_LEADER_US },
            begins_at_format2: dice.one_in(4),
            is_sneaky: dice.one_in(4),
            reshapes,
            holds_in_log: dice.one_in(3),
            room: dice.pick(&[1, 2, 3, CACHED_BUCKETS_MAX, CACHED_BUCKETS_MAX, CACHED_BUCKETS_MAX]),
            crashes: dice.pick(&[8, 20, 40, 100]),
            stalls: dice.pick(&[0, 15, 60]),
            losses: dice.pick(&[0, 4, 20]),
            hand_overs: dice.pick(&[0, 25, 100]),
            changes: dice.pick(&[0, 6, 15, 50]),
            gifts: dice.pick(&[0, 6, 40]),
            expiries: dice.pick(&[0, 3, 15]),
            cache_misses: dice.pick(&[0, 3, 10]),
            idleness: dice.pick(&[0, 2, 3]),
            crash_storms: if dice.one_in(30) { 200 } else { 0 },
            change_storms: if !reshapes && dice.one_in(4) { 80 } else { 0 },
            plans,
            switches: 0,
            leases: 0,
        };
        let plan = if dice.one_in(5) { plan.calm(dice) } else { plan };
        if plans == PlanMode::None { plan } else { plan.with_plans(dice) }
    }

    fn with_plans(self, dice: &mut SeededRng) -> ScheduleParams {
        let plan = ScheduleParams { begins_at_format2: false, leases: dice.pick(&[0, 3, 10]), ..self };
        match self.plans {
            PlanMode::Switching => ScheduleParams { calm_flight_us: None, switches: dice.pick(&[1, 3, 10]), ..plan },
            // The checker's lower bound doesn't track a debt through policy changes, resets and refunds.
            _ if plan.is_calm() && plan.leases > 0 => ScheduleParams { changes: 0, gifts: 0, ..plan },
            _ => plan,
        }
    }

    fn calm(self, dice: &mut SeededRng) -> ScheduleParams {
        // A bucket that is nearly full at a policy change loses much compared with a full one. So the checker can
        // follow changes only if entries take no time, and no hold in the log keeps a bucket from being full.
        let is_exact = self.changes > 0 && dice.one_in(2);
        ScheduleParams {
            calm_flight_us: Some(if is_exact { 0 } else { dice.pick(&[0, self.tick_us]) }),
            changes: if is_exact { self.changes } else { 0 },
            holds_in_log: self.holds_in_log && !is_exact,
            has_drift: false,
            begins_at_format2: false,
            is_sneaky: false,
            reshapes: true,
            crashes: 0,
            stalls: 0,
            losses: 0,
            crash_storms: 0,
            change_storms: 0,
            ..self
        }
    }

    pub fn is_calm(&self) -> bool {
        self.calm_flight_us.is_some()
    }
}
