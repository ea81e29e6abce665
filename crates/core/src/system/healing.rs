//! The permits with which nodes heal themselves. A permit begins a replacement, as `onceward replace` does, but it is
//! for one data directory and lapses.

use serde::{Deserialize, Serialize};

use super::{NodeRecord, NodeReply, ReplaceState, layout, nodes};
use crate::{
    audit::{AuditCommand, Event, Section},
    cluster::NodeId,
    rows::{Rows, RowsError},
    time::ShardTime,
};

/// How long a permit lasts. That is enough for a damaged node to stop in order and to start again.
pub const PERMIT_US: u64 = 600_000_000;

/// What the registry knows of the healings of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Healing {
    pub permit: Option<Permit>,
    /// When a permit last let a new directory in.
    pub used_at: Option<ShardTime>,
}

impl Healing {
    pub(super) fn is_unused(&self) -> bool {
        *self == Healing::default()
    }

    pub fn was_used_within(&self, us: u64, now: ShardTime) -> bool {
        self.used_at.is_some_and(|at| now < at.plus_us(us))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// An empty directory that may be admitted, or a damaged one that may be set aside.
    pub incarnation: u128,
    pub until: ShardTime,
}

impl Permit {
    pub fn allows(&self, incarnation: u128, now: ShardTime) -> bool {
        self.incarnation == incarnation && now < self.until
    }
}

/// Why the registry grants no permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoPermit {
    /// This node is being replaced: either another one, or the same one by an operator.
    BeingReplaced(NodeId),
    HealedLately,
}

impl NoPermit {
    /// `members` has the records of all nodes that have not been drained.
    pub fn of(record: &NodeRecord, members: &[NodeRecord], every_us: u64, now: ShardTime) -> Option<NoPermit> {
        let is_in_the_way = |other: &&NodeRecord| match other.entry.id == record.entry.id {
            true => other.replace == ReplaceState::Awaited && other.healing.permit.is_none(),
            false => other.replace != ReplaceState::No,
        };
        let replaced = members.iter().find(is_in_the_way).map(|other| NoPermit::BeingReplaced(other.entry.id));
        replaced.or(record.healing.was_used_within(every_us, now).then_some(NoPermit::HealedLately))
    }
}

/// Grants a permit, which replaces the node's earlier one. Only the first permit of a healing is audited. The sender
/// has made sure that the other nodes can do without this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantPermit {
    pub node: NodeId,
    /// The incarnation that the sender has found in the registry.
    pub former: u128,
    /// See [`Permit::incarnation`].
    pub incarnation: u128,
    /// The least time between two healings of the node.
    pub every_us: u64,
    pub event: Box<Event>,
}

impl GrantPermit {
    pub(super) fn apply(&self, rows: &mut dyn Rows, now: ShardTime) -> Result<NodeReply, RowsError> {
        let (layout, mut members) = (layout(rows)?, nodes(rows)?);
        members.retain(|member| layout.as_ref().is_none_or(|layout| layout.nodes.contains_key(&member.entry.id)));
        let Some(found) = members.iter().find(|member| member.entry.id == self.node).cloned() else {
            return Ok(NodeReply::NotFound);
        };
        if found.entry.incarnation != self.former || NoPermit::of(&found, &members, self.every_us, now).is_some() {
            return Ok(NodeReply::NotAwaited(found));
        }
        // The empty directory that follows a damaged one belongs to the same healing.
        if found.healing.permit.is_none() {
            AuditCommand { section: Section::Cluster, event: self.event.clone(), replaces: None, is_resent: false }
                .apply(rows)?;
        }
        let permit = Some(Permit { incarnation: self.incarnation, until: now.plus_us(PERMIT_US) });
        let healing = Healing { permit, ..found.healing };
        Ok(nodes::record(rows, NodeRecord { replace: ReplaceState::Awaited, healing, ..found }))
    }
}
