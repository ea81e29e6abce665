//! What format 2 does differently.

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
    /// Returns whether a shard is never opened for answers from memory.
    pub(crate) fn never_opens(self) -> bool {
        !self.has(Capability::AnsweringAhead)
    }

    /// Returns whether the result of a bucket lacks its usage, and the wait for a further token.
    pub(crate) fn has_short_results(self) -> bool {
        !self.has(Capability::Plans)
    }

    pub(crate) fn lacks_audit_log(self) -> bool {
        !self.has(Capability::AuditLog)
    }
}
