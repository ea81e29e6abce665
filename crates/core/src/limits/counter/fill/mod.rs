//! The arithmetic of rate limits. A *fill* is the level of one bucket, under either of two algorithms.
//!
//! # Problem
//!
//! Replicas must agree to the last token, and rounding errors must not add up to extra admissions. So everything is
//! computed in integers.
//!
//! # Technique
//!
//! A **token bucket** ([`tokens`]) is a fixed-point number whose unit is one token divided by the window's length in
//! microseconds. The refill of each microsecond is then a whole number of units. Under `100/min`, a token is 60 000 000
//! units, and each microsecond adds 100. So a token comes back every 600 ms exactly, however often the bucket is
//! updated.
//!
//! A **sliding window counter** ([`window`]) has one count for each sixteenth of the window, and adds up every count
//! that overlaps the last window. Under `100/min`, a sixteenth is 3.75 s. Tokens taken at 1 s fall into the first one,
//! and count until 63.75 s instead of 61 s.
//!
//! # Invariant
//!
//! In any interval of length d, a token bucket admits at most its capacity (the burst) plus rate × d. A sliding window
//! admits at most its limit in any interval of the window's length. When a policy changes and a level has to be
//! converted, it is rounded down.
//!
//! # Reserved tokens
//!
//! The caller keeps the total of the tokens that are reserved for leases and undecided checks, and passes it as
//! `reserved`. A token bucket has already subtracted them, and refills only up to its capacity less `reserved`. A
//! sliding window adds them to its counts.

mod tokens;
mod window;

use serde::{Deserialize, Serialize};

use self::{tokens::TokenLevel, window::WindowCounter};
use crate::limits::policy::{Algorithm, EffectiveLimit};
use crate::time::ShardTime;

/// The level of a bucket. It includes its own units and capacity, so it can be converted to another limit without
/// knowing the policy that it was computed under.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FillLevel {
    /// The bucket is full. This state has no number, so it stays full when the policy's capacity changes.
    #[default]
    #[serde(rename = "f")]
    Full,
    #[serde(rename = "t")]
    Tokens(TokenLevel),
    #[serde(rename = "w")]
    Window(WindowCounter),
}

impl FillLevel {
    /// Returns the level of a full bucket from which `taken` tokens were taken at the time `at`.
    pub(crate) fn full_minus(effective_limit: &EffectiveLimit, at: ShardTime, taken: u64) -> FillLevel {
        match effective_limit.algorithm() {
            Algorithm::TokenBucket => FillLevel::Tokens(TokenLevel::full_minus(effective_limit, taken)),
            Algorithm::SlidingWindow => {
                let mut window = WindowCounter::empty(effective_limit, at);
                window.add_tokens(at, taken);
                FillLevel::Window(window)
            }
        }
    }

    /// Adds the refill between `from` and `until`. A sliding window needs none, because its counts expire by their age.
    /// For a window, this only uses the freed capacity to pay off tokens that were charged beyond its limit.
    pub(crate) fn refill(
        &mut self,
        effective_limit: &EffectiveLimit,
        (from, until): (ShardTime, ShardTime),
        reserved: u64,
    ) {
        match self {
            FillLevel::Full => {}
            FillLevel::Tokens(own) => {
                own.add_units(u128::from(effective_limit.amount()) * u128::from(until.since_us(from)), reserved)
            }
            FillLevel::Window(window) => _ = window.pay_debt(until, reserved),
        }
    }

    /// Returns how many whole tokens are available at the time `at`.
    pub(crate) fn remaining(&self, effective_limit: &EffectiveLimit, at: ShardTime, reserved: u64) -> u64 {
        match self {
            FillLevel::Full => effective_limit.burst().saturating_sub(reserved),
            FillLevel::Tokens(tokens) => tokens.whole_tokens(),
            FillLevel::Window(window) => window.remaining(at, reserved),
        }
    }

