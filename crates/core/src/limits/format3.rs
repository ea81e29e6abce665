//! The older rules that limits follow up to storage format 3.

use crate::format::{Capability, Format};

impl Format {
    /// Returns whether this format charges a lease's estimate to a bucket at once, instead of reserving it.
    pub(super) fn charges_lease_estimates_upfront(self) -> bool {
        !self.supports(Capability::Ledger)
    }

    /// Returns whether a quota applies policy edits and plan assignments as of its next read, because their dates
    /// aren't recorded.
    pub(super) fn has_undated_edits(self) -> bool {
        !self.supports(Capability::DatedQuotas)
    }

    /// Returns whether the debit for a crashed leader is charged under a bucket's current plan, and again at each
    /// change of plan.
    pub(super) fn has_inexact_debits(self) -> bool {
        !self.supports(Capability::ExactDebits)
    }

    /// Returns whether the shard's date follows the wall clocks over a jump of any size.
    pub(super) fn allows_any_date_jump(self) -> bool {
        !self.supports(Capability::GuardedDate)
    }

    pub(super) fn lacks_credits(self) -> bool {
        !self.supports(Capability::Billing)
    }
}
