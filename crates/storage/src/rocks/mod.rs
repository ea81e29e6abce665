//! The storage engine on RocksDB. Each node has one database with four column families and one write-ahead log, which
//! is synced only on request.
//!
//! Callers exchange plain bytes through the [`Store`] trait, and no RocksDB type leaves this module.

mod blob_file;
mod blob_gc;
mod blob_sizes;
mod damaged_file;
mod database;
mod deleted_bytes;
mod erasure_schedule;
mod errors;
mod free_space;
mod hint_file;
mod options;
mod read_ahead;
mod reclaimer;
mod verifier;
mod view;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use onceward_core::{format::Format, rows::Row};
use parking_lot::Mutex;
use rocksdb::{Cache, ColumnFamily, ColumnFamilyDescriptor, DB, Options, ReadOptions, ReadTier, properties};

pub use self::options::StoreOptions;
pub(crate) use self::{blob_file::copy_with_repaired_framing, damaged_file::is_data_file};
use self::{
    database::{Database, ReclaimGoal},
    errors::{open_error, storage_error},
    free_space::FreeSpace,
    options::{BLOB_FAMILIES, database_options, family_options},
    reclaimer::Reclaimer,
    verifier::Verifier,
    view::{RocksView, scan_page, scan_page_back},
};
use crate::error::OnFatal;
use crate::reserve::ReserveFile;
use crate::wal::{
    manifest::TableFile,
    mark_writer::{MarkWriter, WalControl},
    recovery,
};
use crate::{
    Family, FamilyStats, StorageError, Store, StoreIntegrity, StoreStats, StoreView, WriteSet, permissions, quarantine,
    restore_dir, version,
};

/// A directory of an older format gets no blob files, because the release that wrote it must be able to open it again.
const BLOB_FILES_FORMAT: Format = Format::SIX;

/// A [`Store`] on RocksDB, in its own directory. Dropping it syncs and closes it.
pub struct RocksStore {
    /// The background thread that frees disk space. It is `None` for a read-only copy.
    reclaimer: Option<Reclaimer>,
    verifier: Option<Verifier>,
    marker: MarkWriter,
    engine: Arc<Database>,
    loss: Option<StorageError>,
    /// Read options that make a read fail if it needs the disk.
    cached_only: ReadOptions,
    format: Mutex<Format>,
    reserve: ReserveFile,
    space: Arc<FreeSpace>,
    writes: AtomicU64,
    syncs: AtomicU64,
    bytes_written: AtomicU64,
}

impl RocksStore {
    /// Opens the store in `dir`, and creates the directory if it doesn't exist. The store takes the directory's lock,
    /// so only one process can use it at a time.
    ///
    /// If a power loss left holes in the unsynced end of the write-ahead logs, that end is truncated. Any other damage
    /// is an error.
    pub fn open(dir: &Path, options: &StoreOptions) -> Result<Self, StorageError> {
        restore_dir::check_not_restoring(dir)?;
        quarantine::move_files_if_marked(dir)?;
        RocksStore::open_during_restore(dir, options)
    }

    /// Works like [`RocksStore::open`], even if a restore has not finished in the directory.
    pub(crate) fn open_during_restore(dir: &Path, options: &StoreOptions) -> Result<Self, StorageError> {
        let found = blob_file::list_file_numbers(dir).unwrap_or_default();
        let mut store = RocksStore::open_with(dir, options, |_| ())?;
        store.check_blob_files(found)?;
        if store.format() >= BLOB_FILES_FORMAT {
            store.engine.stop_compressing_log();
        }
        store.reclaimer = Some(Reclaimer::start(store.engine.clone(), store.space.clone()));
        store.verifier = options.verify_every.map(|every| Verifier::start(store.engine.clone(), every));
        Ok(store)
    }

    /// Opens a copy of a store that is only going to be read. A missing or truncated data file fails only the reads
    /// that need it.
    pub(crate) fn open_copy(dir: &Path, options: &StoreOptions) -> Result<Self, StorageError> {
        RocksStore::open_with(dir, options, |options| {
            options.set_paranoid_checks(false);
            options.set_disable_auto_compactions(true);
        })
    }

    /// Runs RocksDB's repair on `dir`, which moves damaged table files away.
    pub(crate) fn repair(dir: &Path) -> Result<(), StorageError> {
        DB::repair(&Options::default(), dir).map_err(|error| storage_error(dir, &error))
    }

