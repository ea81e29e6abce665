//! Finds the rate that a receiver accepts, from its 429 responses. It works like TCP's congestion control.
//!
//! An endpoint has no limit until its first 429. That pauses it, and a *slow start* follows: the rate begins low, and
//! doubles each second. Each further 429 pauses it again, and cuts the rate to less than the receiver has just
//! accepted. The rate then rises slowly at first and ever faster, as in CUBIC, until the limit is dropped.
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
/// Attempts per second: at the beginning of a slow start, and at least.
const RATE_START: f64 = 0.5;
const RATE_MIN: f64 = 0.1;
/// A 429 multiplies the rate by this.
const DECREASE: f64 = 0.7;
/// After a cut, the rate doubles in this time, and four times in twice this time. It is longer after a long pause,
/// because the next 429 will cost as much.
const DOUBLING_MIN: Duration = Duration::from_secs(30);
/// The limit is dropped when the rate has had time for this many doublings.
const DOUBLINGS_MAX: f64 = 15.0;
/// The accepted rate is measured over this many successes.
const SUCCESSES_KEPT: usize = 8;
const REFUSED_KEPT: usize = 16;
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
    /// When the last 429 that counted came, and when its pause ends.
    cut_at: Instant,
    resumes_at: Instant,
    /// The rate at the end of that pause, and now.
    base_rate: f64,
    rate: f64,
    /// How long the rate takes to double after a cut. `None` in the slow start.
    doubling: Option<Duration>,
    /// The last attempt's place in the even spacing.
    last_start: Option<Instant>,
    successes: VecDeque<Instant>,
    /// The last messages that got a 429.
    refused: VecDeque<MessageId>,
    /// Since the last 429, an attempt has started with a message that is none of those.
    has_tried_other: bool,
}

impl Backoffs {
    /// Lets an attempt start if the endpoint's rate allows it, and `throttles` too. Otherwise it returns the wait.
    pub(crate) fn take_turn(
        &self,
        (endpoint, message): (EndpointKey, MessageId),
        now: Instant,
        throttles: impl FnOnce() -> Result<(), Duration>,
    ) -> Result<(), Duration> {
        let mut all = self.has_any.load(Relaxed).then(|| self.all.lock());
        let Some(backoff) = all.as_mut().and_then(|all| all.get_mut(&endpoint)).filter(|it| !it.is_over(now)) else {
            drop(all);
            return throttles();
        };
        let turn = backoff.next_turn();
        if now < turn {
            return Err(turn - now);
        }
        throttles()?;
        backoff.last_start = Some(turn.max(now.checked_sub(SLACK).unwrap_or(now)));
        backoff.has_tried_other |= !backoff.refused.contains(&message);
        Ok(())
    }

    /// Learns from the response to an attempt that started at `began`.
    pub(crate) fn note(&self, (endpoint, message): (EndpointKey, MessageId), began: Instant, answered: &Answered) {
        if answered.status == TOO_MANY_REQUESTS {
            let (now, pause) = (Instant::now(), answered.retry_after.unwrap_or(PAUSE_DEFAULT).min(PAUSE_MAX));
            let mut all = self.all.lock();
            if all.len() == all.capacity() || all.get(&endpoint).is_some_and(|it| it.is_over(now)) {
                all.retain(|_, backoff| !backoff.is_over(now));
            }
            all.entry(endpoint).or_insert_with(|| Backoff::new(now)).note_refusal(message, began, now, pause);
            self.has_any.store(true, Relaxed);
        } else if (200..300).contains(&answered.status) && self.has_any.load(Relaxed) {
            let (now, mut all) = (Instant::now(), self.all.lock());
            match all.get_mut(&endpoint) {
                Some(backoff) if backoff.is_over(now) => drop(all.remove(&endpoint)),
                Some(backoff) => backoff.note_success(now),
                None => {}
            }
            self.has_any.store(!all.is_empty(), Relaxed);
        }
    }

    pub(crate) fn slowed(&self) -> Vec<SlowedEndpoint> {
        let (now, all) = (Instant::now(), self.all.lock());
        let slowed =
            all.iter().filter(|(_, backoff)| !backoff.is_over(now)).map(|(endpoint, backoff)| SlowedEndpoint {
                endpoint: *endpoint,
                per_second: backoff.rate,
                paused_ms: backoff.resumes_at.saturating_duration_since(now).as_millis() as u64,
            });
        slowed.collect()
    }
}

impl Backoff {
    fn new(now: Instant) -> Backoff {
        Backoff {
            cut_at: now,
            resumes_at: now,
            base_rate: RATE_START,
            rate: RATE_START,
            doubling: None,
            last_start: None,
            successes: VecDeque::new(),
            refused: VecDeque::new(),
            has_tried_other: false,
        }
    }

    fn next_turn(&self) -> Instant {
        let spaced = self.last_start.map(|last| last + Duration::from_secs_f64(1.0 / self.rate));
        spaced.map_or(self.resumes_at, |spaced| spaced.max(self.resumes_at))
    }

    fn doublings(&self, now: Instant) -> f64 {
        let seconds = now.saturating_duration_since(self.resumes_at).as_secs_f64();
        self.doubling.map_or(seconds, |doubling| (seconds / doubling.as_secs_f64()).powi(2))
    }

    fn is_over(&self, now: Instant) -> bool {
        self.doublings(now) > DOUBLINGS_MAX
    }

    fn note_success(&mut self, now: Instant) {
        self.rate = self.base_rate * self.doublings(now).exp2();
        remember(&mut self.successes, now, SUCCESSES_KEPT);
    }

    fn note_refusal(&mut self, message: MessageId, began: Instant, now: Instant, pause: Duration) {
        // The receiver may refuse only this message. So its later 429s never cut the rate, and they pause the endpoint
        // only while no other message has been tried.
        let is_repeated = self.refused.contains(&message);
        if !(is_repeated && self.has_tried_other) {
            (self.resumes_at, self.has_tried_other) = (self.resumes_at.max(now + pause), false);
        }
        if is_repeated {
            return;
        }
        remember(&mut self.refused, message, REFUSED_KEPT);
        // Attempts that ran together tell of the same overload.
        if began > self.cut_at {
            self.rate = (self.accepted_rate(now).min(self.rate) * DECREASE).max(RATE_MIN);
            (self.base_rate, self.doubling, self.cut_at) = (self.rate, Some(DOUBLING_MIN.max(2 * pause)), now);
        }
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
