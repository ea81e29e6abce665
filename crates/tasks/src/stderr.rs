//! Writes to standard error from a separate thread, so that a stalled reader of it can't block the node.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::Once,
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

/// New lines are dropped while this many bytes are queued.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// How long [`flush`] waits for the queued lines. A write that takes longer counts as stalled.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

struct Queue {
    lines: VecDeque<Vec<u8>>,
    /// The total size of the queued lines and of the one that is being written.
    bytes: usize,
    dropped: u64,
    /// How many of the dropped lines have already been reported in a warning.
    reported: u64,
    /// When the write in progress began.
    writing_since: Option<Instant>,
}

static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { lines: VecDeque::new(), bytes: 0, dropped: 0, reported: 0, writing_since: None });
static FILLED: Condvar = Condvar::new();
static EMPTIED: Condvar = Condvar::new();

/// Queues a line, which must end with a newline, or drops it if the queue is full. It never blocks.
pub fn write(line: impl Into<Vec<u8>>) {
    static STARTED: Once = Once::new();
    // If the thread can't be started, lines are dropped and counted once the queue is full.
    STARTED.call_once(|| drop(thread::Builder::new().name("stderr".to_owned()).spawn(run_writer_loop)));
    let (line, mut queue) = (line.into(), QUEUE.lock());
    if queue.bytes >= QUEUED_BYTES_MAX {
        queue.dropped += 1;
        return;
    }
    queue.bytes += line.len();
    queue.lines.push_back(line);
    FILLED.notify_one();
}

/// Waits until all lines are written, for a second at most.
pub fn flush() {
    EMPTIED.wait_while_for(&mut QUEUE.lock(), |queue| queue.bytes > 0, FLUSH_TIMEOUT);
}

/// Returns whether lines are queued and standard error is accepting them.
pub fn is_writing() -> bool {
    !is_stalled() && QUEUE.lock().bytes > 0
}

/// Returns how many lines were dropped since the process started.
pub fn dropped() -> u64 {
    QUEUE.lock().dropped
}

/// Returns whether a write hangs, or lines were dropped and standard error has not caught up since.
pub fn is_stalled() -> bool {
    let queue = QUEUE.lock();
    queue.dropped > queue.reported || queue.writing_since.is_some_and(|since| since.elapsed() > FLUSH_TIMEOUT)
}

fn run_writer_loop() {
    loop {
        let line = {
            let mut queue = QUEUE.lock();
            FILLED.wait_while(&mut queue, |queue| queue.lines.is_empty());
            queue.writing_since = Some(Instant::now());
            queue.lines.pop_front().unwrap_or_default()
        };
        let is_written = io::stderr().write_all(&line).is_ok();
        let mut queue = QUEUE.lock();
        queue.writing_since = None;
        queue.bytes -= line.len();
        queue.dropped += u64::from(!is_written);
        if queue.bytes > 0 {
            continue;
        }
        EMPTIED.notify_all();
        let lines = queue.dropped - queue.reported;
        if is_written && lines > 0 {
            queue.reported = queue.dropped;
            drop(queue);
            tracing::warn!(lines, "log lines were dropped, because standard error did not take them");
        }
    }
}
