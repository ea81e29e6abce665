//! Garbage collection of blob files: empties those with much garbage by rewriting their live rows. The next compaction
//! deletes the files.
//!
//! RocksDB's own garbage collector takes the oldest files, whatever they hold. It would rewrite rows that are about to
//! expire, and on a nearly full disk it could not reach the garbage in newer files.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{
    blob_file::{BlobFile, BlobReader},
    database::{Database, ReclaimGoal},
};
use crate::limits::{RECLAIM_BYTES_MIN, REWRITE_BYTES};
use crate::{Family, StorageError, wal::mark_writer::WalControl};

/// A blob file with a smaller share of garbage is never emptied.
const GARBAGE_PERCENT_MIN: u64 = 2;

/// Chooses the blob files of one family to garbage-collect.
#[derive(Default)]
pub(super) struct BlobGarbageCollector {
    /// The files that were already tried. A file can survive an attempt, for example if a backup still reads it. It is
    /// tried again once it has more garbage.
    tried: BTreeSet<BlobFile>,
    /// The garbage bytes and the tolerated percentage when no file was left to try. The search is skipped until one of
    /// them changes.
    settled_at: (u64, u64),
}

impl BlobGarbageCollector {
    /// Returns the blob files to empty, or none while at most `percent` of the family's blob bytes is garbage. It picks
    /// files with at least that share of garbage, highest share first, as long as their live rows fit into
    /// `space_bytes`.
    pub(super) fn choose_files(
        &mut self,
        engine: &Database,
        family: Family,
        percent: u64,
        mut space_bytes: u64,
    ) -> Vec<BlobFile> {
        let garbage = engine.blob_garbage_bytes(family);
        let tolerated = RECLAIM_BYTES_MIN.max(engine.blob_bytes(family) / 100 * percent);
        if garbage <= tolerated || self.settled_at == (garbage, percent) {
            return Vec::new();
        }
        let present = BTreeSet::from_iter(engine.blob_files(family));
        self.tried.retain(|file| present.contains(file));
        let share = |file: &BlobFile| file.garbage_bytes * 100 / file.bytes.max(1);
        let mut files = Vec::from_iter(
            present.difference(&self.tried).copied().filter(|file| share(file) >= percent.max(GARBAGE_PERCENT_MIN)),
        );
        if files.is_empty() {
            self.settled_at = (garbage, percent);
        }
        files.sort_by_key(|file| Reverse(share(file)));
        files.retain(|file| {
            let left = space_bytes.checked_sub(file.bytes.saturating_sub(file.garbage_bytes));
            left.inspect(|left| space_bytes = *left).is_some()
        });
        self.tried.extend(&files);
        files
    }
}

/// Rewrites the live rows of a blob file, so that the file becomes all garbage. Returns whether it did.
///
/// A row that was overwritten with an equal value looks live here, and rewriting it would only make garbage in another
/// file. So the file is skipped unless at least half of its garbage is confirmed, or any of it for an erasure.
pub(super) fn rewrite_live_rows(engine: &Database, file: BlobFile, goal: ReclaimGoal) -> Result<bool, StorageError> {
    // RocksDB may have deleted the file. Damage is reported only when RocksDB itself reads a row.
    let Ok(mut records) = BlobReader::open(&engine.dir, file.number) else { return Ok(false) };
    let (family, failed) = (records.family, |error| engine.report_error(&error));
    let (mut batches, mut live_bytes) = (Vec::<Vec<Vec<u8>>>::new(), 0);
    while let Some(record) = records.next().transpose() {
        let Ok(record) = record else { return Ok(false) };
        if engine.get_uncached(family, record.key).map_err(failed)?.is_some_and(|value| record.has_value(&value)) {
            let batch = (live_bytes / REWRITE_BYTES) as usize;
            batches.resize_with(batch + 1, Vec::new);
            batches[batch].push(record.key.to_vec());
            live_bytes += record.bytes();
        }
    }
    let dead_bytes_min = match goal {
        ReclaimGoal::Space => file.garbage_bytes / 2,
        ReclaimGoal::Erasure => 1,
    };
    if live_bytes + dead_bytes_min > file.bytes {
        return Ok(false);
    }
    for keys in batches.iter().filter(|keys| !keys.is_empty()) {
        engine.rewrite_rows(family, keys).map_err(failed)?;
        // Sync after each batch, or the next commit would have to wait for all of them.
        engine.sync_log()?;
    }
    Ok(true)
}
