//! This module is the storage engine. Each node has one RocksDB database with four column families and one write-ahead
//! log, which is synced only on request.
//!
//! Callers exchange plain bytes through the [`Store`] trait, and no RocksDB type leaves this module.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use onceward_core::{format::Format, rows::Row};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType,
    DBRawIterator, DBRecoveryMode, ErrorKind, FlushOptions, InfoLogger, LogLevel, Options, Range, ReadOptions,
    ReadTier, Snapshot, WriteBatch, properties,
};

use crate::damaged_table;
use crate::error::OnFatal;
use crate::limits::{
    BLOCK_CACHE_BYTES_DEFAULT, MEMTABLE_BYTES_DEFAULT, OPEN_FILES_MAX, RECLAIM_BYTES, WAL_BYTES_MAX, WAL_BYTES_MIN,
};
use crate::private;
use crate::reserve::{Reserve, free_bytes};
use crate::unfinished;
use crate::version;
use crate::wal::{
    marker::{Engine, Marker},
    opening,
};
use crate::{Family, FamilyStats, Op, StorageError, Store, StoreStats, StoreView, Visitor, WriteSet};

/// These are the engine's settings that an operator may want to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreOptions {
    /// This is the size of the cache for blocks of table files, including index and filter blocks.
    pub block_cache_bytes: usize,
    /// When all memtables together reach this size, the engine flushes the largest one.
    pub memtable_bytes: usize,
    /// With less than this free, the node refuses requests that make its data grow, so the engine's own work has to fit
    /// into this space. With 0, the engine doesn't adapt its file sizes to the disk and keeps no reserve.
    pub min_free_bytes: u64,
    /// The engine keeps at most this many table files open.
    pub open_files_max: u32,
    /// Whether to open a directory that has lost acknowledged writes. [`RocksStore::loss`] then says what it lacks.
    pub accepts_loss: bool,
}

impl StoreOptions {
    fn wal_bytes(&self) -> u64 {
        match self.min_free_bytes {
            0 => WAL_BYTES_MAX,
            bytes => (bytes / 4).clamp(WAL_BYTES_MIN, WAL_BYTES_MAX),
        }
    }

    /// Returns how much the engine may write at startup before it frees anything: the table files that it makes from
    /// the write-ahead logs, and a new log.
    fn reserve_bytes(&self) -> u64 {
        if self.min_free_bytes == 0 { 0 } else { 2 * self.wal_bytes() }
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
        }
    }
}

/// This is a [`Store`] in its own directory. Dropping it syncs and closes it.
pub struct RocksStore {
    marker: Marker,
    engine: Arc<Database>,
    loss: Option<StorageError>,
    damaged_file: Option<String>,
    /// A read with these options fails if it needs the disk.
    cached_only: ReadOptions,
    format: Mutex<Format>,
    reserve: Reserve,
    min_free_bytes: u64,
    writes: AtomicU64,
    syncs: AtomicU64,
    bytes_written: AtomicU64,
}

impl RocksStore {
    /// Opens the store in `dir`, and creates the directory if it doesn't exist. The store takes the directory's lock,
    /// so only one process can use it at a time.
    ///
    /// If a power loss left holes in the unsynced end of the write-ahead logs, that end is cut off. Any other damage is
    /// an error.
    pub fn open(dir: &Path, options: &StoreOptions) -> Result<Self, StorageError> {
        unfinished::refuse(dir)?;
        RocksStore::open_unguarded(dir, options)
    }

    /// Works like [`RocksStore::open`], even if a restore has not finished in the directory.
    pub(crate) fn open_unguarded(dir: &Path, options: &StoreOptions) -> Result<Self, StorageError> {
        RocksStore::open_with(dir, options, |_| ())
    }

    /// Opens a copy that is only read. A table file that is missing or cut fails only the reads that need it.
    pub(crate) fn open_copy(dir: &Path, options: &StoreOptions) -> Result<Self, StorageError> {
        RocksStore::open_with(dir, options, |options| {
            options.set_paranoid_checks(false);
            options.set_disable_auto_compactions(true);
        })
    }

