//! The thread that finds damage in rows that nobody reads (scrubbing).
//!
//! A round reads every row, and the engine checks the checksum of each block and blob on the way. It ends with the
//! files that only a start reads. The file `VERIFIED` keeps the position, so that a round goes on after a restart.
//! Damage marks the store, and doesn't end the process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use rocksdb::ReadOptions;
use serde::{Deserialize, Serialize};

use super::{damaged_file, database::Database, hint};
use crate::{Family, StorageError, version, wal::opening};

const FILE: &str = "VERIFIED";
/// A step reads this much, and then lets go of its iterator, which keeps obsolete files from being deleted.
const STEP_BYTES: usize = 1 << 20;
/// After a step, the thread rests up to this many times as long as the step took. The rest shrinks to the length of the
/// step as the round uses up its interval, so that a large store is verified in time, too.
const REST_FACTOR_MAX: f64 = 49.0;
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The pause between rounds and after an error.
const IDLE_PAUSE: Duration = Duration::from_secs(60);

/// A handle to the thread. Dropping it waits for the current step.
pub(super) struct Verifier {
    rounds: Arc<Rounds>,
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

/// The numbers of the last round that was asked for, and of the last such round that has ended.
#[derive(Default)]
struct Rounds {
    asked: AtomicU64,
    ended: AtomicU64,
}

#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// When the last round began, in seconds since 1970.
    began_s: u64,
    /// The index of a family, and the key at which the round goes on. `None` after its end.
    next: Option<(usize, Vec<u8>)>,
}

impl Verifier {
    /// A round begins once in `every`.
    pub(super) fn start(engine: Arc<Database>, every: Duration) -> Verifier {
        let ((wake, wakes), rounds) = (channel(), Arc::<Rounds>::default());
        let progress = hint::read(&engine.dir.join(FILE)).unwrap_or_default();
        let worker = Worker { engine, every, rounds: rounds.clone(), round: 0, progress };
        let thread = thread::Builder::new().name("verifier".to_owned()).spawn(move || worker.run(&wakes));
        Verifier { rounds, thread: Some((wake, thread.expect("a process that has just started can start a thread"))) }
    }

    pub(super) fn begin_round(&self) -> u64 {
        let round = self.rounds.asked.fetch_add(1, SeqCst) + 1;
        self.thread.iter().for_each(|(wake, _)| _ = wake.send(()));
        round
    }

    pub(super) fn has_ended(&self, round: u64) -> bool {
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

struct Worker {
    engine: Arc<Database>,
    every: Duration,
    rounds: Arc<Rounds>,
    /// The last round that was asked for when the current one began.
    round: u64,
    progress: Progress,
}

impl Worker {
    fn run(mut self, wakes: &Receiver<()>) {
        let mut pause = FIRST_PAUSE;
        while wakes.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected) {
            pause = self.step().unwrap_or(IDLE_PAUSE.min(self.every));
        }
    }

    /// Returns the pause before the next step, or `None` if nothing can be read for now.
    fn step(&mut self) -> Option<Duration> {
        let (now_s, asked) = (UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(), self.rounds.asked.load(SeqCst));
        let time_used = |progress: &Progress| now_s.abs_diff(progress.began_s) as f64 / self.every.as_secs_f64();
        if asked > self.round || self.progress.next.is_none() && time_used(&self.progress) >= 1.0 {
            (self.round, self.progress) = (asked, Progress { began_s: now_s, next: Some((0, Vec::new())) });
        }
        let is_urgent = self.round > self.rounds.ended.load(SeqCst);
        let rest_factor = if is_urgent { 1.0 } else { (REST_FACTOR_MAX * (1.0 - time_used(&self.progress))).max(1.0) };
        // The round goes on from the same place if the damaged file is deleted with its last row.
        let (index, from) = self.progress.next.take_if(|_| self.engine.damaged_file().is_none())?;
        let began = Instant::now();
        let read = match Family::ALL.get(index) {
            Some(family) => self.read(*family, &from),
            None => self.read_files_of_start().map(|()| None),
        };
        self.progress.next = match read {
            Ok(Some(key)) => Some((index, key)),
            Ok(None) => (index < Family::ALL.len()).then(|| (index + 1, Vec::new())),
            Err(error) => {
                tracing::error!(%error, "the files could not be verified");
                // Nothing waits for this thread, so it can search for longer than a read does.
                if self.engine.damaged_file().is_some_and(|file| file.ends_with(damaged_file::SOME_BLOB)) {
                    self.engine.mark_damaged(&damaged_file::find_blob(&self.engine.dir, Duration::MAX));
                }
                self.progress.next = Some((index, from));
                return None;
            }
        };
        if self.progress.next.is_none() {
            self.rounds.ended.store(self.round, SeqCst);
        }
        hint::write(&self.engine.dir.join(FILE), &self.progress);
        Some(began.elapsed().mul_f64(rest_factor))
    }

    /// An open store never reads these again, but it wouldn't open once more without them.
    fn read_files_of_start(&self) -> Result<(), StorageError> {
        let checked = version::open(&self.engine.dir).and_then(|_| opening::verify(&self.engine.dir));
        if let Err(StorageError::Corrupt { place, .. }) = &checked {
            self.engine.mark_damaged(place.as_ref());
        }
        checked
    }

    /// Reads the rows of one step. Returns the key at which to continue, or `None` at the end of the family.
    fn read(&self, family: Family, from: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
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
        rows.status().map(|()| None).map_err(|error| self.engine.note_damage(self.engine.describe(&error)))
    }
}