    /// Takes tokens. If there aren't enough, a token bucket stops at zero unless it is in debt already, and a sliding
    /// window counts beyond its limit. So the caller must check first that a check's cost fits.
    pub(crate) fn take(&mut self, effective_limit: &EffectiveLimit, at: ShardTime, cost: u64) {
        self.materialize(effective_limit, at);
        match self {
            FillLevel::Full => {}
            FillLevel::Tokens(tokens) if tokens.debt > 0 => tokens.charge(tokens.tokens_to_units(cost)),
            FillLevel::Tokens(tokens) => tokens.level = tokens.level.saturating_sub(tokens.tokens_to_units(cost)),
            FillLevel::Window(window) => window.add_tokens(at, cost),
        }
    }

    /// Takes tokens that have already been admitted, even if there aren't enough. A token bucket goes into debt, and a
    /// sliding window counts beyond its limit.
    pub(crate) fn charge(&mut self, effective_limit: &EffectiveLimit, at: ShardTime, cost: u64) {
        self.materialize(effective_limit, at);
        match self {
            FillLevel::Tokens(tokens) => tokens.charge(tokens.tokens_to_units(cost)),
            _ => self.take(effective_limit, at, cost),
        }
    }

    /// Takes tokens, and under both algorithms turns the shortfall into a debt. Nothing is admitted until the debt is
    /// paid.
    pub(crate) fn charge_with_debt(
        &mut self,
        effective_limit: &EffectiveLimit,
        at: ShardTime,
        cost: u64,
        reserved: u64,
    ) {
        self.materialize(effective_limit, at);
        match self {
            FillLevel::Window(window) => window.charge(at, cost, reserved),
            _ => self.charge(effective_limit, at, cost),
        }
    }

    /// Returns the bucket's debt: how many tokens must refill before its level is back at zero, rounded up.
    pub(crate) fn debt(&self, at: ShardTime, reserved: u64) -> u64 {
        match self {
            FillLevel::Full => 0,
            FillLevel::Tokens(tokens) => tokens.whole_debt(),
            FillLevel::Window(window) => {
                let owed = window.tokens_in_window(at).saturating_add(reserved).saturating_add(window.debt);
                owed.saturating_sub(window.limit)
            }
        }
    }

    /// Converts the level to another plan's limit, and keeps the number of used tokens. For example, 70 left of 100
    /// become 970 left of 1000.
    pub(crate) fn switch_plan(&mut self, to: &EffectiveLimit, at: ShardTime, reserved: u64) {
        let (FillLevel::Tokens(tokens), Algorithm::TokenBucket) = (&mut *self, to.algorithm()) else {
            return self.change_limit(to, at, reserved);
        };
        tokens.rescale(to.window_us());
        let before = std::mem::replace(&mut tokens.burst, to.burst());
        tokens.charge(tokens.tokens_to_units(before.saturating_sub(to.burst())));
        tokens.add_units(tokens.tokens_to_units(to.burst().saturating_sub(before)), reserved);
    }

    /// Reserves tokens. A token bucket subtracts them from its level. The caller must add them to the `reserved` that
    /// it passes from now on.
    pub(crate) fn reserve(&mut self, effective_limit: &EffectiveLimit, at: ShardTime, granted: u64) {
        self.materialize(effective_limit, at);
        if let FillLevel::Tokens(tokens) = self {
            tokens.level = tokens.level.saturating_sub(tokens.tokens_to_units(granted));
        }
    }

    /// Turns reserved tokens into tokens spent at `taken_at`. Only a sliding window has to record that, because a token
    /// bucket subtracted them when they were reserved.
    pub(crate) fn spend_reserved(&mut self, at: ShardTime, taken_at: ShardTime, tokens: u64) {
        if let FillLevel::Window(window) = self {
            window.add_tokens_taken_at(at, taken_at, tokens);
        }
    }

    /// Releases reserved tokens unspent. `reserved` is the total that stays reserved afterwards.
    pub(crate) fn release_reserved(&mut self, tokens: u64, reserved: u64) {
        if let FillLevel::Tokens(own) = self {
            own.add_units(own.tokens_to_units(tokens), reserved);
        }
    }