    /// Gives a directory of table files a manifest that has the sound ones.
    pub(crate) fn repair(dir: &Path) -> Result<(), StorageError> {
        DB::repair(&Options::default(), dir).map_err(|error| storage_error(dir, &error))
    }

    fn open_with(dir: &Path, options: &StoreOptions, adjust: fn(&mut Options)) -> Result<Self, StorageError> {
        let adjusted = |mut options| {
            adjust(&mut options);
            options
        };
        private::open(dir)?;
        refuse_headless(dir)?;
        let format = Mutex::new(version::open(dir)?);
        let reserve = Reserve::new(dir, options.reserve_bytes());
        reserve.release_if_needed()?;
        let loss = opening::prepare(dir, options.accepts_loss)?;
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let open = |verifies_logs| {
            let families = Family::ALL.map(|family| {
                ColumnFamilyDescriptor::new(family.name(), adjusted(family_options(family, &cache, options)))
            });
            let warnings = Arc::default();
            let mut options = adjusted(database_options(options, &warnings));
            options.set_track_and_verify_wals_in_manifest(verifies_logs);
            DB::open_cf_descriptors(&options, dir, families).map_err(|error| open_error(dir, &error, &warnings))
        };
        if loss.is_some() {
            // This makes the manifest forget the logs that are lost.
            drop(open(false)?);
        }
        let engine = Arc::new(Database { db: open(true)?, dir: dir.to_owned(), on_failure: OnceLock::new() });
        let mut cached_only = ReadOptions::default();
        cached_only.set_read_tier(ReadTier::BlockCache);
        Ok(RocksStore {
            marker: Marker::start(dir.to_owned(), engine.clone()),
            engine,
            loss,
            damaged_file: damaged_table::noted(dir),
            cached_only,
            format,
            reserve,
            min_free_bytes: options.min_free_bytes,
            writes: AtomicU64::new(0),
            syncs: AtomicU64::new(0),
            bytes_written: AtomicU64::new(0),
        })
    }

    /// Returns the damage that [`StoreOptions::accepts_loss`] has let pass.
    pub fn loss(&self) -> Option<&StorageError> {
        self.loss.as_ref()
    }

    /// Reports every error of the engine to `on_failure`, whatever the caller that meets it does. Only the first call
    /// counts.
    pub fn report_to(&self, on_failure: OnFatal) {
        drop(self.engine.on_failure.set(on_failure));
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        self.engine.family(family)
    }

    fn error(&self, error: rocksdb::Error) -> StorageError {
        self.engine.error(&error)
    }

    fn number(&self, family: Family, property: &properties::PropName) -> u64 {
        self.engine.db.property_int_value_cf(self.family(family), property).ok().flatten().unwrap_or(0)
    }
}

