//! An adaptive rate limit per endpoint, which learns from a receiver's 429 responses how fast it accepts requests.
//!
//! Some receivers reject certain messages at any rate, and slowing down would only starve the other messages. So the
//! first 429 pauses the endpoint, and further ones count only if a large share of the attempts get one. The endpoint is
//! then limited for some minutes, as in TCP's congestion control: each 429 pauses it and cuts its rate, and successes
//! raise the rate again.
//!
//! The state is per node, because all shards send to the same operational endpoints. It is only in memory, and changes
//! no delivery's retries: it only delays attempts that are due.

use std::{
    collections::{HashMap, VecDeque},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use onceward_core::webhooks::{EndpointKey, MessageId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{bounds::PAUSE_MAX, sender::AttemptResponse};

const TOO_MANY_REQUESTS: u16 = 429;
/// How long a 429 without `Retry-After` pauses the endpoint.
const PAUSE_DEFAULT: Duration = Duration::from_secs(1);
/// How long an endpoint's state is kept after its last 429.
const STATE_TTL: Duration = Duration::from_secs(600);
/// The rate at the beginning of a slow start, and the lowest rate, both in attempts per second.
const RATE_START: f64 = 0.5;
const RATE_MIN: f64 = 0.1;
/// The factor by which a 429 cuts the endpoint's rate.
const DECREASE_FACTOR: f64 = 0.7;
/// The shortest time in which the rate doubles after a cut. In twice this time, it doubles four times. After a long
/// pause a longer time is used, because another 429 would cost an equally long pause.
const DOUBLING_MIN: Duration = Duration::from_secs(30);
/// After this many doublings, the rate counts as unlimited.
const DOUBLINGS_MAX: f64 = 15.0;
/// The share of recent attempts that must get a 429 for the receiver to count as overloaded. The lower share applies if
/// the receiver accepts retries of the messages that it rejected.
const OVERLOAD_SHARE: f64 = 0.65;
const OVERLOAD_SHARE_WITH_RETRIES: f64 = 0.2;
const OVERLOAD_REFUSALS_MIN: usize = 3;
const HISTORY_KEPT: usize = 32;
/// How long an endpoint stays rate-limited after its receiver was found to be overloaded.
const LIMIT_DURATION: Duration = Duration::from_secs(300);
/// The number of recent successes from which the receiver's accepted rate is measured.
const SUCCESSES_KEPT: usize = 8;
/// How many messages that got a 429 are remembered. It is large because after a backlog all their retries are due
/// together, and must not look like an overload.
const REFUSED_KEPT: usize = 1_024;
/// An attempt may start this much late without delaying the following ones. At a high rate, timers are coarser than the
/// interval between attempts.
const TIMER_SLACK: Duration = Duration::from_millis(10);

/// An endpoint that this node is slowing down because its receiver responded with 429.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SlowedEndpoint {
    pub endpoint: EndpointKey,
    pub per_second: f64,
    /// The remaining time of the endpoint's pause, in milliseconds.
    pub paused_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct EndpointBackoffs {
    all: Mutex<HashMap<EndpointKey, EndpointBackoff>>,
    /// Whether `all` has any entries. While it is false, attempts skip the lock.
    has_any: AtomicBool,
}

#[derive(Debug)]
struct EndpointBackoff {
    /// The URL that returned the 429. The state is dropped if the endpoint's URL changes.
    url: String,
    refused_at: Instant,
    resumes_at: Instant,
    /// The end of the rate-limited period, during which every 429 counts as a sign of overload.
    limited_until: Instant,
    /// When the rate was last set to `base_rate`. Successes have since raised it to `rate`.
    set_at: Instant,
    base_rate: f64,
    rate: f64,
    /// The time in which the rate first doubles after a cut. It rises slowly at first and then ever faster, as in
    /// CUBIC. `None` means slow start, in which it doubles every second.
    doubling: Option<Duration>,
    /// The scheduled start of the last attempt, from which the next one is evenly spaced.
    last_start: Option<Instant>,
    successes: VecDeque<Instant>,
    /// For each of the last responses, whether it was a 429.
    history: VecDeque<bool>,
    /// The most recent messages that got a 429.
    refused: VecDeque<MessageId>,
    /// Whether the last retry of a rejected message succeeded, which shows that the 429 was not caused by the message
    /// itself.
    accepts_retries: bool,
}

/// The facts about an attempt that decide whether its 429 is a sign of overload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttemptInfo {
    pub message: MessageId,
    pub is_asked: bool,
    pub began: Instant,
}

impl EndpointBackoffs {
    /// Lets an attempt start if both the endpoint's adaptive rate and `throttles` allow it. Otherwise returns how long
    /// to wait.
    pub(crate) fn try_start(
        &self,
        (endpoint, url): (EndpointKey, &str),
        now: Instant,
        throttles: impl FnOnce() -> Result<(), Duration>,
    ) -> Result<(), Duration> {
        let mut all = self.has_any.load(Relaxed).then(|| self.all.lock());
        let Some(backoff) = all.as_mut().and_then(|all| current_backoff(all, (endpoint, url), now)) else {
            drop(all);
            return throttles();
        };
        let turn = backoff.next_start_at();
        if now < turn {
            // Cap the wait, so that a change of the endpoint's URL is noticed during a long pause.
            return Err((turn - now).min(PAUSE_DEFAULT));
        }
        throttles()?;
        backoff.last_start = Some(turn.max(now.checked_sub(TIMER_SLACK).unwrap_or(now)));
        Ok(())
    }

    pub(crate) fn record_response(&self, to: (EndpointKey, &str), attempt: AttemptInfo, response: &AttemptResponse) {
        if response.status == TOO_MANY_REQUESTS {
            let (now, pause) = (Instant::now(), response.retry_after.unwrap_or(PAUSE_DEFAULT).min(PAUSE_MAX));
            let mut all = self.all.lock();
            if current_backoff(&mut all, to, now).is_none() && all.len() == all.capacity() {
                all.retain(|_, backoff| !backoff.is_expired(now));
            }
            all.entry(to.0)
                .or_insert_with(|| EndpointBackoff::new(to.1, now, pause))
                .record_rejection(attempt, now, pause);
            self.has_any.store(true, Relaxed);
        } else if (200..300).contains(&response.status) && self.has_any.load(Relaxed) {
            let (now, mut all) = (Instant::now(), self.all.lock());
            if let Some(backoff) = current_backoff(&mut all, to, now) {
                backoff.record_success(attempt.message, now);
            }
            self.has_any.store(!all.is_empty(), Relaxed);
        }
    }

    pub(crate) fn slowed_endpoints(&self) -> Vec<SlowedEndpoint> {
        let (now, all) = (Instant::now(), self.all.lock());
        let slowed = all.iter().filter(|(_, backoff)| backoff.is_slowed(now));
        let slowed = slowed.map(|(endpoint, backoff)| SlowedEndpoint {
            endpoint: *endpoint,
            per_second: backoff.rate,
            paused_ms: backoff.resumes_at.saturating_duration_since(now).as_millis() as u64,
        });
        slowed.collect()
    }
}

/// Returns the endpoint's backoff state. Removes it instead if it has expired or belongs to a previous URL.
fn current_backoff<'a>(
    all: &'a mut HashMap<EndpointKey, EndpointBackoff>,
    (endpoint, url): (EndpointKey, &str),
    now: Instant,
) -> Option<&'a mut EndpointBackoff> {
    if all.get(&endpoint).is_some_and(|backoff| backoff.is_expired(now) || backoff.url != url) {
        all.remove(&endpoint);
    }
    all.get_mut(&endpoint)
}

