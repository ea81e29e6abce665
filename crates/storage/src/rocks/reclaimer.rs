//! The background thread that frees the disk space of deleted rows.
//!
//! RocksDB compacts only as new rows arrive, so a store whose rows expire would keep its size. This thread compacts a
//! family once enough of it was deleted to be worth the cost, and [empties](super::blob_gc) blob files. Until then, it
//! only reads counters.
//!
//! Every few days it does both whatever they free, so that erased payloads leave the disk. RocksDB's periodic
//! compaction is no substitute: it doesn't flush the write-ahead log, it moves a deletion down by only one level in
//! each period, and it frees blobs only with a garbage collector that also rewrites the files without garbage.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rocksdb::properties;

use super::{
    blob_file,
    blob_gc::{self, BlobGarbageCollector},
    database::{Database, ReclaimGoal},
    erasure_schedule::ErasureSchedule,
    free_space::FreeSpace,
    options::BLOB_FAMILIES,
};
use crate::limits::RECLAIM_BYTES_MIN;
use crate::{Family, wal::mark_writer::WalControl};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a round of reclaiming, because each round flushes the memtables.
const ROUND_DELAY: Duration = Duration::from_secs(5);
/// After each step, the thread sleeps this many times as long as the step took, unless the disk is nearly full.
const SLEEP_FACTOR: u32 = 4;

/// A handle to the reclaimer thread. Dropping it stops the thread, after its current step.
pub(super) struct Reclaimer(Option<(Sender<()>, JoinHandle<()>)>);

impl Reclaimer {
    pub(super) fn start(engine: Arc<Database>, space: Arc<FreeSpace>) -> Reclaimer {
        let (open, shutdown) = channel();
        let erasures = ErasureSchedule::load(&engine.dir);
        let (blob_bytes, collectors) = ([u64::MAX; 2], <_>::default());
        let worker = ReclaimerWorker { engine, space, shutdown, blob_bytes, collectors, erasures, was_low: false };
        let thread = thread::Builder::new().name("reclaimer".to_owned()).spawn(move || _ = worker.run());
        Reclaimer(Some((open, thread.expect("a process that has just started can start a thread"))))
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        if let Some((open, thread)) = self.0.take() {
            drop(open);
            drop(thread.join());
        }
    }
}

/// The state of the reclaimer thread. Its methods return `None` when the store closes or has failed.
struct ReclaimerWorker {
    engine: Arc<Database>,
    space: Arc<FreeSpace>,
    shutdown: Receiver<()>,
    /// The total size of the rows' blob files at the last two polls. Two are kept because files are deleted a moment
    /// after that size changes.
    blob_bytes: [u64; 2],
    collectors: [BlobGarbageCollector; Family::ALL.len()],
    erasures: ErasureSchedule,
    /// Whether the disk was low on space in the last round.
    was_low: bool,
}

impl ReclaimerWorker {
    fn run(mut self) -> Option<()> {
        loop {
            self.sleep(POLL_INTERVAL)?;
            self.free_space()?;
            if let Some(began_s) = self.erasures.due_at_s()
                && self.erase(Family::RaftLog)?
                && self.erase(Family::State)?
            {
                self.erasures.record(began_s);
                tracing::info!("the bytes of deleted rows are erased from the files");
            }
        }
    }

    /// Does the compactions and the garbage collection that are worth their cost.
    fn free_space(&mut self) -> Option<()> {
        let (is_low, damaged) = (self.space.is_low(), self.engine.damaged_file());
        let was_low = std::mem::replace(&mut self.was_low, is_low);
        // Don't compact while a table file is damaged, because reading it would make the process exit. Damaged blob
        // files don't matter, because compactions don't read them.
        if damaged.as_ref().is_some_and(|file| file.extension() == Some("sst".as_ref())) && !is_low {
            return Some(());
        }
        let mut has_compacted = false;
        for family in [Family::RaftLog, Family::State, Family::Expiry] {
            // Overwritten rows are not counted as deleted, so always compact once when the disk becomes low on space.
            if is_low && !was_low || self.is_worth_compacting(family, is_low) {
                has_compacted = true;
                self.compact(family, ReclaimGoal::Space)?;
            }
            if (damaged.is_none() || is_low) && self.collect_blob_garbage(family, is_low)? {
                has_compacted = true;
                self.compact(family, ReclaimGoal::Space)?;
            }
        }
        if has_compacted { self.sleep(ROUND_DELAY - POLL_INTERVAL) } else { Some(()) }
    }

