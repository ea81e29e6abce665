//! What a quota lacks up to format 6.

use super::Reading;
use crate::format::Capability;

impl Reading {
    /// Returns whether a period that is kept pays a debt with its overage only if the row is read in it.
    pub(super) fn skips_payments(&self) -> bool {
        !self.format.has(Capability::SkippedPeriods)
    }

    /// Returns whether the journal forgets a step that has left a debt as soon as no estimate can come back.
    pub(super) fn forgets_debts(&self) -> bool {
        !self.format.has(Capability::JournaledDebts)
    }
}
