//! Replaces a shard's whole state with a snapshot, by loading the snapshot beside the state and then switching to it.
//!
//! The snapshot's rows are written as they arrive, under a new generation that nothing reads yet. One small write set
//! then makes that generation the state: it updates the head row, which names the generation and the applied position,
//! and deletes the earlier generations by range. A crash before that write leaves the old state, and the next open
//! removes the unused rows. A crash after it leaves the new state. Writes become durable in order, so the new head
//! cannot survive a crash without the rows that it refers to.

use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::Table;

use super::head::StateHead;
use super::overlay::Overlay;
use super::rows::PublishedState;
use super::{ShardState, TABLES};
use crate::keys::{self, StatePrefix};
use crate::limits::INSTALL_SYNC_BYTES;
use crate::snapshot::RowHasher;
use crate::snapshot::format::{self, DecodedChunk};
use crate::{DiskSpace, Family, StorageError, Store, WriteSet};

/// A snapshot that is being loaded chunk by chunk, while the current state stays in use. Dropping it deletes the rows
/// that it has loaded.
pub struct SnapshotInstall {
    generation: StagedGeneration,
    disk_space: DiskSpace,
    /// The applied position from the snapshot's header. The outer `Option` is `None` until the header has arrived.
    applied: Option<Option<Bytes>>,
    last_row: Option<(Table, Vec<u8>)>,
    hasher: RowHasher,
    is_complete: bool,
    unsynced_bytes: usize,
}

/// A snapshot whose rows are all written and durable, but that is not the current state yet. Dropping it deletes the
/// rows.
pub struct LoadedState {
    generation: StagedGeneration,
    applied: Option<Bytes>,
}

impl LoadedState {
    /// Returns the applied position of the loaded rows.
    pub fn applied(&self) -> Option<&Bytes> {
        self.applied.as_ref()
    }
}

/// A guard that owns the rows that are loaded beside the state. Dropping it deletes them, unless they have become the
/// state.
struct StagedGeneration {
    store: Arc<dyn Store>,
    shard: ShardId,
    number: u32,
    has_rows: bool,
}

impl Drop for StagedGeneration {
    fn drop(&mut self) {
        if !self.has_rows {
            return;
        }
        let range = keys::state_generation(self.shard, self.number);
        let mut set = WriteSet::new();
        TABLES.into_iter().for_each(|table| set.delete_range(Family::of(table), range.from, range.to));
        if let Err(error) = self.store.write(&set) {
            tracing::warn!(shard = %self.shard, %error, "the next start removes what is left of a snapshot");
        }
    }
}

impl ShardState {
    /// Begins to load a snapshot, under a generation that was never used.
    pub fn begin_install(&mut self, disk_space: DiskSpace) -> SnapshotInstall {
        let number = self.generation_next;
        self.generation_next += 1;
        SnapshotInstall {
            generation: StagedGeneration {
                store: Arc::clone(self.rows.store()),
                shard: self.shard(),
                number,
                has_rows: false,
            },
            disk_space,
            applied: None,
            last_row: None,
            hasher: RowHasher::new(),
            is_complete: false,
            unsynced_bytes: 0,
        }
    }

    /// Makes a loaded generation the state, and discards the old rows and all unflushed changes. The new state is
    /// durable only after the store's next sync. Sync before reporting the snapshot as installed, because the log
    /// before it may then be purged.
    ///
    /// # Panics
    /// Panics if the generation belongs to another shard or isn't newer than the current one, or if a flush is under
    /// way.
    pub fn switch_to(&mut self, loaded: LoadedState) -> Result<(), StorageError> {
        let shard = self.shard();
        let LoadedState { mut generation, applied } = loaded;
        assert_eq!(generation.shard, shard, "a state is replaced by one of the same shard");
        assert!(generation.number > self.head.generation, "generations only rise");
        let head = StateHead { generation: generation.number, applied };
        let mut set = WriteSet::new();
        set.put(Family::RaftMeta, keys::state_head(shard), head.encode());
        let old = keys::state_before(shard, head.generation);
        for table in TABLES {
            set.delete_range(Family::of(table), old.from, old.to);
        }
        // If the write fails, either generation may be the state on disk. So the new rows are kept, and the next start
        // removes whichever generation is unused.
        generation.has_rows = false;
        {
            // The lock is held during this one small write, so that a view sees either the old rows or the new ones.
            let mut current = self.rows.current();
            assert!(!current.is_flushing, "a flush would bring the old head back");
            self.rows.store().write(&set)?;
            *current = PublishedState::new(head.clone(), current.flush + 1);
            self.rows.row_cache().clear();
        }
        self.head = head;
        self.unpublished = Overlay::default();
        self.layers.take();
        self.expiry_floor.replace(Some(Bytes::new()));
        Ok(())
    }
}