    pub(crate) fn table_files(&self) -> Result<Vec<TableFile>, StorageError> {
        let files = self.engine.db.live_files().map_err(|error| self.report_error(error))?;
        let parsed = files.into_iter().filter_map(|file| {
            let family = Family::ALL.into_iter().find(|family| family.name() == file.column_family_name)?;
            let number = file.name.trim_start_matches('/').strip_suffix(".sst")?.parse().ok()?;
            Some(TableFile { family, level: u64::try_from(file.level).ok()?, number })
        });
        Ok(parsed.collect())
    }

    fn open_with(dir: &Path, options: &StoreOptions, adjust: fn(&mut Options)) -> Result<Self, StorageError> {
        let adjusted = |mut options| {
            adjust(&mut options);
            options
        };
        permissions::create_private_dir(dir)?;
        check_current_file(dir)?;
        let format = version::read_or_init(dir)?;
        let reserve = ReserveFile::new(dir, options.reserve_bytes());
        reserve.release_if_needed()?;
        let loss = recovery::check_and_repair(dir, options.accepts_loss)?;
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let open = |verifies_logs| {
            let families = Family::ALL.map(|family| {
                let options = family_options(family, &cache, options, format >= BLOB_FILES_FORMAT);
                ColumnFamilyDescriptor::new(family.name(), adjusted(options))
            });
            let warnings = Arc::default();
            let mut options = adjusted(database_options(options, &warnings));
            options.set_track_and_verify_wals_in_manifest(verifies_logs);
            DB::open_cf_descriptors(&options, dir, families).map_err(|error| open_error(dir, &error, &warnings))
        };
        if loss.is_some() {
            // Opening once without the check of the write-ahead logs removes the lost ones from the manifest.
            drop(open(false)?);
        }
        let engine = Arc::new(Database::new(open(true)?, dir));
        let mut cached_only = ReadOptions::default();
        cached_only.set_read_tier(ReadTier::BlockCache);
        Ok(RocksStore {
            reclaimer: None,
            verifier: None,
            marker: MarkWriter::start(dir.to_owned(), engine.clone()),
            engine,
            loss,
            cached_only,
            format: Mutex::new(format),
            reserve,
            space: Arc::new(FreeSpace::new(dir, options.min_free_bytes)),
            writes: AtomicU64::new(0),
            syncs: AtomicU64::new(0),
            bytes_written: AtomicU64::new(0),
        })
    }

    /// Returns the data loss that was found at open and tolerated because of [`StoreOptions::accepts_loss`].
    pub fn loss(&self) -> Option<&StorageError> {
        self.loss.as_ref()
    }

    /// Compacts all table files of a family, and returns when that is done.
    pub fn compact(&self, family: Family) {
        std::iter::successors(Some(Vec::new()), |from| self.engine.compact_from(family, from, ReclaimGoal::Space))
            .for_each(drop);
    }

    /// Sets a callback that gets every RocksDB error, regardless of how the caller of the failed operation handles it.
    /// Only the first call has an effect.
    pub fn set_error_handler(&self, on_failure: OnFatal) {
        drop(self.engine.on_failure.set(on_failure));
    }

    /// Fails if a blob file that is in use is missing or truncated. `found` has the blob files that existed before
    /// RocksDB opened, and those of them that a crash left unfinished are deleted.
    fn check_blob_files(&self, mut found: BTreeSet<u64>) -> Result<(), StorageError> {
        let Database { db, dir, .. } = &*self.engine;
        // Keep files from being deleted during the check, because a compaction may be running already.
        db.disable_file_deletions().map_err(|error| self.report_error(error))?;
        for file in BLOB_FAMILIES.into_iter().flat_map(|family| self.engine.blob_files(family)) {
            file.check_size(dir)?;
            found.remove(&file.number);
        }
        found.into_iter().for_each(|number| blob_file::remove_if_unfinished(dir, number));
        db.enable_file_deletions().map_err(|error| self.report_error(error))
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        self.engine.family(family)
    }

    fn report_error(&self, error: rocksdb::Error) -> StorageError {
        self.engine.report_error(&error)
    }
}

impl StoreIntegrity for RocksStore {
    fn damaged_file(&self) -> Option<String> {
        self.engine.damaged_file().map(|file| file.display().to_string())
    }

    fn start_verification(&self) -> u64 {
        self.verifier.as_ref().map_or(0, Verifier::begin_round)
    }

    fn has_verified(&self, round: u64) -> bool {
        self.verifier.as_ref().is_some_and(|verifier| verifier.has_finished_round(round))
    }

