//! The switches for the old rules of the system shard: the placement of new policies, the audit log, and the records of
//! deleted policies.

use crate::{
    format::Format,
    placement::Placement,
    replay::PastCapability,
    rows::{ReadRows, RowsError},
};

impl Placement {
    /// Returns the placement of a policy that is created at this format.
    pub fn for_format(format: Format) -> Placement {
        if format.supports(PastCapability::PlacementByKey) { Placement::Key } else { Placement::PolicyAndKey }
    }
}

impl Format {
    pub(crate) fn lacks_audit_log(self) -> bool {
        !self.supports(PastCapability::AuditLog)
    }
}

/// Returns whether the shard's format is too old to record a deleted policy's owner and its `is_last` flag.
pub(crate) fn lacks_deletion_order_and_owners(rows: &dyn ReadRows) -> Result<bool, RowsError> {
    Ok(!Format::load(rows)?.supports(PastCapability::PolicyGenerations))
}
