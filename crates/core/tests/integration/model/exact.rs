//! The exact model of a bucket, in rational numbers, and checks of the rate-limit guarantee (G1) on the list of
//! admissions. It shares no arithmetic with the crate.

use num_bigint::BigInt;
use num_rational::BigRational;

type Rational = BigRational;

fn rational(n: impl Into<BigInt>) -> Rational {
    Rational::from_integer(n.into())
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Limit {
    pub sliding: bool,
    pub amount: u64,
    pub window: u64,
    pub burst: u64,
}

#[derive(Debug, Clone)]
enum Measure {
    Level(Rational),
    /// The index of a sub-window, and the tokens taken in it.
    Taken(Vec<(u128, u64)>),
}

#[derive(Debug, Clone)]
pub struct ModelGrant {
    pub slot: usize,
    pub cost: u64,
    pub epoch: u64,
    /// The number of policy changes before the hold was granted.
    pub era: u64,
    pub ends_at: u64,
    /// For each attempt, whether it has aborted.
    pub aborted: Vec<bool>,
}

#[derive(Debug, Clone)]
pub struct Model {
    pub now: u64,
    /// The limit in force. While the key is denied, the limit that it had before.
    pub limit: Limit,
    pub denied: bool,
    /// Whether the bucket was full when the key became denied.
    pub full: bool,
    measure: Measure,
    pub grants: Vec<ModelGrant>,
    pub epoch: u64,
    pub era: u64,
    pub lapsed: Vec<ModelGrant>,
    /// The end of the last ban, and whether an operator set it.
    pub ban: Option<(u64, bool)>,
}

fn sub_window(window: u64, at: u64) -> u128 {
    u128::from(at) * 16 / u128::from(window)
}

impl Model {
    pub fn new(limit: Limit, now: u64) -> Model {
        let measure = Model::brim(limit, 0);
        Model {
            now,
            limit,
            denied: false,
            full: true,
            measure,
            grants: vec![],
            epoch: 0,
            era: 0,
            lapsed: vec![],
            ban: None,
        }
    }

    fn brim(limit: Limit, outstanding: u64) -> Measure {
        match limit.sliding {
            true => Measure::Taken(vec![]),
            false => Measure::Level(rational(limit.burst.saturating_sub(outstanding))),
        }
    }

    fn outstanding(&self) -> u64 {
        self.grants.iter().map(|grant| grant.cost).sum()
    }

    fn taken(&self) -> u64 {
        let Measure::Taken(taken) = &self.measure else { return 0 };
        let now = sub_window(self.limit.window, self.now);
        taken.iter().filter(|(index, _)| index + 16 >= now).map(|(_, tokens)| tokens).sum()
    }

    fn count(&mut self, tokens: u64) {
        let index = sub_window(self.limit.window, self.now);
        if let Measure::Taken(taken) = &mut self.measure {
            taken.push((index, tokens));
        }
    }

    pub fn ban_left(&self) -> Option<u64> {
        self.ban.filter(|(until, _)| *until > self.now).map(|(until, _)| until - self.now)
    }

    pub fn left(&self) -> u64 {
        match &self.measure {
            Measure::Level(level) => u64::try_from(level.floor().to_integer()).unwrap(),
            Measure::Taken(_) => self.limit.burst.saturating_sub(self.taken() + self.outstanding()),
        }
    }

    /// Returns the tokens that would be left if all holds were released.
    pub fn left_without_holds(&self) -> u64 {
        match self.measure {
            Measure::Level(_) => (self.left() + self.outstanding()).min(self.limit.burst),
            Measure::Taken(_) => self.limit.burst.saturating_sub(self.taken()),
        }
    }

    fn clamp_to_capacity(&mut self) {
        let brim = rational(self.limit.burst.saturating_sub(self.outstanding()));
        if let Measure::Level(level) = &mut self.measure
            && *level > brim
        {
            *level = brim;
        }
    }

    pub fn advance(&mut self, to: u64) {
        loop {
            let next = self.grants.iter().map(|grant| grant.ends_at).min().map_or(to, |end| end.min(to));
            let rate = Rational::new(self.limit.amount.into(), self.limit.window.into());
            if let Measure::Level(level) = &mut self.measure
                && !self.denied
            {
                *level += rate * rational(next - self.now);
                self.clamp_to_capacity();
            }
            self.now = next;
            let (ended, live) = self.grants.drain(..).partition(|grant: &ModelGrant| grant.ends_at <= next);
            self.grants = live;
            for grant in &ended {
                self.count(grant.cost);
            }
            self.lapsed.extend(ended);
            if next == to {
                return;
            }
        }
    }

    pub fn change(&mut self, to: Option<Limit>) {
        self.era += 1;
        if !self.denied {
            self.full = self.grants.is_empty()
                && match &self.measure {
                    Measure::Level(level) => *level == rational(self.limit.burst),
                    Measure::Taken(_) => self.taken() == 0,
                };
        }
        self.denied = to.is_none();
        let Some(to) = to else { return };
        if self.full {
            self.measure = Model::brim(to, 0);
            self.limit = to;
            return;
        }
        let (left, taken, outstanding) = (self.left(), self.taken(), self.outstanding());
        let from = std::mem::replace(&mut self.limit, to);
        let room = to.burst.saturating_sub(outstanding);
        match (&mut self.measure, to.sliding) {
            // A level is stored in whole steps of 1 µs of refill. This is the only rounding.
            (Measure::Level(level), false) if from.window != to.window => {
                let window = rational(to.window);
                *level = (level.clone() * &window).floor() / window;
            }
            (Measure::Level(_), false) => {}
            (Measure::Taken(_), true) if from.window == to.window => {}
            // The tokens that still count in the window are taken from the new bucket.
            (Measure::Taken(_), false) => self.measure = Measure::Level(rational(room.saturating_sub(taken))),
            (Measure::Taken(_), true) => {
                self.measure = Measure::Taken(vec![]);
                self.count(taken);
            }
            // The tokens missing from the bucket count as taken in the new window, as long as the remainder doesn't
            // shrink.
            (Measure::Level(_), true) => {
                let lacks = from.burst.saturating_sub(outstanding).saturating_sub(left);
                self.measure = Measure::Taken(vec![]);
                self.count(lacks.min(room.saturating_sub(left)));
            }
        }
        self.clamp_to_capacity();
    }

    pub fn take(&mut self, cost: u64) {
        self.full = false;
        match &mut self.measure {
            Measure::Level(level) => *level -= rational(cost),
            Measure::Taken(_) => self.count(cost),
        }
    }

    pub fn hold(&mut self, slot: usize, cost: u64, ends_at: u64) {
        self.full = false;
        if let Measure::Level(level) = &mut self.measure {
            *level -= rational(cost);
        }
        self.grants.push(ModelGrant { slot, cost, epoch: self.epoch, era: self.era, ends_at, aborted: vec![false] });
    }

    /// Adds another attempt to the hold in `slot`.
    pub fn share(&mut self, slot: usize, ends_at: u64) {
        for grant in self.grants.iter_mut().filter(|grant| grant.slot == slot) {
            grant.ends_at = grant.ends_at.max(ends_at);
            grant.aborted.push(false);
        }
    }

    /// Settles one attempt, and returns the grant if that ends it. No tokens are returned while any attempt may have
    /// been admitted.
    pub fn settle(&mut self, slot: usize, attempt: usize, spent: bool) -> Option<ModelGrant> {
        let at = self.grants.iter().position(|grant| grant.slot == slot)?;
        self.grants[at].aborted[attempt] |= !spent;
        if !spent && self.grants[at].aborted.contains(&false) {
            return None;
        }
        let grant = self.grants.remove(at);
        if spent {
            self.count(grant.cost);
        } else {
            // A reset withholds these tokens, so they are returned in a later epoch too.
            if let Measure::Level(level) = &mut self.measure {
                *level += rational(grant.cost);
            }
            self.clamp_to_capacity();
        }
        Some(grant)
    }

    pub fn reset(&mut self, base: Limit) {
        self.epoch += 1;
        self.full = self.grants.is_empty();
        if self.denied && !self.full {
            self.limit = base;
        }
        self.measure = Model::brim(self.limit, self.outstanding());
    }

    pub fn refund(&mut self, epoch: u64, taken_at: u64, cost: u64) -> u64 {
        if epoch != self.epoch {
            return 0;
        }
        let brim = rational(self.limit.burst.saturating_sub(self.outstanding()));
        let (now, oldest) = (sub_window(self.limit.window, self.now), sub_window(self.limit.window, taken_at));
        match &mut self.measure {
            Measure::Level(level) => {
                let given = rational(cost).min(&brim - &*level).max(rational(0));
                *level += &given;
                u64::try_from(given.ceil().to_integer()).unwrap()
            }
            Measure::Taken(_) if oldest + 16 < now => 0,
            Measure::Taken(taken) => {
                let mut left = cost;
                for (_, tokens) in taken.iter_mut().filter(|(index, _)| *index >= oldest) {
                    let back = left.min(*tokens);
                    *tokens -= back;
                    left -= back;
                }
                cost - left
            }
        }
    }
}

/// The admissions to a sliding window since its length last changed, under any limit.
#[derive(Debug, Default)]
pub struct WindowAdmissions(Vec<(u64, i128)>);

impl WindowAdmissions {
    pub fn add(&mut self, at: u64, tokens: i128) {
        self.0.push((at, tokens));
    }

    /// Asserts that the window that ends at `now` obeys the limit (G1).
    pub fn assert_within_limit(&self, limit: Limit, now: u64) {
        let within: i128 = self.0.iter().filter(|(at, _)| now - at < limit.window).map(|(_, tokens)| tokens).sum();
        assert!(within <= i128::from(limit.burst), "{within} within the window of {limit:?}: {:?}", self.0);
    }
}

/// The tokens admitted (positive) and credited (negative) under one policy and epoch, in order of time.
#[derive(Debug, Default)]
pub struct Ledger(Vec<(u64, i128)>);

impl Ledger {
    pub fn add(&mut self, at: u64, tokens: i128) {
        self.0.push((at, tokens));
    }

    /// Asserts the limit (G1) on every interval that begins and ends with an admission, and then clears the ledger.
    pub fn close(&mut self, limit: Limit) {
        let events = std::mem::take(&mut self.0);
        for first in 0..events.len() {
            let mut sum = 0;
            for &(at, tokens) in &events[first..] {
                let passed = at - events[first].0;
                sum += tokens;
                if limit.sliding && passed >= limit.window {
                    break;
                }
                let refilled = if limit.sliding { 0 } else { u128::from(limit.amount) * u128::from(passed) };
                let allowed = rational(limit.burst) + Rational::new(refilled.into(), limit.window.into());
                assert!(rational(sum) <= allowed, "{sum} admitted within {passed} µs of {limit:?}: {events:?}");
            }
        }
    }
}
