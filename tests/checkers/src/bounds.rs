//! The limits and tolerances that the checkers use.

use crate::history::{Algorithm, Meter, MeterKind, PolicyLimit};

/// ρ: how much faster or slower than real time a node's monotonic clock may run, in percent.
pub const DRIFT_PERCENT: u64 = 1;

/// How long an admitted request_id is remembered and gets the same answer.
pub(crate) const REQUEST_ID_US: u64 = 60_000_000;

/// How long a leader may answer checks from memory after its last contact with a majority: one second, plus the drift
/// of two clocks.
pub(crate) const LEASE_MAX_US: u64 = 100 * (100 + DRIFT_PERCENT) * (100 + DRIFT_PERCENT);

/// A token bucket's advance, which a leader may admit before logging it, is the burst divided by `ADVANCE_DIVISOR`. It
/// is capped at the tokens that refill in `ADVANCE_REFILL_US`.
const ADVANCE_DIVISOR: u64 = 8;
const ADVANCE_REFILL_US: u64 = 15_000_000;
/// The smallest burst for which a bucket has an advance.
const ADVANCE_BURST_MIN: u64 = 5;
/// The number of leader crashes that a bucket can pay an advance for. After that many, the shard stops answering from
/// memory until those advances have refilled.
const CRASHES_MAX: u64 = 4;

/// A sliding window counts in this many parts, so it may remember a cost for one part longer than its length.
pub(crate) const SUB_WINDOWS: u64 = 16;

/// The longest retry delay that a degraded denial may report.
pub(crate) const DEGRADED_WAIT_MS_MAX: u64 = 1_000;

/// Times are compared with this much tolerance, because the clocks of a simulation move in steps.
pub(crate) const STEP_US: u64 = 5_000;

/// The least time that a node waits before it repeats a command whose outcome it doesn't know.
pub(crate) const RESEND_BACKOFF_US: u64 = 20_000;

/// The number of attempts after which a delivery is exhausted. The retry schedule of the test runs has six delays.
pub(crate) const DELIVERY_ATTEMPTS: u64 = 7;

/// All slots must be free this long after the final reads have begun. The leases of the runs last for at most three
/// seconds.
pub const SLOTS_FREE_MAX_US: u64 = 20_000_000;

/// After healing, every shard must serve through every node within this time.
pub const HEALING_MAX_US: u64 = 5_000_000;
/// How long a run waits for the cluster to serve again after healing. A cluster that takes longer counts as not
/// recovered, rather than as slow.
pub const NEVER_HEALED_US: u64 = 60_000_000;
/// How long after the start of a fault a healthy majority must be serving requests.
pub const SERVING_FROM_US: u64 = 10_000_000;
/// The time from the loss of a leader to the first success: the limit for each, and for the median of all.
pub const LEADER_LOSS_MAX_US: u64 = 2_500_000;
pub const LEADER_LOSS_MEDIAN_MAX_US: u64 = 1_500_000;

/// The shortest real time in which `us` pass on a shard's clock. That clock may run slow, but it runs fast only by the
/// drift.
pub(crate) fn min_real_time_us(us: u64) -> u64 {
    us - us.saturating_mul(DRIFT_PERCENT).div_ceil(100 + DRIFT_PERCENT)
}

/// The least time that passes on a node's monotonic clock in `us` of real time.
pub(crate) fn min_clock_time_us(us: u64) -> u64 {
    us - us.saturating_mul(DRIFT_PERCENT).div_ceil(100)
}

/// Returns the most tokens that a bucket can lose without any client taking them: one advance for each recent leader
/// crash, and one for the holds in a leader's memory. Returns `None` if no bound is guaranteed.
pub(crate) fn max_lost_tokens(terms: &PolicyLimit) -> Option<u64> {
    if !terms.escrow {
        return Some(0);
    }
    // A window forgets its debits slowly.
    if terms.algorithm == Algorithm::SlidingWindow {
        return None;
    }
    Some((CRASHES_MAX + 1) * advance(terms.burst, terms.amount, terms.window_us))
}

/// Like [`max_lost_tokens`], but for a meter. A key whose plan changes may pay the advance of each of its plans.
pub(crate) fn max_lost_meter_tokens(meter: &Meter) -> u64 {
    let advances = meter.plans.values().chain([&meter.default]).map(|plan| match meter.kind {
        _ if !meter.escrow => 0,
        MeterKind::Bucket => advance(plan.limit, plan.per_minute, 60_000_000),
        MeterKind::Window { window_us } => advance(plan.limit, plan.limit, window_us).min(plan.limit / SUB_WINDOWS),
        MeterKind::Month | MeterKind::Slots => 0,
    });
    (CRASHES_MAX + 1) * advances.sum::<u64>()
}

fn advance(burst: u64, amount: u64, window_us: u64) -> u64 {
    let part = (burst / ADVANCE_DIVISOR).max((burst >= ADVANCE_BURST_MIN).into());
    part.min(amount.saturating_mul(ADVANCE_REFILL_US) / window_us.max(1))
}
