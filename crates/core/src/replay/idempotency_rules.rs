//! The switches for the old rules of idempotency keys.

use crate::{format::Format, replay::PastCapability};

impl Format {
    /// Returns whether a `begin` with `hold` takes a key over whose attempt began with `takeover` and has lapsed.
    pub(crate) fn lets_hold_take_over(self) -> bool {
        !self.supports(PastCapability::HeldLapsedKeys)
    }

    /// Returns whether a small response is stored in its record, instead of in a row of its own.
    pub(crate) fn embeds_responses(self) -> bool {
        self.supports(PastCapability::CompactRecords)
    }

    /// Returns whether records that come due together share an entry of the expiry table.
    pub(crate) fn shares_expiry_entries(self) -> bool {
        self.supports(PastCapability::CompactRecords)
    }
}
