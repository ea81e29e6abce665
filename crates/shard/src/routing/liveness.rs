//! Tells a shard that is too busy to answer from one that is down. Only one that is down lets `on_unavailable` decide,
//! because otherwise a flood would open the limit that it runs into.
//!
//! A shard is busy if the leader that was asked still leads, still sends something, and has done some work lately.

use std::time::Duration;

use onceward_core::cluster::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::routing::router::Router;

/// A leader that has sent nothing for this many heartbeats is down.
const SILENT_HEARTBEATS: u32 = 2;
/// A check looks this often for a sign of a silent leader.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A timer that is later than this shows that this node was too busy to listen.
const LATENESS_MIN: Duration = Duration::from_millis(10);
/// A call to a peer and its answer pass about this many tasks, and each of them waits as long as a timer does.
const ROUND_TRIP_TASKS: u32 = 8;
/// A node that is late allows the leader at most this much more silence.
const EXCUSE_MAX: Duration = Duration::from_millis(1_500);

/// Returns how much of a round trip this node's load explains, if a timer was this late.
pub(crate) fn delay_by_load(lateness: Duration) -> Duration {
    if lateness > LATENESS_MIN { ROUND_TRIP_TASKS * lateness } else { Duration::ZERO }
}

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
    /// The greatest lateness that checks have had here of late, and when.
    late: Option<(Duration, Instant)>,
}

/// The time of the last answer, and the index of the last entry that was applied here.
type Progress = (Option<Instant>, Option<u64>);

impl Pulse {
    pub(super) fn note_answer(&self) {
        self.0.lock().answered_at = Some(Instant::now());
    }

    /// Notes how late a timer was, and returns how much of the leader's silence this node's own load explains.
    fn excuse(&self, lateness: Duration, now: Instant) -> Duration {
        let late = &mut self.0.lock().late;
        let recent = late.filter(|(_, at)| now < *at + EXCUSE_MAX);
        *late = recent.max((lateness > LATENESS_MIN).then_some((lateness, now)));
        late.map_or(Duration::ZERO, |(lateness, _)| EXCUSE_MAX.min(ROUND_TRIP_TASKS * lateness))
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
        let mut due = wait.answer_by;
        loop {
            let (local, now) = (self.settled(shard), Instant::now());
            let excuse = pulse.excuse(now.saturating_duration_since(due), now);
            let is_linked = leader == self.context.me.node || self.context.links.connected(leader);
            let leads = local.is_none() || self.believed_leader(shard) == Some(leader);
            let by_raft = local.as_ref().and_then(|local| now.checked_sub(local.group.silence()?));
            let heard_at = pulse.0.lock().answered_at.max(by_raft);
            if is_linked && leads && heard_at.is_some_and(|at| at >= recent) {
                // A leader whose disk hangs still sends heartbeats.
                let applied = local.map(|local| *local.group.applied_index().borrow());
                return pulse.stuck_for(applied, now) < timing.leader_lease() + excuse;
            }
            let silence_max = SILENT_HEARTBEATS * timing.heartbeat + excuse;
            let down_at = heard_at.filter(|_| leads).map_or(began, |at| at + silence_max);
            let verdict_at = down_at.min(wait.verdict_by).max(listened_at);
            if !is_linked || now >= verdict_at {
                // If the deadline leaves the question open, a node that is far behind blames itself.
                return is_linked && now < down_at && excuse == EXCUSE_MAX;
            }
            due = verdict_at.min(now + LOOK_EVERY);
            sleep_until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_timer_excuses_silence_for_all_checks_but_only_for_a_while() {
        let (pulse, began, ms) = (Pulse::default(), Instant::now(), Duration::from_millis);
        for (at, lateness, excuse) in [(0, 5, 0), (0, 50, 400), (900, 20, 400), (1_500, 0, 0), (1_600, 9_000, 1_500)] {
            assert_eq!(pulse.excuse(ms(lateness), began + ms(at)), ms(excuse), "at {at} ms");
        }
    }
}
