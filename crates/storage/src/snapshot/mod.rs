//! A snapshot carries one shard's rows and applied position from one node to another. It is a sequence of chunks: a
//! header, any number of row chunks, and a footer.
//!
//! RocksDB already stores the state, so a node writes no snapshot files. A leader reads the chunks as it sends them,
//! and needs no free space for that. The receiver loads each chunk as it arrives: see
//! [`SnapshotInstall`](crate::SnapshotInstall). A backup stores the same chunks, so every later release must read this
//! layout.
//!
//! All numbers are big-endian. Each `crc` is a CRC32C (u32) of all the preceding bytes of its chunk.
//!
//! ```text
//! header  magic "ONCESNAP" · version u16 · shard u16 · applied length u32 · applied · crc
//! chunk   tag 1 u8 · packed length u32 · body length u32 · packed body · crc        (any number of them)
//!   body    rows: table u8 (0 State, 1 Expiry) · key length u32 · value length u32 · key · value; packed as an LZ4 block
//! footer  tag 2 u8 · rows u64 · hash u128 · crc                                     (the end of the file)
//! ```
//!
//! Rows are sorted by table and key. A row chunk ends with the row that brings it to [`crate::limits::CHUNK_BYTES`].
//! The footer's hash is the [`StateHash`], so the receiver can also check that it got exactly the rows that were
//! frozen. An applied length of 0 means that no entry has been applied.

mod chunks;
pub(crate) mod format;
mod hash;
mod reader;

pub use self::chunks::SnapshotChunks;
pub(crate) use self::hash::RowHasher;
pub use self::hash::StateHash;
pub use self::reader::SnapshotReader;
