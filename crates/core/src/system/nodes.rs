//! The node registry, which records which data directory belongs to which node.

use serde::{Deserialize, Serialize};

use super::HealingState;
use crate::{
    cluster::{Generation, Manifest, NodeEntry, NodeId},
    codec::{self, keys, keys::Kind},
    rows::{ReadRows, Rows, RowsError, Table, read},
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub entry: NodeEntry,
    pub replace: ReplaceState,
    /// The node's self-healing state.
    #[serde(default, skip_serializing_if = "HealingState::is_unused")]
    pub healing: HealingState,
}

impl NodeRecord {
    pub fn new(entry: NodeEntry, replace: ReplaceState) -> NodeRecord {
        NodeRecord { entry, replace, healing: HealingState::default() }
    }

    /// Returns the record with the given replacement state, and with any healing permit removed.
    fn with_state(self, replace: ReplaceState) -> NodeRecord {
        NodeRecord { replace, healing: HealingState { permit: None, ..self.healing }, ..self }
    }
}

/// The progress of a node's replacement, from the lost disk until it votes again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplaceState {
    /// The node is in service, and is not being replaced.
    No,
    /// The cluster is waiting for the node to start with an empty data directory.
    Awaited,
    /// The new data directory has been admitted, and its replicas are catching up.
    Filling,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeReply {
    /// The node's current record.
    Recorded(NodeRecord),
    NotFound,
    /// No replacement of this node was requested, or another data directory was admitted for it.
    NotAwaited(NodeRecord),
}

pub(super) fn record_manifest(rows: &mut dyn Rows, manifest: &Manifest) -> Result<(), RowsError> {
    if rows.get(Table::State, &keys::MANIFEST)?.is_some() {
        return Ok(());
    }
    rows.put(Table::State, keys::MANIFEST.clone(), codec::encode(manifest));
    for entry in &manifest.nodes {
        store_record(rows, NodeRecord::new(entry.clone(), ReplaceState::No));
    }
    Ok(())
}

/// Starts the replacement of a node. It is allowed even while an earlier replacement is catching up, because that one
/// may lose its disk too.
pub(super) fn begin_replace(rows: &mut dyn Rows, node: NodeId) -> Result<NodeReply, RowsError> {
    let Some(found) = read::<NodeRecord>(rows, &keys::node(node))? else { return Ok(NodeReply::NotFound) };
    Ok(store_record(rows, found.with_state(ReplaceState::Awaited)))
}

/// Admits a data directory as the replacement of a node. It assigns the next generation, and ignores the one in
/// `entry`.
pub(super) fn admit_replacement(
    rows: &mut dyn Rows,
    entry: &NodeEntry,
    now: ShardTime,
) -> Result<NodeReply, RowsError> {
    let Some(found) = read::<NodeRecord>(rows, &keys::node(entry.id))? else { return Ok(NodeReply::NotFound) };
    let known = found.entry.incarnation == entry.incarnation;
    Ok(match (found.replace, known) {
        (ReplaceState::No | ReplaceState::Filling, true) => NodeReply::Recorded(found),
        (ReplaceState::No | ReplaceState::Filling, false) => NodeReply::NotAwaited(found),
        // The node came back with its existing directory, which keeps its generation. This is how a replacement is
        // cancelled.
        (ReplaceState::Awaited, true) => store_record(rows, found.with_state(ReplaceState::Filling)),
        (ReplaceState::Awaited, false) if found.healing.permit.is_some_and(|it| !it.allows(entry.incarnation, now)) => {
            NodeReply::NotAwaited(found)
        }
        (ReplaceState::Awaited, false) => {
            let generation = Generation(found.entry.generation.0.saturating_add(1));
            let entry = NodeEntry { generation, ..entry.clone() };
            let used_at = found.healing.permit.map(|_| now).or(found.healing.used_at);
            store_record(
                rows,
                NodeRecord { entry, replace: ReplaceState::Filling, healing: HealingState { permit: None, used_at } },
            )
        }
    })
}

pub(super) fn finish_replace(
    rows: &mut dyn Rows,
    node: NodeId,
    generation: Generation,
) -> Result<NodeReply, RowsError> {
    let Some(found) = read::<NodeRecord>(rows, &keys::node(node))? else { return Ok(NodeReply::NotFound) };
    if found.entry.generation != generation || found.replace == ReplaceState::Awaited {
        return Ok(NodeReply::NotAwaited(found));
    }
    Ok(store_record(rows, found.with_state(ReplaceState::No)))
}

pub(super) fn store_record(rows: &mut dyn Rows, record: NodeRecord) -> NodeReply {
    rows.put(Table::State, keys::node(record.entry.id), codec::encode(&record));
    NodeReply::Recorded(record)
}

/// All nodes by ascending id.
pub(crate) fn nodes(rows: &dyn ReadRows) -> Result<Vec<NodeRecord>, RowsError> {
    let found = rows.scan(Table::State, &Kind::Node.prefix(), None, usize::from(u16::MAX))?;
    let decoded = found.into_iter().map(|(key, value)| {
        let corrupt = |error: codec::DecodeError| RowsError::Corrupt {
            table: Table::State,
            key: key.to_vec(),
            detail: error.to_string(),
        };
        codec::decode(&value).map_err(corrupt)
    });
    decoded.collect()
}
