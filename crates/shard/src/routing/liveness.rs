//! A failure detector that tells an overloaded shard from a dead one, after a rate-limit check has timed out.
//!
//! Only a dead shard lets the policy's `on_unavailable` decide, which may admit the check. If overload counted too, a
//! flood of requests would disable the very limit that should stop it.
//!
//! A shard is merely busy if the node that was called still leads it, still sends heartbeats or replies, and has
//! recently made progress.

use std::time::Duration;

use onceward_core::cluster::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::routing::router::Router;

/// A leader counts as down when it has been silent for this many heartbeat intervals.
const SILENT_HEARTBEATS: u32 = 2;
/// How often a timed-out check polls for a sign of life from the shard's leader.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// A timer that fires later than this shows that this node itself is overloaded, and may not have read a peer's
/// messages yet.
const LATENESS_MIN: Duration = Duration::from_millis(10);
/// About how many task wake-ups a round trip to a peer needs. On an overloaded node, each is assumed to be as late as a
/// timer.
const ROUND_TRIP_TASKS: u32 = 8;
/// The most extra silence that an overloaded node tolerates from a leader, on the assumption that the delay is its own
/// fault.
const GRACE_MAX: Duration = Duration::from_millis(1_500);

/// Estimates how much this node's own overload adds to a round trip, given how late one of its timers has fired.
pub(crate) fn estimate_overload_delay(lateness: Duration) -> Duration {
    if lateness > LATENESS_MIN { ROUND_TRIP_TASKS * lateness } else { Duration::ZERO }
}

/// The deadlines of one call from a rate-limit check to a shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallDeadlines {
    since: Instant,
    /// The deadline for the shard's reply.
    pub reply_by: Instant,
    /// If no reply comes, the deadline for deciding whether the shard is busy or down.
    decide_by: Instant,
}

impl CallDeadlines {
    pub(crate) fn new(timeout: Duration, deadline: Instant) -> CallDeadlines {
        let since = Instant::now();
        CallDeadlines { since, reply_by: deadline.min(since + timeout), decide_by: deadline }
    }

    /// Shortens the deadlines to half of the request's remaining time. So if one shard is down, a multi-shard check
    /// still has time to call the others.
    pub(crate) fn for_first_step(self) -> CallDeadlines {
        let half = self.since + self.decide_by.saturating_duration_since(self.since) / 2;
        CallDeadlines { reply_by: self.reply_by.min(half), decide_by: half, ..self }
    }
}

/// A record of which node a check was sent to and when, from which a missing reply can later be judged as "busy" or
/// "down".
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingCall {
    pub shard: ShardId,
    pub leader: Option<NodeId>,
    pub wait: CallDeadlines,
}

/// This node's recent observations of whether a shard is making progress.
#[derive(Default)]
pub(super) struct Liveness(Mutex<LivenessState>);

#[derive(Default)]
struct LivenessState {
    replied_at: Option<Instant>,
    /// The shard's progress as timed-out checks have seen it, and since when it has been unchanged.
    unchanged: Option<(ShardProgress, Instant)>,
    /// The worst recent lateness of this node's own timers, and when it was seen.
    late: Option<(Duration, Instant)>,
}

/// Two markers that change while a shard works: the time of its last reply, and the last log index applied on this
/// node.
type ShardProgress = (Option<Instant>, Option<u64>);

impl Liveness {
    pub(super) fn record_reply(&self) {
        self.0.lock().replied_at = Some(Instant::now());
    }

    /// Records how late a timer has fired, and returns how much extra silence to tolerate from the leader because this
    /// node itself is overloaded.
    fn overload_grace_period(&self, lateness: Duration, now: Instant) -> Duration {
        let late = &mut self.0.lock().late;
        let recent = late.filter(|(_, at)| now < *at + GRACE_MAX);
        *late = recent.max((lateness > LATENESS_MIN).then_some((lateness, now)));
        late.map_or(Duration::ZERO, |(lateness, _)| GRACE_MAX.min(ROUND_TRIP_TASKS * lateness))
    }

    /// Returns for how long the shard has neither replied nor applied an entry, counted from the first timed-out check
    /// that noticed.
    fn stuck_for(&self, applied: Option<u64>, now: Instant) -> Duration {
        let mut seen = self.0.lock();
        let progress = (seen.replied_at, applied);
        let since = seen.unchanged.filter(|(known, _)| *known == progress).map_or(now, |(_, since)| since);
        seen.unchanged = Some((progress, since));
        now.saturating_duration_since(since)
    }
}

impl Router {
    /// Records which node a check for the shard will go to, just before it is sent. [`Router::is_shard_overloaded`] needs that if
    /// the check times out.
    pub(crate) fn begin_call(&self, shard: ShardId, wait: CallDeadlines) -> PendingCall {
        PendingCall { shard, leader: self.first_node_to_try(shard), wait }
    }

    /// Returns true if a shard that hasn't replied is overloaded, and false if it is down. If that isn't clear yet, it
    /// waits for the leader's next heartbeat.
    pub(crate) async fn is_shard_overloaded(&self, PendingCall { shard, leader, wait }: PendingCall) -> bool {
        let (Some(leader), Some(liveness)) = (leader, self.liveness(shard)) else { return false };
        let (timing, began) = (&self.context.tuning.timing, Instant::now());
        // Only a sign of life from the second half of the wait counts. An earlier one may have been the leader's last.
        let recent = wait.since + (began.min(wait.reply_by).saturating_duration_since(wait.since)) / 2;
        let lateness = Some(began.saturating_duration_since(wait.reply_by)).filter(|late| *late > LATENESS_MIN);
        let listened_at = began + lateness.unwrap_or_default().min(SILENT_HEARTBEATS * timing.heartbeat);
        let mut due = wait.reply_by;
        loop {
            let (local, now) = (self.settled_replica(shard), Instant::now());
            let grace = liveness.overload_grace_period(now.saturating_duration_since(due), now);
            let is_linked = leader == self.context.me.node || self.context.links.is_connected(leader);
            let leads = local.is_none() || self.believed_leader(shard) == Some(leader);
            let by_raft = local.as_ref().and_then(|local| now.checked_sub(local.group.time_since_leader_contact()?));
            let heard_at = liveness.0.lock().replied_at.max(by_raft);
            if is_linked && leads && heard_at.is_some_and(|at| at >= recent) {
                // A leader whose disk hangs still sends heartbeats, so the shard must also have made progress.
                let applied = local.map(|local| *local.group.applied_index().borrow());
                return liveness.stuck_for(applied, now) < timing.leader_lease() + grace;
            }
            let silence_max = SILENT_HEARTBEATS * timing.heartbeat + grace;
            let down_at = heard_at.filter(|_| leads).map_or(began, |at| at + silence_max);
            let decide_at = down_at.min(wait.decide_by).max(listened_at);
            if !is_linked || now >= decide_at {
                // If the deadline has come before the leader was silent for long enough, the shard counts as busy only
                // if this node is so overloaded that it is the likelier cause. In all other cases it is down.
                return is_linked && now < down_at && grace == GRACE_MAX;
            }
            due = decide_at.min(now + POLL_EVERY);
            sleep_until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_overload_temporarily_extends_the_tolerated_silence_of_a_leader() {
        let (liveness, began, ms) = (Liveness::default(), Instant::now(), Duration::from_millis);
        for (at, lateness, grace) in [(0, 5, 0), (0, 50, 400), (900, 20, 400), (1_500, 0, 0), (1_600, 9_000, 1_500)] {
            assert_eq!(liveness.overload_grace_period(ms(lateness), began + ms(at)), ms(grace), "at {at} ms");
        }
    }
}