    fn check_space_for_copy(&self) -> Result<(), StorageError> {
        quarantine::check_space(&self.engine.dir, self.space.watermark_bytes)
    }

    fn quarantine(&self) -> Result<(), StorageError> {
        quarantine::mark_pending(&self.engine.dir)
    }

    fn delete_quarantined(&self) -> Result<(), StorageError> {
        quarantine::delete(&self.engine.dir)
    }
}

impl Store for RocksStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self.engine.db.get_pinned_cf(self.family(family), key).map_err(|error| self.report_error(error))?;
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
        scan_page(open, from, to, limit, bytes_max).map_err(|error| self.report_error(error))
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
        scan_page_back(open, from, to, limit, bytes_max).map_err(|error| self.report_error(error))
    }

    fn write(&self, set: &WriteSet) -> Result<(), StorageError> {
        self.engine.write(set)?;
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.bytes_written.fetch_add(set.bytes() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.marker.track_sync(|| self.engine.sync_log())?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn view(&self) -> Box<dyn StoreView + '_> {
        Box::new(RocksView { store: self, snapshot: self.engine.db.snapshot() })
    }

    fn location(&self) -> String {
        self.engine.dir.display().to_string()
    }

    fn format(&self) -> Format {
        *self.format.lock()
    }

    fn upgrade_format(&self, to: Format) -> Result<(), StorageError> {
        let mut format = self.format.lock();
        if to > *format {
            version::write(&self.engine.dir, to)?;
            if to >= BLOB_FILES_FORMAT {
                for family in BLOB_FAMILIES {
                    let changed = self.engine.db.set_options_cf(self.family(family), &[("enable_blob_files", "true")]);
                    changed.map_err(|error| self.report_error(error))?;
                }
                self.engine.stop_compressing_log();
            }
            *format = to;
        }
        Ok(())
    }

    fn record_loss(&self, detail: &str) -> Result<(), StorageError> {
        let dir = &self.engine.dir;
        recovery::record_loss(dir, detail).map_err(|error| StorageError::io(dir, "recording a loss", &error))
    }

    fn integrity(&self) -> &dyn StoreIntegrity {
        self
    }

    fn read_ahead(&self, family: Family, keys: &[Vec<u8>]) {
        read_ahead::read_ahead(&self.engine, family, keys);
    }

    fn size_of(&self, family: Family, from: &[u8], to: &[u8]) -> u64 {
        self.engine.size_of(family, from, to)
    }

    fn free_bytes(&self) -> Result<u64, StorageError> {
        self.space.bytes()
    }

    fn ensure_reserve(&self) -> Result<(), StorageError> {
        self.reserve.create_if_space_allows(self.space.watermark_bytes.saturating_mul(2))
    }

    fn stats(&self) -> StoreStats {
        let mut stats = StoreStats {
            writes: self.writes.load(Ordering::Relaxed),
            syncs: self.syncs.load(Ordering::Relaxed),
            bytes_written: self.bytes_written.load(Ordering::Relaxed),
            // One block cache serves all families, so any of them reports its usage.
            block_cache_bytes: self.engine.int_property(Family::State, properties::BLOCK_CACHE_USAGE),
            ..StoreStats::default()
        };
        for family in Family::ALL {
            stats.memtable_bytes += self.engine.int_property(family, properties::SIZE_ALL_MEM_TABLES);
            stats.families[family.index()] = FamilyStats {
                live_bytes: self.engine.int_property(family, properties::ESTIMATE_LIVE_DATA_SIZE),
                rows_estimate: self.engine.int_property(family, properties::ESTIMATE_NUM_KEYS),
            };
        }
        stats
    }
}

/// Fails if a directory holds data but lacks RocksDB's `CURRENT` file. RocksDB would treat it as empty and create a new
/// database, and the node would forget its votes and everything that it has acknowledged.
fn check_current_file(dir: &Path) -> Result<(), StorageError> {
    let current = dir.join("CURRENT");
    if current.exists() {
        return Ok(());
    }
    let entries = fs::read_dir(dir).map_err(|error| StorageError::io(dir, "listing the data directory", &error))?;
    for entry in entries {
        let path = entry.map_err(|error| StorageError::io(dir, "listing the data directory", &error))?.path();
        if is_data_file(&path.to_string_lossy()) || path.extension().is_some_and(|extension| extension == "log") {
            return Err(StorageError::Corrupt {
                place: current.display().to_string(),
                detail: format!("the file is missing, but there is data: {}", path.display()),
            });
        }
    }
    Ok(())
}
