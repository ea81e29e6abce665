//! The thread that makes the Raft logs of all of a node's shards durable.
//!
//! A disk sync is slow, and costs about the same for one write as for many. So this is group commit: the thread works
//! in *rounds*, and each round merges what is queued, up to a size limit, into one write and at most one sync. It never
//! waits for more work, because what arrives during one round forms the next. If a sync takes 1 ms and eight shards
//! each submit an entry in that time, all eight share the next sync.
//!
//! Writes reach the store in the order of their submission, and their callbacks run in that order. A callback that
//! asked for a sync runs only after it. After any error, nothing more is written, because a failed sync may have
//! dropped data that a retry would report as written.
//!
//! If a round never ends, the [`watchdog`](crate::watchdog) aborts the process. The simulation has no threads, and does
//! the same work step by step through [`StepwiseWriter`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use onceward_core::faults::{self, Fault};
use parking_lot::Mutex;

use crate::watchdog::Watchdog;
use crate::{LatencyHistogram, StorageError, Store, WriteSet};
use crate::{
    error::OnFatal,
    limits::{ROUND_BYTES_MAX, WATCHDOG_INTERVAL},
};

/// A callback that is called exactly once with the outcome of a write. See [`LogWrite::done`].
type WriteCallback = Box<dyn FnOnce(Result<(), StorageError>) + Send>;
type OnQueued = Box<dyn Fn() + Send + Sync>;

/// A set of changes for the log writer, and what to do once it is written.
pub struct LogWrite {
    pub set: WriteSet,
    /// Whether the changes must be synced to disk before `done` is called. If not, they may be lost in a power failure.
    pub synced: bool,
    /// Called exactly once with the outcome, in the order of submission. It runs on the writer thread, so it must be
    /// quick and must never block. If the writer has already stopped, it runs on the submitting thread.
    pub done: Option<WriteCallback>,
}

/// Running totals since the log writer was started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriterStats {
    /// How many batches of queued writes the writer has processed.
    pub rounds: u64,
    /// How many batches ended with a disk sync.
    pub syncs: u64,
    /// How many submitted writes have been written. One batch may have many.
    pub writes: u64,
    /// The total size of everything that has been written.
    pub bytes: u64,
}

/// A handle to the log writer. All clones share one thread.
#[derive(Clone)]
pub struct LogWriter {
    shared: Arc<WriterShared>,
}

struct WriterShared {
    queue: Sender<WriterMessage>,
    counters: Arc<WriterCounters>,
    /// In the simulation, which has no writer thread, this is called after each submission so that the caller can
    /// schedule the write.
    on_queued: Option<OnQueued>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct WriterCounters {
    submitted: AtomicU64,
    rounds: AtomicU64,
    syncs: AtomicU64,
    writes: AtomicU64,
    bytes: AtomicU64,
    sync_times: LatencyHistogram,
}

enum WriterMessage {
    Write(QueuedWrite),
    Stop,
}

/// A write in the queue. If it is dropped without an outcome, its callback gets an error, so no submitter waits
/// forever.
struct QueuedWrite {
    set: WriteSet,
    synced: bool,
    done: Option<WriteCallback>,
}

impl QueuedWrite {
    fn complete(mut self, outcome: Result<(), StorageError>) {
        if let Some(done) = self.done.take() {
            done(outcome);
        }
    }
}

impl Drop for QueuedWrite {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(StorageError::Stopped { reason: "it was stopped before this write".to_owned() }));
        }
    }
}

impl LogWriter {
    /// Starts the writer thread. At the store's first error, it calls `on_fatal` once and writes nothing more, and the
    /// process is expected to exit. If the disk hangs, a watchdog calls `on_fatal` from another thread, and aborts the
    /// process shortly afterwards, whether or not that call has returned.
    pub fn start(store: Arc<dyn Store>, on_fatal: OnFatal) -> LogWriter {
        let watchdog = Watchdog::start(store.location(), Arc::clone(&on_fatal), WATCHDOG_INTERVAL);
        Self::with_watchdog(watchdog, store, on_fatal)
    }

