//! The effective limit of one key under a policy, as bounded numbers that the arithmetic can rely on.

use serde::{Deserialize, Deserializer, Serialize, de::Error};

use super::Rate;
use crate::limits::bounds::{
    ADVANCE_REFILL_US, ADVANCE_WINDOW_US_MAX, BURST_MAX, RECENT_DEBITS_US, TOKENS_PER_US_MAX, WINDOW_US_MAX,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Algorithm {
    TokenBucket,
    SlidingWindow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Escrow {
    Auto,
    Off,
}

/// The rule that a policy gives one key: exempt, denied, or limited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EffectiveRule {
    /// Always allowed, never counted.
    Exempt,
    /// Never allowed. The bucket stays as it is, and doesn't refill.
    Deny,
    Limit(EffectiveLimit),
}

impl EffectiveRule {
    pub(crate) fn effective_limit(self) -> Option<EffectiveLimit> {
        if let EffectiveRule::Limit(effective_limit) = self { Some(effective_limit) } else { None }
    }
}

/// The limit that applies to one key: `amount` tokens per `window_us`, and at most `burst` at once.
///
/// The fields are always within bounds, so that nothing computed from them overflows: 1 ≤ `burst` ≤ 10^12, 1 ≤
/// `window_us` ≤ 365 d, `amount` ≤ 1000 · `window_us`. An `amount` of 0 is a bucket that doesn't refill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Algorithm, u64, u64, u64)")]
pub struct EffectiveLimit {
    algorithm: Algorithm,
    amount: u64,
    window_us: u64,
    burst: u64,
}

impl From<(Algorithm, u64, u64, u64)> for EffectiveLimit {
    /// Builds a limit from its fields in their order, and clamps them to their bounds.
    fn from((algorithm, amount, window_us, burst): (Algorithm, u64, u64, u64)) -> EffectiveLimit {
        let (window_us, burst) = (window_us.clamp(1, WINDOW_US_MAX), burst.clamp(1, BURST_MAX));
        EffectiveLimit { algorithm, amount: amount.min(TOKENS_PER_US_MAX * window_us), window_us, burst }
    }
}

impl EffectiveLimit {
    /// Builds a limit, and clamps it to the bounds. The values of a validated specification are never changed.
    pub fn new(algorithm: Algorithm, rate: Rate, burst: u64) -> EffectiveLimit {
        EffectiveLimit::from((algorithm, rate.amount, rate.window_us(), burst))
    }

    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Returns how many tokens refill in each window.
    pub fn amount(&self) -> u64 {
        self.amount
    }

    pub fn window_us(&self) -> u64 {
        self.window_us
    }

    /// Returns the capacity of a token bucket, or the limit of a sliding window, in tokens.
    pub fn burst(&self) -> u64 {
        self.burst
    }

    /// Returns the allowance of a quota, which may be 0. For other kinds it is the burst.
    pub fn limit(&self) -> u64 {
        if self.amount == 0 { 0 } else { self.burst }
    }

    /// Returns the share that each of `nodes` nodes may admit on its own: the rate and the burst divided by `nodes`,
    /// with a burst of at least 1. A sliding window keeps its length, and has the limit max(1, limit/nodes).
    pub fn per_node_share(&self, nodes: u16) -> EffectiveLimit {
        let nodes = u64::from(nodes.max(1));
        let burst = (self.burst / nodes).max(1);
        match self.algorithm {
            // Even the longest window times 2^16 nodes leaves 27 spare bits in a level.
            Algorithm::TokenBucket => EffectiveLimit { window_us: self.window_us * nodes, burst, ..*self },
            Algorithm::SlidingWindow => EffectiveLimit { amount: burst, burst, ..*self },
        }
    }

    /// Returns how many tokens a leader may admit from memory before they are in the log, unless `escrow` is off. This
    /// is what a crash costs a key, so it is a small part of the capacity, and it soon comes back.
    pub fn advance_tokens(&self) -> u64 {
        let share = match self.algorithm {
            Algorithm::TokenBucket => (self.burst / 8).max((self.burst >= 5).into()),
            Algorithm::SlidingWindow if self.window_us > ADVANCE_WINDOW_US_MAX => 0,
            Algorithm::SlidingWindow => self.burst / 16,
        };
        share.min(self.tokens_refilled_in(ADVANCE_REFILL_US))
    }

    /// Returns the time after which the debit for a crashed leader no longer affects an idle bucket.
    pub(crate) fn debit_recovery_us(&self) -> u64 {
        match self.algorithm {
            Algorithm::TokenBucket => RECENT_DEBITS_US,
            Algorithm::SlidingWindow => 2 * self.window_us,
        }
    }

    pub(crate) fn tokens_refilled_in(&self, us: u64) -> u64 {
        u64::try_from(u128::from(self.amount) * u128::from(us) / u128::from(self.window_us)).unwrap_or(u64::MAX)
    }

    /// Returns how long an empty bucket takes to fill, rounded up. For a sliding window, it is the window's length.
    pub fn time_to_fill_us(&self) -> u64 {
        match self.algorithm {
            Algorithm::TokenBucket if self.amount == 0 => u64::MAX,
            Algorithm::TokenBucket => {
                let capacity = u128::from(self.burst) * u128::from(self.window_us);
                u64::try_from(capacity.div_ceil(u128::from(self.amount))).unwrap_or(u64::MAX)
            }
            Algorithm::SlidingWindow => self.window_us,
        }
    }

    /// Deserialises the window length of a stored level, and rejects one that is out of bounds. Levels and sub-window
    /// indexes are multiplied by it.
    pub(crate) fn deserialize_window_us<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        match u64::deserialize(deserializer)? {
            window_us @ 1..=WINDOW_US_MAX => Ok(window_us),
            window_us => Err(D::Error::custom(format_args!("a window of {window_us} µs"))),
        }
    }
}