impl SnapshotInstall {
    /// Verifies the next chunk and writes its rows, without taking the state's lock. It syncs periodically, so that the
    /// log writer's own sync never waits for more than [`INSTALL_SYNC_BYTES`] of the snapshot. After an error the
    /// install must be dropped.
    pub fn load_chunk(&mut self, chunk: &Bytes) -> Result<(), StorageError> {
        let refused = |detail: &str| Err(StorageError::Snapshot { detail: detail.to_owned() });
        let decoded = format::decode(chunk).map_err(|detail| StorageError::Snapshot { detail })?;
        match (decoded, &self.applied) {
            _ if self.is_complete => refused("there is something behind its end"),
            (DecodedChunk::Header { shard, .. }, None) if shard != self.generation.shard => {
                refused(&format!("it is of shard {shard}, expected shard {}", self.generation.shard))
            }
            (DecodedChunk::Header { applied, .. }, None) => {
                self.applied = Some(applied);
                Ok(())
            }
            (DecodedChunk::Header { .. }, Some(_)) | (_, None) => refused("a header is its first piece, and no other"),
            (DecodedChunk::Rows(body), Some(_)) => self.write_rows(&body),
            (DecodedChunk::Footer { rows, hash }, Some(_)) => {
                if (rows, hash) != (self.hasher.rows(), self.hasher.finish()) {
                    return refused("its rows are not those that its footer counts");
                }
                self.is_complete = true;
                Ok(())
            }
        }
    }

    fn write_rows(&mut self, mut body: &[u8]) -> Result<(), StorageError> {
        self.disk_space.check_fits(body.len() as u64)?;
        let generation = &mut self.generation;
        let mut set = WriteSet::new();
        let mut key = keys::state_prefix(generation.shard, generation.number).to_vec();
        while !body.is_empty() {
            let (table, row_key, value) =
                format::take_row(&mut body).map_err(|detail| StorageError::Snapshot { detail })?;
            if self.last_row.as_ref().is_some_and(|(last, last_key)| (*last, last_key.as_slice()) >= (table, row_key)) {
                return Err(StorageError::Snapshot { detail: "its rows are not in order".to_owned() });
            }
            let (last_table, last_key) = self.last_row.get_or_insert_with(|| (table, Vec::new()));
            *last_table = table;
            last_key.clear();
            last_key.extend_from_slice(row_key);
            self.hasher.add_row(table, row_key, value);
            key.truncate(size_of::<StatePrefix>());
            key.extend_from_slice(row_key);
            set.put(Family::of(table), &key, value);
        }
        generation.has_rows = true;
        generation.store.write(&set)?;
        self.unsynced_bytes += set.bytes();
        if self.unsynced_bytes >= INSTALL_SYNC_BYTES {
            generation.store.sync()?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    /// Checks that all chunks have arrived, and makes the rows durable.
    pub fn finish(self) -> Result<LoadedState, StorageError> {
        let Some(applied) = self.applied.filter(|_| self.is_complete) else {
            return Err(StorageError::Snapshot { detail: "it ends too early".to_owned() });
        };
        self.generation.store.sync()?;
        Ok(LoadedState { generation: self.generation, applied })
    }
}
