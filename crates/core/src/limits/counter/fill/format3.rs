//! Formats 2 and 3 carry no debt over a change of the algorithm.

use super::Fill;
use crate::limits::policy::{Algorithm, Terms};
use crate::time::ShardTime;

impl Fill {
    /// Goes over to the algorithm of `to`. A window counts a bucket's debt once, and a bucket begins no lower than
    /// empty.
    pub(crate) fn convert_without_debt(&mut self, to: &Terms, at: ShardTime, reserved: u64) {
        match (&mut *self, to.algorithm()) {
            (Fill::Tokens(tokens), Algorithm::SlidingWindow) => {
                let debt = tokens.whole_debt();
                tokens.debt = 0;
                self.change(to, at, reserved);
                self.take(to, at, debt);
            }
            (Fill::Window(window), Algorithm::TokenBucket) => {
                *self = Fill::after(to, at, window.counted(at).saturating_add(reserved));
            }
            _ => {}
        }
    }
}
