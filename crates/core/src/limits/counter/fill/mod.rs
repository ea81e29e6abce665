//! A fill says how full a bucket is, and has the exact arithmetic on it.
//!
//! `reserved` are the tokens that are set aside, which the caller keeps: a token bucket was debited for them already,
//! and a sliding window counts them on top.

mod format3;
mod tokens;
mod window;

use serde::{Deserialize, Serialize};

use self::{tokens::Tokens, window::Window};
use crate::limits::policy::{Algorithm, Terms};
use crate::time::ShardTime;

/// It says itself in what measure it counts, so that it can be carried over to other terms whatever it came from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fill {
    /// At capacity, whatever that is: a full bucket is full under any policy.
    #[default]
    #[serde(rename = "f")]
    Full,
    #[serde(rename = "t")]
    Tokens(Tokens),
    #[serde(rename = "w")]
    Window(Window),
}

impl Fill {
    /// At capacity but for what was `taken` at `at`.
    pub(crate) fn after(terms: &Terms, at: ShardTime, taken: u64) -> Fill {
        match terms.algorithm() {
            Algorithm::TokenBucket => Fill::Tokens(Tokens::full(terms, taken)),
            Algorithm::SlidingWindow => {
                let mut window = Window::empty(terms, at);
                window.count(at, taken);
                Fill::Window(window)
            }
        }
    }

    /// Lets time pass. The counts of a sliding window age by their index, so it only has to pay its debt.
    pub(crate) fn refill(&mut self, terms: &Terms, (from, until): (ShardTime, ShardTime), reserved: u64) {
        match self {
            Fill::Full => {}
            Fill::Tokens(own) => own.gain(u128::from(terms.amount()) * u128::from(until.since_us(from)), reserved),
            Fill::Window(window) => _ = window.pay_debt(until, reserved),
        }
    }

    /// Whole tokens that can be taken.
    pub(crate) fn left(&self, terms: &Terms, at: ShardTime, reserved: u64) -> u64 {
        match self {
            Fill::Full => terms.burst().saturating_sub(reserved),
            Fill::Tokens(tokens) => tokens.whole(),
            Fill::Window(window) => window.left(at, reserved),
        }
    }

    /// Takes tokens, of which there must be enough.
    pub(crate) fn take(&mut self, terms: &Terms, at: ShardTime, cost: u64) {
        self.open(terms, at);
        match self {
            Fill::Full => {}
            Fill::Tokens(tokens) if tokens.debt > 0 => tokens.charge(tokens.units(cost)),
            Fill::Tokens(tokens) => tokens.level = tokens.level.saturating_sub(tokens.units(cost)),
            Fill::Window(window) => window.count(at, cost),
        }
    }

    /// Takes tokens that were admitted, even if they no longer fit.
    pub(crate) fn charge(&mut self, terms: &Terms, at: ShardTime, cost: u64) {
        self.open(terms, at);
        match self {
            Fill::Tokens(tokens) => tokens.charge(tokens.units(cost)),
            _ => self.take(terms, at, cost),
        }
    }

    /// Takes tokens. Those that don't fit become a debt, which is paid before anything else is admitted.
    pub(crate) fn owe(&mut self, terms: &Terms, at: ShardTime, cost: u64, reserved: u64) {
        self.open(terms, at);
        match self {
            Fill::Window(window) => window.charge(at, cost, reserved),
            _ => self.charge(terms, at, cost),
        }
    }

    /// Returns the tokens that have to come back before any is left, rounded up.
    pub(crate) fn debt(&self, at: ShardTime, reserved: u64) -> u64 {
        match self {
            Fill::Full => 0,
            Fill::Tokens(tokens) => tokens.whole_debt(),
            Fill::Window(window) => {
                let owed = window.counted(at).saturating_add(reserved).saturating_add(window.debt);
                owed.saturating_sub(window.limit)
            }
        }
    }

    /// The terms of another plan come into force, and as much is missing of the new capacity as was of the old.
    pub(crate) fn switch(&mut self, to: &Terms, at: ShardTime, reserved: u64) {
        let (Fill::Tokens(tokens), Algorithm::TokenBucket) = (&mut *self, to.algorithm()) else {
            return self.change(to, at, reserved);
        };
        tokens.rescale(to.window_us());
        let before = std::mem::replace(&mut tokens.burst, to.burst());
        tokens.charge(tokens.units(before.saturating_sub(to.burst())));
        tokens.gain(tokens.units(to.burst().saturating_sub(before)), reserved);
    }

