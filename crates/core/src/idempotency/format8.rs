//! The older rule that idempotency keys follow up to storage format 8.

use crate::format::{Capability, Format};

impl Format {
    /// Returns whether a `begin` with `hold` takes a key over whose attempt began with `takeover` and has lapsed.
    pub(super) fn lets_hold_take_over(self) -> bool {
        !self.supports(Capability::HeldLapsedKeys)
    }
}
