//! Reserves disk space so that a node can start on a full disk. RocksDB has to write before it can free anything, and a
//! node that can't start can't delete data either.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

use crate::StorageError;

/// A ballast file, whose only purpose is to occupy space that can be freed when the disk is full.
pub(crate) struct ReserveFile {
    dir: PathBuf,
    bytes: u64,
}

impl ReserveFile {
    pub(crate) fn new(dir: &Path, bytes: u64) -> ReserveFile {
        ReserveFile { dir: dir.to_owned(), bytes }
    }

    /// Deletes the reserve if the disk has less than the reserve's size free. Call it just before RocksDB opens.
    pub(crate) fn release_if_needed(&self) -> Result<(), StorageError> {
        if self.bytes == 0 || free_bytes(&self.dir)? >= self.bytes || !self.path().exists() {
            return Ok(());
        }
        tracing::warn!(dir = %self.dir.display(), bytes = self.bytes, "the disk is full: starting in the room kept for that");
        fs::remove_file(self.path()).map_err(|error| StorageError::io(&self.path(), "removing", &error))
    }

    /// Creates the reserve, unless it exists already or would leave less than `spare_bytes` free.
    pub(crate) fn create_if_space_allows(&self, spare_bytes: u64) -> Result<(), StorageError> {
        if self.bytes == 0 || self.path().exists() || free_bytes(&self.dir)? < spare_bytes.saturating_add(self.bytes) {
            return Ok(());
        }
        let taken = File::create(self.path()).and_then(|file| {
            fallocate(&file, FallocateFlags::empty(), 0, self.bytes)?;
            Ok(())
        });
        taken.map_err(|error| {
            drop(fs::remove_file(self.path()));
            StorageError::io(&self.path(), "taking room for a start on a full disk", &error)
        })
    }

    fn path(&self) -> PathBuf {
        self.dir.join("reserve")
    }
}

/// Returns how many bytes this process can still use on the file system that holds `dir`.
pub(crate) fn free_bytes(dir: &Path) -> Result<u64, StorageError> {
    let system =
        rustix::fs::statvfs(dir).map_err(|error| StorageError::io(dir, "asking how much is free", &error.into()))?;
    Ok(system.f_bavail.saturating_mul(system.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_file_is_deleted_only_when_the_disk_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = ReserveFile::new(dir.path(), 1 << 20);
        reserve.create_if_space_allows(u64::MAX).unwrap();
        assert!(!reserve.path().exists(), "something else needs it more");
        reserve.create_if_space_allows(0).unwrap();
        assert_eq!(reserve.path().metadata().unwrap().len(), 1 << 20);
        reserve.release_if_needed().unwrap();
        assert!(reserve.path().exists());
        // No disk has this much free, so this reserve sees the disk as full.
        ReserveFile::new(dir.path(), u64::MAX).release_if_needed().unwrap();
        assert!(!reserve.path().exists());
    }
}
