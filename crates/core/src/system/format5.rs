//! The behaviour of the system shard that is specific to storage formats up to 5.

use crate::{
    format::{Capability, Format},
    rows::{ReadRows, RowsError},
};

/// Returns whether the shard's format is too old to record a deleted policy's owner and its `is_last` flag.
pub(super) fn lacks_deletion_order_and_owners(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::load(rows)?.supports(Capability::PolicyGenerations))
}
