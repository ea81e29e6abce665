//! Finds the rate that a receiver accepts, from its 429 responses.
//!
//! Some receivers refuse certain messages at any rate, and slowing down would only starve the others. So the first 429
//! pauses the endpoint, and further ones count only if many attempts get one. Then the endpoint is limited for some
//! minutes, as by TCP's congestion control: each 429 pauses it and cuts its rate, and successes raise that again.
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

use crate::{bounds::PAUSE_MAX, sender::Answered};

const TOO_MANY_REQUESTS: u16 = 429;
/// The pause if the receiver names none.
const PAUSE_DEFAULT: Duration = Duration::from_secs(1);
/// How long an endpoint's state is kept after its last 429.
const STATE_KEPT: Duration = Duration::from_secs(600);
/// Attempts per second: at the beginning of a slow start, and at least.
const RATE_START: f64 = 0.5;
const RATE_MIN: f64 = 0.1;
/// A 429 multiplies the rate by this.
const DECREASE: f64 = 0.7;
/// After a cut, the rate doubles in this time, and four times in twice this time. It is longer after a long pause,
/// because the next 429 will cost as much.
const DOUBLING_MIN: Duration = Duration::from_secs(30);
/// A rate that has doubled this often is no limit any more.
const DOUBLINGS_MAX: f64 = 15.0;
/// A receiver is overloaded if it has refused this share of the last attempts. A lower one is enough if it accepts their
/// retries.
const OVERLOAD_SHARE: f64 = 0.65;
const OVERLOAD_SHARE_WITH_RETRIES: f64 = 0.2;
const OVERLOAD_REFUSALS_MIN: usize = 3;
const HISTORY_KEPT: usize = 32;
/// How long an overload limits the endpoint.
const LIMIT_LASTS: Duration = Duration::from_secs(300);
/// The accepted rate is measured over this many successes.
const SUCCESSES_KEPT: usize = 8;
/// After a backlog, the retries of all its refused messages are due together, and must not look like an overload.
const REFUSED_KEPT: usize = 1_024;
/// An attempt that starts late by up to this time doesn't delay the next ones. Timers are coarser than a high rate.
const SLACK: Duration = Duration::from_millis(10);

/// An endpoint that a node slows down.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SlowedEndpoint {
    pub endpoint: EndpointKey,
    pub per_second: f64,
    /// What is left of its pause.
    pub paused_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Backoffs {
    all: Mutex<HashMap<EndpointKey, Backoff>>,
    /// While it is false, no attempt takes the lock.
    has_any: AtomicBool,
}

#[derive(Debug)]
struct Backoff {
    /// Another URL is another receiver.
    url: String,
    refused_at: Instant,
    resumes_at: Instant,
    /// Until then, each 429 counts.
    limited_until: Instant,
    /// When the rate was last set, and to what. Successes have raised it to `rate`.
    set_at: Instant,
    base_rate: f64,
    rate: f64,
    /// After a cut, the rate rises slowly at first and ever faster, as in CUBIC. Without this, it doubles each second.
    doubling: Option<Duration>,
    /// The last attempt's place in the even spacing.
    last_start: Option<Instant>,
    successes: VecDeque<Instant>,
    /// For each of the last responses, whether it was a 429.
    history: VecDeque<bool>,
    /// The last messages that got a 429.
    refused: VecDeque<MessageId>,
    /// Whether the last retry of one of them was accepted, so that its 429 was not about the message.
    takes_retries: bool,
}

/// What an attempt was made for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempted {
    pub message: MessageId,
    pub is_asked: bool,
    pub began: Instant,
}

impl Backoffs {
    /// Lets an attempt start if the endpoint's rate allows it, and `throttles` too. Otherwise it returns the wait.
    pub(crate) fn take_turn(
        &self,
        (endpoint, url): (EndpointKey, &str),
        now: Instant,
        throttles: impl FnOnce() -> Result<(), Duration>,
    ) -> Result<(), Duration> {
        let mut all = self.has_any.load(Relaxed).then(|| self.all.lock());
        let Some(backoff) = all.as_mut().and_then(|all| current(all, (endpoint, url), now)) else {
            drop(all);
            return throttles();
        };
        let turn = backoff.next_turn();
        if now < turn {
            // The endpoint may get another URL during a long pause.
            return Err((turn - now).min(PAUSE_DEFAULT));
        }
        throttles()?;
        backoff.last_start = Some(turn.max(now.checked_sub(SLACK).unwrap_or(now)));
        Ok(())
    }

