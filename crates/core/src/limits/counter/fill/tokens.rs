//! The level of a token bucket, in units of 1/window token. So each µs brings a whole number of units.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::limits::policy::Terms;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tokens {
    /// In 1/`window_us` tokens.
    pub(super) level: u128,
    #[serde(deserialize_with = "Terms::deserialize_window_us")]
    pub(super) window_us: u64,
    /// The capacity in tokens.
    pub(super) burst: u64,
    /// What the level is below zero, in the same units. A refill pays it off first.
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(super) debt: u128,
}

impl Tokens {
    pub(super) fn full(terms: &Terms, taken: u64) -> Tokens {
        let empty = Tokens { level: 0, window_us: terms.window_us(), burst: terms.burst(), debt: 0 };
        Tokens { level: empty.brim(taken), ..empty }
    }

    /// The level at capacity, less what is reserved.
    pub(super) fn brim(&self, reserved: u64) -> u128 {
        self.units(self.burst.saturating_sub(reserved))
    }

    pub(super) fn units(&self, tokens: u64) -> u128 {
        u128::from(tokens) * u128::from(self.window_us)
    }

    pub(super) fn whole(&self) -> u64 {
        u64::try_from(self.level / u128::from(self.window_us)).unwrap_or(u64::MAX)
    }

    /// Pays off the debt, and raises the level by the rest.
    pub(super) fn gain(&mut self, units: u128, reserved: u64) {
        self.level = self.level.saturating_add(units.saturating_sub(self.debt)).min(self.brim(reserved));
        self.debt = self.debt.saturating_sub(units);
    }

    pub(super) fn charge(&mut self, units: u128) {
        self.debt = self.debt.saturating_add(units.saturating_sub(self.level));
        self.level = self.level.saturating_sub(units);
    }

    pub(super) fn whole_debt(&self) -> u64 {
        if self.debt == 0 { 0 } else { u64::try_from(self.debt.div_ceil(self.window_us.into())).unwrap_or(u64::MAX) }
    }

    /// The same level in another measure, rounded down. Whole tokens and the rest apart, so that nothing overflows.
    pub(super) fn rescale(&mut self, window_us: u64) {
        if window_us != self.window_us {
            let (from, to) = (u128::from(self.window_us), u128::from(window_us));
            self.level = (self.level / from).saturating_mul(to).saturating_add((self.level % from) * to / from);
            self.debt = (self.debt / from).saturating_mul(to).saturating_add(((self.debt % from) * to).div_ceil(from));
            self.window_us = window_us;
        }
    }

    pub(super) fn wait_us(&self, terms: &Terms, tokens: u64) -> Option<u64> {
        match (self.units(tokens).saturating_add(self.debt).saturating_sub(self.level), terms.amount()) {
            (0, _) => Some(0),
            (_, 0) => None,
            _ if tokens > self.burst => None,
            (missing, amount) => Some(u64::try_from(missing.div_ceil(amount.into())).unwrap_or(u64::MAX)),
        }
    }
}
