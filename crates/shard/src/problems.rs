//! Problems that a node's background tasks have detected and that need an operator. The status and the metrics show
//! them.

use std::{collections::BTreeMap, fmt, time::Duration};

use onceward_core::{cluster::NodeId, limits::bounds::DATE_MS_MAX};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a stall is shown after it was last recorded.
const STALL_TTL: Duration = Duration::from_secs(3);

/// The reasons why a replica move, a replacement or a healing is blocked, keyed by the node that is waiting. The leader
/// of the system shard records them.
#[derive(Debug, Default)]
pub(crate) struct StallReasons(Mutex<BTreeMap<NodeId, (String, Instant)>>);

impl StallReasons {
    pub(crate) fn record(&self, node: NodeId, sentence: String) {
        self.0.lock().insert(node, (sentence, Instant::now()));
    }

    pub(crate) fn current(&self) -> Vec<String> {
        let mut stalls = self.0.lock();
        stalls.retain(|_, (_, at)| at.elapsed() < STALL_TTL);
        stalls.values().map(|(sentence, _)| sentence.clone()).collect()
    }
}

/// The last scheduled backup that has failed on this node, or whose retention has.
#[derive(Debug, Clone)]
pub(crate) struct FailedBackup {
    pub notice: String,
    /// When the last successful backup had begun, as of this failure. A later successful backup makes the failure
    /// obsolete.
    pub last_good_ms: Option<u64>,
}

/// A mismatch between a shard's calendar date, which quotas use, and the nodes' wall clocks, which that date doesn't
/// follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WrongDate {
    pub date_ms: u64,
    pub wall_ms: u64,
}

impl fmt::Display for WrongDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [date, clocks] = [self.date_ms, self.wall_ms].map(|ms| {
            let at = jiff::Timestamp::from_millisecond(ms.min(DATE_MS_MAX) as i64).expect("it is before the year 9000");
            at.strftime("%Y-%m-%d %H:%M UTC")
        });
        write!(
            f,
            "Quotas have the date {date}, and most clocks say {clocks}. Set the clocks right, or if they are, run `onceward set-date` \
             with today's date."
        )
    }
}