    pub(crate) fn with_watchdog(watchdog: Watchdog, store: Arc<dyn Store>, on_fatal: OnFatal) -> LogWriter {
        let (queue, worker) = WriterWorker::new(store, on_fatal);
        let counters = Arc::clone(&worker.counters);
        let thread = thread::Builder::new()
            .name("log-writer".to_owned())
            .spawn(move || worker.run(&watchdog))
            .expect("a process that has just started can start a thread");
        LogWriter {
            shared: Arc::new(WriterShared { queue, counters, on_queued: None, thread: Mutex::new(Some(thread)) }),
        }
    }

    /// Creates a writer without a thread, for the deterministic simulation. The caller performs the queued writes
    /// through the returned [`StepwiseWriter`]. `on_queued` is called after each submission, on the submitting thread.
    pub fn new_stepwise(store: Arc<dyn Store>, on_fatal: OnFatal, on_queued: OnQueued) -> (LogWriter, StepwiseWriter) {
        let (queue, worker) = WriterWorker::new(store, on_fatal);
        let counters = Arc::clone(&worker.counters);
        let shared = WriterShared { queue, counters, on_queued: Some(on_queued), thread: Mutex::default() };
        let rounds = StepwiseWriter { worker, round: Vec::new(), merged: WriteSet::new(), next: NextStep::Round };
        (LogWriter { shared: Arc::new(shared) }, rounds)
    }

    /// Queues a write and returns at once. The queue is unbounded, so each caller must limit its own unfinished writes
    /// by waiting for their callbacks.
    pub fn submit(&self, write: LogWrite) {
        let queued = QueuedWrite { set: write.set, synced: write.synced, done: write.done };
        self.shared.counters.submitted.fetch_add(1, Ordering::Relaxed);
        self.shared.queue(WriterMessage::Write(queued));
    }

    /// Returns how many writes have been submitted in total, including those that are still queued.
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

    pub fn sync_times(&self) -> LatencyHistogram {
        self.shared.counters.sync_times.clone()
    }

    /// Writes and syncs what is queued, and waits for the thread to exit. Later submissions through other handles fail
    /// with [`StorageError::Stopped`]. Don't call this from a write's callback.
    pub fn stop(self) {
        self.shared.stop();
    }
}

impl WriterShared {
    fn queue(&self, message: WriterMessage) {
        // If the writer has stopped, `send` gives the message back, and dropping it calls the write's callback with an
        // error.
        drop(self.queue.send(message));
        if let Some(on_queued) = &self.on_queued {
            on_queued();
        }
    }

    fn stop(&self) {
        self.queue(WriterMessage::Stop);
        let thread = self.thread.lock().take();
        // If a callback drops the last handle, this code runs on the writer thread, which can't wait for itself.
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != thread::current().id()) {
            // If the thread has panicked, it has already reported that through `on_fatal`, so the result is ignored.
            drop(thread.join());
        }
    }
}

/// Dropping the last handle waits for the thread too. The thread owns a reference to the store, and the process must
/// not exit while it is closing that.
impl Drop for WriterShared {
    fn drop(&mut self) {
        self.stop();
    }
}

struct WriterWorker {
    store: Arc<dyn Store>,
    submissions: Receiver<WriterMessage>,
    on_fatal: OnFatal,
    counters: Arc<WriterCounters>,
    failed: Option<StorageError>,
}

/// Performs the writes of a log writer that has no thread, one batch at a time. Dropping it fails all writes that are
/// still queued.
pub struct StepwiseWriter {
    worker: WriterWorker,
    round: Vec<QueuedWrite>,
    merged: WriteSet,
    next: NextStep,
}

impl StepwiseWriter {
    /// Writes the queued changes as one batch, up to a size limit, without syncing them. Returns false if nothing was
    /// queued. Otherwise [`StepwiseWriter::finish`] must follow.
    pub fn begin(&mut self) -> bool {
        let Ok(first) = self.worker.submissions.try_recv() else { return false };
        self.next = self.worker.collect_batch(first, &mut self.round);
        self.worker.write(&self.round, &mut self.merged);
        true
    }

    /// Syncs the batch that [`StepwiseWriter::begin`] wrote if it needs a sync, and calls its callbacks. Returns false
    /// if the writer has been stopped, so that no batch will follow.
    pub fn finish(&mut self) -> bool {
        self.worker.finish(&mut self.round, &self.merged, self.next);
        self.next == NextStep::Round
    }
}

