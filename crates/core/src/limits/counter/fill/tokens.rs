//! The level of a token bucket, as a fixed-point number. One token is as many units as the window has microseconds, so
//! each microsecond refills a whole number of units.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::limits::policy::EffectiveLimit;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenLevel {
    /// The available tokens, multiplied by `window_us`.
    pub(super) level: u128,
    #[serde(deserialize_with = "EffectiveLimit::deserialize_window_us")]
    pub(super) window_us: u64,
    /// The bucket's capacity, in whole tokens.
    pub(super) burst: u64,
    /// How far the bucket is overdrawn, in the same units as `level`. A refill pays this off before it raises the
    /// level.
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(crate) debt: u128,
}

impl TokenLevel {
    pub(super) fn full_minus(effective_limit: &EffectiveLimit, taken: u64) -> TokenLevel {
        let empty =
            TokenLevel { level: 0, window_us: effective_limit.window_us(), burst: effective_limit.burst(), debt: 0 };
        TokenLevel { level: empty.max_level(taken), ..empty }
    }

    /// Returns the highest level that the bucket can refill to: its capacity less the `reserved` tokens.
    pub(super) fn max_level(&self, reserved: u64) -> u128 {
        self.tokens_to_units(self.burst.saturating_sub(reserved))
    }

    pub(super) fn tokens_to_units(&self, tokens: u64) -> u128 {
        u128::from(tokens) * u128::from(self.window_us)
    }

    pub(super) fn whole_tokens(&self) -> u64 {
        u64::try_from(self.level / u128::from(self.window_us)).unwrap_or(u64::MAX)
    }

    /// Adds `units` to the bucket. They pay off any debt first, and the rest raises the level, up to the capacity less
    /// `reserved`.
    pub(super) fn add_units(&mut self, units: u128, reserved: u64) {
        self.level = self.level.saturating_add(units.saturating_sub(self.debt)).min(self.max_level(reserved));
        self.debt = self.debt.saturating_sub(units);
    }

    pub(super) fn charge(&mut self, units: u128) {
        self.debt = self.debt.saturating_add(units.saturating_sub(self.level));
        self.level = self.level.saturating_sub(units);
    }

    pub(crate) fn whole_debt(&self) -> u64 {
        if self.debt == 0 { 0 } else { u64::try_from(self.debt.div_ceil(self.window_us.into())).unwrap_or(u64::MAX) }
    }

    /// Converts the level and the debt to the units of another window length. The level is rounded down, and the debt
    /// up. Whole tokens and the remainder are scaled separately to avoid an overflow.
    pub(super) fn rescale(&mut self, window_us: u64) {
        if window_us != self.window_us {
            let (from, to) = (u128::from(self.window_us), u128::from(window_us));
            self.level = (self.level / from).saturating_mul(to).saturating_add((self.level % from) * to / from);
            self.debt = (self.debt / from).saturating_mul(to).saturating_add(((self.debt % from) * to).div_ceil(from));
            self.window_us = window_us;
        }
    }

    pub(super) fn wait_us(&self, effective_limit: &EffectiveLimit, tokens: u64) -> Option<u64> {
        match (
            self.tokens_to_units(tokens).saturating_add(self.debt).saturating_sub(self.level),
            effective_limit.amount(),
        ) {
            (0, _) => Some(0),
            (_, 0) => None,
            _ if tokens > self.burst => None,
            (missing, amount) => Some(u64::try_from(missing.div_ceil(amount.into())).unwrap_or(u64::MAX)),
        }
    }
}
