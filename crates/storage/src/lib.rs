//! This crate is a node's storage: the engine, the log writer thread, the shards' state tables and their snapshots.
//!
//! It takes ordered write sets, rows and snapshot chunks. It returns rows and snapshot chunks, and acknowledges writes
//! once they are durable. Log entries, votes and applied positions are opaque bytes here, because this crate knows
//! nothing of Raft or of commands. It is the only crate that imports RocksDB, and it does so in one module, [`rocks`].

mod durations;
mod error;
#[cfg(feature = "faults")]
mod failing;
mod integrity;
pub mod keys;
pub mod limits;
mod memory;
mod private;
mod reserve;
mod rocks;
mod room;
pub mod set_aside;
mod snapshot;
mod stand_in;
mod state;
mod store;
mod unfinished;
mod version;
mod wal;
mod watchdog;
mod write_set;
mod writer;

pub use durations::Durations;
pub use error::StorageError;
#[cfg(feature = "faults")]
pub use failing::{DiskFaults, FailingStore};
pub use integrity::Integrity;
pub use memory::MemoryStore;
pub use rocks::{RocksStore, StoreOptions};
pub use room::Room;
pub use snapshot::{Pieces, SnapshotReader, StateHash};
pub use stand_in::{OriginalLock, open_sound_tables, open_stand_in};
pub use state::{Flush, FrozenState, Install, LoadedState, RowRange, RowsView, ShardRows, ShardState, erase_shard};
pub use store::{Family, FamilyStats, Store, StoreStats, StoreView, Visitor};
pub use unfinished::Unfinished;
pub use write_set::{Op, WriteSet};
pub use writer::{LogWrite, LogWriter, Rounds, WriterStats};
