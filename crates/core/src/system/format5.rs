//! What the system shard lacks up to format 5.

use crate::{
    format::{Capability, Format},
    rows::{ReadRows, RowsError},
};

/// Returns whether a deleted policy knows neither its owner, nor whether it was the last of its name.
pub(super) fn forgets_order_and_owners(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::of(rows)?.has(Capability::Namesakes))
}
