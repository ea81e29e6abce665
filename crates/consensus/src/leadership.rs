//! This module tells the rest of the node who leads a group, and it notices when openraft has stopped.

use std::sync::Arc;

use onceward_core::cluster::MemberId;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use tokio::sync::watch;

use crate::{
    state::Raft,
    types::{Vote, member},
};

/// This says who leads a group, as far as this member knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Leadership {
    /// This is the last leader that this member heard of. After a partition it may be long out of date: see
    /// [`Group::heard_from_leader_within`](crate::Group::heard_from_leader_within).
    pub leader: Option<MemberId>,
    pub term: u64,
    /// This is true if this member leads and has applied the first entry of its term. Its state then covers everything
    /// that was acknowledged.
    pub am_leader: bool,
}

/// Takes note of the leader that has sent an append, and returns whether it is the newest one. openraft reports a new
/// leader only after two syncs, and calls through a node with a slow disk must not wait for those.
pub(crate) fn hear(leadership: &watch::Sender<Leadership>, vote: &Vote) -> bool {
    let heard =
        Leadership { leader: Some(member(vote.leader_id.voted_for)), term: vote.leader_id.term, am_leader: false };
    if *leadership.borrow() != heard {
        publish(leadership, heard);
    }
    *leadership.borrow() == heard
}

/// Publishes `now`, unless a later leader is known.
fn publish(leadership: &watch::Sender<Leadership>, now: Leadership) {
    leadership.send_if_modified(|last| {
        let leader = now.leader.or(last.leader.filter(|_| now.term == last.term));
        let now = Leadership { leader, ..now };
        now.term >= last.term && std::mem::replace(last, now) != now
    });
}

/// Keeps `leadership` up to date until openraft stops, which happens only on request or after a fatal error.
pub(crate) async fn follow(
    raft: Raft,
    mut applied_term: watch::Receiver<u64>,
    leadership: Arc<watch::Sender<Leadership>>,
    on_end: impl FnOnce(String),
) {
    let mut server = raft.server_metrics();
    loop {
        let now = {
            let server = server.borrow_watched();
            let term = server.vote.leader_id.term;
            // Only the leader writes entries of its term. Once it has applied one, it has applied all of earlier terms.
            let am_leader = server.state == ServerState::Leader && *applied_term.borrow_and_update() == term;
            Leadership { leader: server.current_leader.map(member), term, am_leader }
        };
        publish(&leadership, now);
        tokio::select! {
            changed = WatchReceiver::changed(&mut server) => if changed.is_err() { break },
            changed = applied_term.changed() => if changed.is_err() { break },
        }
    }
    leadership.send_modify(|last| last.am_leader = false);
    on_end(end_of(&raft));
}

/// Returns the reason that openraft gives for having stopped.
pub(crate) fn end_of(raft: &Raft) -> String {
    match &raft.metrics().borrow_watched().running_state {
        Ok(()) => "its task ended without a word".to_owned(),
        Err(fatal) => fatal.to_string(),
    }
}
