//! What the limits lack up to format 3.

use crate::format::{Capability, Format};

impl Format {
    /// Returns whether a bucket takes the cost of a lease as spent, and only lists it.
    pub(super) fn lists_claims(self) -> bool {
        !self.has(Capability::Ledger)
    }

    /// Returns whether a quota follows edits and assignments when it is next read, without their dates.
    pub(super) fn has_undated_edits(self) -> bool {
        !self.has(Capability::DatedQuotas)
    }

    /// Returns whether a bucket pays a crash under the plan that it has, and again at each switch.
    pub(super) fn has_rough_debits(self) -> bool {
        !self.has(Capability::ExactDebits)
    }

    /// Returns whether the date follows the wall clocks over any leap.
    pub(super) fn has_unguarded_date(self) -> bool {
        !self.has(Capability::GuardedDate)
    }

    pub(super) fn lacks_credits(self) -> bool {
        !self.has(Capability::Billing)
    }
}
