//! A flush writes changed rows to RocksDB. It takes the state's lock only to begin and to end, not for the write in
//! between: RocksDB may stall a write for a long time, and applying and reading must not wait for that.

use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::Table;

use super::TABLES;
use super::layers::OverlayStack;
use super::overlay::Overlay;
use super::rows::ShardRows;
use super::scan::{KeySpan, ScanOrder, merge_overlays};
use crate::keys::{self, StatePrefix};
use crate::{Family, StorageError, Store, WriteSet};

/// A flush in progress: the changed rows and their applied position that are being written to RocksDB. Reads find these
/// rows in memory until [`ShardRows::end_flush`] is called.
pub struct Flush {
    store: Arc<dyn Store>,
    shard: ShardId,
    generation: u32,
    layers: OverlayStack,
    head: Bytes,
}

impl Flush {
    /// Writes the rows and the position as one set, without syncing. Call it only when the shard's log on disk covers
    /// the applied position. Writes become durable in order, so that stays true after a crash.
    pub fn write(&self) -> Result<(), StorageError> {
        let head_key = keys::state_head(self.shard);
        let rows: usize = self.layers.newest_first().map(Overlay::rows_changed).sum();
        let bytes = self.layers.newest_first().map(Overlay::bytes).sum::<usize>() + rows * size_of::<StatePrefix>();
        let mut set = WriteSet::with_capacity(rows + 1, bytes + head_key.len() + self.head.len());
        let mut key = keys::state_prefix(self.shard, self.generation).to_vec();
        for table in TABLES {
            for (row_key, value) in
                merge_overlays(self.layers.newest_first(), table, KeySpan::ALL, ScanOrder::Ascending)
            {
                key.truncate(size_of::<StatePrefix>());
                key.extend_from_slice(row_key);
                match value {
                    Some(value) => set.put(Family::of(table), &key, value),
                    None => set.delete(Family::of(table), &key),
                }
            }
        }
        set.put(Family::RaftMeta, head_key, &self.head);
        self.store.write(&set)
    }
}

impl ShardRows {
    /// Begins a flush of everything that changed since the last one. Returns `None` if nothing changed.
    ///
    /// # Panics
    /// Panics if another flush is running. Rows and positions stay in order only if each flush ends before the next
    /// begins.
    pub fn begin_flush(&self) -> Option<Flush> {
        let mut current = self.current();
        assert!(!current.is_flushing, "one flush at a time");
        if current.layers.rows_changed() == 0 && !current.head_changed {
            return None;
        }
        current.is_flushing = true;
        current.head_changed = false;
        current.layers.begin_flush();
        Some(Flush {
            store: Arc::clone(self.store()),
            shard: self.shard(),
            generation: current.head.generation,
            layers: current.layers.clone(),
            head: current.head.encode(),
        })
    }

    /// Ends a flush that has been written, and drops its rows from the layers.
    ///
    /// # Panics
    /// Panics if no flush was begun.
    pub fn end_flush(&self, flush: Flush) {
        // The cache is updated first, because the applier looks there for rows that have left the layers. Its lock is
        // taken for one row at a time, so that the applier hardly waits.
        self.row_cache().begin_flush();
        for (row_key, value) in
            merge_overlays(flush.layers.newest_first(), Table::State, KeySpan::ALL, ScanOrder::Ascending)
        {
            self.row_cache().put_flushed(row_key, value);
        }
        let flushed_layers = {
            let mut current = self.current();
            assert!(std::mem::take(&mut current.is_flushing), "a flush that ends was begun");
            current.flush += 1;
            current.layers.end_flush()
        };
        // Freeing thousands of rows takes time, so it happens after the lock is released.
        drop(flushed_layers);
    }

    /// Begins, writes and ends a flush. The caller must make sure that no other flush is running.
    pub fn flush(&self) -> Result<(), StorageError> {
        let Some(flush) = self.begin_flush() else { return Ok(()) };
        flush.write()?;
        self.end_flush(flush);
        Ok(())
    }
}
