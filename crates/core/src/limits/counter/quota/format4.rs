//! The older rules that quotas follow up to storage format 4.

use super::Reading;
use crate::format::Capability;

impl Reading {
    /// Returns whether the format predates exact billing: payment sources have no runs, periods don't record the debt
    /// that they began with, and only the allowance pays an idle key's debt.
    pub(super) fn bills_roughly(&self) -> bool {
        !self.format.has(Capability::ExactBills)
    }

    pub(super) fn lacks_shortage_events(&self) -> bool {
        !self.format.has(Capability::Purchases)
    }
}
