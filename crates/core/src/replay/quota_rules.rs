//! The switches for the old rules within a quota's arithmetic. They go by the format at which its row was read.

use crate::{limits::QuotaReadContext, replay::PastCapability};

impl QuotaReadContext {
    /// Returns whether the format predates exact billing: payment sources have no runs, periods don't record the debt
    /// that they began with, and only the allowance pays an idle key's debt.
    pub(crate) fn has_inexact_billing(&self) -> bool {
        !self.format.supports(PastCapability::ExactBills)
    }

    pub(crate) fn lacks_shortage_events(&self) -> bool {
        !self.format.supports(PastCapability::Purchases)
    }

    /// Returns whether the older rule applies that a kept period pays off debt with its overage only if the row is read
    /// during that period.
    pub(crate) fn skipped_periods_pay_nothing(&self) -> bool {
        !self.format.supports(PastCapability::SkippedPeriods)
    }

    /// Returns whether the older rule applies that the journal drops a step that left a debt as soon as no estimate can
    /// be lowered.
    pub(crate) fn drops_steps_with_debt(&self) -> bool {
        !self.format.supports(PastCapability::JournaledDebts)
    }
}
