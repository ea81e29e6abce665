//! Detects a data directory that was restored from a stale copy, such as a disk snapshot. Its node has forgotten votes
//! and entries that it had acknowledged, so it must not count toward a majority again.
//!
//! Each start of a node gets a random number. The directory lists its own starts, and the latest start that it has seen
//! of every other node. In each handshake, a peer reports the last start that it has seen of this node. A stale copy
//! doesn't list that start.

use std::{collections::BTreeMap, sync::Arc};

use onceward_core::{cluster::NodeId, codec, seams::Entropy};
use onceward_storage::{Family, StorageError, Store, WriteSet, keys};
use onceward_transport::{Hello, NodeStart};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::config::StartError;

/// The most of its own starts that a directory lists. Once the list is full, it can no longer tell whether an unknown
/// start was its own.
const OWN_STARTS_MAX: usize = 10_000;

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
struct StartHistoryRow {
    /// The random numbers of this directory's own starts, oldest first.
    own: Vec<u64>,
    seen: BTreeMap<NodeId, NodeStart>,
    /// The peer that has exposed this directory as a stale copy, by reporting a start that it doesn't list.
    old_copy_by: Option<NodeId>,
}

pub(crate) struct StartHistory {
    node: NodeId,
    pub current: NodeStart,
    store: Arc<dyn Store>,
    /// An in-memory copy of the stored row. It is updated only after a write is on disk.
    row: Mutex<StartHistoryRow>,
    /// Serializes writes of the row. It is a separate lock, so that readers don't wait for the disk.
    writing: Mutex<()>,
}

impl StartHistory {
    /// Records this start of the node. Fails if the directory is known to be a stale copy, unless the operator accepts
    /// that.
    pub(crate) fn record_own_start(
        node: NodeId,
        incarnation: u128,
        store: Arc<dyn Store>,
        entropy: &dyn Entropy,
        accepts_old_copy: bool,
    ) -> Result<StartHistory, StartError> {
        let corrupt = |error: codec::DecodeError| StorageError::Corrupt {
            place: "the list of this node's starts".to_owned(),
            detail: error.to_string(),
        };
        let stored = store.get(Family::RaftMeta, &keys::process_starts())?;
        let row: StartHistoryRow =
            stored.map(|row| codec::decode(&row)).transpose().map_err(corrupt)?.unwrap_or_default();
        if let Some(peer) = row.old_copy_by.filter(|_| !accepts_old_copy) {
            return Err(StartError::Identity(stale_copy_message(node, peer)));
        }
        let current = NodeStart { incarnation, number: entropy.nonce() as u64 };
        let starts = StartHistory { node, current, store, row: Mutex::new(row), writing: Mutex::default() };
        starts.update_row(|row| {
            row.old_copy_by = None;
            row.own.push(current.number);
            row.own.drain(..row.own.len().saturating_sub(OWN_STARTS_MAX));
        })?;
        Ok(starts)
    }

    pub(crate) fn seen(&self, node: NodeId) -> Option<NodeStart> {
        self.row.lock().seen.get(&node).copied()
    }

    /// Fails if the peer has seen a start of this node that the directory doesn't list, in which case the node must
    /// exit. The result is stored, because the next peer may know less.
    pub(crate) fn check_not_stale_copy(&self, peer: &Hello) -> Result<(), String> {
        let Some(seen) = peer.introduction.and_then(|introduction| introduction.start_seen) else { return Ok(()) };
        let is_listed = |own: &[u64]| own.len() >= OWN_STARTS_MAX || own.contains(&seen.number);
        if seen.incarnation != self.current.incarnation || is_listed(&self.row.lock().own) {
            return Ok(());
        }
        let why = stale_copy_message(self.node, peer.node);
        Err(match self.update_row(|row| row.old_copy_by = Some(peer.node)) {
            Ok(()) => why,
            Err(error) => format!("{why} ({error})"),
        })
    }

    /// Returns the peer's current start, unless it is already stored.
    pub(crate) fn unrecorded_peer_start(&self, peer: &Hello) -> Option<NodeStart> {
        let start = NodeStart { incarnation: peer.incarnation, number: peer.introduction?.start };
        (self.seen(peer.node) != Some(start)).then_some(start)
    }

    /// Stores the start of a peer, and blocks until it is on disk.
    pub(crate) fn record_peer_start(&self, node: NodeId, start: NodeStart) -> Result<(), StorageError> {
        self.update_row(|row| {
            row.seen.insert(node, start);
        })
    }

    fn update_row(&self, change: impl FnOnce(&mut StartHistoryRow)) -> Result<(), StorageError> {
        let _writing = self.writing.lock();
        let mut row = self.row.lock().clone();
        change(&mut row);
        if row != *self.row.lock() {
            let mut set = WriteSet::new();
            set.put(Family::RaftMeta, keys::process_starts(), codec::encode(&row));
            self.store.write(&set)?;
            self.store.sync()?;
            *self.row.lock() = row;
        }
        Ok(())
    }
}

fn stale_copy_message(node: NodeId, peer: NodeId) -> String {
    format!(
        "the data directory of node {node} is an old copy: node {peer} has seen a later start of it. It may lack writes that \
         it had acknowledged. Run `onceward replace {node}`, and start the node with an empty data directory. If most \
         nodes are old copies, node.accept_old_copy = true starts them, and those writes are lost"
    )
}
