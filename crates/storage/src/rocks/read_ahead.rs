//! Prefetches rows into the block cache with several threads, so that the caller waits for a slow disk far less often.

use std::thread;
use std::time::{Duration, Instant};

use super::database::Database;
use crate::Family;

/// If this many reads take less than [`SLOW_SAMPLE`] in total, the rows are in memory, and threads would cost more than
/// they save.
const SAMPLE_ROWS: usize = 16;
const SLOW_SAMPLE: Duration = Duration::from_millis(1);
/// The number of parallel reads. Network volumes and SSDs serve this many in about the time of one.
const THREADS: usize = 16;

pub(super) fn read_ahead(engine: &Database, family: Family, keys: &[Vec<u8>]) {
    // Errors are ignored here, because the later real read of the row reports them.
    let read = |key: &Vec<u8>| drop(engine.db.get_pinned_cf(engine.family(family), key));
    let began = Instant::now();
    let is_slow = |key| {
        read(key);
        began.elapsed() >= SLOW_SAMPLE
    };
    if keys.len() > SAMPLE_ROWS && keys.iter().take(SAMPLE_ROWS).any(is_slow) {
        thread::scope(|scope| {
            for part in keys.chunks(keys.len().div_ceil(THREADS)) {
                // Prefetching is only an optimization, so a failure to start a thread is ignored.
                drop(thread::Builder::new().spawn_scoped(scope, move || part.iter().for_each(read)));
            }
        });
    }
}
