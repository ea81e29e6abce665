//! The open RocksDB database, which the store shares with its background threads.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::{Mutex, RwLock};
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, DBPinnableSlice, FlushOptions, Range, ReadOptions,
    WriteBatch, properties,
};

use super::{
    blob_file::BlobFile, blob_sizes::BlobSizes, damaged_file, deleted_bytes::DeletedBytes, errors::storage_error,
};
use crate::limits::{DELETIONS_SAMPLED, LOG_GROWTH_BYTES_MAX, RECLAIM_BYTES, RECLAIM_BYTES_MIN};
use crate::{Family, StorageError, WriteOp, WriteSet, error::OnFatal, wal::mark_writer::WalControl};

/// Why the bytes of deleted rows are removed from the files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReclaimGoal {
    /// To free space. What frees little is skipped.
    Space,
    /// To leave no such byte on the disk.
    Erasure,
}

pub(super) struct Database {
    pub db: DB,
    pub dir: PathBuf,
    pub on_failure: OnceLock<OnFatal>,
    pub deleted: DeletedBytes,
    pub blob_sizes: BlobSizes,
    damaged: Mutex<Option<PathBuf>>,
    damaged_blob: Mutex<Option<PathBuf>>,
    /// Ordinary writes take this lock shared, and [`Database::rewrite_rows`] takes it exclusively.
    writing: RwLock<()>,
}

impl Database {
    pub(super) fn new(db: DB, dir: &Path) -> Database {
        Database {
            deleted: DeletedBytes::load(dir, db.latest_sequence_number() == 0),
            blob_sizes: BlobSizes::load(dir),
            db,
            dir: dir.to_owned(),
            on_failure: OnceLock::new(),
            damaged: Mutex::new(damaged_file::read_recorded(dir)),
            damaged_blob: Mutex::default(),
            writing: RwLock::default(),
        }
    }

