//! Changes a group's membership, and transfers its leadership.

use std::{collections::BTreeSet, time::Duration};

use onceward_core::cluster::{MemberId, NodeId};
use openraft::{
    ChangeMembers, EmptyNode, Instant as _, RaftMetrics, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use openraft_rt_tokio::TokioInstant;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    campaigns::CampaignDelay,
    error::ConsensusError,
    leadership::Leadership,
    state::Raft,
    types::{RaftTypes, member_id},
};

/// A member counts as caught up if it is at most this many entries behind, which it gets within a round trip or two.
/// Only then may it become a voter or take over leadership.
const CAUGHT_UP_ENTRIES: u64 = 64;
/// A replacement times out if the new member makes no progress for this long. It can be retried.
const CATCH_UP_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a replica's move waits for the beginning of the log to be purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A handover times out after this time. It takes one election, which is a few milliseconds on a quiet node.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the voters and the learners of the effective membership, and whether a membership change is under way.
pub(crate) fn voters_and_learners(metrics: &RaftMetrics<RaftTypes>) -> (BTreeSet<MemberId>, BTreeSet<MemberId>, bool) {
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<MemberId> = membership.voter_ids().map(member_id).collect();
    let learners = membership.non_write_voter_ids().map(member_id).collect();
    (voters, learners, membership.get_joint_config().len() > 1)
}

/// Adds `new` as a learner, unless it is already a member.
pub(crate) async fn add_learner(raft: &Raft, new: MemberId) -> Result<(), ConsensusError> {
    let (voters, learners, _) = voters_and_learners(&raft.metrics().borrow_watched());
    if voters.contains(&new) || learners.contains(&new) {
        return Ok(());
    }
    raft.add_learner(new.to_u64(), EmptyNode {}, false).await.map(drop).map_err(membership_error)
}

/// Replaces `old` with `new` and removes `old` from the group. If `old` was a voter, `new` becomes a voter after it has
/// caught up. A second call finishes an interrupted replacement and otherwise changes nothing.
pub(crate) async fn replace_member(raft: &Raft, old: MemberId, new: MemberId) -> Result<(), ConsensusError> {
    let (voters, learners, joint) = voters_and_learners(&raft.metrics().borrow_watched());
    let has_old = voters.contains(&old) || learners.contains(&old);
    if !has_old && !joint && (voters.contains(&new) || learners.contains(&new)) {
        return Ok(());
    }
    add_learner(raft, new).await?;
    let change = if voters.contains(&old) {
        wait_until_caught_up(raft, new).await?;
        let (voters, _, _) = voters_and_learners(&raft.metrics().borrow_watched());
        let wanted = voters.into_iter().filter(|voter| *voter != old).chain([new]);
        ChangeMembers::ReplaceAllVoters(wanted.map(MemberId::to_u64).collect())
    } else if learners.contains(&old) {
        ChangeMembers::RemoveNodes([old.to_u64()].into())
    } else {
        return Ok(());
    };
    raft.change_membership(change, false).await.map(drop).map_err(membership_error)
}

/// Changes the membership toward `voters` and `learners`, as far as it can without waiting for a replica, and returns
/// whether that membership is committed. The voters change only when the new ones have caught up, and a majority of
/// `voters` has responded within `lease`. Fails unless this member leads in `term`.
pub(crate) async fn reconcile_members(
    raft: &Raft,
    term: u64,
    (voters, learners): (&BTreeSet<MemberId>, &BTreeSet<MemberId>),
    lease: Duration,
) -> Result<bool, ConsensusError> {
    let present = || {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.state == ServerState::Leader && metrics.current_term == term {
            true => Ok((
                voters_and_learners(&metrics),
                caught_up_followers(&metrics, TokioInstant::now() - lease),
                member_id(metrics.id),
            )),
            false => Err(ConsensusError::NotLeader { hint: metrics.current_leader.map(member_id) }),
        }
    };
    for new in voters.iter().chain(learners) {
        let ((voting, learning, _), ..) = present()?;
        if !voting.contains(new) && !learning.contains(new) {
            purge_first_entries(raft).await;
            present()?;
        }
        add_learner(raft, *new).await?;
    }
    let ((voting, _, joint), caught_up, me) = present()?;
    if voting != *voters || joint {
        let is_caught_up = |voter: &&MemberId| **voter == me || caught_up.iter().any(|(_, _, other)| other == *voter);
        if !voters.difference(&voting).all(|new| is_caught_up(&new))
            || voters.iter().filter(is_caught_up).count() <= voters.len() / 2
        {
            return Ok(false);
        }
        let change = ChangeMembers::ReplaceAllVoters(voters.iter().map(|voter| voter.to_u64()).collect());
        raft.change_membership(change, true).await.map_err(membership_error)?;
    }
    let ((voting, learning, joint), ..) = present()?;
    let unwanted: BTreeSet<u64> =
        learning.difference(learners).filter(|it| !voters.contains(it)).map(|it| it.to_u64()).collect();
    if !unwanted.is_empty() {
        raft.change_membership(ChangeMembers::RemoveNodes(unwanted), false).await.map_err(membership_error)?;
    }
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let is_committed = metrics.membership_config.log_id().as_ref() <= metrics.cluster_committed.as_ref();
    Ok(voting == *voters && !joint && is_committed)
}

