//! Each node has one log writer thread, which works in rounds. A round merges what all shards have queued into one
//! write and one sync, and then calls the submitters' callbacks.
//!
//! Sets are written in the order of their submission, and their callbacks run in the same order once the sets are
//! durable. The writer never waits for more work: whatever is queued while one round writes and syncs forms the next
//! round. If a round never ends, the [`watchdog`](crate::watchdog) ends the process. A simulation has no writer thread,
//! and uses [`Rounds`] to do the same work step by step.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use onceward_core::faults::{self, Fault};

use crate::watchdog::Watchdog;
use crate::{Durations, StorageError, Store, WriteSet};
use crate::{
    error::OnFatal,
    limits::{ROUND_BYTES_MAX, ROUND_LOOK_EVERY},
};

/// This callback is called exactly once with the outcome of a write. See [`LogWrite::done`].
type Done = Box<dyn FnOnce(Result<(), StorageError>) + Send>;
type OnQueued = Box<dyn Fn() + Send + Sync>;

/// This is one submission to the log writer.
pub struct LogWrite {
    pub set: WriteSet,
    /// If this is true, `done` is called only once the set is durable. If it is false, the set's round may end without
    /// a sync.
    pub synced: bool,
    /// This is called exactly once, in the order of submission. It runs on the writer thread, so it must be quick and
    /// must never block. It runs on the submitting thread only if the writer has already stopped.
    pub done: Option<Done>,
}

/// These counters start at zero when the writer starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriterStats {
    /// This counts the rounds, in each of which the writer drained its queue.
    pub rounds: u64,
    /// This counts the rounds that ended with a sync.
    pub syncs: u64,
    /// This counts the submissions that were written.
    pub writes: u64,
    /// This counts the bytes of the write sets that were written.
    pub bytes: u64,
}

/// This is a handle to the log writer. All clones reach the same thread.
#[derive(Clone)]
pub struct LogWriter {
    shared: Arc<Shared>,
}

struct Shared {
    queue: Sender<Message>,
    counters: Arc<Counters>,
    /// A writer without a thread calls this for each submission.
    on_queued: Option<OnQueued>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct Counters {
    submitted: AtomicU64,
    rounds: AtomicU64,
    syncs: AtomicU64,
    writes: AtomicU64,
    bytes: AtomicU64,
    sync_times: Durations,
}

enum Message {
    Write(Queued),
    Stop,
}

/// This is a queued submission. If it is dropped unanswered, its callback is told that it wasn't written.
struct Queued {
    set: WriteSet,
    synced: bool,
    done: Option<Done>,
}

impl Queued {
    fn answer(mut self, outcome: Result<(), StorageError>) {
        if let Some(done) = self.done.take() {
            done(outcome);
        }
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(StorageError::Stopped { reason: "it was stopped before this write".to_owned() }));
        }
    }
}

impl LogWriter {
    /// Starts the writer thread. That thread calls `on_fatal` once, with the store's first error, and writes nothing
    /// more. The process is then expected to end. If the disk hangs, another thread calls `on_fatal`, and the process
    /// aborts a moment later, whether or not the call has returned.
    pub fn start(store: Arc<dyn Store>, on_fatal: OnFatal) -> LogWriter {
        let watchdog = Watchdog::start(store.place(), Arc::clone(&on_fatal), ROUND_LOOK_EVERY);
        Self::watched(watchdog, store, on_fatal)
    }

    pub(crate) fn watched(watchdog: Watchdog, store: Arc<dyn Store>, on_fatal: OnFatal) -> LogWriter {
        let (queue, worker) = Worker::new(store, on_fatal);
        let counters = Arc::clone(&worker.counters);
        let thread = thread::Builder::new()
            .name("log-writer".to_owned())
            .spawn(move || worker.run(&watchdog))
            .expect("a process that has just started can start a thread");
        LogWriter { shared: Arc::new(Shared { queue, counters, on_queued: None, thread: Mutex::new(Some(thread)) }) }
    }

    /// Creates a writer without a thread. The caller runs its rounds through the returned [`Rounds`]. `on_queued` is
    /// called for each submission, on the submitting thread.
    pub fn stepwise(store: Arc<dyn Store>, on_fatal: OnFatal, on_queued: OnQueued) -> (LogWriter, Rounds) {
        let (queue, worker) = Worker::new(store, on_fatal);
        let counters = Arc::clone(&worker.counters);
        let shared = Shared { queue, counters, on_queued: Some(on_queued), thread: Mutex::default() };
        let rounds = Rounds { worker, round: Vec::new(), joined: WriteSet::new(), next: Next::Round };
        (LogWriter { shared: Arc::new(shared) }, rounds)
    }

    /// Queues a write and returns at once. The queue is unbounded, so callers must use the callbacks to limit how much
    /// they have in flight.
    pub fn submit(&self, write: LogWrite) {
        let queued = Queued { set: write.set, synced: write.synced, done: write.done };
        self.shared.counters.submitted.fetch_add(1, Ordering::Relaxed);
        self.shared.queue(Message::Write(queued));
    }

    /// Returns how many writes were submitted, including those that still wait.
    pub fn submitted(&self) -> u64 {
        self.shared.counters.submitted.load(Ordering::Relaxed)
    }

    pub fn stats(&self) -> WriterStats {
        let counters = &self.shared.counters;
        WriterStats {
            rounds: counters.rounds.load(Ordering::Relaxed),
            syncs: counters.syncs.load(Ordering::Relaxed),
            writes: counters.writes.load(Ordering::Relaxed),
            bytes: counters.bytes.load(Ordering::Relaxed),
        }
    }

