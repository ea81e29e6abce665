//! How storage formats 2 and 3 convert a bucket when its policy changes between token bucket and sliding window. They
//! don't carry a debt over.

use super::FillLevel;
use crate::limits::policy::{Algorithm, EffectiveLimit};
use crate::time::ShardTime;

impl FillLevel {
    /// Converts the level to the algorithm of `to`, and ends any debt. A sliding window counts the debt as tokens taken
    /// now, and a token bucket starts no lower than empty. It does nothing if the algorithm stays the same.
    pub(crate) fn convert_without_debt(&mut self, to: &EffectiveLimit, at: ShardTime, reserved: u64) {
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