impl Store for RocksStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self.engine.db.get_pinned_cf(self.family(family), key).map_err(|error| self.error(error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn get_cached(&self, family: Family, key: &[u8]) -> Option<Option<Bytes>> {
        let value = self.engine.db.get_pinned_cf_opt(self.family(family), key, &self.cached_only).ok()?;
        Some(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        let open = |options| self.engine.db.raw_iterator_cf_opt(self.family(family), options);
        page(open, from, to, limit, bytes_max).map_err(|error| self.error(error))
    }

    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        let open = |options| self.engine.db.raw_iterator_cf_opt(self.family(family), options);
        page_back(open, from, to, limit, bytes_max).map_err(|error| self.error(error))
    }

    fn write(&self, set: &WriteSet) -> Result<(), StorageError> {
        let mut batch = WriteBatch::with_capacity_bytes(set.bytes() + set.len() * 4);
        let families = Family::ALL.map(|family| self.family(family));
        for op in set.iter() {
            match op {
                Op::Put { family, key, value } => batch.put_cf(families[family.index()], key, value),
                Op::Delete { family, key } => batch.delete_cf(families[family.index()], key),
                Op::DeleteRange { family, from, to } => batch.delete_range_cf(families[family.index()], from, to),
            }
        }
        self.engine.db.write(batch).map_err(|error| self.error(error))?;
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.bytes_written.fetch_add(set.bytes() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.marker.observe(|| self.engine.sync_log())?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn view(&self) -> Box<dyn StoreView + '_> {
        Box::new(RocksView { store: self, snapshot: self.engine.db.snapshot() })
    }

    fn place(&self) -> String {
        self.engine.dir.display().to_string()
    }

    fn format(&self) -> Format {
        *self.format.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn raise_format(&self, to: Format) -> Result<(), StorageError> {
        let mut format = self.format.lock().unwrap_or_else(PoisonError::into_inner);
        if to > *format {
            version::write(&self.engine.dir, to)?;
            *format = to;
        }
        Ok(())
    }

    fn record_loss(&self, detail: &str) -> Result<(), StorageError> {
        let dir = &self.engine.dir;
        opening::record_loss(dir, detail).map_err(|error| StorageError::io(dir, "recording a loss", &error))
    }

    fn damaged_file(&self) -> Option<&str> {
        self.damaged_file.as_deref()
    }

    fn size_of(&self, family: Family, from: &[u8], to: &[u8]) -> u64 {
        self.engine.db.get_approximate_sizes_cf(self.family(family), &[Range::new(from, to)]).into_iter().sum()
    }

    fn free_bytes(&self) -> Result<u64, StorageError> {
        free_bytes(&self.engine.dir)
    }

    fn reclaim(&self, family: Family, from: &[u8]) -> Option<Bytes> {
        let mut files: Vec<_> = self.engine.db.live_files().ok()?;
        files.retain(|file| file.column_family_name == family.name() && file.end_key.as_deref() >= Some(from));
        files.sort_by(|one, other| one.end_key.cmp(&other.end_key));
        let mut bytes = 0;
        let last = files.iter().position(|file| {
            bytes += file.size;
            bytes >= RECLAIM_BYTES
        });
        let through = last.filter(|last| last + 1 < files.len()).and_then(|last| files.swap_remove(last).end_key);
        self.engine.db.compact_range_cf(self.family(family), Some(from), through.as_deref());
        through.map(|key| [&key[..], &[0]].concat().into())
    }

    fn keep_reserve(&self) -> Result<(), StorageError> {
        self.reserve.keep(self.min_free_bytes.saturating_mul(2))
    }

    fn stats(&self) -> StoreStats {
        let mut stats = StoreStats {
            writes: self.writes.load(Ordering::Relaxed),
            syncs: self.syncs.load(Ordering::Relaxed),
            bytes_written: self.bytes_written.load(Ordering::Relaxed),
            // One cache serves all families, so any of them can say how full it is.
            block_cache_bytes: self.number(Family::State, properties::BLOCK_CACHE_USAGE),
            ..StoreStats::default()
        };
        for family in Family::ALL {
            stats.memtable_bytes += self.number(family, properties::SIZE_ALL_MEM_TABLES);
            stats.families[family.index()] = FamilyStats {
                live_bytes: self.number(family, properties::ESTIMATE_LIVE_DATA_SIZE),
                rows_estimate: self.number(family, properties::ESTIMATE_NUM_KEYS),
            };
        }
        stats
    }
}

/// The open database, which the store shares with its marker.
struct Database {
    db: DB,
    dir: PathBuf,
    on_failure: OnceLock<OnFatal>,
}

impl Database {
    fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("every family was opened with the store")
    }

    fn error(&self, error: &rocksdb::Error) -> StorageError {
        let error = storage_error(&self.dir, error);
        if let Some(on_failure) = self.on_failure.get() {
            if let StorageError::Corrupt { detail, .. } = &error {
                damaged_table::note(&self.dir, detail);
            }
            on_failure(error.clone());
        }
        error
    }
}

impl Engine for Database {
    fn sync_log(&self) -> Result<(), StorageError> {
        // This syncs the log separately, because a synced write would block all other writers of the database during
        // the fsync.
        self.db.flush_wal(true).map_err(|error| self.error(&error))
    }

    fn retire_logs(&self) -> Result<(), StorageError> {
        let families = Family::ALL.map(|family| self.family(family));
        self.db.flush_cfs_opt(&families, &FlushOptions::default()).map_err(|error| self.error(&error))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.db.cancel_all_background_work(true);
        tracing::info!(dir = %self.dir.display(), "closing the data directory");
    }
}

struct RocksView<'s> {
    store: &'s RocksStore,
    snapshot: Snapshot<'s>,
}

impl StoreView for RocksView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value =
            self.snapshot.get_pinned_cf(self.store.family(family), key).map_err(|error| self.store.error(error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        let open = |options| self.snapshot.raw_iterator_cf_opt(self.store.family(family), options);
        page(open, from, to, limit, bytes_max).map_err(|error| self.store.error(error))
    }

    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        let open = |options| self.snapshot.raw_iterator_cf_opt(self.store.family(family), options);
        page_back(open, from, to, limit, bytes_max).map_err(|error| self.store.error(error))
    }

    fn visit(&self, family: Family, from: &[u8], to: &[u8], visit: &mut Visitor<'_>) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let mut options = range_options(from, to);
        // One pass over a whole shard must not evict the cached blocks that requests need.
        options.fill_cache(false);
        let mut iterator = self.snapshot.raw_iterator_cf_opt(self.store.family(family), options);
        iterator.seek(from);
        while let Some((key, value)) = iterator.item() {
            visit(key, value)?;
            iterator.next();
        }
        iterator.status().map_err(|error| self.store.error(error))
    }
}

