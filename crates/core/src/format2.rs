//! The behaviour that is specific to storage format 2.

use crate::{
    format::{Capability, Format},
    placement::Placement,
};

impl Placement {
    /// Returns the placement of a policy that is created at this format.
    pub fn at(format: Format) -> Placement {
        if format.has(Capability::PlacementByKey) { Placement::Key } else { Placement::PolicyAndKey }
    }
}

impl Format {
    /// Returns whether this format predates answering checks from the leader's memory.
    pub(crate) fn never_opens(self) -> bool {
        !self.has(Capability::AnsweringAhead)
    }

    /// Returns whether check results in this format omit the bucket's usage and the time until its next token.
    pub(crate) fn has_short_results(self) -> bool {
        !self.has(Capability::Plans)
    }

    pub(crate) fn lacks_audit_log(self) -> bool {
        !self.has(Capability::AuditLog)
    }
}