/// Purges the first entries of a log that has never been purged. A new replica then gets a snapshot, which is
/// rate-limited and loaded in the background, instead of applying all entries at full speed. If the purge takes too
/// long, the replica gets the entries after all.
async fn purge_first_entries(raft: &Raft) {
    let metrics = raft.metrics();
    let cut = async {
        while metrics.borrow_watched().purged.is_none() {
            let has_snapshot = metrics.borrow_watched().snapshot.is_some();
            match has_snapshot {
                true => raft.trigger().purge_log(1).await.ok()?,
                false => raft.trigger().snapshot().await.ok()?,
            }
            sleep(PURGE_POLL_INTERVAL).await;
        }
        Some(())
    };
    let _ = timeout(PURGE_TIMEOUT, cut).await;
}

/// Returns the members that are caught up and have responded since `responded_since`, each as its last log index, the
/// time of its last response, and its id.
fn caught_up_followers(
    metrics: &RaftMetrics<RaftTypes>,
    responded_since: TokioInstant,
) -> Vec<(u64, TokioInstant, MemberId)> {
    let needed = metrics.last_log_index.unwrap_or(0).saturating_sub(CAUGHT_UP_ENTRIES);
    let caught_up = |id: u64| {
        let matched = metrics.replication.as_ref()?.get(&id)?.as_ref()?.index;
        let responded = *(*metrics.heartbeat.as_ref()?.get(&id)?)?;
        (matched >= needed && responded >= responded_since).then_some((matched, responded, member_id(id)))
    };
    metrics.membership_config.membership().nodes().filter_map(|(id, _)| caught_up(*id)).collect()
}

/// Waits until `new` is at most [`CAUGHT_UP_ENTRIES`] behind.
async fn wait_until_caught_up(raft: &Raft, new: MemberId) -> Result<(), ConsensusError> {
    let mut metrics = raft.metrics();
    let mut best = None;
    let mut progressed = Instant::now();
    loop {
        {
            let now = metrics.borrow_watched();
            let Some(replication) = &now.replication else {
                return Err(ConsensusError::NotLeader { hint: now.current_leader.map(member_id) });
            };
            let matched = replication.get(&new.to_u64()).and_then(|matched| matched.as_ref().map(|id| id.index));
            let behind = now.last_log_index.unwrap_or(0).saturating_sub(matched.unwrap_or(0));
            if matched.is_some() && behind <= CAUGHT_UP_ENTRIES {
                return Ok(());
            }
            if matched > best {
                best = matched;
                progressed = Instant::now();
            }
        }
        if progressed.elapsed() > CATCH_UP_STALL_TIMEOUT {
            return Err(ConsensusError::TimedOut(format!("member {new} makes no progress in catching up")));
        }
        // The metrics change at least with every heartbeat. The timeout only guards against their updates stopping.
        if let Ok(Err(_)) = timeout(CATCH_UP_STALL_TIMEOUT, metrics.changed()).await {
            return Err(ConsensusError::Stopped(crate::leadership::stop_reason(raft)));
        }
    }
}

fn membership_error(error: RaftError<RaftTypes, ClientWriteError<RaftTypes>>) -> ConsensusError {
    match error {
        RaftError::Fatal(fatal) => ConsensusError::Stopped(fatal.to_string()),
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            ConsensusError::NotLeader { hint: forward.leader_id.map(member_id) }
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            error @ (ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_)),
        )) => ConsensusError::Unavailable(error.to_string()),
        RaftError::APIError(error) => ConsensusError::Unavailable(format!("changing the members: {error}")),
    }
}

