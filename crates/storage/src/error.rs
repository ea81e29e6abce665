//! The errors of this crate, grouped by what the caller can do about them.

use std::path::{Path, PathBuf};
use std::{io, sync::Arc};

/// A storage error. All but [`StorageError::Snapshot`] and [`StorageError::NoSpace`] are fatal to the process, except
/// for corruption that is found only while copying or verifying data. This crate never retries or skips a failed
/// operation.
///
/// The type is `Clone` because a failed write is reported to every caller whose data was in it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// Another process holds the directory's lock. The operator must stop it or configure another directory.
    #[error(
        "the data directory {} is in use by another process: stop that one, or configure another data directory",
        dir.display()
    )]
    Locked { dir: PathBuf },
    /// The directory has a format that this build doesn't support. The operator must run a later version.
    #[error(
        "the data directory {} is marked \"{found}\", and this is version {own}, which opens formats 1 to {}: run that \
         version or a later one, or configure another data directory",
        dir.display(),
        onceward_core::format::Format::NEWEST
    )]
    OtherVersion { dir: PathBuf, found: String, own: &'static str },
    /// The data that was read differs from what was written. The detail names the file if RocksDB knows it.
    #[error(
        "corrupt data in {place}: {detail}. The node doesn't go on with damaged data: check the disk, then bring \
         the node back with an empty data directory through `onceward replace`. If most nodes are damaged, \
         restore a backup, or let `onceward recover` make a new cluster from what is left"
    )]
    Corrupt { place: String, detail: String },
    /// The disk, the file system or RocksDB failed.
    #[error("{place}: {detail}")]
    Failed { place: String, detail: String },
    /// The log writer accepts no more writes, because it was stopped or an earlier write failed.
    #[error("the log writer has stopped: {reason}")]
    Stopped { reason: String },
    /// A snapshot is truncated, corrupt, of another shard or of an unknown version. The caller should drop it and get
    /// another.
    #[error("a snapshot is refused: {detail}")]
    Snapshot { detail: String },
    /// There is not enough free disk space for a snapshot. The caller should retry later.
    #[error("{place} has no room for a snapshot: {free_bytes} bytes are free, and it takes {wanted_bytes}")]
    NoSpace { place: String, free_bytes: u64, wanted_bytes: u64 },
}

impl StorageError {
    /// Returns whether an I/O error means that an expected file is missing or unreadable on its disk. A lack of
    /// permissions, memory or file descriptors doesn't count as damage.
    pub(crate) fn is_damage(error: &io::Error) -> bool {
        use io::ErrorKind::{InvalidData, InvalidFilename, InvalidInput, IsADirectory, NotADirectory, NotFound};
        matches!(error.kind(), InvalidData | InvalidFilename | InvalidInput | IsADirectory | NotADirectory | NotFound)
            || rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
    }

    /// Builds the error for a failed file system operation on `path`.
    pub(crate) fn io(path: &Path, action: &str, error: &io::Error) -> Self {
        StorageError::Failed { place: path.display().to_string(), detail: format!("{action}: {error}") }
    }
}

pub(crate) type OnFatal = Arc<dyn Fn(StorageError) + Send + Sync>;