    /// Refunds up to `cost` tokens that were taken at `taken_at`, without exceeding the capacity. Returns how many were
    /// added, rounded up, so that the caller is never told of less than it got.
    pub(crate) fn refund(&mut self, at: ShardTime, taken_at: ShardTime, cost: u64, reserved: u64) -> u64 {
        match self {
            FillLevel::Full => 0,
            FillLevel::Tokens(tokens) => {
                let headroom = tokens.max_level(reserved).saturating_sub(tokens.level).saturating_add(tokens.debt);
                let given = tokens.tokens_to_units(cost).min(headroom);
                tokens.level = tokens.level.saturating_add(given.saturating_sub(tokens.debt));
                tokens.debt = tokens.debt.saturating_sub(given);
                u64::try_from(given.div_ceil(u128::from(tokens.window_us))).unwrap_or(cost)
            }
            FillLevel::Window(window) => window.refund_tokens(at, taken_at, cost),
        }
    }

    /// Replaces a level that is at capacity with [`FillLevel::Full`], so that the bucket stays full if its capacity
    /// grows. The caller has checked that nothing is reserved.
    pub(crate) fn normalize_if_full(&mut self, at: ShardTime) {
        let full = match self {
            FillLevel::Full => true,
            FillLevel::Tokens(tokens) => tokens.level >= tokens.max_level(0),
            FillLevel::Window(window) => window.tokens_in_window(at) == 0 && window.debt == 0,
        };
        if full {
            *self = FillLevel::Full;
        }
    }

    /// Converts the level when the policy's limit changes to `to`.
    ///
    /// - From one token bucket to another, the remaining tokens stay, up to the new capacity.
    /// - A sliding window keeps its counts if its length stays the same.
    /// - In all other cases, the tokens that are still used count as taken at `at`.
    ///
    /// A debt stays a debt. Reserved tokens stay subtracted in full, so releasing them later can't create tokens.
    pub(crate) fn change_limit(&mut self, to: &EffectiveLimit, at: ShardTime, reserved: u64) {
        let (taken, debt) = match (&mut *self, to.algorithm()) {
            (FillLevel::Full, _) => return,
            (FillLevel::Tokens(tokens), Algorithm::TokenBucket) => {
                tokens.rescale(to.window_us());
                tokens.burst = to.burst();
                tokens.level = tokens.level.min(tokens.max_level(reserved));
                return;
            }
            (FillLevel::Tokens(tokens), Algorithm::SlidingWindow) => {
                // If the bucket's capacity exceeds the window's limit, don't count all used tokens. The window then
                // starts with what the bucket had left, up to its limit.
                let headroom = tokens.burst.min(to.burst()).saturating_sub(reserved);
                (headroom.saturating_sub(tokens.whole_tokens()), tokens.whole_debt())
            }
            (FillLevel::Window(window), Algorithm::SlidingWindow) if window.window_us == to.window_us() => {
                window.limit = to.burst();
                return;
            }
            (FillLevel::Window(window), Algorithm::SlidingWindow) => (window.tokens_in_window(at), window.debt),
            (FillLevel::Window(window), Algorithm::TokenBucket) => {
                (window.tokens_in_window(at), window.debt.saturating_add(reserved))
            }
        };
        *self = FillLevel::full_minus(to, at, taken);
        self.charge_with_debt(to, at, debt, reserved);
    }

    /// Returns the microseconds from `at` until `tokens` are available, if nothing else takes any. Returns `None` if
    /// they never will be.
    pub(crate) fn wait_us(
        &self,
        effective_limit: &EffectiveLimit,
        at: ShardTime,
        tokens: u64,
        reserved: u64,
    ) -> Option<u64> {
        match self {
            _ if tokens.saturating_add(reserved) > effective_limit.burst() => None,
            FillLevel::Full => Some(0),
            FillLevel::Tokens(own) => own.wait_us(effective_limit, tokens),
            FillLevel::Window(own) => own.wait_us(at, tokens, reserved),
        }
    }

    /// Replaces [`FillLevel::Full`] with the explicit level of a full bucket under `effective_limit`, so that tokens
    /// can be subtracted from it.
    pub(crate) fn materialize(&mut self, effective_limit: &EffectiveLimit, at: ShardTime) {
        if *self == FillLevel::Full {
            *self = FillLevel::full_minus(effective_limit, at, 0);
        }
    }
}