impl EndpointBackoff {
    fn new(url: &str, now: Instant, pause: Duration) -> EndpointBackoff {
        EndpointBackoff {
            url: url.to_owned(),
            refused_at: now,
            resumes_at: now + pause,
            limited_until: now,
            set_at: now,
            base_rate: f64::INFINITY,
            rate: f64::INFINITY,
            doubling: None,
            last_start: None,
            successes: VecDeque::new(),
            history: VecDeque::new(),
            refused: VecDeque::new(),
            accepts_retries: false,
        }
    }

    fn is_expired(&self, now: Instant) -> bool {
        now > self.refused_at + STATE_TTL
    }

    fn is_slowed(&self, now: Instant) -> bool {
        now < self.resumes_at || (now < self.limited_until && self.rate_doublings(now) < DOUBLINGS_MAX)
    }

    fn next_start_at(&self) -> Instant {
        let spaced = self.last_start.map(|last| last + Duration::from_secs_f64(1.0 / self.rate));
        spaced.map_or(self.resumes_at, |spaced| spaced.max(self.resumes_at))
    }

    fn rate_doublings(&self, now: Instant) -> f64 {
        let seconds = now.saturating_duration_since(self.resumes_at.max(self.set_at)).as_secs_f64();
        self.doubling.map_or(seconds, |doubling| (seconds / doubling.as_secs_f64()).powi(2))
    }

