//! The pace of early retries: extra attempts for messages that got a 429.
//!
//! A 429 doesn't say whether the receiver is overloaded, or refuses only this message or its tenant. So it delays no
//! other message, and the retry schedule goes on as after any failure. Early retries come on top of that, somewhat
//! faster than the receiver has lately accepted refused messages. While it accepts none, they become ever rarer, because
//! some receivers count refused requests against their limit.
//!
//! The pace is per node, because all shards send to the same operational endpoints.

use std::{collections::HashMap, time::Duration};

use onceward_core::webhooks::EndpointKey;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The early retries per second to a receiver that has lately accepted none. Each one that fails halves it, until a retry
/// is accepted.
const RATE_BASE: f64 = 0.5;
/// After this many halvings, early retries are about four minutes apart.
const HALVINGS_MAX: i32 = 7;
/// How many more there are for each one that it accepts. Above 1, the pace rises until it meets the receiver's limit.
const RETRIES_PER_ACCEPTED: f64 = 1.25;
/// The time constant of the moving average of accepted retries.
const AVERAGE_OVER_S: f64 = 1.0;
/// A retry may start this much late without delaying the next one. At a high rate, timers are coarser than the interval.
const TIMER_SLACK: Duration = Duration::from_millis(10);
/// How long an endpoint counts as slowed after its last 429.
const SLOWED_FOR: Duration = Duration::from_secs(60);
/// How long a pace is kept without any use. It is longer than the time between two early retries.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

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
    /// The early retries that have failed since then.
    halvings: i32,
    refused_at: Instant,
    /// The `Retry-After` of the last 429. It may be meant for the whole endpoint.
    retry_after: Duration,
    started_at: Option<Instant>,
}

impl Pace {
    fn accepted_rate(&self, now: Instant) -> f64 {
        self.accepted * (-(now - self.accepted_at).as_secs_f64() / AVERAGE_OVER_S).exp()
    }

    fn rate(&self, now: Instant) -> f64 {
        RATE_BASE * 0.5_f64.powi(self.halvings) + RETRIES_PER_ACCEPTED * self.accepted_rate(now)
    }

    fn next_turn(&self, now: Instant) -> Instant {
        let after = |last: Instant| last + Duration::from_secs_f64(1.0 / self.rate(last.max(self.accepted_at)));
        self.started_at.map_or(now, after).max(self.refused_at + self.retry_after)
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

    pub(crate) fn record_accepted_retry(&self, endpoint: EndpointKey, now: Instant) {
        self.with_pace(endpoint, now, |pace| {
            (pace.accepted, pace.accepted_at) = (pace.accepted_rate(now) + 1.0 / AVERAGE_OVER_S, now);
            pace.halvings = 0;
        });
    }

    pub(crate) fn record_failed_early_retry(&self, endpoint: EndpointKey, now: Instant) {
        self.with_pace(endpoint, now, |pace| pace.halvings = HALVINGS_MAX.min(pace.halvings + 1));
    }

    pub(crate) fn record_refusal(&self, endpoint: EndpointKey, retry_after: Duration, now: Instant) {
        self.with_pace(endpoint, now, |pace| (pace.refused_at, pace.retry_after) = (now, retry_after));
    }

    pub(crate) fn slowed_endpoints(&self) -> Vec<SlowedEndpoint> {
        let (all, now) = (self.0.lock(), Instant::now());
        let slowed = all.iter().filter(|(_, pace)| now < pace.refused_at + SLOWED_FOR);
        slowed.map(|(endpoint, pace)| SlowedEndpoint { endpoint: *endpoint, per_second: pace.rate(now) }).collect()
    }

    fn with_pace<T>(&self, endpoint: EndpointKey, now: Instant, change: impl FnOnce(&mut Pace) -> T) -> T {
        let mut all = self.0.lock();
        if all.len() == all.capacity() && !all.contains_key(&endpoint) {
            all.retain(|_, pace| now < pace.accepted_at.max(pace.refused_at + pace.retry_after) + IDLE_TIMEOUT);
        }
        change(all.entry(endpoint).or_insert(Pace {
            accepted: 0.0,
            accepted_at: now,
            halvings: 0,
            refused_at: now,
            retry_after: Duration::ZERO,
            started_at: None,
        }))
    }
}