    /// Sets tokens aside, which the caller adds to `reserved`.
    pub(crate) fn set_aside(&mut self, terms: &Terms, at: ShardTime, granted: u64) {
        self.open(terms, at);
        if let Fill::Tokens(tokens) = self {
            tokens.level = tokens.level.saturating_sub(tokens.units(granted));
        }
    }

    /// Tokens that `reserved` no longer has are spent, as of `taken_at`.
    pub(crate) fn spend_aside(&mut self, at: ShardTime, taken_at: ShardTime, tokens: u64) {
        if let Fill::Window(window) = self {
            window.count_since(at, taken_at, tokens);
        }
    }

    /// Tokens that `reserved` no longer has go back unspent.
    pub(crate) fn put_back(&mut self, tokens: u64, reserved: u64) {
        if let Fill::Tokens(own) = self {
            own.gain(own.units(tokens), reserved);
        }
    }

    /// Gives back what was taken at `taken_at`, as far as there is room. Returns how many tokens arrived, a part of one
    /// counted as one: a bucket has refilled a little since, and what is told must not be less than what was given.
    pub(crate) fn refund(&mut self, at: ShardTime, taken_at: ShardTime, cost: u64, reserved: u64) -> u64 {
        match self {
            Fill::Full => 0,
            Fill::Tokens(tokens) => {
                let room = tokens.brim(reserved).saturating_sub(tokens.level).saturating_add(tokens.debt);
                let given = tokens.units(cost).min(room);
                tokens.level = tokens.level.saturating_add(given.saturating_sub(tokens.debt));
                tokens.debt = tokens.debt.saturating_sub(given);
                u64::try_from(given.div_ceil(u128::from(tokens.window_us))).unwrap_or(cost)
            }
            Fill::Window(window) => window.uncount(at, taken_at, cost),
        }
    }

    /// A bucket at capacity with nothing reserved becomes [`Fill::Full`], so that other terms find it full.
    pub(crate) fn note_if_full(&mut self, at: ShardTime) {
        let full = match self {
            Fill::Full => true,
            Fill::Tokens(tokens) => tokens.level >= tokens.brim(0),
            Fill::Window(window) => window.counted(at) == 0 && window.debt == 0,
        };
        if full {
            *self = Fill::Full;
        }
    }

    /// Other terms come into force. Between token buckets what is left stays, cut to the new capacity and never topped
    /// up. A sliding window keeps its counts while its length stays. Otherwise what was taken and has not come back
    /// counts as taken now. A debt stays a debt, and what is reserved lacks in full, so giving that back gains nothing.
    pub(crate) fn change(&mut self, to: &Terms, at: ShardTime, reserved: u64) {
        let (taken, debt) = match (&mut *self, to.algorithm()) {
            (Fill::Full, _) => return,
            (Fill::Tokens(tokens), Algorithm::TokenBucket) => {
                tokens.rescale(to.window_us());
                tokens.burst = to.burst();
                tokens.level = tokens.level.min(tokens.brim(reserved));
                return;
            }
            (Fill::Tokens(tokens), Algorithm::SlidingWindow) => {
                // A bucket larger than the window may miss more than the window's limit. What was left in it stays.
                let room = tokens.burst.min(to.burst()).saturating_sub(reserved);
                (room.saturating_sub(tokens.whole()), tokens.whole_debt())
            }
            (Fill::Window(window), Algorithm::SlidingWindow) if window.window_us == to.window_us() => {
                window.limit = to.burst();
                return;
            }
            (Fill::Window(window), Algorithm::SlidingWindow) => (window.counted(at), window.debt),
            (Fill::Window(window), Algorithm::TokenBucket) => {
                (window.counted(at), window.debt.saturating_add(reserved))
            }
        };
        *self = Fill::after(to, at, taken);
        self.owe(to, at, debt, reserved);
    }

    /// Returns the µs from `at` until `tokens` can be taken if nobody else takes any, or `None` if that never comes.
    pub(crate) fn wait_us(&self, terms: &Terms, at: ShardTime, tokens: u64, reserved: u64) -> Option<u64> {
        match self {
            _ if tokens.saturating_add(reserved) > terms.burst() => None,
            Fill::Full => Some(0),
            Fill::Tokens(own) => own.wait_us(terms, tokens),
            Fill::Window(own) => own.wait_us(at, tokens, reserved),
        }
    }

    /// Counts from now on in the measure of these terms, also where it is full.
    pub(crate) fn open(&mut self, terms: &Terms, at: ShardTime) {
        if *self == Fill::Full {
            *self = Fill::after(terms, at, 0);
        }
    }
}
