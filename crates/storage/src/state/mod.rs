//! One shard's state on one node: the stored rows of one generation, and the changed rows in memory that are flushed
//! later.
//!
//! The state takes the changes that applying an entry makes, and the applied position, which is opaque here. It serves
//! reads of rows, and a flush writes the changes and the position as one atomic write set. The log is the source of
//! truth: after a crash, the consensus crate reapplies whatever was only in memory. A snapshot is loaded beside the old
//! state as another generation, and becomes the state through a change to one row: see [`SnapshotInstall`].
//!
//! One thread at a time, the applier, applies entries and has exclusive access to the [`ShardState`]. All other threads
//! read and flush through [`ShardRows`], which shows the last applied position. They never wait for an entry that is
//! being applied, even if that entry waits for the disk.

mod arena;
mod erase;
mod flush;
mod frozen;
mod head;
mod install;
mod layers;
mod overlay;
mod row_cache;
mod rows;
mod salvage;
mod scan;

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::{ReadRows, Row, Rows, RowsError, Table};

use self::arena::Arena;
pub use self::erase::erase_shard;
pub use self::flush::Flush;
pub use self::frozen::FrozenState;
pub(crate) use self::frozen::RowPosition;
use self::head::StateHead;
pub use self::install::{LoadedState, SnapshotInstall};
use self::layers::OverlayStack;
use self::overlay::Overlay;
pub use self::rows::{RowsView, ShardRows};
pub use self::salvage::RowRange;
use self::scan::{RowSource, StoredRows, starts_at_first_expiry_row};
use crate::keys;
use crate::{Family, StorageError, Store, WriteSet};

pub(crate) const TABLES: [Table; 2] = [Table::State, Table::Expiry];

/// The exclusive handle to a shard's state, for the thread that applies log entries.
pub struct ShardState {
    rows: Arc<ShardRows>,
    head: StateHead,
    /// The generation that the next snapshot install gets. A process never uses a generation twice.
    generation_next: u32,
    /// The changes since the applied position was last set. Only the applier sees them.
    unpublished: Overlay,
    arena: Arena,
    /// The earlier changes that may not be on disk yet. The applier takes this reference when it first needs it, and
    /// releases it with every new applied position. That lets a layer which no reader holds absorb newer rows, and lets
    /// a flushed layer be freed.
    layers: OnceCell<OverlayStack>,
    /// A lower bound on the keys of the Expiry table, or `None` if the table is empty. Rows are deleted from the front
    /// of that table, and RocksDB keeps their tombstones until a compaction. Without the bound, every search for the
    /// first row would walk over them again.
    expiry_floor: RefCell<Option<Bytes>>,
    engine_reads: Cell<u64>,
}

impl ShardState {
    /// Opens a shard's state, which is empty if none is stored, and deletes the rows left by an interrupted snapshot
    /// install.
    pub fn open(store: Arc<dyn Store>, shard: ShardId) -> Result<Self, StorageError> {
        let state = ShardState::open_to_read(store.clone(), shard)?;
        remove_other_generations(&*store, shard, state.head.generation)?;
        Ok(state)
    }

    /// Opens a shard's state without touching its rows, which may be damaged.
    pub fn open_to_read(store: Arc<dyn Store>, shard: ShardId) -> Result<Self, StorageError> {
        let head = match store.get(Family::RaftMeta, &keys::state_head(shard))? {
            Some(row) => StateHead::decode(shard, row)?,
            None => StateHead::default(),
        };
        Ok(ShardState {
            rows: Arc::new(ShardRows::new(store, shard, head.clone())),
            generation_next: head.generation + 1,
            head,
            unpublished: Overlay::default(),
            arena: Arena::default(),
            layers: OnceCell::new(),
            expiry_floor: RefCell::new(Some(Bytes::new())),
            engine_reads: Cell::new(0),
        })
    }

    pub fn shard(&self) -> ShardId {
        self.rows.shard()
    }

    /// Returns the handle through which all other threads see the state.
    pub fn rows(&self) -> &Arc<ShardRows> {
        &self.rows
    }

    /// Returns the applied position that was last passed to [`ShardState::set_applied`].
    pub fn applied(&self) -> Option<&[u8]> {
        self.head.applied.as_deref()
    }

