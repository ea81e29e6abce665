//! Reads the data directory of a stopped node without changing it.
//!
//! RocksDB writes whenever it opens a directory, and a power loss may have left logs that need a repair. So it opens a
//! working copy, which has symbolic links to the table and blob files, and real copies of the rest. RocksDB never
//! modifies a table or blob file, and a deletion removes only the link.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::Path,
};

use rustix::fs::{FlockOperation, fcntl_lock};

use crate::{
    RocksStore, StorageError, StoreOptions, permissions, quarantine, restore_dir,
    rocks::{copy_with_repaired_framing, is_data_file},
    wal::{recovery::LOSS_FILE, sync_mark},
};

/// A lock that keeps nodes from starting in the original data directory until it is dropped.
pub struct SourceDirLock {
    _file: Option<File>,
}

/// Creates a working copy of the data directory `original` in the new directory `dir`, and opens it.
pub fn open_working_copy(
    original: &Path,
    dir: &Path,
    options: &StoreOptions,
) -> Result<(RocksStore, SourceDirLock), StorageError> {
    let failed = |error| StorageError::io(original, "reading the data directory", &error);
    let original = original.canonicalize().map_err(failed)?;
    restore_dir::check_not_restoring(&original)?;
    if find_manifest_name(&original).map_err(failed)?.is_none() {
        let detail = "this is no data directory of a node".to_owned();
        return Err(StorageError::Failed { place: original.display().to_string(), detail });
    }
    let lock = File::open(original.join("LOCK")).ok();
    if lock.as_ref().is_some_and(|lock| fcntl_lock(lock, FlockOperation::NonBlockingLockShared).is_err()) {
        return Err(StorageError::Locked { dir: original });
    }
    permissions::create_private_dir(dir)?;
    populate(&original, dir)
        .map_err(|error| StorageError::io(&original, &format!("copying to {}", dir.display()), &error))?;
    Ok((RocksStore::open_copy(dir, options)?, SourceDirLock { _file: lock }))
}

/// Opens only the undamaged table files of `working_copy`, in the new directory `dir`. A damaged block makes the rows
/// of its key range unreadable in all files, and this store exposes those that other files have. They may be outdated.
pub fn open_undamaged_tables(working_copy: &Path, dir: &Path) -> Result<RocksStore, StorageError> {
    let failed = |error| StorageError::io(dir, "linking table files", &error);
    let (working_copy, sound) = (working_copy.canonicalize().map_err(failed)?, dir.join("sound"));
    permissions::create_private_dir(dir)?;
    permissions::create_private_dir(&sound)?;
    populate(&working_copy, dir).and_then(|()| link_data_files(&working_copy, &sound, false)).map_err(failed)?;
    // RocksDB's repair drops the references to blob files, so it is used only to find out which table files are
    // damaged.
    RocksStore::repair(&sound)?;
    let open = || RocksStore::open_copy(dir, &StoreOptions { accepts_loss: true, ..StoreOptions::default() });
    let tables = open()?.table_files()?;
    for damaged in tables.iter().filter(|table| !sound.join(table.name()).exists()) {
        damaged.remove_from_manifest(dir).map_err(failed)?;
    }
    open()
}

/// Returns the name of the RocksDB manifest that `CURRENT` points to, or else of the newest one. `None` means that the
/// directory has neither.
fn find_manifest_name(dir: &Path) -> io::Result<Option<String>> {
    let entries = list_data_dir(dir)?;
    let current = entries.iter().find(|entry| entry.file_name() == "CURRENT");
    let current = current.map(|file| fs::read_to_string(file.path()).unwrap_or_default().trim_end().to_owned());
    let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
    let rank = |name: &String| (Some(name) == current.as_ref(), name.len(), name.clone());
    Ok(names.filter(|name| name.starts_with("MANIFEST-")).max_by_key(rank).or(current))
}

/// Lists a data directory, including the files that an interrupted quarantine has already moved.
fn list_data_dir(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    fs::read_dir(dir)?.chain(fs::read_dir(dir.join(quarantine::MOVING)).into_iter().flatten()).collect()
}

/// Populates `dir` as a working copy of the store in `original`.
fn populate(original: &Path, dir: &Path) -> io::Result<()> {
    link_data_files(original, dir, true)?;
    fs::write(dir.join("CURRENT"), find_manifest_name(original)?.unwrap_or_default() + "\n")
}

/// Links the table and blob files into `dir`. With `with_logs`, it also copies the write-ahead logs and the manifests.
fn link_data_files(original: &Path, dir: &Path, with_logs: bool) -> io::Result<()> {
    for entry in list_data_dir(original)? {
        let (from, to, name) = (entry.path(), dir.join(entry.file_name()), entry.file_name());
        let name = name.to_string_lossy();
        if is_data_file(&name) {
            // If copying a blob file fails, use the partial copy, or a link if there is none. Then only the reads that
            // need the unreadable part fail.
            if !(name.ends_with(".blob") && copy_with_repaired_framing(&from, &to).unwrap_or_else(|_| to.exists())) {
                symlink(from, to)?;
            }
        } else if name == "VERSION"
            || with_logs
                && (name.ends_with(".log")
                    || name.starts_with("MANIFEST-")
                    || [sync_mark::FILE, LOSS_FILE].contains(&&*name))
        {
            // Unlike `fs::copy`, this doesn't copy the permissions, which may be read-only.
            io::copy(&mut File::open(from)?, &mut File::create(to)?)?;
        }
    }
    Ok(())
}
