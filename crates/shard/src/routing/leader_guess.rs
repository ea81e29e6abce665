//! Tracks the probable leader of a shard on a node that has no replica of it, and so learns only from responses.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use arc_swap::ArcSwap;
use onceward_core::cluster::NodeId;

/// The node that is believed to lead a shard. Only a response or a failure of that node, or a hint from this node's own
/// replica, replaces it. So a delayed response from a previous leader can't undo newer knowledge.
#[derive(Default)]
pub(super) struct LeaderGuess {
    leader: ArcSwap<Option<NodeId>>,
    /// A round-robin counter that selects the voter to try while no leader is known.
    round_robin: AtomicUsize,
}

impl LeaderGuess {
    pub(super) fn leader(&self) -> Option<NodeId> {
        **self.leader.load()
    }

    pub(super) fn next_voter(&self, voters: &[NodeId], attempt: u32) -> Option<NodeId> {
        voters.get(self.round_robin.load(Relaxed).wrapping_add(attempt as usize) % voters.len().max(1)).copied()
    }

    pub(super) fn record_served_by(&self, node: NodeId) {
        if self.leader().is_none() {
            self.leader.store(Arc::new(Some(node)));
        }
    }

    /// Records that `node` has failed to respond, so that the next call tries another voter.
    pub(super) fn record_failure(&self, node: NodeId) {
        if self.leader() == Some(node) {
            self.leader.store(Arc::new(None));
        }
        self.round_robin.fetch_add(1, Relaxed);
    }

    /// Adopts the leader that a replica has named in its refusal, unless another node than that replica is believed to
    /// lead. `asked` is the refusing node, or `None` for this node's own replica, which is always trusted.
    pub(super) fn apply_hint(&self, asked: Option<NodeId>, hint: Option<NodeId>) {
        if asked.zip(self.leader()).is_none_or(|(asked, known)| asked == known) {
            self.leader.store(Arc::new(hint));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    #[test]
    fn responses_from_other_nodes_do_not_replace_the_believed_leader() {
        let [previous, leader, next] = VOTERS;
        let guess = LeaderGuess::default();
        guess.record_served_by(leader);
        guess.record_failure(previous);
        guess.apply_hint(Some(previous), None);
        guess.apply_hint(Some(previous), Some(next));
        guess.record_served_by(previous);
        assert_eq!(guess.leader(), Some(leader));
        guess.apply_hint(Some(leader), Some(next));
        assert_eq!(guess.leader(), Some(next));
        guess.record_failure(next);
        assert_eq!(guess.leader(), None);
    }

    #[test]
    fn unresponsive_voters_are_tried_round_robin() {
        let guess = LeaderGuess::default();
        for voter in VOTERS {
            assert_eq!(guess.next_voter(&VOTERS, 0), Some(voter));
            guess.record_failure(voter);
        }
        assert_eq!(guess.next_voter(&[], 1), None);
    }
}
