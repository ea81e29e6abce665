//! What the limits lack up to format 7.

use super::View;
use crate::{format::Capability, rows::RowsError};

impl View<'_> {
    /// Returns whether the closer removes the row of every open period that it looks at. Only a tally that is filed
    /// anew brings its row back, so one that the same piece has just filed has none until it is due again.
    pub(super) fn loses_open_periods(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.has(Capability::KeptPeriods))
    }

    pub(super) fn lacks_ban_index(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.has(Capability::ListedBans))
    }

    /// Returns whether a quota's row may go before the clock has passed its epochs.
    pub(super) fn reuses_epochs(&self) -> Result<bool, RowsError> {
        Ok(!self.format()?.has(Capability::KeptPeriods))
    }
}
