//! The rules that idempotency keys follow until their shard is upgraded from format 8 to format 9.

use crate::format::{Capability, Format};

impl Format {
    /// Returns whether a `begin` with `hold` takes a key over whose attempt began with `takeover` and has lapsed.
    pub(super) fn lets_hold_take_over(self) -> bool {
        !self.supports(Capability::HeldLapsedKeys)
    }

    /// Returns whether a small response is stored in its record, instead of in a row of its own.
    pub(super) fn embeds_responses(self) -> bool {
        self.supports(Capability::CompactRecords)
    }

    /// Returns whether records that come due together share an entry of the expiry table.
    pub(super) fn shares_expiry_entries(self) -> bool {
        self.supports(Capability::CompactRecords)
    }
}
