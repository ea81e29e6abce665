//! Every bound of this crate, with the reason for its number.

use std::time::Duration;

/// Bytes of write sets that one round of the log writer takes: eight of the largest log entries. A longer round would
/// only delay the callbacks of those that came first.
pub const ROUND_BYTES_MAX: usize = 8 << 20;

/// How often the watchdog looks at a round of the log writer: a look wakes a node that writes, and none that is idle.
pub const ROUND_LOOK_EVERY: Duration = Duration::from_secs(1);

/// Looks that one round may outlast before the disk counts as hanging: 20 s. A busy disk comes back within a few,
/// and for as long as this the shards that the node leads answer nobody.
pub const ROUND_LOOKS_MAX: u32 = 20;

/// What telling why gets, before a process whose disk hangs ends: a line of a log takes less.
pub const TELLING_MAX: Duration = Duration::from_secs(1);

/// Bytes of rows after which a snapshot chunk is closed. One chunk is one frame between nodes and one write at the
/// receiver.
pub const CHUNK_BYTES: usize = 1 << 20;

/// Key and value of one row together. With [`CHUNK_BYTES`] it keeps a chunk, which may overshoot by one row, below
/// the 8 MiB of a peer frame; a greater length in a snapshot is damage.
pub const ROW_BYTES_MAX: usize = 4 << 20;

/// Applied position (log id and membership) of a shard; a greater length in a snapshot is damage.
pub const APPLIED_BYTES_MAX: usize = 1 << 20;

/// Bytes of an installing snapshot between syncs. The log writer's sync waits for whatever lies unsynced in the one
/// write-ahead log, so this bounds how long an install can hold up acknowledgements.
pub const INSTALL_SYNC_BYTES: usize = 8 << 20;

/// Rows that one merged scan fetches from the engine at a time, whatever limit it was given.
pub const SCAN_PAGE_ROWS: usize = 1024;

/// Bytes of one page of a merged scan.
pub const SCAN_PAGE_BYTES: usize = 1 << 20;

/// A block of memory for changed rows. One row that is still in use keeps its whole block, so blocks are small.
pub const ARENA_BLOCK_BYTES: usize = 8 << 10;

/// A larger key or value keeps its own memory, so that at most an eighth of a block stays empty.
pub const ARENA_PART_BYTES_MAX: usize = ARENA_BLOCK_BYTES / 8;

/// Rows that each shard keeps after they were read or flushed, with what the memory for a row costs beside its bytes.
/// With nine shards 18 MiB, for some 70 000 warm buckets of a node; they cost a tenth of what the engine takes for one.
pub const RECENT_BYTES_MAX: usize = 2 << 20;

/// A larger row would drive out too many that are asked for far more often: stored responses take up to 264 KiB.
pub const RECENT_VALUE_BYTES_MAX: usize = 4 << 10;

/// Two allocations and a slot of the table, which is at most half empty.
pub const RECENT_ROW_BYTES: usize = 150;

/// Block cache of the engine when nothing else is configured, index and filter blocks included.
pub const BLOCK_CACHE_BYTES_DEFAULT: usize = 32 << 20;

/// All memtables of a node when nothing else is configured: with the block cache well below 150 MB resident.
pub const MEMTABLE_BYTES_DEFAULT: usize = 32 << 20;

/// Write-ahead logs on disk, after which the oldest memtables are flushed: bounds the replay at start to a second or so.
pub const WAL_BYTES_MAX: u64 = 128 << 20;

/// The least that they are bounded to where the disk is small. A start writes them again as table files before it removes
/// them, and that has to fit into the room that is kept free.
pub const WAL_BYTES_MIN: u64 = 8 << 20;

/// Table files that are compacted at once to give the room of deleted rows back: a second or so, for which the end of a
/// process may have to wait.
pub const RECLAIM_BYTES: usize = 64 << 20;

/// Table files held open; each costs some kilobytes of memory beside its cached blocks.
pub const OPEN_FILES_MAX: i32 = 256;
