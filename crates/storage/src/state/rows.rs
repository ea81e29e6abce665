//! Shared access to a shard's rows as of the last applied position, for all threads except the one that applies
//! entries.
//!
//! Its lock is held only briefly. It is never held while RocksDB waits for the disk, or while an entry is applied.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::{ReadRows, Row, RowsError, Table};

use super::TABLES;
use super::head::StateHead;
use super::layers::OverlayStack;
use super::overlay::Overlay;
use super::row_cache::RowCache;
use super::scan::{RowSource, StoredRows};
use crate::{Family, Store, StoreView, keys};

pub struct ShardRows {
    store: Arc<dyn Store>,
    shard: ShardId,
    /// A thread that needs both locks takes this one first.
    current: Mutex<PublishedState>,
    row_cache: Mutex<RowCache>,
}

/// The state that readers share, as of the last applied position.
pub(super) struct PublishedState {
    pub(super) head: StateHead,
    /// Whether `head` differs from its row on disk.
    pub(super) head_changed: bool,
    pub(super) layers: OverlayStack,
    pub(super) is_flushing: bool,
    /// The number of the last completed flush.
    pub(super) flush: u64,
    /// A lower bound on the keys of the Expiry table, as in [`super::ShardState`].
    pub(super) expiry_floor: Option<Bytes>,
}

impl PublishedState {
    pub(super) fn new(head: StateHead, flush: u64) -> PublishedState {
        let (layers, expiry_floor) = (OverlayStack::default(), Some(Bytes::new()));
        PublishedState { head, head_changed: false, layers, is_flushing: false, flush, expiry_floor }
    }
}

/// A view of a shard's rows as they were when it was taken, whatever is applied or flushed later. Keep it only briefly,
/// because RocksDB can't remove old data while it exists.
pub struct RowsView<'s> {
    rows: &'s ShardRows,
    generation: u32,
    layers: OverlayStack,
    /// The number of the last flush that had completed when the view was taken.
    flush: u64,
    expiry_floor: Option<Bytes>,
    store: Box<dyn StoreView + 's>,
}

impl ShardRows {
    pub(super) fn new(store: Arc<dyn Store>, shard: ShardId, head: StateHead) -> ShardRows {
        ShardRows { store, shard, current: Mutex::new(PublishedState::new(head, 0)), row_cache: Mutex::default() }
    }

    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the store that holds the rows.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// Takes a view of the current rows.
    pub fn view(&self) -> RowsView<'_> {
        // The store's view and the layers are both taken under the lock. If a flush ended between the two, its rows
        // would be in neither.
        let current = self.current();
        let store = self.store.view();
        RowsView {
            rows: self,
            generation: current.head.generation,
            layers: current.layers.clone(),
            flush: current.flush,
            expiry_floor: current.expiry_floor.clone(),
            store,
        }
    }

    /// Looks up the current value of a State row without touching the disk. Returns `Some(None)` if the row doesn't
    /// exist, and `None` on a cache miss.
    pub fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        // The lock keeps a snapshot from replacing the generation that is read.
        let current = self.current();
        if let Some(changed) = current.layers.get(Table::State, key) {
            return Some(changed.cloned());
        }
        let cached = self.row_cache().get(key, u64::MAX);
        let prefix = keys::state_prefix(self.shard, current.head.generation);
        cached.or_else(|| self.store.get_cached(Family::State, &[&prefix[..], key].concat()))
    }

    /// Estimates how many rows have changed since the last flush began.
    pub fn dirty_rows(&self) -> usize {
        self.current().layers.rows_changed()
    }

    /// Estimates the bytes of the keys and values that have changed since the last flush began.
    pub fn dirty_bytes(&self) -> usize {
        self.current().layers.bytes()
    }

    /// Estimates how many bytes all rows take on disk.
    pub fn bytes_on_disk(&self) -> u64 {
        let range = keys::state_generation(self.shard, self.current().head.generation);
        TABLES.into_iter().map(|table| self.store.size_of(Family::of(table), &range.from, &range.to)).sum()
    }

    pub(super) fn layers(&self) -> OverlayStack {
        self.current().layers.clone()
    }

    /// Publishes a new applied position together with the rows that have changed since the last one.
    pub(super) fn publish(&self, head: &StateHead, changed: Overlay, expiry_floor: Option<&Bytes>) {
        let mut current = self.current();
        current.head_changed |= current.head != *head;
        current.head.clone_from(head);
        current.layers.add(changed);
        current.expiry_floor = expiry_floor.cloned();
    }

    pub(super) fn current(&self) -> MutexGuard<'_, PublishedState> {
        self.current.lock().expect("a panic while a state changes ends the process")
    }

    pub(super) fn row_cache(&self) -> MutexGuard<'_, RowCache> {
        self.row_cache.lock().expect("no code panics while it holds the recent rows")
    }
}

impl RowsView<'_> {
    fn stored_rows(&self) -> StoredRows<'_> {
        StoredRows { shard: self.rows.shard, generation: self.generation, source: RowSource::View(&*self.store) }
    }
}

impl ReadRows for RowsView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        if let Some(changed) = self.layers.get(table, key) {
            return Ok(changed.cloned());
        }
        if table != Table::State {
            return self.stored_rows().get(table, key);
        }
        if let Some(value) = self.rows.row_cache().get(key, self.flush) {
            return Ok(value);
        }
        let stored = self.stored_rows().get(table, key)?;
        self.rows.row_cache().put_from_disk(key, stored.as_ref(), self.flush);
        Ok(stored)
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        let floor = self.expiry_floor.as_deref();
        self.stored_rows().scan(self.layers.newest_first(), floor, table, prefix, after, limit)
    }

    fn scan_back(
        &self,
        table: Table,
        prefix: &[u8],
        before: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowsError> {
        self.stored_rows().scan_back(self.layers.newest_first(), table, prefix, before, limit)
    }
}
