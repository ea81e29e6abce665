//! Where a node without a replica of a shard looks for its leader.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use arc_swap::ArcSwap;
use onceward_core::cluster::NodeId;

/// Answers arrive in any order, so one that is late over a bad link must not undo what was learned since.
#[derive(Default)]
pub(super) struct LeaderGuess {
    leader: ArcSwap<Option<NodeId>>,
    /// The voter to ask first while the leader isn't known.
    turn: AtomicUsize,
}

impl LeaderGuess {
    pub(super) fn leader(&self) -> Option<NodeId> {
        **self.leader.load()
    }

    pub(super) fn in_turn(&self, voters: &[NodeId], attempt: u32) -> Option<NodeId> {
        voters.get(self.turn.load(Relaxed).wrapping_add(attempt as usize) % voters.len().max(1)).copied()
    }

    pub(super) fn served_by(&self, node: NodeId) {
        if self.leader().is_none() {
            self.leader.store(Arc::new(Some(node)));
        }
    }

    /// The node didn't answer, so the next call goes to another one.
    pub(super) fn doubt(&self, node: NodeId) {
        if self.leader() == Some(node) {
            self.leader.store(Arc::new(None));
        }
        self.turn.fetch_add(1, Relaxed);
    }

    /// A replica doesn't lead, and says who does. `asked` is `None` if it is on this node.
    pub(super) fn take_hint(&self, asked: Option<NodeId>, hint: Option<NodeId>) {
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
    fn only_news_of_the_leader_itself_replaces_it() {
        let [former, leader, next] = VOTERS;
        let guess = LeaderGuess::default();
        guess.served_by(leader);
        guess.doubt(former);
        guess.take_hint(Some(former), None);
        guess.take_hint(Some(former), Some(next));
        guess.served_by(former);
        assert_eq!(guess.leader(), Some(leader));
        guess.take_hint(Some(leader), Some(next));
        assert_eq!(guess.leader(), Some(next));
        guess.doubt(next);
        assert_eq!(guess.leader(), None);
    }

    #[test]
    fn silent_voters_are_asked_in_turn() {
        let guess = LeaderGuess::default();
        for voter in VOTERS {
            assert_eq!(guess.in_turn(&VOTERS, 0), Some(voter));
            guess.doubt(voter);
        }
        assert_eq!(guess.in_turn(&[], 1), None);
    }
}
