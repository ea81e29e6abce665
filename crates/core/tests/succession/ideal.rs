//! An ideal bucket, for the checker. It runs on true time, sees every event immediately, and shares no arithmetic with
//! the product.

use onceward_core::limits::{Algorithm, EffectiveLimit};

/// The number of parts in a token. It equals the microseconds in a day, so every rate refills a whole number of parts
/// per microsecond.
const PARTS: i128 = 86_400_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bound {
    /// No shard may have more tokens than this bucket.
    Upper,
    /// A shard without faults has at least as many tokens as this bucket. It takes tokens up to `flight_us` late, and
    /// counts a window in sixteenths.
    Lower { flight_us: u64 },
}

#[derive(Debug)]
pub struct IdealBucket {
    bound: Bound,
    /// The latest effective limit. It is kept while the key is denied.
    terms: Option<EffectiveLimit>,
    is_denied: bool,
    now_us: u64,
    /// The parts of tokens missing from a token bucket.
    missing: i128,
    /// Whether `missing` may exceed the capacity, as it can after a settlement above the estimate.
    may_owe: bool,
    /// The times and the tokens that a sliding window counts, oldest first.
    counted: Vec<(u64, u64)>,
    /// The tokens that a sliding window will count as soon as it has capacity.
    debt: u64,
}

impl IdealBucket {
    pub fn full(bound: Bound, now_us: u64) -> IdealBucket {
        IdealBucket {
            bound,
            terms: None,
            is_denied: false,
            now_us,
            missing: 0,
            may_owe: false,
            counted: Vec::new(),
            debt: 0,
        }
    }

    pub fn advance_to(&mut self, now_us: u64, reserved: u64) {
        let mut at_us = std::mem::replace(&mut self.now_us, now_us);
        let passed_us = now_us - at_us;
        let Some(terms) = self.terms else { return };
        if !self.is_denied {
            self.missing = (self.missing - refill(terms, passed_us)).max(0);
        }
        let counts_us = match self.bound {
            Bound::Upper => terms.window_us(),
            Bound::Lower { flight_us } => terms.window_us() * 17 / 16 + flight_us,
        };
        // A shard pays a debt when its next sub-window begins.
        let late_us = if self.bound == Bound::Upper { 0 } else { terms.window_us() / 16 };
        while self.debt > 0 && at_us <= now_us {
            self.counted.retain(|(own_us, _)| at_us < own_us + counts_us);
            let paid = terms.burst().saturating_sub(self.count() + reserved).min(self.debt);
            self.counted.extend((paid > 0).then_some((at_us + late_us, paid)));
            self.debt -= paid;
            at_us = self.counted.iter().map(|(own_us, _)| own_us + counts_us).min().unwrap_or(u64::MAX);
        }
        self.counted.retain(|(own_us, _)| now_us < own_us + counts_us);
    }

    /// Returns the whole tokens that can be taken.
    pub fn left(&self) -> u64 {
        let Some(terms) = self.terms.filter(|_| !self.is_denied) else { return 0 };
        let late = match (self.bound, terms.algorithm()) {
            (Bound::Lower { flight_us }, Algorithm::TokenBucket) => refill(terms, flight_us),
            _ => 0,
        };
        whole(parts(terms.burst()) - self.missing - late).saturating_sub(self.count() + self.debt)
    }

    pub fn take(&mut self, tokens: u64) {
        match self.terms {
            Some(terms) if terms.algorithm() == Algorithm::TokenBucket => {
                let most = if self.may_owe { i128::MAX } else { parts(terms.burst()) };
                self.missing = (self.missing + parts(tokens)).min(most);
            }
            _ => self.counted.push((self.now_us, tokens)),
        }
    }

    pub fn overshoot(&mut self, tokens: u64) {
        self.may_owe = true;
        match self.terms.map(|terms| terms.algorithm()) {
            Some(Algorithm::SlidingWindow) => self.debt += tokens,
            _ => self.take(tokens),
        }
    }

