//! The older rules that limits follow up to storage format 4.

use super::LimitsView;
use crate::{format::Capability, rows::RowsError};

impl LimitsView<'_> {
    /// Returns whether the format predates exact billing: periods may overlap, and a list of periods doesn't report
    /// that some are lost.
    pub(crate) fn has_inexact_billing(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::ExactBills))
    }

    pub(crate) fn has_undated_purchases(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::Purchases))
    }

    /// Returns whether the format predates expiry costs, so that every expired lease costs its estimate and needs no
    /// action.
    pub(super) fn lacks_expiry_costs(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.supports(Capability::FailedCalls))
    }
}
