//! The behaviour that is specific to storage format 2.

use crate::{
    format::{Capability, Format},
    placement::Placement,
};

impl Placement {
    /// Returns the placement of a policy that is created at this format.
    pub fn for_format(format: Format) -> Placement {
        if format.supports(Capability::PlacementByKey) { Placement::Key } else { Placement::PolicyAndKey }
    }
}

impl Format {
    /// Returns whether this format predates answering checks from the leader's memory.
    pub(crate) fn lacks_answering_ahead(self) -> bool {
        !self.supports(Capability::AnsweringAhead)
    }

    /// Returns whether check results in this format omit the bucket's usage and the time until its next token.
    pub(crate) fn omits_usage_in_results(self) -> bool {
        !self.supports(Capability::Plans)
    }

    pub(crate) fn lacks_audit_log(self) -> bool {
        !self.supports(Capability::AuditLog)
    }
}
