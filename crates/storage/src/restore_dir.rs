//! Guards a data directory while a restore fills it. A marker file keeps nodes from opening the directory, and shows
//! the next restore that everything in it may be deleted.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use crate::{RocksStore, StorageError, StoreOptions, permissions};

const MARKER: &str = "RESTORING";
/// A directory that exists in the root of a new file system, and so doesn't count as content.
const LOST_AND_FOUND: &str = "lost+found";
const SCRATCH: &str = "scratch";

/// A data directory that a restore is filling, and that no node can open yet. Dropping it unfinished deletes its
/// contents, so its stores must be dropped first.
pub struct RestoreDir {
    dir: PathBuf,
    /// The open directory, which holds the lock against a second restore.
    handle: File,
    was_absent: bool,
    is_finished: bool,
}

impl RestoreDir {
    /// Locks and empties a directory that is absent, empty, or left over from an interrupted restore. Returns `None` if
    /// it contains anything else.
    pub fn claim(dir: &Path) -> Result<Option<RestoreDir>, StorageError> {
        let failed = |error| StorageError::io(dir, "preparing the data directory", &error);
        let was_absent = !dir.exists();
        if was_absent {
            permissions::create_private_dir(dir)?;
        }
        let handle = File::open(dir).map_err(failed)?;
        handle.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => StorageError::Locked { dir: dir.to_owned() },
            TryLockError::Error(error) => failed(error),
        })?;
        if !dir.join(MARKER).exists() {
            if !contents(dir).map_err(failed)?.is_empty() {
                return Ok(None);
            }
            permissions::create_private_dir(dir)?;
            File::create(dir.join(MARKER)).and_then(|_| handle.sync_all()).map_err(failed)?;
        }
        clear(dir).map_err(failed)?;
        Ok(Some(RestoreDir { dir: dir.to_owned(), handle, was_absent, is_finished: false }))
    }

    /// Removes `dir` if it is left over from an interrupted restore.
    pub fn remove_if_interrupted(dir: &Path) {
        if dir.join(MARKER).exists()
            && let Ok(Some(mut left)) = RestoreDir::claim(dir)
        {
            left.was_absent = true;
        }
    }

    pub fn open(&self, options: &StoreOptions) -> Result<RocksStore, StorageError> {
        RocksStore::open_during_restore(&self.dir, options)
    }

    /// Returns the path of a directory for temporary files, which doesn't exist yet. It is deleted when the restore
    /// ends.
    pub fn scratch_dir(&self) -> PathBuf {
        self.dir.join(SCRATCH)
    }

    /// Completes the restore, so that nodes can open the directory. Its store must have been synced.
    pub fn finish(mut self) -> Result<(), StorageError> {
        let scratch = self.scratch_dir();
        let removed = if scratch.exists() { fs::remove_dir_all(scratch) } else { Ok(()) };
        removed
            .and_then(|()| self.remove_marker())
            .map_err(|error| StorageError::io(&self.dir, "finishing the restore", &error))?;
        self.is_finished = true;
        Ok(())
    }

    /// Removes the marker. The directory is synced first, so that even after a power failure the marker is gone only if
    /// all other changes are durable.
    fn remove_marker(&self) -> io::Result<()> {
        self.handle.sync_all()?;
        fs::remove_file(self.dir.join(MARKER))?;
        self.handle.sync_all()
    }
}

impl Drop for RestoreDir {
    fn drop(&mut self) {
        // If this fails, the marker stays, and the next restore deletes the rest.
        if !self.is_finished && clear(&self.dir).and_then(|()| self.remove_marker()).is_ok() && self.was_absent {
            drop(fs::remove_dir(&self.dir));
        }
    }
}

/// Fails if `dir` holds a restore that has not finished.
pub(crate) fn check_not_restoring(dir: &Path) -> Result<(), StorageError> {
    if !dir.join(MARKER).exists() {
        return Ok(());
    }
    let detail = "`onceward restore` or `onceward recover` has not finished in this data directory: if it no longer runs, \
                  repeat that command";
    Err(StorageError::Failed { place: dir.display().to_string(), detail: detail.to_owned() })
}

fn contents(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|entry| entry.file_name() != MARKER && entry.file_name() != LOST_AND_FOUND);
    Ok(entries)
}

fn clear(dir: &Path) -> io::Result<()> {
    contents(dir)?.iter().try_for_each(|entry| match entry.file_type()?.is_dir() {
        true => fs::remove_dir_all(entry.path()),
        false => fs::remove_file(entry.path()),
    })
}
