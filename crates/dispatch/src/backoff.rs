//! Finds the rate that a receiver accepts, from its 429 responses. It works like TCP's congestion control.
//!
//! A 429 pauses the endpoint. A second one also limits its rate, and each further one cuts that to less than the receiver
//! has just accepted. Successes raise the rate again. Some receivers refuse a few messages at any rate, so the limit is
//! lifted if its cuts don't help. [`Phase`] has the details.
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
/// The limit ends when the rate has had time for this many doublings.
const DOUBLINGS_MAX: f64 = 15.0;
/// A cut was in vain if the next 429 comes after many successes, but before the rate has risen by this factor.
const REGAINED: f64 = 1.25;
/// The limit is lifted after this many such cuts in a row, and after this time in any case.
const VAIN_CUTS_MAX: u8 = 2;
const LIFT_AFTER: Duration = Duration::from_secs(300);
/// A lifted limit comes back when the receiver has refused this many of the last 16 attempts.
const OVERLOAD_REFUSALS: u32 = 8;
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

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    /// There is no limit. One 429 may be about its message alone.
    Unlimited,
    /// The rate begins low, and doubles each second.
    SlowStart,
    /// The rate was cut. It rises slowly at first and ever faster, as in CUBIC. `since` is the first cut's time.
    Recovery { doubling: Duration, since: Instant, vain_cuts: u8 },
    /// The rate doubles each second, and single 429s neither cut it nor pause the endpoint.
    Lifted,
}

#[derive(Debug)]
struct Backoff {
    /// Another URL is another receiver.
    url: String,
    phase: Phase,
    /// When the rate was last set, when the last 429 came, and when the pause ends.
    changed_at: Instant,
    refused_at: Instant,
    resumes_at: Instant,
    /// The rate at the end of that pause, and now.
    base_rate: f64,
    rate: f64,
    /// The last attempt's place in the even spacing.
    last_start: Option<Instant>,
    successes: VecDeque<Instant>,
    /// A bit for each of the last responses, which is set for a 429.
    history: u16,
    /// The last messages that got a 429. Their retries say nothing new about the receiver.
    refused: VecDeque<MessageId>,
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
        let turn = backoff.next_turn(now);
        if now < turn {
            // The endpoint may get another URL during a long pause.
            return Err((turn - now).min(PAUSE_DEFAULT));
        }
        throttles()?;
        backoff.last_start = Some(turn.max(now.checked_sub(SLACK).unwrap_or(now)));
        Ok(())
    }

    /// Learns from the response to an attempt that started at `began`.
    pub(crate) fn note(&self, to: (EndpointKey, &str), message: MessageId, began: Instant, answered: &Answered) {
        if answered.status == TOO_MANY_REQUESTS {
            let (now, pause) = (Instant::now(), answered.retry_after.unwrap_or(PAUSE_DEFAULT).min(PAUSE_MAX));
            let mut all = self.all.lock();
            if current(&mut all, to, now).is_none() && all.len() == all.capacity() {
                all.retain(|_, backoff| !backoff.is_over(now));
            }
            all.entry(to.0).or_insert_with(|| Backoff::new(to.1, now)).note_refusal(message, began, now, pause);
            self.has_any.store(true, Relaxed);
        } else if (200..300).contains(&answered.status) && self.has_any.load(Relaxed) {
            let (now, mut all) = (Instant::now(), self.all.lock());
            if let Some(backoff) = current(&mut all, to, now) {
                backoff.note_success(now);
            }
            self.has_any.store(!all.is_empty(), Relaxed);
        }
    }

    pub(crate) fn slowed(&self) -> Vec<SlowedEndpoint> {
        let (now, all) = (Instant::now(), self.all.lock());
        let slowed = all.iter().filter(|(_, backoff)| backoff.is_limited(now) || now < backoff.resumes_at);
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
    fn new(url: &str, now: Instant) -> Backoff {
        Backoff {
            url: url.to_owned(),
            phase: Phase::Unlimited,
            changed_at: now,
            refused_at: now,
            resumes_at: now,
            base_rate: RATE_START,
            rate: RATE_START,
            last_start: None,
            successes: VecDeque::new(),
            history: 0,
            refused: VecDeque::new(),
        }
    }

    fn is_over(&self, now: Instant) -> bool {
        now > self.refused_at + STATE_KEPT
    }

    fn doublings(&self, now: Instant) -> f64 {
        let seconds = now.saturating_duration_since(self.resumes_at).as_secs_f64();
        match self.phase {
            Phase::Unlimited => f64::INFINITY,
            Phase::SlowStart | Phase::Lifted => seconds,
            Phase::Recovery { doubling, .. } => (seconds / doubling.as_secs_f64()).powi(2),
        }
    }

    fn is_limited(&self, now: Instant) -> bool {
        self.doublings(now) <= DOUBLINGS_MAX
    }

    fn next_turn(&self, now: Instant) -> Instant {
        let last = self.last_start.filter(|_| self.is_limited(now));
        last.map_or(self.resumes_at, |last| self.resumes_at.max(last + Duration::from_secs_f64(1.0 / self.rate)))
    }

    fn note_success(&mut self, now: Instant) {
        self.rate = self.base_rate * self.doublings(now).min(DOUBLINGS_MAX).exp2();
        self.history <<= 1;
        remember(&mut self.successes, now, SUCCESSES_KEPT);
    }

    fn note_refusal(&mut self, message: MessageId, began: Instant, now: Instant, pause: Duration) {
        let is_first = self.refused.is_empty();
        self.refused_at = now;
        if self.refused.contains(&message) {
            return;
        }
        remember(&mut self.refused, message, REFUSED_KEPT);
        let successes = self.history.trailing_zeros();
        self.history = self.history << 1 | 1;
        match self.phase {
            Phase::Unlimited if is_first => {}
            Phase::Lifted if self.history.count_ones() < OVERLOAD_REFUSALS => return,
            _ if !self.is_limited(now) => self.enter(Phase::SlowStart, RATE_START, now),
            Phase::Lifted => self.cut(self.base_rate, (now, 0), now, pause),
            // Attempts that ran together tell of the same overload.
            _ if began <= self.changed_at => {}
            Phase::Unlimited | Phase::SlowStart => self.cut(self.rate, (now, 0), now, pause),
            Phase::Recovery { since, vain_cuts, .. } => {
                let was_vain = successes >= SUCCESSES_KEPT as u32 && self.rate < REGAINED * self.base_rate;
                let vain_cuts = if was_vain { vain_cuts + 1 } else { 0 };
                if vain_cuts == VAIN_CUTS_MAX || (successes > 0 && now > since + LIFT_AFTER) {
                    (self.history, self.resumes_at) = (0, now);
                    return self.enter(Phase::Lifted, self.rate, now);
                }
                self.cut(self.rate, (since, vain_cuts), now, pause);
            }
        }
        self.resumes_at = self.resumes_at.max(now + pause);
    }

    fn cut(&mut self, rate: f64, (since, vain_cuts): (Instant, u8), now: Instant, pause: Duration) {
        let phase = Phase::Recovery { doubling: DOUBLING_MIN.max(2 * pause), since, vain_cuts };
        self.enter(phase, (self.accepted_rate(now).min(rate) * DECREASE).max(RATE_MIN), now);
    }

    fn enter(&mut self, phase: Phase, rate: f64, now: Instant) {
        (self.phase, self.base_rate, self.rate, self.changed_at) = (phase, rate, rate, now);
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
