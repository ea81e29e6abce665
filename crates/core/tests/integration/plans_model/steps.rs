//! The random operations on a key. A step with an `Index` picks one of the costs admitted so far.

use onceward_core::limits::PeriodUnit;
use proptest::{
    option::weighted,
    prelude::*,
    sample::{Index, select},
};

use super::calendar::LocalTime;
use crate::kit::{ahead::SECOND, plans::HOUR_US, webhooks::DAY_US};

pub type Plan = Option<&'static str>;

pub const UNITS: [PeriodUnit; 3] = [PeriodUnit::Day, PeriodUnit::Week, PeriodUnit::Month];
pub const PLANS: [&str; 2] = ["pro", "max"];

#[derive(Debug, Clone)]
pub enum Step {
    Wait(u64),
    /// Time passes until the last instant at which a lease is certain to be live.
    WaitForEnd(Index),
    /// A check. If `is_held`, it is part of a check over several shards.
    Check {
        cost: u64,
        plan: Plan,
        lease_us: Option<u64>,
        is_held: bool,
    },
    Repeat(Index),
    EndHold {
        which: Index,
        spent: bool,
    },
    Extend {
        which: Index,
        lease_us: u64,
    },
    Settle {
        which: Index,
        cost: Option<u64>,
    },
    Refund(Index),
    Reset,
    Assign(Plan),
    Anchor(LocalTime),
    /// Sets the limit of the default or of a plan. `None` deletes the plan.
    Edit {
        plan: Plan,
        limit: Option<usize>,
    },
    /// Changes a quota's period unit, its time zone, or both.
    Reschedule(Option<PeriodUnit>, Option<usize>),
    /// A token bucket becomes a sliding window, or the other way round.
    ChangeAlgorithm,
    /// The wall clocks jump by this many milliseconds.
    Jump(i64),
    /// The wall clocks are years ahead or behind for a moment.
    Leap {
        is_ahead: bool,
    },
    /// An operator sets the date by the wall clocks.
    OrderDate,
    /// The key is exempted, or denied by an override, for the duration of one check.
    Interlude {
        is_exempt: bool,
    },
    /// The key gets an override with one of the limits, or loses it.
    Override(Option<usize>),
    /// The wall clocks jump to the last ms of the period, or to the first of the next.
    JumpToEnd {
        is_over: bool,
    },
    Expire,
    Reopen,
    HandOver,
}

pub fn steps() -> impl Strategy<Value = Vec<Step>> {
    let which = any::<Index>;
    let plan = |chance| weighted(chance, select(&PLANS[..]));
    let lease_us = || select(vec![100_000, 3 * SECOND, 60 * SECOND, 60 * SECOND, DAY_US]);
    let cost = prop_oneof![4 => 1_u64..4, 2 => 1_u64..12, 1 => 1_u64..45];
    let wait_us = prop_oneof![8 => 0..2 * SECOND, 3 => 0..70 * SECOND, 1 => 0..2 * HOUR_US, 1 => 0..3 * DAY_US];
    let anchors = vec![LocalTime(2025, 9, 31, 0), LocalTime(2024, 1, 29, 9_000), LocalTime(2026, 4, 30, 86_399)];
    let check = (cost, plan(0.3), weighted(0.7, lease_us()), prop::bool::weighted(0.25));
    let step = prop_oneof![
        8 => wait_us.prop_map(Step::Wait),
        1 => which().prop_map(Step::WaitForEnd),
        20 => check.prop_map(|(cost, plan, lease_us, is_held)| Step::Check { cost, plan, lease_us, is_held }),
        2 => which().prop_map(Step::Repeat),
        5 => (which(), any::<bool>()).prop_map(|(which, spent)| Step::EndHold { which, spent }),
        3 => (which(), lease_us()).prop_map(|(which, lease_us)| Step::Extend { which, lease_us }),
        10 => (which(), weighted(0.9, prop_oneof![0_u64..3, 0_u64..30]))
            .prop_map(|(which, cost)| Step::Settle { which, cost }),
        2 => which().prop_map(Step::Refund),
        1 => Just(Step::Reset),
        3 => plan(0.7).prop_map(Step::Assign),
        1 => select(anchors).prop_map(Step::Anchor),
        2 => (plan(0.8), weighted(0.6, 0_usize..4)).prop_map(|(plan, limit)| Step::Edit { plan, limit }),
        2 => (weighted(0.6, select(&UNITS[..])), weighted(0.6, 0_usize..3)).prop_map(|(unit, zone)| Step::Reschedule(unit, zone)),
        1 => (-86_400_000_i64..70 * 86_400_000).prop_map(Step::Jump),
        1 => (-86_400_000_i64..0).prop_map(Step::Jump),
        2 => any::<bool>().prop_map(|is_over| Step::JumpToEnd { is_over }),
        1 => any::<bool>().prop_map(|is_ahead| Step::Leap { is_ahead }),
        1 => Just(Step::OrderDate),
        1 => Just(Step::ChangeAlgorithm),
        1 => any::<bool>().prop_map(|is_exempt| Step::Interlude { is_exempt }),
        1 => weighted(0.4, 0_usize..4).prop_map(Step::Override),
        4 => Just(Step::Expire),
        1 => Just(Step::Reopen),
        1 => Just(Step::HandOver),
    ];
    prop::collection::vec(step, 1..80)
}
