//! Detects lost data at the end of the write-ahead logs, which RocksDB itself doesn't check.
//!
//! A log with a missing end looks the same after a power loss, which loses only unacknowledged writes, and after
//! damage, which loses acknowledged ones. The [`sync_mark`] distinguishes the two. The [`mark_writer`] keeps it up to
//! date while the store is open, and [`recovery`] compares the logs with it.

pub(crate) mod manifest;
pub(crate) mod mark_writer;
pub(crate) mod records;
pub(crate) mod recovery;
pub(crate) mod sync_mark;

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Returns the file numbers of the write-ahead logs in a directory, oldest first.
fn log_numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        numbers.extend(entry?.file_name().to_str().and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn log_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:06}.log"))
}