    pub(super) fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("every family was opened with the store")
    }

    /// Converts a RocksDB error. If an error handler is set, it also records any damage and calls the handler.
    pub(super) fn report_error(&self, error: &rocksdb::Error) -> StorageError {
        let error = self.convert_error(error);
        let Some(on_failure) = self.on_failure.get() else { return error };
        let error = self.record_damage(error);
        on_failure(error.clone());
        error
    }

    /// Converts a RocksDB error. For corruption in a blob file, it adds the file's name.
    pub(super) fn convert_error(&self, error: &rocksdb::Error) -> StorageError {
        let mut error = storage_error(&self.dir, error);
        if let StorageError::Corrupt { detail, .. } = &mut error
            && damaged_file::file_named_in_error(detail).is_none()
            && detail.to_lowercase().contains("blob")
        {
            // The search is slow, so its result is cached.
            let mut found = self.damaged_blob.lock();
            found.take_if(|file| !damaged_file::may_exist(file));
            let file =
                found.get_or_insert_with(|| damaged_file::find_damaged_blob(&self.dir, damaged_file::SEARCH_TIMEOUT));
            *detail = format!("{detail} in {}", file.display());
        }
        error
    }

    /// Marks the store as damaged if `error` is a corruption error, and returns the error.
    pub(super) fn record_damage(&self, error: StorageError) -> StorageError {
        if let StorageError::Corrupt { detail, .. } = &error {
            self.mark_damaged(&damaged_file::path_from_error(&self.dir, detail));
        }
        error
    }

    pub(super) fn mark_damaged(&self, file: &Path) {
        damaged_file::record(file);
        *self.damaged.lock() = Some(file.to_owned());
    }

    /// Returns the last file in which damage was found, unless RocksDB has deleted it since.
    pub(super) fn damaged_file(&self) -> Option<PathBuf> {
        let file = self.damaged.lock().clone();
        file.filter(|file| damaged_file::may_exist(file))
    }

    pub(super) fn write(&self, set: &WriteSet) -> Result<(), StorageError> {
        let mut batch = WriteBatch::with_capacity_bytes(set.bytes() + set.len() * 4);
        let families = Family::ALL.map(|family| self.family(family));
        let (mut deletions, mut deleted) = (Vec::new(), [0; Family::ALL.len()]);
        for op in set.iter() {
            match op {
                WriteOp::Put { family, key, value } => batch.put_cf(families[family.index()], key, value),
                WriteOp::Delete { family, key } => {
                    deletions.extend((family != Family::RaftMeta).then_some((family, key)));
                    batch.delete_cf(families[family.index()], key);
                }
                WriteOp::DeleteRange { family, from, to } => {
                    // Count all of the Raft log's blob files, because any of them may have entries of the range.
                    let log_blob_bytes = if family == Family::RaftLog { self.blob_bytes(family) } else { 0 };
                    deleted[family.index()] += self.size_of(family, from, to) + log_blob_bytes;
                    batch.delete_range_cf(families[family.index()], from, to);
                }
            }
        }
        // Estimate the deleted bytes by reading one sample row from each group of deletions. The position of the sample
        // varies, so that no kind of row is always missed.
        for group in deletions.chunks(deletions.len().div_ceil(DELETIONS_SAMPLED).max(1)) {
            let (family, key) = group[crc32c::crc32c(group[0].1) as usize % group.len()];
            let bytes = match self.get_uncached(family, key) {
                Ok(value) => value.map_or(0, |value| key.len() + value.len()) as u64,
                // A damaged row can still be deleted. Count it as large, so that a compaction removes its file soon.
                Err(_) => RECLAIM_BYTES_MIN,
            };
            deleted[family.index()] += bytes * group.len() as u64;
        }
        let shared = self.writing.read();
        self.db.write(batch).map_err(|error| self.report_error(&error))?;
        drop(shared);
        self.deleted.add(deleted);
        Ok(())
    }

    /// Rewrites these rows with their current values. Other writes are blocked meanwhile.
    pub(super) fn rewrite_rows(&self, family: Family, keys: &[Vec<u8>]) -> Result<(), rocksdb::Error> {
        let (_alone, mut batch) = (self.writing.write(), WriteBatch::default());
        for key in keys {
            if let Some(value) = self.get_uncached(family, key)? {
                batch.put_cf(self.family(family), key, value);
            }
        }
        self.db.write(batch)
    }

    /// Reads a row without evicting anything from the block cache.
    pub(super) fn get_uncached(
        &self,
        family: Family,
        key: &[u8],
    ) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        self.db.get_pinned_cf_opt(self.family(family), key, &options)
    }

    /// Compacts about [`RECLAIM_BYTES`] of table files. Returns the key at which to continue, or `None` at the end.
    pub(super) fn compact_from(&self, family: Family, from: &[u8], goal: ReclaimGoal) -> Option<Vec<u8>> {
        let mut files: Vec<_> = self.db.live_files().ok()?;
        files.retain(|file| file.column_family_name == family.name() && file.end_key.as_deref() >= Some(from));
        files.sort_by(|one, other| one.end_key.cmp(&other.end_key));
        let mut bytes = 0;
        let last = files.iter().position(|file| {
            bytes += file.size;
            bytes >= RECLAIM_BYTES
        });
        let through = last.filter(|last| last + 1 < files.len()).and_then(|last| files.swap_remove(last).end_key);
        let mut options = CompactOptions::default();
        if goal == ReclaimGoal::Erasure {
            // A file of the last level has deleted rows if a snapshot still saw them when it was written.
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
        self.db.compact_range_cf_opt(self.family(family), Some(from), through.as_deref(), &options);
        through.map(|key| [&key[..], &[0]].concat())
    }

    /// Turns off compression for the Raft log's blob files, whose entries are soon deleted. It does nothing if the
    /// log's table files hold many entries: a compaction moves those of an older format to blob files, where they would
    /// grow without compression.
    pub(super) fn stop_compressing_log(&self) {
        let log = self.family(Family::RaftLog);
        let sums = self.db.property_value_cf(log, properties::AGGREGATED_TABLE_PROPERTIES).ok().flatten();
        let plain_bytes = sums.and_then(|sums| sums.split_once("raw value size=")?.1.split(';').next()?.parse().ok());
        if plain_bytes.is_some_and(|bytes: u64| bytes <= LOG_GROWTH_BYTES_MAX) {
            // This is only an optimization, so errors are ignored.
            drop(self.db.set_options_cf(log, &[("blob_compression_type", "kNoCompression")]));
        }
    }

    pub(super) fn size_of(&self, family: Family, from: &[u8], to: &[u8]) -> u64 {
        let in_tables: u64 =
            self.db.get_approximate_sizes_cf(self.family(family), &[Range::new(from, to)]).iter().sum();
        in_tables + if family == Family::State { self.blob_sizes.bytes_in_range(from, to) } else { 0 }
    }

    /// Returns the value of a numeric RocksDB property, or 0 if it is unavailable.
    pub(super) fn int_property(&self, family: Family, property: &properties::PropName) -> u64 {
        self.int_property_by_name(family, property.as_str())
    }

    fn int_property_by_name(&self, family: Family, property: &str) -> u64 {
        self.db.property_int_value_cf(self.family(family), property).ok().flatten().unwrap_or(0)
    }

    /// Returns the size of a family's blob files.
    pub(super) fn blob_bytes(&self, family: Family) -> u64 {
        self.int_property_by_name(family, "rocksdb.live-blob-file-size")
    }

    /// Returns how many bytes of a family's blob files no table file refers to any more.
    pub(super) fn blob_garbage_bytes(&self, family: Family) -> u64 {
        self.int_property_by_name(family, "rocksdb.live-blob-file-garbage-size")
    }

    /// Returns whether a RocksDB snapshot exists that is older than the write with this sequence number.
    pub(super) fn has_snapshot_before(&self, sequence: u64) -> bool {
        (1..sequence).contains(&self.int_property_by_name(Family::State, "rocksdb.oldest-snapshot-sequence"))
    }

    /// Lists a family's blob files. With many files, this delays writes.
    pub(super) fn blob_files(&self, family: Family) -> Vec<BlobFile> {
        let listing = self.db.property_value_cf(self.family(family), properties::SSTABLES).ok().flatten();
        listing.unwrap_or_default().lines().filter_map(BlobFile::parse).collect()
    }
}

impl WalControl for Database {
    fn sync_log(&self) -> Result<(), StorageError> {
        // Sync the write-ahead log in a separate call, because a synced write would block all other writers of the
        // database during the fsync.
        self.db.flush_wal(true).map_err(|error| self.report_error(&error))
    }

    fn retire_logs(&self) -> Result<(), StorageError> {
        let families = Family::ALL.map(|family| self.family(family));
        self.db.flush_cfs_opt(&families, &FlushOptions::default()).map_err(|error| self.report_error(&error))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.db.cancel_all_background_work(true);
        tracing::info!(dir = %self.dir.display(), "closing the data directory");
    }
}
