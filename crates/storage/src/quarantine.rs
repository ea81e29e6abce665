//! Quarantines a damaged store: moves its files into a subdirectory, so that the node starts empty and `onceward
//! recover` can still read them.
//!
//! [`mark_pending`] creates the directory `damaged.moving`. The next process that opens the store moves the files into it, and
//! renames it to `damaged-N`. A crash at any point leaves `damaged.moving`, so the next start resumes the move. No
//! store is ever opened with only some of its files.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use rustix::fs::{FlockOperation, fcntl_lock};

use crate::{StorageError, reserve::free_bytes};

pub(crate) const MOVING: &str = "damaged.moving";
const MOVED_PREFIX: &str = "damaged-";
/// The files of a store that have no number in their name. `LOCK` and the reserve file are not moved.
const NAMED_FILES: [&str; 10] = [
    "CURRENT",
    "IDENTITY",
    "VERSION",
    "SYNCED",
    "LOST_WRITES",
    "DAMAGED",
    "DELETED",
    "BLOB_SIZES",
    "VERIFIED",
    "ERASED",
];

/// Marks the store in `dir` for quarantine at its next open. The store may be open during this call.
pub fn mark_pending(dir: &Path) -> Result<(), StorageError> {
    fs::create_dir_all(dir.join(MOVING)).and_then(|()| sync_dir(dir)).map_err(|error| io_error(dir, &error))
}

/// Checks that the disk has space for a second copy of the store in `dir`, plus twice the watermark. A node accepts a
/// snapshot only while that margin stays free.
pub fn check_space(dir: &Path, min_free_bytes: u64) -> Result<(), StorageError> {
    let files = store_files(dir).map_err(|error| io_error(dir, &error))?;
    let bytes: u64 = files.iter().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
    let (free_bytes, wanted_bytes) = (free_bytes(dir)?, bytes.saturating_add(min_free_bytes.saturating_mul(2)));
    if free_bytes >= wanted_bytes {
        return Ok(());
    }
    let detail =
        format!("no room for a second copy of the data: {free_bytes} bytes are free, and it takes {wanted_bytes}");
    Err(StorageError::Failed { place: dir.display().to_string(), detail })
}

/// Returns the subdirectories that hold quarantined stores.
pub fn directories(dir: &Path) -> Vec<PathBuf> {
    let is_moved = |name: &str| name.strip_prefix(MOVED_PREFIX).is_some_and(is_number);
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_str().is_some_and(is_moved)).map(|entry| entry.path()).collect()
}

pub(crate) fn delete(dir: &Path) -> Result<(), StorageError> {
    let delete =
        |moved: &PathBuf| fs::remove_dir_all(moved).map_err(|error| StorageError::io(moved, "deleting", &error));
    directories(dir).iter().try_for_each(delete)
}

/// Moves the store's files into quarantine, if [`mark_pending`] has marked it for that.
pub(crate) fn move_files_if_marked(dir: &Path) -> Result<(), StorageError> {
    let moving = dir.join(MOVING);
    if !moving.exists() {
        return Ok(());
    }
    let lock = File::options().write(true).open(dir.join("LOCK"));
    if lock.as_ref().is_ok_and(|lock| fcntl_lock(lock, FlockOperation::NonBlockingLockExclusive).is_err()) {
        return Err(StorageError::Locked { dir: dir.to_owned() });
    }
    let mut names = (1_u32..).map(|number| dir.join(format!("{MOVED_PREFIX}{number}")));
    let moved = names.find(|name| !name.exists()).expect("a directory has fewer entries");
    let move_all = || {
        store_files(dir)?.iter().try_for_each(|file| fs::rename(file.path(), moving.join(file.file_name())))?;
        sync_dir(&moving).and_then(|()| sync_dir(dir))?;
        fs::rename(&moving, &moved).and_then(|()| sync_dir(dir))
    };
    move_all().map_err(|error| io_error(dir, &error))?;
    tracing::warn!(dir = %moved.display(), "the damaged files are set aside until the node is whole again");
    Ok(())
}

/// Lists the files in `dir` that belong to the store. A data directory may also contain files of other programs.
fn store_files(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let is_ours = |name: &str| match (name.split_once('.'), name.split_once('-')) {
        (_, Some(("MANIFEST" | "OPTIONS", _))) => true,
        (Some((number, "sst" | "blob" | "log" | "dbtmp")), _) => is_number(number),
        _ => NAMED_FILES.contains(&name),
    };
    let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|entry| entry.file_name().to_str().is_some_and(is_ours));
    Ok(entries)
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn io_error(dir: &Path, error: &io::Error) -> StorageError {
    StorageError::io(dir, "setting the damaged files aside", error)
}
