//! Publishes the current leader of a group to the rest of the node, and detects when openraft has stopped.

use std::sync::Arc;

use onceward_core::cluster::MemberId;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio::sync::watch;

use crate::{
    state::Raft,
    types::{Vote, member_id},
};

/// The leader of a group, as far as this member knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The last leader that this member heard of. After a partition it may be long out of date: see
    /// [`Group::heard_from_leader_within`](crate::Group::heard_from_leader_within).
    pub leader: Option<MemberId>,
    pub term: u64,
    /// Whether this member leads and has applied the first entry of its term. Its state then includes every
    /// acknowledged write.
    pub am_leader: bool,
}

/// Publishes the sender of an append as the leader, and returns whether it is the newest known leader. openraft reports
/// a new leader only after two disk syncs, and requests through a node with a slow disk must not wait for those.
pub(crate) fn observe_leader(leadership: &watch::Sender<Leadership>, vote: &Vote) -> bool {
    let heard =
        Leadership { leader: Some(member_id(vote.leader_id.voted_for)), term: vote.leader_id.term, am_leader: false };
    if *leadership.borrow() != heard {
        publish_unless_stale(leadership, heard);
    }
    *leadership.borrow() == heard
}

/// Publishes `now`, unless a later term is already known.
fn publish_unless_stale(leadership: &watch::Sender<Leadership>, now: Leadership) {
    leadership.send_if_modified(|last| {
        let leader = now.leader.or(last.leader.filter(|_| now.term == last.term));
        let now = Leadership { leader, ..now };
        now.term >= last.term && std::mem::replace(last, now) != now
    });
}

/// Keeps `leadership` up to date until openraft stops, which happens only on request or after a fatal error.
pub(crate) async fn track_leadership(
    raft: Raft,
    mut applied_term: watch::Receiver<u64>,
    leadership: Arc<watch::Sender<Leadership>>,
    on_stop: impl FnOnce(String),
) {
    let mut server = raft.server_metrics();
    loop {
        let now = {
            let server = server.borrow_watched();
            let term = server.vote.leader_id.term;
            // Only the leader writes entries of its term. Once it has applied one, it has applied all entries of
            // earlier terms.
            let am_leader = server.state == ServerState::Leader && *applied_term.borrow_and_update() == term;
            Leadership { leader: server.current_leader.map(member_id), term, am_leader }
        };
        publish_unless_stale(&leadership, now);
        tokio::select! {
            changed = WatchReceiver::changed(&mut server) => if changed.is_err() { break },
            changed = applied_term.changed() => if changed.is_err() { break },
        }
    }
    leadership.send_modify(|last| last.am_leader = false);
    on_stop(stop_reason(&raft));
}

/// Returns the reason that openraft gives for having stopped.
pub(crate) fn stop_reason(raft: &Raft) -> String {
    match &raft.metrics().borrow_watched().running_state {
        Ok(()) => "its task ended without a word".to_owned(),
        Err(fatal) => fatal.to_string(),
    }
}
