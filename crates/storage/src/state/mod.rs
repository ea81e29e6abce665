//! One shard's state on one node: rows under a generation, and changed rows in memory that are written behind.
//!
//! In go the changes of `apply` and the applied position, opaque here; out come rows, and on flush one atomic write
//! set that holds both. The log is the truth: what memory loses in a crash, consensus applies again from the log.
//! A whole new state, from a snapshot, is loaded beside the old one as another generation and becomes the state by
//! changing one row, see [`Install`].
//!
//! One applies, and has the [`ShardState`] to himself. Everybody else reads and writes behind through [`ShardRows`],
//! which stand at the last applied position: whatever an entry waits for while it is applied, they don't wait for it.

mod arena;
mod flush;
mod frozen;
mod head;
mod install;
mod layers;
mod overlay;
mod recent;
mod rows;
mod scan;

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::{ReadRows, Row, Rows, RowsError, Table};

use self::arena::Arena;
pub use self::flush::Flush;
pub use self::frozen::FrozenState;
use self::head::Head;
pub use self::install::{Install, LoadedState};
use self::layers::Layers;
use self::overlay::Overlay;
pub use self::rows::{RowsView, ShardRows};
use self::scan::{Engine, Stored, is_front};
use crate::keys;
use crate::{Family, StorageError, Store, WriteSet};

pub(crate) const TABLES: [Table; 2] = [Table::State, Table::Expiry];

/// A shard's state, for the one who applies entries to it.
pub struct ShardState {
    rows: Arc<ShardRows>,
    head: Head,
    /// The generation that the next install takes; none is ever taken twice while the process lives.
    generation_next: u32,
    /// What changed since the applied position was stated last: nobody else sees it.
    unshared: Overlay,
    arena: Arena,
    /// What changed before that and may not be on the disk yet. Taken when it is first needed, and let go with every
    /// applied position: a layer that nobody else holds takes newer rows in, and one that was written is forgotten.
    layers: OnceCell<Layers>,
    /// No row of the Expiry table has a lesser key; `None`: it has no row. Rows leave that table at its front, and what
    /// the engine keeps of each until a compaction would be walked over again by every look at the first row.
    expiry_floor: RefCell<Option<Bytes>>,
    engine_reads: Cell<u64>,
}

impl ShardState {
    /// Opens a shard's state, empty if there is none, and removes what an interrupted install left.
    pub fn open(store: Arc<dyn Store>, shard: ShardId) -> Result<Self, StorageError> {
        let head = match store.get(Family::RaftMeta, &keys::state_head(shard))? {
            Some(row) => Head::decode(shard, row)?,
            None => Head::default(),
        };
        remove_other_generations(&*store, shard, head.generation)?;
        Ok(ShardState {
            rows: Arc::new(ShardRows::new(store, shard, head.clone())),
            generation_next: head.generation + 1,
            head,
            unshared: Overlay::default(),
            arena: Arena::default(),
            layers: OnceCell::new(),
            expiry_floor: RefCell::new(Some(Bytes::new())),
            engine_reads: Cell::new(0),
        })
    }

    pub fn shard(&self) -> ShardId {
        self.rows.shard()
    }

    /// What everybody else sees of it.
    pub fn rows(&self) -> &Arc<ShardRows> {
        &self.rows
    }

    /// The applied position as [`ShardState::set_applied`] was given it.
    pub fn applied(&self) -> Option<&[u8]> {
        self.head.applied.as_deref()
    }

    /// States the applied position that belongs to the rows as they are now. From here on everybody sees both, and they
    /// reach the disk together.
    ///
    /// # Panics
    /// If it is empty, which on disk means that nothing is applied.
    pub fn set_applied(&mut self, applied: Bytes) {
        assert!(!applied.is_empty(), "an applied position is not empty");
        self.head.applied = Some(applied);
        self.share();
    }

    fn share(&mut self) {
        self.layers.take();
        self.rows.advance(&self.head, std::mem::take(&mut self.unshared), self.expiry_floor.get_mut().as_ref());
    }

    /// Writes everything that changed, for who has the state to himself.
    pub fn flush(&mut self) -> Result<(), StorageError> {
        self.share();
        self.rows.flush()
    }

    /// How often the engine was asked for a single row since this was called last: what lay in memory is not counted.
    pub fn take_engine_reads(&self) -> u64 {
        self.engine_reads.take()
    }

    /// Undoes what changed since the applied position was stated.
    #[cfg(feature = "faults")]
    pub fn undo(&mut self) {
        self.unshared = Overlay::default();
        self.expiry_floor.replace(Some(Bytes::new()));
    }

    fn stored(&self) -> Stored<'_> {
        let engine = Engine::Now(self.rows.store().as_ref());
        Stored { shard: self.rows.shard(), generation: self.head.generation, engine }
    }

    fn layers(&self) -> &Layers {
        self.layers.get_or_init(|| self.rows.layers())
    }

    fn changed(&self) -> impl Iterator<Item = &Overlay> {
        std::iter::once(&self.unshared).chain(self.layers().newest_first())
    }
}

impl ReadRows for ShardState {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        if let Some(changed) = self.unshared.get(table, key).or_else(|| self.layers().get(table, key)) {
            return Ok(changed.cloned());
        }
        if table == Table::State
            && let Some(value) = self.rows.recent().get(key, u64::MAX)
        {
            return Ok(value);
        }
        self.engine_reads.set(self.engine_reads.get() + 1);
        let stored = self.stored().get(table, key)?;
        if table == Table::State {
            self.rows.recent().put_read(key, stored.as_ref(), u64::MAX);
        }
        Ok(stored)
    }

    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError> {
        let floor = self.expiry_floor.borrow().clone();
        let rows = self.stored().scan(self.changed(), floor.as_deref(), table, prefix, after, limit)?;
        if is_front(table, prefix) && after.is_none() && limit > 0 {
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
        self.stored().scan_back(self.changed(), table, prefix, before, limit)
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
        self.unshared.set(table, self.arena.keep(key), Some(self.arena.keep(value)));
    }

    fn delete(&mut self, table: Table, key: Bytes) {
        self.unshared.set(table, self.arena.keep(key), None);
    }
}

/// Deletes the rows of every generation but one, in one write set, if there are any.
fn remove_other_generations(store: &dyn Store, shard: ShardId, keep: u32) -> Result<(), StorageError> {
    let mut leftovers = WriteSet::new();
    for family in TABLES.map(Family::of) {
        for range in [keys::state_before(shard, keep), keys::state_after(shard, keep)] {
            // Range deletions cost later reads a little, so they are only written where there is something.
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
