//! Decides whether a replica has caught up with its shard since it was opened, which the node's readiness depends on.

use std::sync::OnceLock;

use onceward_consensus::{Group, GroupStatus};

/// The log position that a replica must apply before it counts as ready. It covers everything that may have been
/// committed when the replica was opened.
pub(crate) struct CatchUpTarget {
    /// The index of the last entry in the replica's own log when it was opened.
    log_index: u64,
    /// The first commit index that a leader has reported since. It is beyond the replica's own log if entries were
    /// committed while the node was down.
    committed_index: OnceLock<u64>,
}

impl CatchUpTarget {
    pub(crate) fn new(group: &Group) -> CatchUpTarget {
        CatchUpTarget { log_index: group.last_log_index().unwrap_or(0), committed_index: OnceLock::new() }
    }

    /// Returns whether the replica has data worth reading, even if it is stale. That is false only for a replica that
    /// started empty and hasn't caught up yet.
    pub(crate) fn has_usable_data(&self, status: &GroupStatus) -> bool {
        self.log_index > 0 || self.is_reached(status)
    }

    pub(crate) fn is_reached(&self, status: &GroupStatus) -> bool {
        let Some(reported) = status.committed_index else { return false };
        let committed = *self.committed_index.get_or_init(|| reported);
        // The log may be shorter than at the start, because a new leader can truncate uncommitted entries.
        let log_index = self.log_index.min(status.last_log_index.unwrap_or(0));
        status.applied_index.unwrap_or(0) >= committed.max(log_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_replica_is_caught_up_once_it_applies_the_first_commit_index_it_learns() {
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
