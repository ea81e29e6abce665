//! Tells a shard that is too busy to answer from one that is down. Only one that is down lets `on_unavailable` decide,
//! because otherwise a flood would open the limit that it runs into.
//!
//! A shard is busy if the leader that was asked still leads, still sends something, and has done some work lately.

use std::time::Duration;

use onceward_core::cluster::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::routing::router::Router;

/// A leader that has sent nothing for this many heartbeats is down.
const SILENT_HEARTBEATS: u32 = 2;
/// A check looks this often for a sign of a silent leader.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A timer that is later than this shows that this node was too busy to listen.
const LATENESS_MIN: Duration = Duration::from_millis(10);

/// How long a check waits for one shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wait {
    since: Instant,
    /// The shard has to answer by then.
    pub answer_by: Instant,
    /// Without an answer, it has to be clear by then whether the shard is busy or down.
    verdict_by: Instant,
}

impl Wait {
    pub(crate) fn new(timeout: Duration, deadline: Instant) -> Wait {
        let since = Instant::now();
        Wait { since, answer_by: deadline.min(since + timeout), verdict_by: deadline }
    }

    /// Leaves half of the time for the next step, so that a shard that is down doesn't use up the time of the others.
    pub(crate) fn for_first_step(self) -> Wait {
        let half = self.since + self.verdict_by.saturating_duration_since(self.since) / 2;
        Wait { answer_by: self.answer_by.min(half), verdict_by: half, ..self }
    }
}

/// A question to the leader of a shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asked {
    pub shard: ShardId,
    pub leader: Option<NodeId>,
    pub wait: Wait,
}

/// The signs of work that this node has seen of a shard.
#[derive(Default)]
pub(super) struct Pulse(Mutex<Signs>);

#[derive(Default)]
struct Signs {
    answered_at: Option<Instant>,
    /// The progress that unanswered checks have found, and when the first of them found it.
    unchanged: Option<(Progress, Instant)>,
}

/// The time of the last answer, and the index of the last entry that was applied here.
type Progress = (Option<Instant>, Option<u64>);

impl Pulse {
    pub(super) fn note_answer(&self) {
        self.0.lock().answered_at = Some(Instant::now());
    }

    /// Returns for how long unanswered checks have found no progress.
    fn stuck_for(&self, applied: Option<u64>, now: Instant) -> Duration {
        let mut signs = self.0.lock();
        let progress = (signs.answered_at, applied);
        let since = signs.unchanged.filter(|(known, _)| *known == progress).map_or(now, |(_, since)| since);
        signs.unchanged = Some((progress, since));
        now.saturating_duration_since(since)
    }
}

impl Router {
    /// Call this just before the shard is asked.
    pub(crate) fn asking(&self, shard: ShardId, wait: Wait) -> Asked {
        Asked { shard, leader: self.first_to_try(shard), wait }
    }

    /// Returns whether a shard that has not answered is only busy. If that is not clear yet, this waits for the
    /// leader's next heartbeat.
    pub(crate) async fn is_busy(&self, Asked { shard, leader, wait }: Asked) -> bool {
        let (Some(leader), Some(pulse)) = (leader, self.pulse(shard)) else { return false };
        let (timing, began) = (&self.context.tuning.timing, Instant::now());
        // What a leader sent soon after the question may have been its last.
        let recent = wait.since + (began.min(wait.answer_by).saturating_duration_since(wait.since)) / 2;
        let lateness = Some(began.saturating_duration_since(wait.answer_by)).filter(|late| *late > LATENESS_MIN);
        let listened_at = began + lateness.unwrap_or_default().min(SILENT_HEARTBEATS * timing.heartbeat);
        loop {
            let (local, now) = (self.settled(shard), Instant::now());
            let is_linked = leader == self.context.me.node || self.context.links.connected(leader);
            let leads = local.is_none() || self.believed_leader(shard) == Some(leader);
            let by_raft = local.as_ref().and_then(|local| now.checked_sub(local.group.silence()?));
            let heard_at = pulse.0.lock().answered_at.max(by_raft);
            if is_linked && leads && heard_at.is_some_and(|at| at >= recent) {
                // A leader whose disk hangs still sends heartbeats.
                let applied = local.map(|local| *local.group.applied_index().borrow());
                return pulse.stuck_for(applied, now) < timing.leader_lease();
            }
            let down_at = heard_at.filter(|_| leads).map_or(began, |at| at + SILENT_HEARTBEATS * timing.heartbeat);
            let verdict_at = down_at.min(wait.verdict_by).max(listened_at);
            if !is_linked || now >= verdict_at {
                return false;
            }
            sleep(LOOK_EVERY.min(verdict_at - now)).await;
        }
    }
}
