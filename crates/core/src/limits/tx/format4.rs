//! What the limits lack up to format 4.

use super::View;
use crate::{format::Capability, rows::RowsError};

impl View<'_> {
    /// Returns whether periods may overlap, and a list doesn't say that some are lost.
    pub(crate) fn bills_roughly(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.has(Capability::ExactBills))
    }

    pub(crate) fn has_undated_purchases(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.has(Capability::Purchases))
    }

    /// Returns whether every lease that expires costs its estimate, so that nothing is to be done at its end.
    pub(super) fn expires_at_estimates(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.has(Capability::FailedCalls))
    }
}
