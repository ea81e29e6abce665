//! A node's storage: one RocksDB database that holds the Raft log and the rows of every shard.
//!
//! # Problem
//!
//! A log entry must be on disk before it is acknowledged, but a sync is slow, and a node runs many shards. A second
//! sync for the rows that each entry changes would double the cost. Still, after a crash the rows must match an exact
//! position in the log.
//!
//! # Technique
//!
//! The Raft log is the source of truth, and the rows are a checkpoint of it. Entries, votes and positions are opaque
//! bytes here. All shards share one write-ahead log (WAL), so writes become durable in the order in which they were
//! made.
//!
//! The log uses *group commit*. All shards submit their writes to one [`LogWriter`] thread. It merges what is queued,
//! up to about 8 MiB, into one write and one sync, and then calls each write's callback. What arrives meanwhile forms
//! the next batch.
//!
//! The rows use a *write-behind cache*. Applying an entry changes only an overlay in memory, which reads consult before
//! RocksDB. A later *flush* writes the changed rows and the *applied position*, which names the last applied entry, as
//! one atomic batch. It needs no sync of its own, because after a crash the consensus crate replays the log from the
//! stored position.
//!
//! A snapshot is installed by *double buffering*. Every row's key includes a *generation* number. The snapshot's rows
//! are written under a new generation that nothing reads yet. One small atomic write then makes that generation current
//! and deletes the old one, so a crash leaves either the old state or the new one.
//!
//! A WAL whose end is missing may be the result of a power loss or of damage. To tell them apart, a thread records the
//! synced length in the file `SYNCED` about once a second. At startup, a torn end beyond that length is truncated, and
//! data missing before it is an error.
//!
//! # Invariants
//!
//! - A crash leaves a prefix of the writes. It includes everything that was synced, and never part of a batch.
//! - The stored rows always belong to the stored applied position. Callers flush only entries that are durable in the
//!   log, so the rows are never ahead of it.
//! - Readers see all of an entry's changes or none.
//! - A failed write or sync is never retried, because the kernel may have dropped the data. It is fatal, and so is a
//!   log write that hangs for 20 seconds.
//!
//! # Example
//!
//! A shard's rows were last flushed at entry 100. Entries 101 to 150 are synced, in batches shared with other shards,
//! and each changes the same bucket in the overlay. Then the power fails. The node restarts with the rows of entry 100,
//! and applies the 50 entries again. The next flush writes the bucket once, with position 150.
//!
//! # Files
//!
//! - [`store`], [`write_set`], [`keys`]: the key-value interface and the key layout.
//! - [`rocks`]: the only code that uses RocksDB. It also frees disk space and verifies checksums in the background.
//!   [`memory`] is a simulated disk.
//! - [`writer`], [`watchdog`]: group commit, and the detection of a hung disk.
//! - [`state`], [`snapshot`]: a shard's rows, and the format in which they are sent.
//! - [`wal`]: the `SYNCED` file and the check at startup.
//! - [`quarantine`], [`working_copy`], [`restore_dir`]: healing, recovery and restores.

mod disk_space;
mod error;
#[cfg(feature = "faults")]
mod failing;
mod integrity;
pub mod keys;
mod latency;
pub mod limits;
mod memory;
mod permissions;
pub mod quarantine;
mod reserve;
mod restore_dir;
mod rocks;
mod snapshot;
mod state;
mod store;
mod version;
mod wal;
mod watchdog;
mod working_copy;
mod write_set;
mod writer;

pub use disk_space::DiskSpace;
pub use error::StorageError;
#[cfg(feature = "faults")]
pub use failing::{DiskFaults, FailingStore};
pub use integrity::StoreIntegrity;
pub use latency::LatencyHistogram;
pub use memory::MemoryStore;
pub use restore_dir::RestoreDir;
pub use rocks::{RocksStore, StoreOptions};
pub use snapshot::{SnapshotChunks, SnapshotReader, StateHash};
pub use state::{
    Flush, FrozenState, LoadedState, RowRange, RowsView, ShardRows, ShardState, SnapshotInstall, erase_shard,
};
pub use store::{Family, FamilyStats, RowVisitor, Store, StoreStats, StoreView};
pub use working_copy::{SourceDirLock, open_undamaged_tables, open_working_copy};
pub use write_set::{WriteOp, WriteSet};
pub use writer::{LogWrite, LogWriter, StepwiseWriter, WriterStats};
