//! Restricts a data directory to its owner, because it holds signing secrets and stored responses. The process's umask
//! makes new files private, and this module fixes the permissions of files that already exist.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::Path,
};

use crate::StorageError;

const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// The permission bits that give access to the group and to all other users.
const OTHERS: u32 = 0o077;
/// The sticky bit marks directories in which all users keep files, such as `/tmp`.
const STICKY: u32 = 0o1000;
/// Permissions are restricted down to this many levels below the data directory.
const DEPTH_MAX: usize = 2;

/// Creates the directory if necessary, and removes other users' access to it and its contents. It logs a warning
/// instead if that fails, or if others can access a directory that also holds unrelated files.
pub(crate) fn create_private_dir(dir: &Path) -> Result<(), StorageError> {
    let failed = |action| move |error| StorageError::io(dir, action, &error);
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir).map_err(failed("creating the data directory"))?;
    let mode = fs::metadata(dir).map_err(failed("reading the data directory"))?.mode();
    let is_empty = fs::read_dir(dir).map_err(failed("listing the data directory"))?.next().is_none();
    let is_ours = mode & STICKY == 0 && (is_empty || dir.join("CURRENT").exists());
    if is_ours && let Err(error) = restrict_permissions(dir, DEPTH_MAX) {
        tracing::warn!(dir = %dir.display(), %error, "others may read the data directory, and that cannot be changed");
    }
    if !is_ours && mode & OTHERS != 0 {
        tracing::warn!(dir = %dir.display(), "others may read the data directory, which has files of others in it");
    }
    Ok(())
}

fn restrict_permissions(path: &Path, depth: usize) -> io::Result<()> {
    let found = fs::metadata(path)?;
    let mode = if found.is_dir() { DIR_MODE } else { FILE_MODE };
    if found.mode() & OTHERS != 0 {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    if found.is_dir() && depth > 0 {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // A symbolic link is skipped, because its target may lie outside the data directory.
            if entry.file_type()?.is_symlink() {
                continue;
            }
            match restrict_permissions(&entry.path(), depth - 1) {
                // Another process that has the directory open removed the file. This process will fail on that one's
                // lock in a moment.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                tightened => tightened?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn existing_data_directory_is_made_private_and_unrelated_directories_are_untouched() {
        let top = tempfile::tempdir().unwrap();
        let (ours, made, foreign) = (top.path().join("ours"), top.path().join("a/b"), top.path().join("foreign"));
        for dir in [&ours, &foreign] {
            fs::create_dir_all(dir.join("snapshots")).unwrap();
            fs::write(dir.join("snapshots/one"), "").unwrap();
            for (path, mode) in [("", 0o755), ("snapshots", 0o755), ("snapshots/one", 0o644)] {
                fs::set_permissions(dir.join(path), Permissions::from_mode(mode)).unwrap();
            }
        }
        fs::write(ours.join("CURRENT"), "").unwrap();
        for dir in [&ours, &made, &foreign] {
            create_private_dir(dir).unwrap();
        }
        let modes = |dir: &Path| ["", "snapshots", "snapshots/one"].map(|path| mode(&dir.join(path)));
        assert_eq!((modes(&ours), mode(&made)), ([0o700, 0o700, 0o600], 0o700));
        assert_eq!(modes(&foreign), [0o755, 0o755, 0o644]);
    }
}