/// Transfers leadership to a follower for which `may_lead` is true, and waits until there is a new leader. It picks the
/// most up-to-date follower, and among equals the one that responded last. A leader stops serving once it begins a
/// handover, so it never picks a follower that would have to catch up first or that didn't respond within `lease`. If
/// the follower fails, openraft calls an election, which this member may win.
pub(crate) async fn transfer_leadership(
    raft: &Raft,
    mut leadership: watch::Receiver<Leadership>,
    lease: Duration,
    may_lead: impl Fn(MemberId) -> bool,
) -> Result<(), ConsensusError> {
    let metrics = raft.metrics().borrow_watched().clone();
    let (me, term) = (member_id(metrics.id), metrics.current_term);
    if metrics.state != ServerState::Leader || leadership.borrow().term > term {
        return Ok(());
    }
    let best = best_successor(&metrics, me, TokioInstant::now() - lease, may_lead);
    let best = best.ok_or_else(|| ConsensusError::Unavailable("no follower can take over leadership".to_owned()))?;
    raft.trigger().transfer_leader(best.to_u64()).await.map_err(|fatal| ConsensusError::Stopped(fatal.to_string()))?;
    match timeout(HANDOVER_TIMEOUT, leadership.wait_for(|now| now.term > term && now.leader.is_some())).await {
        Ok(Ok(now)) if now.leader != Some(me) => Ok(()),
        _ => Err(ConsensusError::TimedOut("handing over leadership".to_owned())),
    }
}

/// Begins a handover even if no follower can complete it. The heartbeats stop either way, so the others elect a leader.
pub(crate) async fn resign(raft: &Raft, campaigns: &CampaignDelay, lease: Duration, successors: &[NodeId]) {
    let metrics = raft.metrics().borrow_watched().clone();
    let (me, since, (voters, ..)) = (member_id(metrics.id), TokioInstant::now() - lease, voters_and_learners(&metrics));
    let caught_up =
        successors.iter().find_map(|successor| best_successor(&metrics, me, since, |member| member.node == *successor));
    if let Some(successor) = caught_up.or_else(|| voters.into_iter().find(|voter| successors.contains(&voter.node)))
        && metrics.state == ServerState::Leader
    {
        campaigns.record_resignation(metrics.current_term);
        // Ignore the error: a group that has stopped reports that itself.
        drop(raft.trigger().transfer_leader(successor.to_u64()).await);
    }
}

fn best_successor(
    metrics: &RaftMetrics<RaftTypes>,
    me: MemberId,
    responded_since: TokioInstant,
    may_lead: impl Fn(MemberId) -> bool,
) -> Option<MemberId> {
    let (voters, ..) = voters_and_learners(metrics);
    let caught_up = caught_up_followers(metrics, responded_since).into_iter();
    let followers = caught_up.filter(|(_, _, it)| *it != me && voters.contains(it) && may_lead(*it));
    followers.max().map(|(_, _, best)| best)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use onceward_core::cluster::{Generation, NodeId};
    use openraft::metrics::SerdeInstant;

    use super::*;
    use crate::types::{Members, StoredMembers, log_id};

    #[test]
    fn only_a_caught_up_and_responsive_follower_is_chosen_for_a_handover() {
        let [me, near, far] = [1, 2, 3].map(|node| MemberId::new(NodeId(node), Generation(0)));
        let voters = [me, near, far].map(MemberId::to_u64);
        let responded = TokioInstant::now();
        let best = |near_at: u64, far_at: u64, responded_since: TokioInstant| {
            let mut metrics = RaftMetrics::<RaftTypes>::new_initial(me.to_u64());
            metrics.last_log_index = Some(1000);
            let members = Members::new_with_defaults(vec![voters.into()], []);
            metrics.membership_config = Arc::new(StoredMembers::new(None, members));
            let matched = [(me, 1000), (near, near_at), (far, far_at)];
            metrics.replication = Some(matched.map(|(member, index)| (member.to_u64(), Some(log_id(1, index)))).into());
            metrics.heartbeat = Some(voters.map(|member| (member, Some(SerdeInstant::new(responded)))).into());
            best_successor(&metrics, me, responded_since, |_| true)
        };
        assert_eq!(best(999, 998, responded), Some(near));
        assert_eq!(best(1000 - CAUGHT_UP_ENTRIES, 0, responded), Some(near));
        assert_eq!(best(999 - CAUGHT_UP_ENTRIES, 0, responded), None);
        assert_eq!(best(999, 998, responded + Duration::from_millis(1)), None);
    }
}