    pub fn sync_times(&self) -> Durations {
        self.shared.counters.sync_times.clone()
    }

    /// Writes what is queued, syncs, and waits for the thread to end. Later submissions through other handles fail with
    /// [`StorageError::Stopped`]. Don't call this from a callback.
    pub fn stop(self) {
        self.shared.stop();
    }
}

impl Shared {
    fn queue(&self, message: Message) {
        // If the writer has stopped, `send` returns the message, and dropping it calls its callback with an error.
        drop(self.queue.send(message));
        if let Some(on_queued) = &self.on_queued {
            on_queued();
        }
    }

    fn stop(&self) {
        self.queue(Message::Stop);
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        // A callback that drops the last handle runs on the writer thread, which cannot join itself.
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != thread::current().id()) {
            // A panic of the thread was already reported through `on_fatal`.
            drop(thread.join());
        }
    }
}

/// Dropping the last handle also waits, because the thread holds the store. Otherwise the process could end while the
/// store is being closed.
impl Drop for Shared {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Worker {
    store: Arc<dyn Store>,
    submissions: Receiver<Message>,
    on_fatal: OnFatal,
    counters: Arc<Counters>,
    failed: Option<StorageError>,
}

/// This runs the rounds of a writer that has no thread. Dropping it fails all writes that are still queued.
pub struct Rounds {
    worker: Worker,
    round: Vec<Queued>,
    joined: WriteSet,
    next: Next,
}

impl Rounds {
    /// Begins a round by writing what is queued, and returns whether anything was queued. [`Rounds::finish`] ends the
    /// round.
    pub fn begin(&mut self) -> bool {
        let Ok(first) = self.worker.submissions.try_recv() else { return false };
        self.next = self.worker.gather(first, &mut self.round);
        self.worker.write(&self.round, &mut self.joined);
        true
    }

    /// Syncs what [`Rounds::begin`] wrote and calls the callbacks. Returns false if the writer was stopped and this was
    /// its last round.
    pub fn finish(&mut self) -> bool {
        self.worker.finish(&mut self.round, &self.joined, self.next);
        self.next == Next::Round
    }
}

/// This says whether the writer goes on after a round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Round,
    Stop,
}

impl Worker {
    fn new(store: Arc<dyn Store>, on_fatal: OnFatal) -> (Sender<Message>, Worker) {
        let (queue, submissions) = channel();
        (queue, Worker { store, submissions, on_fatal, counters: Arc::default(), failed: None })
    }

    fn run(mut self, watchdog: &Watchdog) {
        let mut round = Vec::new();
        let mut joined = WriteSet::new();
        loop {
            // The writer also stops when all handles have been dropped.
            let first = self.submissions.recv().unwrap_or(Message::Stop);
            let next = self.gather(first, &mut round);
            let under_way = watchdog.round();
            self.write(&round, &mut joined);
            self.finish(&mut round, &joined, next);
            drop(under_way);
            if next == Next::Stop {
                return;
            }
        }
    }

    /// Collects `first` and the messages that are queued after it, up to the byte limit of a round.
    fn gather(&mut self, first: Message, round: &mut Vec<Queued>) -> Next {
        let mut bytes = 0;
        let mut message = Ok(first);
        loop {
            match message {
                Ok(Message::Write(queued)) => {
                    bytes += queued.set.bytes();
                    round.push(queued);
                }
                Ok(Message::Stop) | Err(TryRecvError::Disconnected) => return Next::Stop,
                Err(TryRecvError::Empty) => return Next::Round,
            }
            if bytes >= ROUND_BYTES_MAX {
                return Next::Round;
            }
            message = self.submissions.try_recv();
        }
    }

    /// Writes a round as one set.
    fn write(&mut self, round: &[Queued], joined: &mut WriteSet) {
        joined.clear();
        for queued in round {
            joined.append(&queued.set);
        }
        if self.failed.is_none() && !joined.is_empty() {
            let written = self.store.write(joined);
            self.note(&written);
        }
    }

    /// Syncs a round that was written, and calls its callbacks in order.
    fn finish(&mut self, round: &mut Vec<Queued>, joined: &WriteSet, next: Next) {
        let outcome = match &self.failed {
            Some(error) => Err(error.clone()),
            None => self.sync(round, joined, next),
        };
        self.note(&outcome);
        for queued in round.drain(..) {
            queued.answer(outcome.clone());
        }
    }

    /// Records and reports the first error. After it, the writer writes nothing more.
    fn note(&mut self, outcome: &Result<(), StorageError>) {
        if let Err(error) = outcome
            && self.failed.is_none()
        {
            self.failed = Some(StorageError::Stopped { reason: error.to_string() });
            (self.on_fatal)(error.clone());
        }
    }

    fn sync(&self, round: &[Queued], joined: &WriteSet, next: Next) -> Result<(), StorageError> {
        let sync = next == Next::Stop || round.iter().any(|queued| queued.synced);
        if sync && !faults::active(Fault::SkipFsync) {
            let began = Instant::now();
            self.store.sync()?;
            self.counters.sync_times.observe(began.elapsed());
        }
        self.counters.rounds.fetch_add(1, Ordering::Relaxed);
        self.counters.syncs.fetch_add(u64::from(sync), Ordering::Relaxed);
        self.counters.writes.fetch_add(round.len() as u64, Ordering::Relaxed);
        self.counters.bytes.fetch_add(joined.bytes() as u64, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if thread::panicking() && self.failed.is_none() {
            (self.on_fatal)(StorageError::Stopped { reason: "a callback panicked on the writer thread".to_owned() });
        }
    }
}
