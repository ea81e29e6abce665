//! Says whether a replica has caught up since it was opened.

use std::sync::OnceLock;

use onceward_consensus::{Group, GroupStatus};

/// How far a replica must have applied its log before it is ready: all that may have been committed when it was opened.
pub(crate) struct CatchUpTarget {
    /// The end of its own log at the start.
    log_index: u64,
    /// The committed index that it first heard of. It is greater than the own log's if the replica was away.
    committed_index: OnceLock<u64>,
}

impl CatchUpTarget {
    pub(crate) fn new(group: &Group) -> CatchUpTarget {
        CatchUpTarget { log_index: group.last_log_index().unwrap_or(0), committed_index: OnceLock::new() }
    }

    /// Returns whether the replica is of use: it had data when the node started, or has caught up since then. A new
    /// disk has nothing at first.
    pub(crate) fn is_informed(&self, status: &GroupStatus) -> bool {
        self.log_index > 0 || self.is_reached(status)
    }

    pub(crate) fn is_reached(&self, status: &GroupStatus) -> bool {
        let Some(told) = status.committed_index else { return false };
        let committed = *self.committed_index.get_or_init(|| told);
        // A new leader may have cut off entries that were never committed.
        let log_index = self.log_index.min(status.last_log_index.unwrap_or(0));
        status.applied_index.unwrap_or(0) >= committed.max(log_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_was_away_is_caught_up_once_it_applied_what_was_committed_when_it_first_heard_of_it() {
        let target = CatchUpTarget { log_index: 7, committed_index: OnceLock::new() };
        let is_reached = |committed_index, applied_index| {
            let last_log_index = Some(applied_index);
            let applied_index = Some(applied_index);
            target.is_reached(&GroupStatus { last_log_index, committed_index, applied_index, ..GroupStatus::default() })
        };
        assert!(!is_reached(None, 7), "nobody said yet how much there is");
        assert!(!is_reached(Some(1_000), 7));
        assert!(!is_reached(Some(2_000), 999) && is_reached(Some(2_000), 1_000), "what came since doesn't count");
    }
}
