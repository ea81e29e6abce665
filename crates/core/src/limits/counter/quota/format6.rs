//! The older rules that quotas follow up to storage format 6.

use super::Reading;
use crate::format::Capability;

impl Reading {
    /// Returns whether the older rule applies that a kept period pays off debt with its overage only if the row is read
    /// during that period.
    pub(super) fn skips_payments(&self) -> bool {
        !self.format.has(Capability::SkippedPeriods)
    }

    /// Returns whether the older rule applies that the journal drops a step that left a debt as soon as no estimate can
    /// be lowered.
    pub(super) fn forgets_debts(&self) -> bool {
        !self.format.has(Capability::JournaledDebts)
    }
}
