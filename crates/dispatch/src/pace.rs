//! The pace of early retries: extra attempts for messages that got a 429.
//!
//! A 429 doesn't say whether the receiver is overloaded, or refuses only this message or its tenant. So it delays no
//! other message, and the retry schedule goes on as after any failure. Early retries come on top of that, somewhat
//! faster than the receiver has lately accepted refused messages. While it accepts nothing, they become ever rarer, because
//! some receivers count refused requests against their limit.
//!
//! The pace is per node, because all shards send to the same operational endpoints.

use std::{collections::HashMap, time::Duration};

use onceward_core::webhooks::EndpointKey;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The time between early retries to a receiver that has lately accepted no retry. While it accepts nothing at all, the
/// time is as long as early retries have been failing, so it doubles.
const BASE_INTERVAL: Duration = Duration::from_secs(3);
/// How many more there are for each retry that it accepts. Above 1, the pace rises until it meets the receiver's limit.
const RETRIES_PER_ACCEPTED: f64 = 1.25;
/// The time constant of the moving average of accepted retries.
const AVERAGE_OVER_S: f64 = 1.0;
/// A retry may start this much late without delaying the next one. At a high rate, timers are coarser than the interval.
const TIMER_SLACK: Duration = Duration::from_millis(10);
/// How long an endpoint counts as slowed after its last 429.
const SLOWED_FOR: Duration = Duration::from_secs(60);
/// How long a pace is kept after the last 429.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// An endpoint whose receiver has answered 429 within the last minute.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SlowedEndpoint {
    pub endpoint: EndpointKey,
    /// The most early retries per second that this node makes at present.
    pub per_second: f64,
}

#[derive(Debug, Default)]
pub(crate) struct Paces(Mutex<HashMap<EndpointKey, Pace>>);

#[derive(Debug)]
struct Pace {
    /// The accepted retries per second, as of `accepted_at`.
    accepted: f64,
    accepted_at: Instant,
    /// When an early retry first failed, if the receiver has accepted no message since.
    failing_since: Option<Instant>,
    /// The end of the `Retry-After` of the last early retry that failed. It may be meant for the whole endpoint.
    resumes_at: Instant,
    refused_at: Instant,
    started_at: Option<Instant>,
}

impl Pace {
    fn accepted_rate(&self, now: Instant) -> f64 {
        self.accepted * (-(now - self.accepted_at).as_secs_f64() / AVERAGE_OVER_S).exp()
    }

    fn rate(&self, now: Instant) -> f64 {
        let failing_for = self.started_at.zip(self.failing_since).map_or(Duration::ZERO, |(last, since)| last - since);
        1.0 / failing_for.max(BASE_INTERVAL).as_secs_f64() + RETRIES_PER_ACCEPTED * self.accepted_rate(now)
    }

    fn next_turn(&self, now: Instant) -> Instant {
        let after = |last: Instant| last + Duration::from_secs_f64(1.0 / self.rate(last.max(self.accepted_at)));
        self.started_at.map_or(now, after).max(self.resumes_at)
    }
}

impl Paces {
    /// Returns when the endpoint's next early retry may start. If `take` is set and that time has come, the turn is
    /// used up.
    pub(crate) fn next_turn(&self, endpoint: EndpointKey, now: Instant, take: bool) -> Instant {
        self.with_pace(endpoint, now, |pace| {
            let turn = pace.next_turn(now);
            if take && turn <= now {
                pace.started_at = Some(turn.max(now.checked_sub(TIMER_SLACK).unwrap_or(now)));
            }
            turn
        })
    }

    /// Records that the receiver has accepted a message, which is a retry if it had refused it before.
    pub(crate) fn record_success(&self, endpoint: EndpointKey, is_retry: bool, now: Instant) {
        self.with_pace(endpoint, now, |pace| {
            pace.failing_since = None;
            if is_retry {
                (pace.accepted, pace.accepted_at) = (pace.accepted_rate(now) + 1.0 / AVERAGE_OVER_S, now);
            }
        });
    }

    pub(crate) fn record_failed_early_retry(&self, endpoint: EndpointKey, retry_after: Duration, now: Instant) {
        self.with_pace(endpoint, now, |pace| {
            pace.failing_since.get_or_insert(now);
            pace.resumes_at = now + retry_after;
        });
    }

    pub(crate) fn record_refusal(&self, endpoint: EndpointKey, now: Instant) {
        self.with_pace(endpoint, now, |pace| pace.refused_at = now);
    }

    pub(crate) fn slowed_endpoints(&self) -> Vec<SlowedEndpoint> {
        let (all, now) = (self.0.lock(), Instant::now());
        let slowed = all.iter().filter(|(_, pace)| now < pace.refused_at + SLOWED_FOR);
        slowed.map(|(endpoint, pace)| SlowedEndpoint { endpoint: *endpoint, per_second: pace.rate(now) }).collect()
    }

    fn with_pace<T>(&self, endpoint: EndpointKey, now: Instant, change: impl FnOnce(&mut Pace) -> T) -> T {
        let mut all = self.0.lock();
        if all.len() == all.capacity() && !all.contains_key(&endpoint) {
            all.retain(|_, pace| now < pace.refused_at + IDLE_TIMEOUT);
        }
        change(all.entry(endpoint).or_insert(Pace {
            accepted: 0.0,
            accepted_at: now,
            failing_since: None,
            resumes_at: now,
            refused_at: now,
            started_at: None,
        }))
    }
}
