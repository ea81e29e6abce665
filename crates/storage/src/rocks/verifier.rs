//! The scrubber: a background thread that finds corruption in rows that nothing else reads.
//!
//! A round reads every row, which makes RocksDB check the checksum of each block and blob. It ends with the files that
//! are otherwise read only at startup. The file `VERIFIED` keeps the position, so that a round resumes after a restart.
//! Corruption marks the store as damaged, but is not fatal to the process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use rocksdb::ReadOptions;
use serde::{Deserialize, Serialize};

use super::{damaged_file, database::Database, hint_file};
use crate::{Family, StorageError, version, wal::recovery};

const FILE: &str = "VERIFIED";
/// A step reads this much and then drops its iterator, because an open iterator keeps obsolete files from being
/// deleted.
const STEP_BYTES: usize = 1 << 20;
/// After each step, the thread sleeps up to this many times as long as the step took. The factor shrinks to 1 as the
/// round uses up its interval, so that a large store is verified in time, too.
const SLEEP_FACTOR_MAX: f64 = 49.0;
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The delay between checks for a new round, and after an error.
const IDLE_DELAY: Duration = Duration::from_secs(60);

/// A handle to the verifier thread. Dropping it stops the thread, after its current step.
pub(super) struct Verifier {
    rounds: Arc<RoundCounters>,
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

/// The number of the last round that was explicitly requested, and of the last such round that has finished.
#[derive(Default)]
struct RoundCounters {
    requested: AtomicU64,
    ended: AtomicU64,
}

#[derive(Default, Serialize, Deserialize)]
struct VerifyProgress {
    /// When the last round began, in seconds since 1970.
    began_s: u64,
    /// The index of the family and the key at which the round continues. It is `None` once the round has finished.
    next: Option<(usize, Vec<u8>)>,
}

impl Verifier {
    /// Starts the verifier thread, which begins a new round once per interval `every`.
    pub(super) fn start(engine: Arc<Database>, every: Duration) -> Verifier {
        let ((wake, wakes), rounds) = (channel(), Arc::<RoundCounters>::default());
        let progress = hint_file::read(&engine.dir.join(FILE)).unwrap_or_default();
        let worker = VerifierWorker { engine, every, rounds: rounds.clone(), round: 0, progress };
        let thread = thread::Builder::new().name("verifier".to_owned()).spawn(move || worker.run(&wakes));
        Verifier { rounds, thread: Some((wake, thread.expect("a process that has just started can start a thread"))) }
    }

    pub(super) fn begin_round(&self) -> u64 {
        let round = self.rounds.requested.fetch_add(1, SeqCst) + 1;
        self.thread.iter().for_each(|(wake, _)| _ = wake.send(()));
        round
    }

    pub(super) fn has_finished_round(&self, round: u64) -> bool {
        self.rounds.ended.load(SeqCst) >= round
    }
}

impl Drop for Verifier {
    fn drop(&mut self) {
        if let Some((wake, thread)) = self.thread.take() {
            drop(wake);
            drop(thread.join());
        }
    }
}

struct VerifierWorker {
    engine: Arc<Database>,
    every: Duration,
    rounds: Arc<RoundCounters>,
    /// The number of the last requested round at the time when the current round began.
    round: u64,
    progress: VerifyProgress,
}

impl VerifierWorker {
    fn run(mut self, wakes: &Receiver<()>) {
        let mut delay = INITIAL_DELAY;
        while wakes.recv_timeout(delay) != Err(RecvTimeoutError::Disconnected) {
            delay = self.verify_next_batch().unwrap_or(IDLE_DELAY.min(self.every));
        }
    }

    /// Verifies the next batch of rows. Returns the delay before the next step, or `None` if nothing can be read for
    /// now.
    fn verify_next_batch(&mut self) -> Option<Duration> {
        let (now_s, requested) =
            (UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(), self.rounds.requested.load(SeqCst));
        let time_used = |progress: &VerifyProgress| now_s.abs_diff(progress.began_s) as f64 / self.every.as_secs_f64();
        if requested > self.round || self.progress.next.is_none() && time_used(&self.progress) >= 1.0 {
            (self.round, self.progress) = (requested, VerifyProgress { began_s: now_s, next: Some((0, Vec::new())) });
        }
        let is_urgent = self.round > self.rounds.ended.load(SeqCst);
        let sleep_factor =
            if is_urgent { 1.0 } else { (SLEEP_FACTOR_MAX * (1.0 - time_used(&self.progress))).max(1.0) };
        // Wait while a damaged file exists. If it is deleted together with its last row, the round continues from the
        // same position.
        let (index, from) = self.progress.next.take_if(|_| self.engine.damaged_file().is_none())?;
        let began = Instant::now();
        let read = match Family::ALL.get(index) {
            Some(family) => self.read_batch(*family, &from),
            None => self.verify_startup_files().map(|()| None),
        };
        self.progress.next = match read {
            Ok(Some(key)) => Some((index, key)),
            Ok(None) => (index < Family::ALL.len()).then(|| (index + 1, Vec::new())),
            Err(error) => {
                tracing::error!(%error, "the files could not be verified");
                // Nothing waits for this thread, so it can search for the damaged blob file without a time limit.
                if self.engine.damaged_file().is_some_and(|file| file.ends_with(damaged_file::UNKNOWN_BLOB)) {
                    self.engine.mark_damaged(&damaged_file::find_damaged_blob(&self.engine.dir, Duration::MAX));
                }
                self.progress.next = Some((index, from));
                return None;
            }
        };
        if self.progress.next.is_none() {
            self.rounds.ended.store(self.round, SeqCst);
        }
        hint_file::write(&self.engine.dir.join(FILE), &self.progress);
        Some(began.elapsed().mul_f64(sleep_factor))
    }

    /// Verifies the version file, the manifest and the write-ahead logs. An open store never reads them again, but
    /// needs them for its next start.
    fn verify_startup_files(&self) -> Result<(), StorageError> {
        let checked = version::read_or_init(&self.engine.dir).and_then(|_| recovery::verify(&self.engine.dir));
        if let Err(StorageError::Corrupt { place, .. }) = &checked {
            self.engine.mark_damaged(place.as_ref());
        }
        checked
    }

    /// Reads the rows of one step. Returns the key at which to continue, or `None` at the end of the family.
    fn read_batch(&self, family: Family, from: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let (mut rows, mut bytes) = (self.engine.db.raw_iterator_cf_opt(self.engine.family(family), options), 0);
        rows.seek(from);
        while let Some((key, value)) = rows.item() {
            if bytes >= STEP_BYTES {
                return Ok(Some(key.to_vec()));
            }
            bytes += key.len() + value.len();
            rows.next();
        }
        rows.status().map(|()| None).map_err(|error| self.engine.record_damage(self.engine.convert_error(&error)))
    }
}
