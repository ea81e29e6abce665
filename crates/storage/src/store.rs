//! The storage engine's interface: what the other crates need from an ordered, crash-safe key-value store.
//!
//! [`crate::RocksStore`] implements it on RocksDB. [`crate::MemoryStore`] is a simulated disk that loses what was not
//! synced.

use bytes::Bytes;
use onceward_core::format::Format;
use onceward_core::rows::{Row, Table};

use crate::{StorageError, StoreIntegrity, WriteSet};

/// A column family: one of the separate key spaces of a node's store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Family {
    /// Log entries, keyed by shard and index.
    RaftLog = 0,
    /// Small metadata rows: votes, log positions, each shard's state head, and the node's identity and manifest.
    RaftMeta = 1,
    /// The rows of the shards' states, keyed by shard, generation and row key.
    State = 2,
    /// The shards' expiry indexes, also keyed by shard, generation and row key.
    Expiry = 3,
}

impl Family {
    pub const ALL: [Family; 4] = [Family::RaftLog, Family::RaftMeta, Family::State, Family::Expiry];

    /// Returns the family's name on disk.
    pub const fn name(self) -> &'static str {
        match self {
            Family::RaftLog => "raft_log",
            Family::RaftMeta => "raft_meta",
            Family::State => "state",
            Family::Expiry => "expiry",
        }
    }

    /// Returns the family that holds a table of a shard's state.
    pub const fn of(table: Table) -> Family {
        match table {
            Table::State => Family::State,
            Table::Expiry => Family::Expiry,
        }
    }

    /// Returns the column family id that RocksDB assigned when it created the families.
    pub(crate) const fn id(self) -> u32 {
        self as u32 + 1
    }

    pub const fn index(self) -> usize {
        self as usize
    }
}

/// An ordered key-value store that applies write sets atomically, and syncs only on request.
///
/// Writes become durable in the order in which they were made. A crash leaves a prefix of them, which reaches at least
/// to the last [`Store::sync`] that returned and never includes only part of a set. All calls block.
pub trait Store: Send + Sync + 'static {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Works like [`Store::get`], but never waits for the disk. It returns `None` if it would have to, and after an
    /// error.
    fn get_cached(&self, family: Family, key: &[u8]) -> Option<Option<Bytes>> {
        self.get(family, key).ok()
    }

    /// Hints that these rows are about to be read.
    fn read_ahead(&self, _family: Family, _keys: &[Vec<u8>]) {}

    /// Returns at most `limit` rows of `from..to` in key order. It stops after the row that brings the keys and values
    /// to `bytes_max` bytes, so a range that has rows yields at least one.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError>;

    /// Works like [`Store::scan`], but in descending key order, starting at the greatest key of `from..to`.
    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError>;

    /// Returns the row with the greatest key of `from..to`.
    fn last(&self, family: Family, from: &[u8], to: &[u8]) -> Result<Option<Row>, StorageError> {
        Ok(self.scan_back(family, from, to, 1, usize::MAX)?.pop())
    }

    /// Applies a set atomically. Reads see it at once, but it is not durable until the next sync.
    fn write(&self, set: &WriteSet) -> Result<(), StorageError>;

    /// Makes everything that was written before this call durable. After an error the contents of the disk are unknown,
    /// so the caller must not retry.
    fn sync(&self) -> Result<(), StorageError>;

    /// Takes a snapshot view of the store, which later writes don't change. Keep it for minutes at most, because old
    /// data can't be removed while it exists.
    fn view(&self) -> Box<dyn StoreView + '_>;

    /// Returns the store's location, for use in messages.
    fn location(&self) -> String {
        "the store".to_owned()
    }

    /// Returns the storage format that a build must support to open the store.
    fn format(&self) -> Format {
        Format::FLOOR
    }

    /// Durably upgrades the store's format, so that builds that don't support it refuse to open the store. It never
    /// lowers the format.
    fn upgrade_format(&self, _to: Format) -> Result<(), StorageError> {
        Ok(())
    }

    /// Records that the store has lost acknowledged writes, so that it refuses to open again.
    fn record_loss(&self, _detail: &str) -> Result<(), StorageError> {
        Ok(())
    }

    fn integrity(&self) -> &dyn StoreIntegrity;

    /// Estimates how many bytes the rows of `from..to` take on disk.
    fn size_of(&self, _family: Family, _from: &[u8], _to: &[u8]) -> u64 {
        0
    }

    /// Returns how many bytes this process can still use on the disk.
    fn free_bytes(&self) -> Result<u64, StorageError> {
        Ok(u64::MAX)
    }

    /// Creates the reserve file if the disk has plenty of space, so that the next start succeeds even if the disk is
    /// full by then.
    fn ensure_reserve(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn stats(&self) -> StoreStats;
}

/// A callback that gets each row's key and value.
pub type RowVisitor<'v> = dyn FnMut(&[u8], &[u8]) -> Result<(), StorageError> + 'v;

/// A read-only view of a store as it was at one instant.
pub trait StoreView: Send {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Works like [`Store::scan`].
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError>;

    /// Works like [`Store::scan_back`].
    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError>;

    /// Calls `visit` for the rows of `from..to` in key order, and stops at its first error, which is returned. This is
    /// meant for copying a whole shard. Corrupt data fails the call and marks the store as damaged, but is not fatal to
    /// the process.
    fn visit(&self, family: Family, from: &[u8], to: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StorageError>;
}

/// A store's statistics, for the metrics. The counters start at zero with the process, and the sizes are RocksDB's
/// estimates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreStats {
    pub writes: u64,
    pub syncs: u64,
    /// The total size of the keys and values that were passed to [`Store::write`].
    pub bytes_written: u64,
    pub memtable_bytes: u64,
    pub block_cache_bytes: u64,
    /// One element per [`Family`], in the order of [`Family::ALL`].
    pub families: [FamilyStats; 4],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FamilyStats {
    /// The size of the live data in table and blob files. It excludes data that is still only in memtables and the
    /// write-ahead log.
    pub live_bytes: u64,
    pub rows_estimate: u64,
}

impl StoreStats {
    pub fn family(&self, family: Family) -> FamilyStats {
        self.families[family.index()]
    }
}