    pub(crate) fn note(&self, to: (EndpointKey, &str), attempt: Attempted, answered: &Answered) {
        if answered.status == TOO_MANY_REQUESTS {
            let (now, pause) = (Instant::now(), answered.retry_after.unwrap_or(PAUSE_DEFAULT).min(PAUSE_MAX));
            let mut all = self.all.lock();
            if current(&mut all, to, now).is_none() && all.len() == all.capacity() {
                all.retain(|_, backoff| !backoff.is_over(now));
            }
            all.entry(to.0).or_insert_with(|| Backoff::new(to.1, now, pause)).note_refusal(attempt, now, pause);
            self.has_any.store(true, Relaxed);
        } else if (200..300).contains(&answered.status) && self.has_any.load(Relaxed) {
            let (now, mut all) = (Instant::now(), self.all.lock());
            if let Some(backoff) = current(&mut all, to, now) {
                backoff.note_success(attempt.message, now);
            }
            self.has_any.store(!all.is_empty(), Relaxed);
        }
    }

    pub(crate) fn slowed(&self) -> Vec<SlowedEndpoint> {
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

/// Returns the endpoint's state, unless it is outdated.
fn current<'a>(
    all: &'a mut HashMap<EndpointKey, Backoff>,
    (endpoint, url): (EndpointKey, &str),
    now: Instant,
) -> Option<&'a mut Backoff> {
    if all.get(&endpoint).is_some_and(|backoff| backoff.is_over(now) || backoff.url != url) {
        all.remove(&endpoint);
    }
    all.get_mut(&endpoint)
}

impl Backoff {
    fn new(url: &str, now: Instant, pause: Duration) -> Backoff {
        Backoff {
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
            takes_retries: false,
        }
    }

    fn is_over(&self, now: Instant) -> bool {
        now > self.refused_at + STATE_KEPT
    }

    fn is_slowed(&self, now: Instant) -> bool {
        now < self.resumes_at || (now < self.limited_until && self.doublings(now) < DOUBLINGS_MAX)
    }

    fn next_turn(&self) -> Instant {
        let spaced = self.last_start.map(|last| last + Duration::from_secs_f64(1.0 / self.rate));
        spaced.map_or(self.resumes_at, |spaced| spaced.max(self.resumes_at))
    }

    fn doublings(&self, now: Instant) -> f64 {
        let seconds = now.saturating_duration_since(self.resumes_at.max(self.set_at)).as_secs_f64();
        self.doubling.map_or(seconds, |doubling| (seconds / doubling.as_secs_f64()).powi(2))
    }

    fn set_rate(&mut self, rate: f64, doubling: Option<Duration>, now: Instant) {
        (self.base_rate, self.rate, self.doubling, self.set_at) = (rate, rate, doubling, now);
    }

    fn note_success(&mut self, message: MessageId, now: Instant) {
        self.takes_retries |= self.refused.contains(&message);
        if self.doubling.is_some() && now >= self.limited_until {
            self.set_rate(self.rate, None, now);
        }
        let doublings = self.doublings(now);
        self.rate = if doublings < DOUBLINGS_MAX { self.base_rate * doublings.exp2() } else { f64::INFINITY };
        remember(&mut self.history, false, HISTORY_KEPT);
        remember(&mut self.successes, now, SUCCESSES_KEPT);
    }

    fn note_refusal(&mut self, attempt: Attempted, now: Instant, pause: Duration) {
        self.refused_at = now;
        let is_limited = now < self.limited_until && self.rate.is_finite();
        // A retry of a refused message says little about the receiver.
        if !attempt.is_asked && self.refused.contains(&attempt.message) {
            self.takes_retries = false;
            return;
        }
        remember(&mut self.refused, attempt.message, REFUSED_KEPT);
        remember(&mut self.history, true, HISTORY_KEPT);
        if !is_limited {
            if !self.is_overloaded() {
                return;
            }
            self.limited_until = now + LIMIT_LASTS;
            self.set_rate(RATE_START, None, now);
            self.successes.clear();
        } else if attempt.began > self.set_at {
            // Attempts that ran together tell of the same overload, so only one of them gets here.
            let rate = (self.accepted_rate(now).min(self.rate) * DECREASE).max(RATE_MIN);
            self.set_rate(rate, Some(DOUBLING_MIN.max(2 * pause)), now);
            // The time of a long pause must not lower the accepted rate.
            self.successes.iter_mut().for_each(|at| *at += pause.saturating_sub(PAUSE_DEFAULT));
        }
        self.resumes_at = self.resumes_at.max(now + pause);
    }

    fn is_overloaded(&self) -> bool {
        let refusals = self.history.iter().filter(|is_refusal| **is_refusal).count();
        let share = if self.takes_retries { OVERLOAD_SHARE_WITH_RETRIES } else { OVERLOAD_SHARE };
        refusals >= OVERLOAD_REFUSALS_MIN && refusals as f64 >= share * self.history.len() as f64
    }

    /// Returns the successes per second of late. It is infinite if there are too few to tell.
    fn accepted_rate(&self, now: Instant) -> f64 {
        let first = self.successes.front().filter(|_| self.successes.len() > 1);
        first.map_or(f64::INFINITY, |first| self.successes.len() as f64 / (now - *first).as_secs_f64())
    }
}

fn remember<T>(last: &mut VecDeque<T>, item: T, count: usize) {
    if last.len() == count {
        last.pop_front();
    }
    last.push_back(item);
}