    /// Removes the bytes of the rows that were deleted from `family` so far from all files. Returns `false` if it
    /// stopped because a file is damaged.
    fn erase(&mut self, family: Family) -> Option<bool> {
        if self.engine.damaged_file().is_some() {
            return Some(false);
        }
        self.engine.retire_logs().ok()?;
        self.compact(family, ReclaimGoal::Erasure)?;
        let mut files = self.engine.blob_files(family);
        files.retain(|file| file.garbage_bytes > 0);
        while !files.is_empty() {
            // Only the compaction deletes the emptied files, so until then their live rows take space twice.
            let mut space_bytes = Some(self.space_for_rewrites(false));
            while let Some((left, file)) = space_bytes.and_then(|left| Some((left, files.pop()?))) {
                self.run_throttled(|engine| blob_gc::rewrite_live_rows(engine, file, ReclaimGoal::Erasure))?.ok()?;
                space_bytes = left.checked_sub(file.bytes.saturating_sub(file.garbage_bytes));
                // An erasure may take hours, and the disk must not fill meanwhile.
                self.free_space()?;
                if self.engine.damaged_file().is_some() {
                    return Some(false);
                }
            }
            self.compact(family, ReclaimGoal::Erasure)?;
        }
        Some(true)
    }

    /// Returns whether enough was deleted from `family` to justify a compaction. Blob files weigh less than table
    /// files, because a compaction doesn't rewrite them.
    fn is_worth_compacting(&self, family: Family, is_low: bool) -> bool {
        let deleted = self.engine.deleted.get(family);
        deleted >= RECLAIM_BYTES_MIN && {
            let (tables, blobs) =
                (self.engine.int_property(family, properties::LIVE_SST_FILES_SIZE), self.engine.blob_bytes(family));
            is_low || deleted >= tables / 2 + blobs / 8
        }
    }

    fn compact(&mut self, family: Family, goal: ReclaimGoal) -> Option<()> {
        let (deleted, mut next) = (self.engine.deleted.get(family), Some(Vec::new()));
        // Wait for older snapshots, such as a backup's, because the rows that they still see would survive the
        // compaction.
        let sequence = self.engine.db.latest_sequence_number();
        while self.engine.has_snapshot_before(sequence) && !self.space.is_low() {
            self.sleep(POLL_INTERVAL)?;
        }
        while let Some(from) = next {
            next = self.run_throttled(|engine| engine.compact_from(family, &from, goal))?;
        }
        self.remove_damaged_blob_if_unused();
        self.engine.deleted.subtract(family, deleted);
        Some(())
    }

    fn remove_damaged_blob_if_unused(&self) {
        let number = self.engine.damaged_file().and_then(|file| blob_file::number(&file));
        let mut used = BLOB_FAMILIES.into_iter().flat_map(|family| self.engine.blob_files(family));
        if let Some(number) = number.filter(|number| used.all(|file| file.number != *number)) {
            blob_file::remove_if_unfinished(&self.engine.dir, number);
        }
    }

    /// Moves the live rows out of blob files that have too much garbage. Returns whether any file was emptied.
    fn collect_blob_garbage(&mut self, family: Family, is_low: bool) -> Option<bool> {
        let garbage_percent = match family {
            _ if is_low => 0,
            // Shards purge their logs at different times, so most of these files become empty by themselves.
            Family::RaftLog => 66,
            _ => 25,
        };
        let space_bytes = self.space_for_rewrites(is_low);
        let mut has_emptied = false;
        for file in self.collectors[family.index()].choose_files(&self.engine, family, garbage_percent, space_bytes) {
            has_emptied |=
                self.run_throttled(|engine| blob_gc::rewrite_live_rows(engine, file, ReclaimGoal::Space))?.ok()?;
        }
        Some(has_emptied)
    }

    /// Returns how many bytes of live rows may be rewritten before the next compaction, so that they neither push the
    /// disk below its watermark nor fill a disk that is already below it.
    fn space_for_rewrites(&self, is_low: bool) -> u64 {
        let kept_bytes = if is_low { 0 } else { self.space.watermark_bytes };
        self.space.bytes().unwrap_or(0).saturating_sub(kept_bytes) / 4
    }

    fn run_throttled<T>(&mut self, work: impl FnOnce(&Database) -> T) -> Option<T> {
        let began = Instant::now();
        let done = work(&self.engine);
        self.sleep(if self.space.is_low() { Duration::ZERO } else { began.elapsed() * SLEEP_FACTOR })?;
        Some(done)
    }

    /// Sleeps for `time`, and keeps the shards' blob sizes up to date meanwhile.
    fn sleep(&mut self, mut time: Duration) -> Option<()> {
        let stays_open = |time| self.shutdown.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
        loop {
            stays_open(time.min(POLL_INTERVAL)).then_some(())?;
            let blob_bytes = self.engine.blob_bytes(Family::State);
            if self.blob_bytes != [blob_bytes; 2] {
                self.blob_bytes = [self.blob_bytes[1], blob_bytes];
                self.engine.blob_sizes.refresh(&self.engine.dir, || stays_open(Duration::ZERO));
            }
            time = time.saturating_sub(POLL_INTERVAL);
            if time.is_zero() {
                return Some(());
            }
        }
    }
}