/// Implements [`Store::scan`] with the iterator that `open` returns.
fn page<'d>(
    open: impl FnOnce(ReadOptions) -> DBRawIterator<'d>,
    from: &[u8],
    to: &[u8],
    limit: usize,
    bytes_max: usize,
) -> Result<Vec<Row>, rocksdb::Error> {
    if limit == 0 || from >= to {
        return Ok(Vec::new());
    }
    let mut iterator = open(range_options(from, to));
    iterator.seek(from);
    gather(iterator, DBRawIterator::next, limit, bytes_max)
}

/// Implements [`Store::scan_back`] with the iterator that `open` returns.
fn page_back<'d>(
    open: impl FnOnce(ReadOptions) -> DBRawIterator<'d>,
    from: &[u8],
    to: &[u8],
    limit: usize,
    bytes_max: usize,
) -> Result<Vec<Row>, rocksdb::Error> {
    if limit == 0 || from >= to {
        return Ok(Vec::new());
    }
    let mut iterator = open(range_options(from, to));
    iterator.seek_to_last();
    gather(iterator, DBRawIterator::prev, limit, bytes_max)
}

/// Collects rows from the iterator's current position until it reaches `limit` or `bytes_max`.
fn gather<'d>(
    mut iterator: DBRawIterator<'d>,
    step: impl Fn(&mut DBRawIterator<'d>),
    limit: usize,
    bytes_max: usize,
) -> Result<Vec<Row>, rocksdb::Error> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    while let Some((key, value)) = iterator.item() {
        bytes += key.len() + value.len();
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if rows.len() >= limit || bytes >= bytes_max {
            break;
        }
        step(&mut iterator);
    }
    iterator.status()?;
    Ok(rows)
}

fn range_options(from: &[u8], to: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(from);
    options.set_iterate_upper_bound(to);
    options
}

/// This holds the first warnings that the engine has logged since it began to open.
type Warnings = Arc<Mutex<Vec<String>>>;

/// This many warnings are kept. A failed open logs two or three, and the first of them names the file.
const WARNINGS_MAX: usize = 4;