    fn set_rate(&mut self, rate: f64, doubling: Option<Duration>, now: Instant) {
        (self.base_rate, self.rate, self.doubling, self.set_at) = (rate, rate, doubling, now);
    }

    fn record_success(&mut self, message: MessageId, now: Instant) {
        self.accepts_retries |= self.refused.contains(&message);
        if self.doubling.is_some() && now >= self.limited_until {
            self.set_rate(self.rate, None, now);
        }
        let doublings = self.rate_doublings(now);
        self.rate = if doublings < DOUBLINGS_MAX { self.base_rate * doublings.exp2() } else { f64::INFINITY };
        push_bounded(&mut self.history, false, HISTORY_KEPT);
        push_bounded(&mut self.successes, now, SUCCESSES_KEPT);
    }

    fn record_rejection(&mut self, attempt: AttemptInfo, now: Instant, pause: Duration) {
        self.refused_at = now;
        let is_limited = now < self.limited_until && self.rate.is_finite();
        // Another 429 for an already rejected message says little about the receiver's load.
        if !attempt.is_asked && self.refused.contains(&attempt.message) {
            self.accepts_retries = false;
            return;
        }
        push_bounded(&mut self.refused, attempt.message, REFUSED_KEPT);
        push_bounded(&mut self.history, true, HISTORY_KEPT);
        if !is_limited {
            if !self.is_overloaded() {
                return;
            }
            self.limited_until = now + LIMIT_DURATION;
            self.set_rate(RATE_START, None, now);
            self.successes.clear();
        } else if attempt.began > self.set_at {
            // Concurrent attempts report the same overload, so only one that began after the last cut may cut the rate
            // again.
            let rate = (self.accepted_rate(now).min(self.rate) * DECREASE_FACTOR).max(RATE_MIN);
            self.set_rate(rate, Some(DOUBLING_MIN.max(2 * pause)), now);
            // Shift the recorded successes, so that a long pause doesn't lower the measured rate.
            self.successes.iter_mut().for_each(|at| *at += pause.saturating_sub(PAUSE_DEFAULT));
        }
        self.resumes_at = self.resumes_at.max(now + pause);
    }

    fn is_overloaded(&self) -> bool {
        let refusals = self.history.iter().filter(|is_refusal| **is_refusal).count();
        let share = if self.accepts_retries { OVERLOAD_SHARE_WITH_RETRIES } else { OVERLOAD_SHARE };
        refusals >= OVERLOAD_REFUSALS_MIN && refusals as f64 >= share * self.history.len() as f64
    }

    /// Returns the recent successes per second, or infinity if there are too few to measure.
    fn accepted_rate(&self, now: Instant) -> f64 {
        let first = self.successes.front().filter(|_| self.successes.len() > 1);
        first.map_or(f64::INFINITY, |first| self.successes.len() as f64 / (now - *first).as_secs_f64())
    }
}

fn push_bounded<T>(last: &mut VecDeque<T>, item: T, count: usize) {
    if last.len() == count {
        last.pop_front();
    }
    last.push_back(item);
}