    pub fn give(&mut self, mut tokens: u64, taken_at_us: u64) {
        let first = match self.bound {
            Bound::Upper => self.counted.partition_point(|(at_us, _)| *at_us < taken_at_us),
            // A denied key that is refunded to its capacity doesn't count as full under its next limit.
            Bound::Lower { .. } if self.is_denied => return,
            Bound::Lower { .. } => 0,
        };
        self.missing = (self.missing - parts(tokens)).max(0);
        let (earlier, since) = self.counted.split_at_mut(first);
        for (_, count) in since.iter_mut().chain(earlier.iter_mut().rev()) {
            let back = tokens.min(*count);
            (*count, tokens) = (*count - back, tokens - back);
        }
    }

    pub fn reset(&mut self) {
        (self.missing, self.debt) = (0, 0);
        self.counted.clear();
    }

    /// Applies a new effective limit. `None` denies the key.
    pub fn change(&mut self, to: Option<EffectiveLimit>) {
        self.is_denied = to.is_none();
        let Some(to) = to else { return };
        let Some(from) = self.terms.replace(to) else { return };
        let level = parts(from.burst()) - self.missing;
        let taken = match (from.algorithm(), to.algorithm()) {
            (Algorithm::TokenBucket, _) if self.missing == 0 => return,
            (Algorithm::TokenBucket, Algorithm::TokenBucket) => {
                let rounding =
                    if self.bound == Bound::Upper { 0 } else { level % (PARTS / i128::from(to.window_us())) };
                self.missing = (parts(to.burst()) - level + rounding).max(0);
                return;
            }
            (Algorithm::TokenBucket, Algorithm::SlidingWindow) => {
                from.burst().min(to.burst()).saturating_sub(whole(level))
            }
            (Algorithm::SlidingWindow, Algorithm::SlidingWindow) if from.window_us() == to.window_us() => return,
            (Algorithm::SlidingWindow, Algorithm::TokenBucket) => self.count().min(to.burst()),
            (Algorithm::SlidingWindow, Algorithm::SlidingWindow) => self.count(),
        };
        let debt = self.debt + whole(-level);
        self.reset();
        self.take(taken);
        if debt > 0 {
            self.overshoot(debt);
        }
    }

    /// Applies an edit of a key's plans, given as pairs of old and new limits. From now on, `greatest` represents all
    /// of them. A token bucket keeps its remaining tokens, so fewer are missing if the burst of its plan falls. After a
    /// denial or a change of algorithm or window, the remainder depends on the key's plan, so the bucket then counts as
    /// full.
    pub fn change_plans(
        &mut self,
        plans: impl Iterator<Item = (Option<EffectiveLimit>, Option<EffectiveLimit>)>,
        greatest: Option<EffectiveLimit>,
    ) {
        let fall =
            |(from, to): (Option<EffectiveLimit>, Option<EffectiveLimit>)| match (from?.algorithm(), to?.algorithm()) {
                (Algorithm::TokenBucket, Algorithm::TokenBucket) => Some(from?.burst().saturating_sub(to?.burst())),
                (Algorithm::SlidingWindow, Algorithm::SlidingWindow) => {
                    (from?.window_us() == to?.window_us()).then_some(0)
                }
                _ => None,
            };
        match plans.map(fall).try_fold(0, |most, fall| Some(fall?.max(most))) {
            Some(fall) => self.missing = (self.missing - parts(fall)).max(0),
            None => self.reset(),
        }
        (self.is_denied, self.terms) = (greatest.is_none(), greatest.or(self.terms));
    }

    fn count(&self) -> u64 {
        self.counted.iter().map(|(_, count)| count).sum()
    }
}

fn parts(tokens: u64) -> i128 {
    i128::from(tokens) * PARTS
}

fn whole(parts: i128) -> u64 {
    (parts.max(0) / PARTS) as u64
}

fn refill(terms: EffectiveLimit, us: u64) -> i128 {
    parts(terms.amount()) / i128::from(terms.window_us()) * i128::from(us)
}
