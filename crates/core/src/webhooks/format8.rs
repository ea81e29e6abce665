//! The rules that webhooks follow until their shard is upgraded from format 8 to format 9.

use crate::{
    format::{Capability, Format},
    rows::{ReadRows, RowsError},
};

/// Returns whether the shard can't record a postponement, so that a 429 is a failure like any other.
pub fn lacks_postponements(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::load(rows)?.supports(Capability::Postponements))
}

/// Returns whether an endpoint's row must keep the whole URL.
pub(crate) fn lacks_sealed_paths(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::load(rows)?.supports(Capability::SealedPaths))
}

/// Returns whether a skipped delivery only counts as failed, and an attempt that outlasts its delivery is forgotten.
pub(crate) fn lacks_skipped_deliveries(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::load(rows)?.supports(Capability::SkippedDeliveries))
}
