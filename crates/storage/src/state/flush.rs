//! Writing behind, in two steps around a write that needs no lock: the engine may stall a write for long, and whoever
//! applies or reads must not wait for it.

use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::Table;

use super::TABLES;
use super::layers::Layers;
use super::overlay::Overlay;
use super::rows::ShardRows;
use super::scan::{Order, Span, newest};
use crate::keys::{self, StatePrefix};
use crate::{Family, StorageError, Store, WriteSet};

/// Changed rows and the applied position that belongs to them, on their way to the disk. They are read in memory until
/// the rows are told that they have arrived.
pub struct Flush {
    store: Arc<dyn Store>,
    shard: ShardId,
    generation: u32,
    layers: Layers,
    head: Bytes,
}

impl Flush {
    /// Writes all of it as one set, not synced. It must only be called while the shard's log on disk covers the applied
    /// position; the order of writes keeps it so through a crash.
    pub fn write(&self) -> Result<(), StorageError> {
        let head_key = keys::state_head(self.shard);
        let rows: usize = self.layers.newest_first().map(Overlay::rows_changed).sum();
        let bytes = self.layers.newest_first().map(Overlay::bytes).sum::<usize>() + rows * size_of::<StatePrefix>();
        let mut set = WriteSet::with_capacity(rows + 1, bytes + head_key.len() + self.head.len());
        let mut key = keys::state_prefix(self.shard, self.generation).to_vec();
        for table in TABLES {
            for (row_key, value) in newest(self.layers.newest_first(), table, Span::ALL, Order::Ascending) {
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
    /// Takes what changed since the last flush; `None` when nothing did.
    ///
    /// # Panics
    /// If a flush is under way: one that ended before the next begins is what keeps rows and positions in order.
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

    /// What was begun is written.
    ///
    /// # Panics
    /// If none was begun.
    pub fn end_flush(&self, flush: Flush) {
        // First, for whoever applies will look here for what leaves the layers. A row at a time, so that he hardly waits.
        self.recent().begin_flush();
        for (row_key, value) in newest(flush.layers.newest_first(), Table::State, Span::ALL, Order::Ascending) {
            self.recent().put(row_key, value);
        }
        let arrived = {
            let mut current = self.current();
            assert!(std::mem::take(&mut current.is_flushing), "a flush that ends was begun");
            current.flush += 1;
            current.layers.end_flush()
        };
        // Thousands of rows, which nobody has to wait for.
        drop(arrived);
    }

    /// Both steps, for who knows that no other flush is under way.
    pub fn flush(&self) -> Result<(), StorageError> {
        let Some(flush) = self.begin_flush() else { return Ok(()) };
        flush.write()?;
        self.end_flush(flush);
        Ok(())
    }
}
