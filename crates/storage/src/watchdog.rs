//! The watchdog aborts the process when its disk hangs, which means that a write or a sync neither returns nor fails.
//!
//! Such a node does more harm than one that is down. The shards that it leads still commit on their followers' disks,
//! and its heartbeats continue, so no other node takes over although no request is answered. It can't shut down cleanly
//! either, because dropping the log writer waits for the thread that hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use std::{process, thread};

use crate::StorageError;
use crate::error::OnFatal;
use crate::limits::{ABORT_GRACE_PERIOD, WATCHDOG_CHECKS_MAX};

/// Watches a log writer's rounds from a separate thread. The thread exits with the writer, and sleeps while nothing is
/// written.
pub(crate) struct Watchdog {
    /// Incremented when a round begins and when it ends, so it is odd while a round is running.
    epochs: Arc<AtomicU64>,
    /// Wakes the watchdog's thread when a round begins. It holds at most one signal, however many rounds have begun.
    begun: SyncSender<()>,
}

/// A guard that marks a round of the log writer as running until it is dropped.
pub(crate) struct BatchGuard<'w>(&'w AtomicU64);

impl Watchdog {
    /// Starts the watchdog, which checks a running round once per `interval`. `place` names the disk in the error
    /// message.
    pub(crate) fn start(place: String, on_fatal: OnFatal, interval: Duration) -> Watchdog {
        let epochs = Arc::<AtomicU64>::default();
        let (begun, asked) = sync_channel(1);
        let watched = Arc::clone(&epochs);
        let watch = move || {
            if wait_for_hang(&watched, &asked, interval) {
                abort_process(place, on_fatal, interval * WATCHDOG_CHECKS_MAX);
            }
        };
        let thread = thread::Builder::new().name("log-watchdog".to_owned()).spawn(watch);
        thread.expect("a process that has just started can start a thread");
        Watchdog { epochs, begun }
    }

    pub(crate) fn begin_batch(&self) -> BatchGuard<'_> {
        self.epochs.fetch_add(1, Ordering::SeqCst);
        // If the channel is full, a signal is already waiting.
        let _ = self.begun.try_send(());
        BatchGuard(&self.epochs)
    }
}

impl Drop for BatchGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// Blocks until the disk hangs and returns `true`, or until the log writer has exited and returns `false`.
fn wait_for_hang(epochs: &AtomicU64, begun: &Receiver<()>, interval: Duration) -> bool {
    while begun.recv().is_ok() {
        let mut stalls = StallCounter::default();
        loop {
            thread::sleep(interval);
            let epoch = epochs.load(Ordering::SeqCst);
            if epoch.is_multiple_of(2) {
                break;
            }
            if stalls.is_hung(epoch) {
                return true;
            }
        }
    }
    false
}

/// Counts the consecutive checks that found the same round running. The watchdog counts checks instead of reading a
/// clock, because after the process or the machine was suspended, a round looks old although the disk works.
#[derive(Default)]
struct StallCounter {
    epoch: u64,
    again: u32,
}

impl StallCounter {
    fn is_hung(&mut self, epoch: u64) -> bool {
        self.again = if epoch == self.epoch { self.again + 1 } else { 0 };
        self.epoch = epoch;
        self.again >= WATCHDOG_CHECKS_MAX
    }
}

/// Aborts the process, as a crash would. A normal exit would run the engine's shutdown, which also waits for the disk.
fn abort_process(place: String, on_fatal: OnFatal, waited: Duration) -> ! {
    let detail = format!("the disk hangs: what was to be written has not returned for {waited:?}");
    // `on_fatal` runs on its own thread because it may hang too: it may write to the same disk or drop the log writer.
    drop(thread::Builder::new().spawn(move || on_fatal(StorageError::Failed { place, detail })));
    thread::sleep(ABORT_GRACE_PERIOD);
    process::abort()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_counts_as_hung_only_if_one_write_spans_the_maximum_number_of_checks() {
        let mut stalls = StallCounter::default();
        let rounds = (1..1000).step_by(2);
        assert!(!rounds.flat_map(|round| [round; WATCHDOG_CHECKS_MAX as usize]).any(|round| stalls.is_hung(round)));
        assert!(stalls.is_hung(999));
    }

    #[cfg(feature = "faults")]
    #[test]
    fn process_exits_with_a_message_when_the_disk_hangs() {
        use std::{env, os::unix::process::ExitStatusExt, process::Command};

        use parking_lot::Mutex;

        use crate::{DiskFaults, FailingStore, Family, LogWrite, LogWriter, MemoryStore, WriteSet};

        /// The test runs itself again in a child process with this variable set, and that child must abort.
        const HANGS: &str = "ONCEWARD_TEST_DISK_HANGS";
        const NAME: &str = "watchdog::tests::process_exits_with_a_message_when_the_disk_hangs";
        /// This is far longer than a busy machine needs.
        const WAIT_MAX: Duration = Duration::from_secs(60);

        if env::var_os(HANGS).is_none() {
            let mut again = Command::new(env::current_exe().unwrap());
            let ended = again.args([NAME, "--exact", "--nocapture"]).env(HANGS, "1").output().unwrap();
            let said = String::from_utf8_lossy(&ended.stderr);
            assert!(said.contains("/data: the disk hangs"), "{said}");
            // Signal 6 is SIGABRT.
            assert_eq!(ended.status.signal(), Some(6), "{}: {said}", ended.status);
            return;
        }
        let faults = DiskFaults { sync_delay: WAIT_MAX * 60, ..DiskFaults::default() };
        let store = FailingStore::new(Arc::new(MemoryStore::new()), Arc::new(Mutex::new(faults)));
        let on_fatal: OnFatal = Arc::new(|error| eprintln!("{error}"));
        let watchdog = Watchdog::start("/data".to_owned(), Arc::clone(&on_fatal), Duration::from_millis(1));
        let writer = LogWriter::with_watchdog(watchdog, Arc::new(store), on_fatal);
        let mut set = WriteSet::new();
        set.put(Family::RaftLog, b"key", b"value");
        writer.submit(LogWrite { set, synced: true, done: None });
        thread::sleep(WAIT_MAX);
        process::exit(0);
    }
}
