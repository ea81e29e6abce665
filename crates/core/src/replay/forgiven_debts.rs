//! How formats 2 and 3 convert a bucket when its policy changes between token bucket and sliding window: they don't
//! carry a debt over. An idle bucket replays such a change at its next use, which may be long after an upgrade.

use crate::limits::{Algorithm, Bucket, EffectiveLimit, FillLevel, PolicyChain};
use crate::time::ShardTime;

impl FillLevel {
    /// Converts the level to the algorithm of `to`, and ends any debt. A sliding window counts the debt as tokens taken
    /// now, and a token bucket starts no lower than empty. It does nothing if the algorithm stays the same.
    fn convert_without_debt(&mut self, to: &EffectiveLimit, at: ShardTime, reserved: u64) {
        match (&mut *self, to.algorithm()) {
            (FillLevel::Tokens(tokens), Algorithm::SlidingWindow) => {
                let debt = tokens.whole_debt();
                tokens.debt = 0;
                self.change_limit(to, at, reserved);
                self.take(to, at, debt);
            }
            (FillLevel::Window(window), Algorithm::TokenBucket) => {
                *self = FillLevel::full_minus(to, at, window.tokens_in_window(at).saturating_add(reserved));
            }
            _ => {}
        }
    }
}

impl Bucket {
    /// Converts the level to the algorithm of `to` as formats 2 and 3 did, if the policy was last changed under one of
    /// them. Those formats don't carry a debt over.
    pub(crate) fn convert_algorithm_without_debt(&mut self, chain: &PolicyChain, to: &EffectiveLimit) {
        if !chain.keeps_debt_on_limit_change() {
            self.fill.convert_without_debt(to, self.as_of, self.reserved_tokens());
        }
    }
}