    /// Sets the applied position that belongs to the current rows. From now on readers see both, and both reach the
    /// disk together.
    ///
    /// # Panics
    /// Panics if the position is empty, because on disk that means that no entry has been applied.
    pub fn set_applied(&mut self, applied: Bytes) {
        assert!(!applied.is_empty(), "an applied position is not empty");
        self.head.applied = Some(applied);
        self.publish();
    }

    fn publish(&mut self) {
        self.layers.take();
        self.rows.publish(&self.head, std::mem::take(&mut self.unpublished), self.expiry_floor.get_mut().as_ref());
    }

    /// Flushes all changes. The caller must make sure that no other thread flushes this state.
    pub fn flush(&mut self) -> Result<(), StorageError> {
        self.publish();
        self.rows.flush()
    }

    /// Returns how many single rows were read from RocksDB since the last call. Rows that were found in memory don't
    /// count.
    pub fn take_engine_reads(&self) -> u64 {
        self.engine_reads.take()
    }

    /// Undoes all changes since the applied position was last set.
    #[cfg(feature = "faults")]
    pub fn discard_unpublished(&mut self) {
        self.unpublished = Overlay::default();
        self.expiry_floor.replace(Some(Bytes::new()));
    }

    fn stored_rows(&self) -> StoredRows<'_> {
        let engine = RowSource::Live(self.rows.store().as_ref());
        StoredRows { shard: self.rows.shard(), generation: self.head.generation, source: engine }
    }

    fn layers(&self) -> &OverlayStack {
        self.layers.get_or_init(|| self.rows.layers())
    }

    fn overlays(&self) -> impl Iterator<Item = &Overlay> {
        std::iter::once(&self.unpublished).chain(self.layers().newest_first())
    }
}

impl ReadRows for ShardState {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        if let Some(changed) = self.unpublished.get(table, key).or_else(|| self.layers().get(table, key)) {
            return Ok(changed.cloned());
        }
        if table == Table::State
            && let Some(value) = self.rows.row_cache().get(key, u64::MAX)
        {
            return Ok(value);
        }
        self.engine_reads.set(self.engine_reads.get() + 1);
        let stored = self.stored_rows().get(table, key)?;
        if table == Table::State {
            self.rows.row_cache().put_from_disk(key, stored.as_ref(), u64::MAX);
        }
        Ok(stored)
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        let floor = self.expiry_floor.borrow().clone();
        let rows = self.stored_rows().scan(self.overlays(), floor.as_deref(), table, prefix, after, limit)?;
        if starts_at_first_expiry_row(table, prefix) && after.is_none() && limit > 0 {
            self.expiry_floor.replace(rows.first().map(|(key, _)| key.clone()));
        }
        Ok(rows)
    }

    fn scan_back(
        &self,
        table: Table,
        prefix: &[u8],
        before: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowsError> {
        self.stored_rows().scan_back(self.overlays(), table, prefix, before, limit)
    }
}

impl Rows for ShardState {
    fn put(&mut self, table: Table, key: Bytes, value: Bytes) {
        if table == Table::Expiry {
            let floor = self.expiry_floor.get_mut();
            if floor.as_ref().is_none_or(|floor| key < *floor) {
                *floor = Some(key.clone());
            }
        }
        self.unpublished.set(table, self.arena.store(key), Some(self.arena.store(value)));
    }

    fn delete(&mut self, table: Table, key: Bytes) {
        self.unpublished.set(table, self.arena.store(key), None);
    }

    fn read_ahead(&self, keys: &[Bytes]) {
        let prefix = keys::state_prefix(self.shard(), self.head.generation);
        self.rows
            .store()
            .read_ahead(Family::State, &Vec::from_iter(keys.iter().map(|key| [&prefix[..], key].concat())));
    }
}

/// Deletes the rows of every generation but one, in one write set, if there are any.
fn remove_other_generations(store: &dyn Store, shard: ShardId, keep: u32) -> Result<(), StorageError> {
    let mut leftovers = WriteSet::new();
    for family in TABLES.map(Family::of) {
        for range in [keys::state_before(shard, keep), keys::state_after(shard, keep)] {
            // Range deletions slow later reads down a little, so one is written only if the range has rows.
            if !store.scan(family, &range.from, &range.to, 1, usize::MAX)?.is_empty() {
                leftovers.delete_range(family, range.from, range.to);
            }
        }
    }
    if leftovers.is_empty() {
        return Ok(());
    }
    tracing::info!(%shard, "removing rows that an interrupted snapshot install left");
    store.write(&leftovers)
}