/// Returns a logger that passes the engine's warnings on to `tracing` and keeps the first ones.
fn logger(warnings: &Warnings) -> InfoLogger {
    let warnings = Arc::clone(warnings);
    InfoLogger::new_callback_logger(LogLevel::Warn, move |level, message| {
        let message = message.trim();
        match level {
            LogLevel::Error | LogLevel::Fatal => tracing::error!(target: "rocksdb", "{message}"),
            LogLevel::Warn => tracing::warn!(target: "rocksdb", "{message}"),
            LogLevel::Debug | LogLevel::Info | LogLevel::Header => return,
        }
        let mut warnings = warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.len() < WARNINGS_MAX {
            warnings.push(message.to_owned());
        }
    })
}

fn database_options(sizes: &StoreOptions, warnings: &Warnings) -> Options {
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
    // The table files of all families end at the same write, so they are a consistent state even if the logs are lost.
    options.set_atomic_flush(true);
    // Log files are not recycled, because old records in a recycled file could be mistaken for the tail of the new
    // ones.
    options.set_recycle_log_file_num(0);
    options.set_max_total_wal_size(sizes.wal_bytes());
    options.set_db_write_buffer_size(sizes.memtable_bytes());
    // Without this, the engine would read from every table file at startup.
    options.set_skip_stats_update_on_db_open(true);
    options.set_max_open_files(i32::try_from(sizes.open_files_max).unwrap_or(i32::MAX));
    options.set_max_background_jobs(2);
    // Table files are written evenly instead of in bursts that a sync of the log would wait for.
    options.set_bytes_per_sync(1 << 20);
    // Periodic statistics are off, so that nothing wakes an idle node.
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_info_logger(logger(warnings));
    options
}

fn family_options(family: Family, cache: &Cache, sizes: &StoreOptions) -> Options {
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
        // Most buckets that a limiter looks up don't exist, and a Bloom filter says so without reading a data block.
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
    options
}

/// Refuses a directory that holds data but lacks RocksDB's `CURRENT` file. RocksDB would take it for empty and create a
/// new database, and the node would forget its votes and everything that it has acknowledged.
fn refuse_headless(dir: &Path) -> Result<(), StorageError> {
    let current = dir.join("CURRENT");
    if current.exists() {
        return Ok(());
    }
    let entries = fs::read_dir(dir).map_err(|error| StorageError::io(dir, "listing the data directory", &error))?;
    for entry in entries {
        let path = entry.map_err(|error| StorageError::io(dir, "listing the data directory", &error))?.path();
        if path.extension().is_some_and(|extension| extension == "sst" || extension == "log") {
            return Err(StorageError::Corrupt {
                place: current.display().to_string(),
                detail: format!("the file is missing, but there is data: {}", path.display()),
            });
        }
    }
    Ok(())
}

/// If the write-ahead log is damaged, RocksDB names the file only in a warning that it gives before the error.
fn open_error(dir: &Path, error: &rocksdb::Error, warnings: &Warnings) -> StorageError {
    let warnings = warnings.lock().unwrap_or_else(PoisonError::into_inner);
    match storage_error(dir, error) {
        StorageError::Corrupt { place, detail } if !warnings.is_empty() => {
            StorageError::Corrupt { place, detail: format!("{detail} ({})", warnings.join("; ")) }
        }
        error => error,
    }
}

/// Converts RocksDB's error. Some causes, such as a lock that is taken, can be recognised only by the message's text.
fn storage_error(dir: &Path, error: &rocksdb::Error) -> StorageError {
    let detail = error.to_string();
    let place = dir.display().to_string();
    match error.kind() {
        ErrorKind::Corruption => StorageError::Corrupt { place, detail },
        ErrorKind::IOError if is_lock_failure(&detail) => StorageError::Locked { dir: dir.to_owned() },
        ErrorKind::IOError if is_lost_table(&detail) => StorageError::Corrupt { place, detail },
        _ => StorageError::Failed { place, detail },
    }
}

fn is_lost_table(message: &str) -> bool {
    message.contains(".sst") && (message.contains("No such file") || message.contains("Input/output error"))
}

fn is_lock_failure(message: &str) -> bool {
    let lowercase = message.to_lowercase();
    lowercase.contains("while lock file") || lowercase.contains("lock hold by current process")
}
