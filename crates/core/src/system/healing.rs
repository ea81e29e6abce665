//! Permits for self-healing, in which a node replaces its own data directory. A permit starts a replacement as
//! `onceward replace` does, but it is valid for only one data directory, and expires.

use serde::{Deserialize, Serialize};

use super::{NodeRecord, NodeReply, ReplaceState, nodes, read_layout};
use crate::{
    audit::{AuditCommand, AuditEvent, AuditSection},
    cluster::NodeId,
    rows::{Rows, RowsError},
    time::ShardTime,
};

/// How long a permit is valid. That is enough for a damaged node to shut down cleanly and restart.
pub const PERMIT_US: u64 = 600_000_000;

/// The self-healing state of one node in the node registry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealingState {
    pub permit: Option<HealingPermit>,
    /// When a permit was last used to admit a new data directory.
    pub used_at: Option<ShardTime>,
}

impl HealingState {
    pub(super) fn is_unused(&self) -> bool {
        *self == HealingState::default()
    }

    pub fn was_used_within(&self, us: u64, now: ShardTime) -> bool {
        self.used_at.is_some_and(|at| now < at.plus_us(us))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealingPermit {
    /// The data directory that the permit is for: an empty one that may be admitted, or a damaged one that may be
    /// quarantined.
    pub incarnation: u128,
    pub until: ShardTime,
}

impl HealingPermit {
    pub fn allows(&self, incarnation: u128, now: ShardTime) -> bool {
        self.incarnation == incarnation && now < self.until
    }
}

/// Why the node registry refuses to grant a healing permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PermitRefusal {
    /// The given node is being replaced. It is either another node, or the requesting node if an operator started its
    /// replacement.
    BeingReplaced(NodeId),
    HealedRecently,
}

impl PermitRefusal {
    /// Returns why the node of `record` can't get a permit now, if it can't. `members` has the records of all nodes
    /// that have not been drained.
    pub fn find_reason(
        record: &NodeRecord,
        members: &[NodeRecord],
        every_us: u64,
        now: ShardTime,
    ) -> Option<PermitRefusal> {
        let is_blocking = |other: &&NodeRecord| match other.entry.id == record.entry.id {
            true => other.replace == ReplaceState::Awaited && other.healing.permit.is_none(),
            false => other.replace != ReplaceState::No,
        };
        let replaced = members.iter().find(is_blocking).map(|other| PermitRefusal::BeingReplaced(other.entry.id));
        replaced.or(record.healing.was_used_within(every_us, now).then_some(PermitRefusal::HealedRecently))
    }
}

/// A command that grants a healing permit, which replaces any earlier permit of the node. Only the first permit of a
/// healing is audited. The sender has already checked that the other nodes can do without this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantPermit {
    pub node: NodeId,
    /// The node's current incarnation as the sender read it from the registry. The command is refused if that has
    /// changed.
    pub current_incarnation: u128,
    /// See [`HealingPermit::incarnation`].
    pub incarnation: u128,
    /// The minimum time between two healings of the node.
    pub every_us: u64,
    pub event: Box<AuditEvent>,
}

impl GrantPermit {
    pub(super) fn apply(&self, rows: &mut dyn Rows, now: ShardTime) -> Result<NodeReply, RowsError> {
        let (layout, mut members) = (read_layout(rows)?, nodes(rows)?);
        members.retain(|member| layout.as_ref().is_none_or(|layout| layout.nodes.contains_key(&member.entry.id)));
        let Some(found) = members.iter().find(|member| member.entry.id == self.node).cloned() else {
            return Ok(NodeReply::NotFound);
        };
        if found.entry.incarnation != self.current_incarnation
            || PermitRefusal::find_reason(&found, &members, self.every_us, now).is_some()
        {
            return Ok(NodeReply::NotAwaited(found));
        }
        // A damaged directory is followed by an empty one. Both permits belong to one healing, so audit only the first.
        if found.healing.permit.is_none() {
            AuditCommand {
                section: AuditSection::Cluster,
                event: self.event.clone(),
                replaces: None,
                is_resent: false,
            }
            .apply(rows)?;
        }
        let permit = Some(HealingPermit { incarnation: self.incarnation, until: now.plus_us(PERMIT_US) });
        let healing = HealingState { permit, ..found.healing };
        Ok(nodes::store_record(rows, NodeRecord { replace: ReplaceState::Awaited, healing, ..found }))
    }
}
