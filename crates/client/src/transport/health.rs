//! Tracks the health of one URL, and sends the probes that find out whether it is down.
//!
//! All client libraries follow the rules in "What counts as an outage" in `docs/middleware.md`, with the same numbers.

use std::{
    collections::VecDeque,
    sync::{Arc, MutexGuard},
    time::{Duration, Instant},
};

use tokio::{task::JoinHandle, time::sleep};

use super::{FailureCause, Node, TransportFailure};
use crate::lock;

/// For this long after a failure, calls try the other nodes first.
const AVOID_FOR: Duration = Duration::from_secs(1);
/// The number of consecutive probe misses at which a URL counts as down.
const MISSES_MIN: u32 = 40;
/// The number of misses that a refused or timed-out probe counts as. It weighs more, because a load balancer that sheds
/// load does neither.
const HARD_MISS_WEIGHT: u32 = 5;
/// The miss count is reset if nothing fails for this long.
const MISSES_KEPT_FOR: Duration = Duration::from_secs(5);
const PROBES_OPEN_MAX: usize = 8;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_INTERVAL_AFTER_REFUSAL: Duration = Duration::from_millis(2);
const PROBE_INTERVAL_WHILE_DOWN: Duration = Duration::from_millis(500);
/// The probes stop if no call has needed the URL for this long.
const UNUSED_MAX: Duration = Duration::from_secs(10);
/// The number of sleeps that a timeout is split into. A stall of this process uses up only one of them.
const TIMEOUT_STEPS: u32 = 5;

#[derive(Default)]
pub(super) struct UrlHealth {
    /// A counter that increases whenever a node sends any data.
    pub activity_count: u64,
    /// A counter of the failures that this process caused itself.
    pub own_failures: u64,
    /// A counter of the calls that timed out while no data arrived at all.
    pub silences: u64,
    /// The last failure and its time, if there was one since a node last sent data.
    pub failure: Option<(TransportFailure, Instant)>,
    misses: u32,
    /// The longest timeout that has elapsed since a node last sent data.
    silence: Duration,
    is_probed: bool,
    used_at: Option<Instant>,
}

impl UrlHealth {
    pub(super) fn record_activity(&mut self) {
        (self.activity_count, self.failure, self.misses, self.silence) =
            (self.activity_count + 1, None, 0, Duration::ZERO);
    }

    pub(super) fn record_failure(&mut self, failure: &TransportFailure) {
        if failure.cause == FailureCause::Own {
            self.own_failures += 1;
            return;
        }
        if !self.has_failed_within(MISSES_KEPT_FOR + self.silence) {
            self.misses = 0;
        }
        self.failure = Some((failure.clone(), Instant::now()));
    }

    pub(super) fn record_silence(&mut self, timeout: Duration) {
        (self.silences, self.silence) = (self.silences + 1, self.silence.max(timeout));
    }

    pub(super) fn is_down(&self) -> bool {
        self.misses >= MISSES_MIN && self.has_failed_within(MISSES_KEPT_FOR + self.silence)
    }

    pub(super) fn should_avoid(&mut self) -> bool {
        self.used_at = Some(Instant::now());
        self.is_probed || self.has_failed_within(AVOID_FOR)
    }

    fn has_failed_within(&self, time: Duration) -> bool {
        self.failure.as_ref().is_some_and(|(_, at)| at.elapsed() < time)
    }

    /// Records a failed probe, and returns whether to keep probing. A URL that is down and fails immediately needs no
    /// probes, because checks notice when it is back.
    fn record_failed_probe(&mut self, failure: &TransportFailure) -> bool {
        self.record_failure(failure);
        self.misses = self.misses.saturating_add(match failure.cause {
            FailureCause::Own => return false,
            FailureCause::Unreachable | FailureCause::TimedOut => HARD_MISS_WEIGHT,
            FailureCause::Broken | FailureCause::Proxy => 1,
        });
        let is_silent = failure.cause == FailureCause::TimedOut;
        self.silence = if is_silent { self.silence.max(PROBE_TIMEOUT) } else { Duration::ZERO };
        is_silent || !self.is_down()
    }

    /// Returns the timeout of the next probe, and the delay after it.
    fn probe_timing(&self) -> (Duration, Duration) {
        match &self.failure {
            _ if self.is_down() => (self.silence.max(PROBE_TIMEOUT), PROBE_INTERVAL_WHILE_DOWN),
            Some((TransportFailure { cause: FailureCause::Unreachable, .. }, _)) => {
                (PROBE_TIMEOUT, PROBE_INTERVAL_AFTER_REFUSAL)
            }
            _ => (PROBE_TIMEOUT, PROBE_INTERVAL),
        }
    }
}

/// Sleeps for `time` in several steps, so that a stall of this process doesn't count as time in which a response could
/// have arrived.
pub(super) async fn stall_tolerant_sleep(time: Duration) {
    for _ in 0..TIMEOUT_STEPS {
        sleep(time / TIMEOUT_STEPS).await;
    }
}

type Probes = VecDeque<JoinHandle<Result<(), TransportFailure>>>;

impl Node {
    pub(super) fn health(&self) -> MutexGuard<'_, UrlHealth> {
        lock(&self.health)
    }

    /// Returns a timeout error if the URL is being probed and has already been silent for `timeout`, so that a call
    /// needn't wait again.
    pub(super) fn timeout_error_if_silent(&self, timeout: Duration) -> Option<TransportFailure> {
        let health = self.health();
        let is_silent = health.is_probed && health.silence >= timeout;
        is_silent.then(|| TransportFailure {
            may_have_arrived: false,
            ..TransportFailure::timed_out(timeout).with_node_name(&self.name)
        })
    }

    /// Starts the probes, unless they are running. It must be called on the client's thread.
    pub(super) fn start_probing(self: &Arc<Self>) {
        let mut health = self.health();
        health.used_at = Some(Instant::now());
        if !std::mem::replace(&mut health.is_probed, true) {
            let (node, activity_count) = (self.clone(), health.activity_count);
            tokio::spawn(async move {
                let mut probes = Probes::new();
                node.send_probes(activity_count, &mut probes).await;
                probes.iter().for_each(JoinHandle::abort);
                node.health().is_probed = false;
            });
        }
    }

    async fn send_probes(self: &Arc<Self>, activity_count: u64, probes: &mut Probes) {
        let is_needed = |health: &UrlHealth| {
            health.activity_count == activity_count && health.used_at.is_some_and(|at| at.elapsed() < UNUSED_MAX)
        };
        while is_needed(&self.health()) {
            // Evaluate probes in the order in which they were sent, so that quick failures don't overtake a slow
            // success.
            if let Some(first) = probes.front_mut().filter(|first| first.is_finished()) {
                match first.await {
                    Ok(Err(failure)) if self.health().record_failed_probe(&failure) => probes.pop_front(),
                    _ => return,
                };
                continue;
            }
            let (timeout, interval) = self.health().probe_timing();
            if probes.len() < PROBES_OPEN_MAX {
                probes.push_back(tokio::spawn(self.clone().probe(timeout)));
            }
            sleep(interval).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_stall_does_not_use_up_a_timeout() {
        let listening = tokio::spawn(stall_tolerant_sleep(Duration::from_millis(50)));
        tokio::task::yield_now().await;
        std::thread::sleep(Duration::from_millis(100));
        sleep(Duration::from_millis(1)).await;
        assert!(!listening.is_finished());
        listening.await.unwrap();
    }
}
