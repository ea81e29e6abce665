//! The older rules that quotas follow up to storage format 6.

use super::QuotaReadContext;
use crate::format::Capability;

impl QuotaReadContext {
    /// Returns whether the older rule applies that a kept period pays off debt with its overage only if the row is read
    /// during that period.
    pub(super) fn skipped_periods_pay_nothing(&self) -> bool {
        !self.format.supports(Capability::SkippedPeriods)
    }

    /// Returns whether the older rule applies that the journal drops a step that left a debt as soon as no estimate can
    /// be lowered.
    pub(super) fn drops_steps_with_debt(&self) -> bool {
        !self.format.supports(Capability::JournaledDebts)
    }
}