/// Whether the writer continues with another batch after the current one, or exits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NextStep {
    Round,
    Stop,
}

impl WriterWorker {
    fn new(store: Arc<dyn Store>, on_fatal: OnFatal) -> (Sender<WriterMessage>, WriterWorker) {
        let (queue, submissions) = channel();
        (queue, WriterWorker { store, submissions, on_fatal, counters: Arc::default(), failed: None })
    }

    fn run(mut self, watchdog: &Watchdog) {
        let mut round = Vec::new();
        let mut merged = WriteSet::new();
        loop {
            // The channel closes when all handles have been dropped, which counts as a request to stop.
            let first = self.submissions.recv().unwrap_or(WriterMessage::Stop);
            let next = self.collect_batch(first, &mut round);
            let under_way = watchdog.begin_batch();
            self.write(&round, &mut merged);
            self.finish(&mut round, &merged, next);
            drop(under_way);
            if next == NextStep::Stop {
                return;
            }
        }
    }

    /// Collects `first` and whatever else is queued into one batch, up to a size limit, without waiting for more.
    fn collect_batch(&mut self, first: WriterMessage, round: &mut Vec<QueuedWrite>) -> NextStep {
        let mut bytes = 0;
        let mut message = Ok(first);
        loop {
            match message {
                Ok(WriterMessage::Write(queued)) => {
                    bytes += queued.set.bytes();
                    round.push(queued);
                }
                Ok(WriterMessage::Stop) | Err(TryRecvError::Disconnected) => return NextStep::Stop,
                Err(TryRecvError::Empty) => return NextStep::Round,
            }
            if bytes >= ROUND_BYTES_MAX {
                return NextStep::Round;
            }
            message = self.submissions.try_recv();
        }
    }

    /// Merges the changes of a batch, and writes them to the store atomically. It does nothing after an earlier error.
    fn write(&mut self, round: &[QueuedWrite], merged: &mut WriteSet) {
        merged.clear();
        for queued in round {
            merged.append(&queued.set);
        }
        if self.failed.is_none() && !merged.is_empty() {
            let written = self.store.write(merged);
            self.record_failure(&written);
        }
    }

    /// Syncs a written batch if any of its writes has asked for that, or if the writer is stopping. It then calls their
    /// callbacks in order, with an error if this or an earlier batch has failed.
    fn finish(&mut self, round: &mut Vec<QueuedWrite>, merged: &WriteSet, next: NextStep) {
        let outcome = match &self.failed {
            Some(error) => Err(error.clone()),
            None => self.sync(round, merged, next),
        };
        self.record_failure(&outcome);
        for queued in round.drain(..) {
            queued.complete(outcome.clone());
        }
    }

    /// If this is the first error, reports it as fatal and makes all later writes fail.
    fn record_failure(&mut self, outcome: &Result<(), StorageError>) {
        if let Err(error) = outcome
            && self.failed.is_none()
        {
            self.failed = Some(StorageError::Stopped { reason: error.to_string() });
            (self.on_fatal)(error.clone());
        }
    }

    fn sync(&self, round: &[QueuedWrite], merged: &WriteSet, next: NextStep) -> Result<(), StorageError> {
        let sync = next == NextStep::Stop || round.iter().any(|queued| queued.synced);
        if sync && !faults::active(Fault::SkipFsync) {
            let began = Instant::now();
            self.store.sync()?;
            self.counters.sync_times.observe(began.elapsed());
        }
        self.counters.rounds.fetch_add(1, Ordering::Relaxed);
        self.counters.syncs.fetch_add(u64::from(sync), Ordering::Relaxed);
        self.counters.writes.fetch_add(round.len() as u64, Ordering::Relaxed);
        self.counters.bytes.fetch_add(merged.bytes() as u64, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for WriterWorker {
    fn drop(&mut self) {
        if thread::panicking() && self.failed.is_none() {
            (self.on_fatal)(StorageError::Stopped { reason: "a callback panicked on the writer thread".to_owned() });
        }
    }
}
