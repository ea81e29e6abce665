//! The older rules that quotas follow up to storage format 4.

use super::QuotaReadContext;
use crate::format::Capability;

impl QuotaReadContext {
    /// Returns whether the format predates exact billing: payment sources have no runs, periods don't record the debt
    /// that they began with, and only the allowance pays an idle key's debt.
    pub(super) fn has_inexact_billing(&self) -> bool {
        !self.format.supports(Capability::ExactBills)
    }

    pub(super) fn lacks_shortage_events(&self) -> bool {
        !self.format.supports(Capability::Purchases)
    }
}
