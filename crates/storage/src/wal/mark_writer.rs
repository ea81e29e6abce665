//! The thread that writes the [sync mark](super::sync_mark): about once a second while the store is being synced, and
//! when it closes.
//!
//! It measures the write-ahead log, and then waits for a sync that a commit needs anyway. It syncs by itself only if
//! none comes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::sync_mark::SyncMark;
use crate::StorageError;

const MEASURE_AFTER: Duration = Duration::from_millis(800);
const SYNC_WAIT: Duration = Duration::from_millis(100);
const IDLE_WAIT: Duration = Duration::from_secs(1);

/// The operations on the write-ahead log that the mark writer needs. Implementations report their own errors.
pub(crate) trait WalControl: Send + Sync + 'static {
    fn sync_log(&self) -> Result<(), StorageError>;

    /// Flushes the memtables to table files and begins a new write-ahead log, which makes the existing logs obsolete.
    fn retire_logs(&self) -> Result<(), StorageError>;
}

/// A handle to the thread that writes the sync mark. Dropping it syncs the log and writes a final mark.
pub(crate) struct MarkWriter {
    syncs: Arc<SyncCounters>,
    synced: SyncSender<()>,
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

/// The sequence numbers of the last sync that has begun, and of the last one that has succeeded.
#[derive(Default)]
struct SyncCounters {
    begun: AtomicU64,
    succeeded: AtomicU64,
}

impl MarkWriter {
    pub(crate) fn start(dir: PathBuf, engine: Arc<dyn WalControl>) -> MarkWriter {
        let ((synced, wakes), (stop, stops), syncs) =
            (sync_channel(1), sync_channel(1), Arc::<SyncCounters>::default());
        let worker = MarkWorker {
            dir,
            engine,
            syncs: syncs.clone(),
            stops,
            is_stopping: false,
            last: SyncMark::default(),
            ends: None,
        };
        let thread = thread::Builder::new().name("log-marker".to_owned()).spawn(move || worker.run(&wakes));
        MarkWriter {
            syncs,
            synced,
            stop,
            thread: Some(thread.expect("a process that has just started can start a thread")),
        }
    }

    /// Runs `sync`, which syncs the write-ahead log, and notifies the thread if it succeeds.
    pub(crate) fn track_sync(&self, sync: impl FnOnce() -> Result<(), StorageError>) -> Result<(), StorageError> {
        let number = self.syncs.begun.fetch_add(1, SeqCst) + 1;
        sync()?;
        self.syncs.succeeded.fetch_max(number, SeqCst);
        // If the channel is full, a wake-up is already pending.
        let _ = self.synced.try_send(());
        Ok(())
    }
}

impl Drop for MarkWriter {
    fn drop(&mut self) {
        let _ = (self.stop.try_send(()), self.synced.try_send(()));
        drop(self.thread.take().map(JoinHandle::join));
    }
}

struct MarkWorker {
    dir: PathBuf,
    engine: Arc<dyn WalControl>,
    syncs: Arc<SyncCounters>,
    stops: Receiver<()>,
    is_stopping: bool,
    last: SyncMark,
    /// The first and the last marked bytes of the log at the last mark, to detect later changes. It is `None` if the
    /// log has been lost since.
    ends: Option<[Vec<u8>; 2]>,
}

impl MarkWorker {
    fn run(mut self, wakes: &Receiver<()>) {
        let mut outcome = Ok(());
        while outcome.is_ok() && !self.is_stopping && self.wait_for_wakeup(wakes) && self.sleep(MEASURE_AFTER) {
            outcome = self.write_mark();
        }
        if let Err(error) = outcome.and_then(|()| self.engine.sync_log()).and_then(|()| self.write_mark()) {
            tracing::error!(dir = %self.dir.display(), %error, "syncing the store failed");
        }
    }

    /// Waits for the next sync, or for a timeout, so that an idle store checks its log too. Returns false if the store
    /// has closed.
    fn wait_for_wakeup(&self, wakes: &Receiver<()>) -> bool {
        wakes.recv_timeout(if self.ends.is_some() { IDLE_WAIT } else { Duration::MAX })
            != Err(RecvTimeoutError::Disconnected)
    }

    /// Returns false if another program has truncated the log. RocksDB keeps writing at its own offset, so a truncated
    /// log grows back with zeros in it.
    fn is_log_intact(&self, mark: &SyncMark) -> bool {
        let begins_with_zeros = |[first, _]: [Vec<u8>; 2]| first.iter().max() == Some(&0);
        let is_changed = || {
            self.ends.as_ref().zip(self.last.read_boundary_bytes(&self.dir).ok()).is_some_and(|(old, new)| *old != new)
        };
        let is_truncated = (mark.log, mark.log_bytes) < (self.last.log, self.last.log_bytes)
            || mark.read_boundary_bytes(&self.dir).is_ok_and(begins_with_zeros)
            || mark.log == self.last.log && is_changed();
        !is_truncated
    }

    /// Sleeps for `time`. Returns false at once if the store closes.
    fn sleep(&mut self, time: Duration) -> bool {
        self.is_stopping = self.is_stopping || self.stops.recv_timeout(time) != Err(RecvTimeoutError::Timeout);
        !self.is_stopping
    }

    fn write_mark(&mut self) -> Result<(), StorageError> {
        let written = match SyncMark::measure(&self.dir).map(|mark| mark.filter(|mark| self.is_log_intact(mark))) {
            Ok(Some(mark)) if mark == self.last => Ok(()),
            Ok(Some(mark)) => {
                let ends = mark.read_boundary_bytes(&self.dir).ok();
                self.await_sync()?;
                mark.write(&self.dir, &self.last).map(|()| (self.last, self.ends) = (mark, ends))
            }
            Ok(None) => {
                tracing::error!(
                    dir = %self.dir.display(),
                    "another program has deleted or cut the write-ahead log, so its data is saved from memory: keep \
                     clean-up scripts away from the *.log files of the data directory"
                );
                self.ends = None;
                return self.engine.retire_logs();
            }
            Err(error) => Err(error),
        };
        if let Err(error) = written {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot record how far the log is synced");
        }
        Ok(())
    }

    /// Waits until a sync that began after this call has succeeded, and performs one itself if none is running.
    fn await_sync(&mut self) -> Result<(), StorageError> {
        let before = self.syncs.begun.load(SeqCst);
        while self.sleep(SYNC_WAIT) {
            match self.syncs.succeeded.load(SeqCst) {
                succeeded if succeeded > before => return Ok(()),
                succeeded if succeeded == self.syncs.begun.load(SeqCst) => break,
                _ => {}
            }
        }
        self.engine.sync_log()
    }
}
