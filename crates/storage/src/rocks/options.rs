//! The options with which RocksDB is opened.

use std::{thread::available_parallelism, time::Duration};

use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Options};

use super::errors::{Warnings, logger};
use crate::Family;
use crate::limits::{
    BACKGROUND_JOBS_MAX, BLOB_ENTRY_BYTES_MIN, BLOB_ROW_BYTES_MIN, BLOCK_CACHE_BYTES_DEFAULT, MEMTABLE_BYTES_DEFAULT,
    OPEN_FILES_MAX, WAL_BYTES_MAX, WAL_BYTES_MIN,
};

/// The families whose large values go to blob files, where compactions don't rewrite them.
pub(super) const BLOB_FAMILIES: [Family; 2] = [Family::RaftLog, Family::State];

/// The RocksDB settings that an operator may want to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreOptions {
    /// The size of the cache for blocks of table files, including index and filter blocks.
    pub block_cache_bytes: usize,
    /// When all memtables together reach this size, RocksDB flushes the largest one.
    pub memtable_bytes: usize,
    /// The disk watermark. With less free space, the node refuses requests that make its data grow, so RocksDB's own
    /// work has to fit into this space. With 0, file sizes are not adapted to the disk, and there is no reserve file.
    pub min_free_bytes: u64,
    /// The most table files that RocksDB keeps open.
    pub open_files_max: u32,
    /// Whether to open a directory that has lost acknowledged writes. [`RocksStore::loss`] then describes the loss.
    pub accepts_loss: bool,
    /// How often the store verifies all its files. `None` turns verification off.
    pub verify_every: Option<Duration>,
}

impl StoreOptions {
    fn wal_bytes(&self) -> u64 {
        match self.min_free_bytes {
            0 => WAL_BYTES_MAX,
            bytes => (bytes / 4).clamp(WAL_BYTES_MIN, WAL_BYTES_MAX),
        }
    }

    /// Returns how much RocksDB may write at startup before it frees anything: the table files that it makes from the
    /// write-ahead logs, and a new log. It is 0 if no free space is to be kept.
    pub(super) fn reserve_bytes(&self) -> u64 {
        if self.min_free_bytes == 0 { 0 } else { 2 * self.wal_bytes() }
    }

    /// Returns how many flushes and compactions may run at once: one for every two cores. Each may write as much as the
    /// write-ahead logs hold before it frees anything, and all of that must fit into the watermark beside those logs.
    fn background_jobs(&self, cores: usize) -> i32 {
        let fitting = match self.min_free_bytes {
            0 => u64::MAX,
            bytes => (bytes / self.wal_bytes()).saturating_sub(1),
        };
        (cores as u64 / 2).min(fitting).clamp(2, BACKGROUND_JOBS_MAX) as i32
    }

    fn memtable_bytes(&self) -> usize {
        self.memtable_bytes.min(self.wal_bytes() as usize)
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        StoreOptions {
            block_cache_bytes: BLOCK_CACHE_BYTES_DEFAULT,
            memtable_bytes: MEMTABLE_BYTES_DEFAULT,
            min_free_bytes: 0,
            open_files_max: OPEN_FILES_MAX,
            accepts_loss: false,
            verify_every: None,
        }
    }
}

pub(super) fn database_options(sizes: &StoreOptions, warnings: &Warnings) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // The log writer decides when the write-ahead log is flushed and synced. Other writes become durable with its next
    // sync.
    options.set_manual_wal_flush(true);
    // Rows are written in key order. With one writer at a time, the memtable inserts each after the last without a
    // search.
    options.set_allow_concurrent_memtable_write(false);
    // A waiting writer sleeps instead of spinning, which leaves its core to the writer that it waits for.
    options.set_enable_write_thread_adaptive_yield(false);
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // Flush all families together, so that the table files are a consistent state even if the write-ahead logs are
    // lost.
    options.set_atomic_flush(true);
    // Log files are not recycled, because old records in a recycled file could be mistaken for the tail of the new
    // ones.
    options.set_recycle_log_file_num(0);
    options.set_max_total_wal_size(sizes.wal_bytes());
    options.set_db_write_buffer_size(sizes.memtable_bytes());
    // Without this, RocksDB would read from every table file at startup.
    options.set_skip_stats_update_on_db_open(true);
    options.set_max_open_files(i32::try_from(sizes.open_files_max).unwrap_or(i32::MAX));
    options.set_max_background_jobs(sizes.background_jobs(available_parallelism().map_or(1, usize::from)));
    // A scan reads each blob file from its start to its end, a value at a time. So it needs the kernel's readahead.
    options.set_advise_random_on_open(false);
    // Table files are written evenly instead of in bursts that a sync of the log would wait for.
    options.set_bytes_per_sync(1 << 20);
    // Periodic statistics are off, so that nothing wakes an idle node.
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_info_logger(logger(warnings));
    options
}

pub(super) fn family_options(family: Family, cache: &Cache, sizes: &StoreOptions, has_blobs: bool) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Indexes and filters are partitioned into single blocks. The filter of a whole file is too large to stay in a
    // small cache, so with millions of buckets each miss would read and verify half a megabyte.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_metadata_block_size(4 << 10);
    blocks.set_pin_top_level_index_and_filter(true);
    blocks.set_format_version(6);
    let mut options = Options::default();
    if family == Family::State {
        // Most buckets that a rate-limit check looks up don't exist, and a Bloom filter shows that without reading a
        // data block.
        blocks.set_bloom_filter(10.0, false);
        options.set_memtable_prefix_bloom_ratio(0.05);
        options.set_memtable_whole_key_filtering(true);
    }
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_level_compaction_dynamic_level_bytes(true);
    // All families share the database's memtable limit. This setting only keeps one family from writing a single huge
    // file.
    options.set_write_buffer_size((sizes.memtable_bytes() / 2).max(1 << 20));
    options.set_arena_block_size(256 << 10);
    // A compaction writes its output before it frees its input. These sizes limit that output to about what a flush of
    // all memtables writes. With the default `min_free_bytes`, table files take 16 MiB and the first level 64 MiB.
    options.set_target_file_size_base(sizes.wal_bytes() / 8);
    options.set_max_compaction_bytes(sizes.wal_bytes());
    options.set_max_bytes_for_level_base(sizes.wal_bytes() / 2);
    options.set_enable_blob_files(has_blobs && BLOB_FAMILIES.contains(&family));
    // Most large values are already compressed, but the responses of webhook receivers and the payloads of older
    // formats are not.
    options.set_blob_compression_type(DBCompressionType::Lz4);
    options.set_blob_file_size(sizes.wal_bytes() / 4);
    if family == Family::State {
        options.set_min_blob_size(BLOB_ROW_BYTES_MIN);
        options.set_blob_cache(cache);
    } else {
        options.set_min_blob_size(BLOB_ENTRY_BYTES_MIN);
    }
    options
}

#[test]
fn background_job_count_scales_with_cores_and_is_capped_by_the_disk_watermark() {
    let jobs = |min_free_bytes| {
        [1, 4, 8, 16, 128]
            .map(|cores| StoreOptions { min_free_bytes, ..StoreOptions::default() }.background_jobs(cores))
    };
    assert_eq!([0, 1 << 30, 1 << 20].map(jobs), [[2, 2, 4, 8, 16], [2, 2, 4, 7, 7], [2; 5]]);
}
