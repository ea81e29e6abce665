//! Converts RocksDB's errors, and forwards its warnings to `tracing`.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rocksdb::{ErrorKind, InfoLogger, LogLevel};

use super::damaged_file;
use crate::StorageError;

/// The first warnings that RocksDB has logged since it began to open.
pub(super) type Warnings = Arc<Mutex<Vec<String>>>;

/// How many of RocksDB's warnings are kept. A failed open logs two or three, and the first of them names the file.
const WARNINGS_MAX: usize = 4;

/// Error messages that don't indicate damage, although RocksDB reports some files that it can't open as corrupt.
const NON_CORRUPTION_CAUSES: [&str; 6] = [
    "Permission denied",
    "Operation not permitted",
    "Too many open files",
    "No space left on device",
    "Disk quota exceeded",
    "Cannot allocate memory",
];

/// Returns a logger that forwards RocksDB's warnings to `tracing`, and keeps the first ones in `warnings`.
pub(super) fn logger(warnings: &Warnings) -> InfoLogger {
    let warnings = Arc::clone(warnings);
    InfoLogger::new_callback_logger(LogLevel::Warn, move |level, message| {
        let message = message.trim();
        match level {
            LogLevel::Error | LogLevel::Fatal => tracing::error!(target: "rocksdb", "{message}"),
            LogLevel::Warn => tracing::warn!(target: "rocksdb", "{message}"),
            LogLevel::Debug | LogLevel::Info | LogLevel::Header => return,
        }
        let mut warnings = warnings.lock();
        if warnings.len() < WARNINGS_MAX {
            warnings.push(message.to_owned());
        }
    })
}

/// Converts an error from opening RocksDB, and adds the logged warnings to a corruption error. If the write-ahead log
/// is damaged, only such a warning names the file.
pub(super) fn open_error(dir: &Path, error: &rocksdb::Error, warnings: &Warnings) -> StorageError {
    let warnings = warnings.lock();
    match storage_error(dir, error) {
        StorageError::Corrupt { place, detail } if !warnings.is_empty() => {
            let table = damaged_file::file_named_in_error(&detail)
                .is_none()
                .then(|| damaged_file::find_damaged_table(dir, &detail));
            let place = table.flatten().map_or(place, |table| table.display().to_string());
            StorageError::Corrupt { place, detail: format!("{detail} ({})", warnings.join("; ")) }
        }
        error => error,
    }
}

/// Converts RocksDB's error. Some causes, such as a lock that is taken, can be recognised only by the message's text.
pub(super) fn storage_error(dir: &Path, error: &rocksdb::Error) -> StorageError {
    let detail = error.to_string();
    let place = dir.display().to_string();
    match error.kind() {
        _ if NON_CORRUPTION_CAUSES.iter().any(|cause| detail.contains(cause)) && !is_lock_failure(&detail) => {
            StorageError::Failed { place, detail }
        }
        ErrorKind::Corruption => StorageError::Corrupt { place, detail },
        ErrorKind::IOError if is_lock_failure(&detail) => StorageError::Locked { dir: dir.to_owned() },
        ErrorKind::IOError if is_lost_file(&detail) => StorageError::Corrupt { place, detail },
        _ => StorageError::Failed { place, detail },
    }
}

fn is_lost_file(message: &str) -> bool {
    damaged_file::file_named_in_error(message).is_some()
        && (message.contains("No such file") || message.contains("Input/output error"))
}

fn is_lock_failure(message: &str) -> bool {
    let lowercase = message.to_lowercase();
    lowercase.contains("while lock file") || lowercase.contains("lock hold by current process")
}
