//! The initial wall-clock times of a run. They are chosen so that a month ends while the nemeses act, and in runs with
//! quotas one clock is a month ahead from the start. If all clocks jumped there later instead, a restart of all nodes
//! would take the jump for elapsed time.

use std::time::Duration;

use onceward_checkers::{
    history::{Effect, History, Nemesis},
    periods_seen,
};
use onceward_core::cluster::NodeId;
use onceward_partition::month_end::{AHEAD_MS, jump_ms};
use onceward_tests::rng::SeededRng;

/// The nemesis name under which the history records the clock that is ahead.
pub const MONTH_END: &str = "month-end";
/// A time in the month that ends during the run. Any time after 1970 would do.
const SOME_TIME_MS: u64 = 1_900_000_000_000;
/// The range of the time from the start of the run to the end of the month.
const LEFT_MS: (u64, u64) = (5_000, 13_000);

#[derive(Debug, Clone, Copy)]
pub struct Calendar {
    start_ms: i64,
    ahead: Option<NodeId>,
}

impl Calendar {
    pub fn new(seed: u64, nodes: u16, has_quotas: bool) -> Calendar {
        let mut rng = SeededRng::new(seed, MONTH_END);
        let left = Duration::from_millis(rng.between(LEFT_MS.0, LEFT_MS.1));
        let ahead = NodeId(u16::try_from(rng.between(1, nodes.into())).expect("it is one of the nodes"));
        let start_ms = SOME_TIME_MS.cast_signed() + jump_ms(SOME_TIME_MS, left);
        Calendar { start_ms, ahead: has_quotas.then_some(ahead) }
    }

    pub fn wall_start_ms(self, node: NodeId) -> i64 {
        self.start_ms + if self.ahead == Some(node) { AHEAD_MS } else { 0 }
    }

    /// Describes the clock that was ahead in a run. It had an effect if quotas have begun a new period.
    pub fn nemesis(self, history: &History) -> Option<Nemesis> {
        let count = periods_seen(history).saturating_sub(1) as u64;
        Some(Nemesis {
            from_us: 0,
            until_us: history.operations.last()?.returned_us,
            name: MONTH_END.to_owned(),
            target: format!("node {} is a month ahead", self.ahead?),
            effects: vec![Effect { name: "periods_begun".to_owned(), count }],
        })
    }
}
