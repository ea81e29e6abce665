//! A consistent view of all gates and Envoy domains. A node reads them together, because they share one revision.

use super::{
    EnvoyDomain, Gate, GateConfigHeader, domains,
    gates::{self, read_header},
};
use crate::rows::{ReadRows, RowsError};

/// All gates and Envoy domains at one revision, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GateSet {
    pub head: GateConfigHeader,
    pub gates: Vec<Gate>,
    pub domains: Vec<EnvoyDomain>,
}

/// Returns all gates and Envoy domains if their revision is greater than `than`, and `None` otherwise.
pub fn gate_set_if_newer(rows: &dyn ReadRows, than: u64) -> Result<Option<GateSet>, RowsError> {
    match read_header(rows)?.filter(|head| head.revision > than) {
        Some(head) => Ok(Some(GateSet { head, gates: gates::read_all(rows)?, domains: domains::read_all(rows)? })),
        None => Ok(None),
    }
}
