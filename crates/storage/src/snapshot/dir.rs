//! This module writes a shard's snapshot files. A file is deleted once it has been sent, and files that a crash leaves
//! behind are deleted at the next open.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use onceward_core::cluster::ShardId;

use super::file::SnapshotFile;
use crate::limits::CHUNK_BYTES;
use crate::{FrozenState, Room, StorageError};

/// This manages the snapshot files of one shard. Several shards may share a directory. All calls block.
pub struct SnapshotDir {
    dir: PathBuf,
    shard: ShardId,
    next: AtomicU64,
}

impl SnapshotDir {
    /// Opens the directory, making it if need be, and removes the files that the last process left.
    pub fn open(dir: &Path, shard: ShardId) -> Result<Self, StorageError> {
        let failed = |action: &'static str| move |error| StorageError::io(dir, action, &error);
        fs::create_dir_all(dir).map_err(failed("creating the snapshot directory"))?;
        let this = SnapshotDir { dir: dir.to_owned(), shard, next: AtomicU64::new(1) };
        for entry in fs::read_dir(dir).map_err(failed("listing"))? {
            let name = entry.map_err(failed("listing"))?.file_name();
            if name.to_str().is_some_and(|name| name.starts_with(&this.prefix())) {
                fs::remove_file(dir.join(&name)).map_err(failed("removing an old snapshot"))?;
            }
        }
        Ok(this)
    }

    /// Writes a frozen state to a snapshot file. If the disk lacks the space, it returns an error and deletes the
    /// partial file.
    pub fn write(&self, frozen: &FrozenState<'_>, room: &Room) -> Result<SnapshotFile, StorageError> {
        assert_eq!(frozen.shard(), self.shard, "a snapshot lies in the directory of its shard");
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{}{number:020}.snapshot", self.prefix()));
        let failed = |action: &'static str, error| StorageError::io(&path, action, &error);
        let file = File::options().read(true).write(true).create_new(true).open(&path);
        let snapshot = SnapshotFile::new(file.map_err(|error| failed("creating", error))?, path.clone());
        let mut writer = BufWriter::with_capacity(CHUNK_BYTES, snapshot.file());
        frozen.pieces(|piece, _| {
            room.expect(piece.len() as u64)?;
            writer.write_all(&piece).map_err(|error| failed("writing", error))
        })?;
        writer.flush().map_err(|error| failed("writing", error))?;
        drop(writer);
        snapshot.written()
    }

    fn prefix(&self) -> String {
        format!("shard-{:05}-", self.shard.0)
    }
}
