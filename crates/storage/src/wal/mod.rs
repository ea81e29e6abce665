//! Guards the write-ahead logs, whose end RocksDB takes on trust.
//!
//! A log that lacks its end looks the same after a power loss, which takes nothing that was acknowledged, and after
//! damage, which does. The [`mark`] tells them apart. The [`marker`] keeps it up to date while the store is open, and
//! [`opening`] compares the logs with it.

pub(crate) mod manifest;
pub(crate) mod mark;
pub(crate) mod marker;
pub(crate) mod opening;
pub(crate) mod records;

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Returns the numbers of the logs in a directory, the oldest first.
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
