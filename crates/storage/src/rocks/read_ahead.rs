//! Reads rows into the block cache with several threads, so that their reader waits for a slow disk far less often.

use std::thread;
use std::time::{Duration, Instant};

use super::database::Database;
use crate::Family;

/// If this many reads take less than [`SLOW`], the rows are in memory, and threads would cost more than they save.
const SAMPLE_ROWS: usize = 16;
const SLOW: Duration = Duration::from_millis(1);
/// Network volumes and SSDs serve this many reads in about the time of one.
const THREADS: usize = 16;

pub(super) fn read_ahead(engine: &Database, family: Family, keys: &[Vec<u8>]) {
    // The read that needs the row reports an error.
    let read = |key: &Vec<u8>| drop(engine.db.get_pinned_cf(engine.family(family), key));
    let began = Instant::now();
    let is_slow = |key| {
        read(key);
        began.elapsed() >= SLOW
    };
    if keys.len() > SAMPLE_ROWS && keys.iter().take(SAMPLE_ROWS).any(is_slow) {
        thread::scope(|scope| {
            for part in keys.chunks(keys.len().div_ceil(THREADS)) {
                // This only saves time, so it may fail.
                drop(thread::Builder::new().spawn_scoped(scope, move || part.iter().for_each(read)));
            }
        });
    }
}
