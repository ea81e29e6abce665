//! The limits of this crate, each with the reason for its value.

use std::time::Duration;

/// One round (group commit) of the log writer takes at most about this many bytes of write sets, enough for several
/// large log entries. A longer round would only delay the callbacks of the writes that came first.
pub const ROUND_BYTES_MAX: usize = 8 << 20;

/// The watchdog checks a running round of the log writer at this interval. The checks wake a node that is writing, but
/// never an idle one.
pub const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);

/// If one round of the log writer is still running after this many watchdog checks (20 s), the disk counts as hung. A
/// busy disk responds within a few checks. The limit is no higher because the shards that the node leads serve no
/// request in the meantime.
pub const WATCHDOG_CHECKS_MAX: u32 = 20;

/// How long a process with a hung disk gets to log the reason before it aborts. Writing a log line takes less.
pub const ABORT_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// A snapshot chunk is closed once it holds this many bytes of rows. Each chunk is one frame between nodes and one
/// write at the receiver.
pub const CHUNK_BYTES: usize = 1 << 20;

/// A row's key and value together take at most this many bytes. A chunk may exceed [`CHUNK_BYTES`] by one row, so this
/// keeps it below the 8 MiB of a peer frame. A snapshot that states a greater length is damaged.
pub const ROW_BYTES_MAX: usize = 4 << 20;

/// A shard's applied position (log id and membership) takes at most this many bytes. A snapshot that states a greater
/// length is damaged.
pub const APPLIED_BYTES_MAX: usize = 1 << 20;

/// A snapshot install syncs after writing this many bytes. The log writer's sync waits for all unsynced data in the
/// shared write-ahead log, so this limits how long an install can delay acknowledgements.
pub const INSTALL_SYNC_BYTES: usize = 8 << 20;

/// A scan that merges in-memory and stored rows fetches at most this many rows from RocksDB at a time, whatever its own
/// limit is.
pub const SCAN_PAGE_ROWS: usize = 1024;

/// A scan that merges in-memory and stored rows fetches about this many bytes from RocksDB at a time.
pub const SCAN_PAGE_BYTES: usize = 1 << 20;

/// The arena allocates memory for changed rows in blocks of this size. Blocks are small because a single row that is
/// still in use keeps its whole block alive.
pub const ARENA_BLOCK_BYTES: usize = 8 << 10;

/// A key or value that is larger than this keeps its own allocation instead of going into the arena, so that at most an
/// eighth of a block is wasted.
pub const ARENA_PART_BYTES_MAX: usize = ARENA_BLOCK_BYTES / 8;

/// Each shard caches this many bytes of recently read or flushed rows, including the overhead of each row. With nine
/// shards that is 18 MiB, or some 70 000 warm buckets per node. A read from the cache costs a tenth of one from
/// RocksDB.
pub const ROW_CACHE_BYTES_MAX: usize = 2 << 20;

/// Larger values are not cached, because one would evict too many rows that are read far more often. Stored responses
/// take up to 264 KiB.
pub const ROW_CACHE_VALUE_BYTES_MAX: usize = 4 << 10;

/// The memory overhead of a cached row: two allocations and a slot in a hash table that is at most half empty.
pub const ROW_CACHE_OVERHEAD_BYTES: usize = 150;

/// The default size of RocksDB's block cache, including index and filter blocks.
pub const BLOCK_CACHE_BYTES_DEFAULT: usize = 32 << 20;

/// The default size of all of a node's memtables together. With the block cache, it keeps resident memory well below
/// 150 MB.
pub const MEMTABLE_BYTES_DEFAULT: usize = 32 << 20;

/// When the write-ahead logs reach this size, RocksDB flushes the oldest memtables. That limits the replay at startup
/// to about a second.
pub const WAL_BYTES_MAX: u64 = 128 << 20;

/// On a small disk the limit on the write-ahead logs is lowered, but not below this. At startup RocksDB rewrites the
/// logs as table files before it removes them, and those files have to fit into the space that is kept free.
pub const WAL_BYTES_MIN: u64 = 8 << 20;

/// After the disk was nearly full, writes are accepted again once the free space reaches this many fifths of the
/// watermark. The margin is needed because compactions make the free space fluctuate.
pub const RESUME_WRITES_FIFTHS: u64 = 6;

/// One step of reclaiming the space of deleted rows compacts this many bytes of table files. That takes about a second,
/// and a shutdown may have to wait for it.
pub const RECLAIM_BYTES: usize = 64 << 20;

/// Deleted rows are not worth reclaiming if they take fewer bytes than this.
pub const RECLAIM_BYTES_MIN: u64 = 1 << 20;

/// The interval at which the bytes of all deleted rows are erased from the files. An erased payload must leave the disk
/// within a week: the Raft log keeps it for two days, the next erasure begins within three, and two remain for its work.
pub const ERASE_EVERY: Duration = Duration::from_secs(3 * 86_400);

/// A write reads at most this many of the rows that it deletes, to estimate the total size of all of them.
pub const DELETIONS_SAMPLED: usize = 16;

/// The live rows of a blob file are rewritten in batches of this size. A commit may have to wait for one batch.
pub const REWRITE_BYTES: u64 = 256 << 10;

/// Rows with values of at least this size go to blob files. For smaller ones, a second read would cost more than it
/// saves.
pub const BLOB_ROW_BYTES_MIN: u64 = 1 << 10;

/// Log entries of at least this size go to blob files. The threshold is lower than for rows, because entries are rarely
/// read.
pub const BLOB_ENTRY_BYTES_MIN: u64 = 256;

/// How much the Raft log may grow on disk when its entries move from compressed table files to uncompressed blob files.
pub const LOG_GROWTH_BYTES_MAX: u64 = 8 << 20;

/// By default, RocksDB keeps at most this many table files open. Each costs a few kilobytes of memory besides its
/// cached blocks.
pub const OPEN_FILES_MAX: u32 = 256;

/// The limit on RocksDB's concurrent flushes and compactions. More would only compete for the disk.
pub const BACKGROUND_JOBS_MAX: u64 = 16;
