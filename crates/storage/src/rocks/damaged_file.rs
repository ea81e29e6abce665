//! Identifies the file in which RocksDB has found corruption. Its name is saved in the file `DAMAGED`, because the
//! damage persists across restarts.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use rocksdb::DB;

use super::blob_file::{self, BlobReader};

const FILE: &str = "DAMAGED";
/// The placeholder name for a damaged blob file that the search didn't identify in time.
pub(super) const UNKNOWN_BLOB: &str = "*.blob";
/// The placeholder name for a damaged table file that RocksDB's error doesn't name.
const UNKNOWN_TABLE: &str = "*.sst";
/// The time limit for finding a damaged blob file after a failed read. It is short because the node is about to exit,
/// and one of its shards may be blocked meanwhile.
pub(super) const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether this is the name of a table file or a blob file.
pub(crate) fn is_data_file(name: &str) -> bool {
    name.ends_with(".sst") || name.ends_with(".blob")
}

/// Returns the table or blob file that a RocksDB error message names.
pub(super) fn file_named_in_error(detail: &str) -> Option<&str> {
    detail.split(['/', ' ', ':']).find(|word| is_data_file(word))
}

/// Returns the path of the file that a corruption error names, or a placeholder if it names none.
pub(super) fn path_from_error(dir: &Path, detail: &str) -> PathBuf {
    dir.join(file_named_in_error(detail).unwrap_or(UNKNOWN_TABLE))
}

/// Saves the name of a damaged file in `DAMAGED`. Errors are ignored, because the disk may have failed.
pub(super) fn record(file: &Path) {
    drop(fs::write(file.with_file_name(FILE), file.file_name().unwrap_or_default().as_encoded_bytes()));
}

pub(super) fn read_recorded(dir: &Path) -> Option<PathBuf> {
    Some(dir.join(fs::read_to_string(dir.join(FILE)).ok()?))
}

pub(super) fn may_exist(file: &Path) -> bool {
    file.is_file() || file.ends_with(UNKNOWN_BLOB) || file.ends_with(UNKNOWN_TABLE)
}

/// Searches for a damaged blob file, which RocksDB's errors don't name. The oldest files come first, because the newest
/// may still be incomplete.
pub(super) fn find_damaged_blob(dir: &Path, at_most: Duration) -> PathBuf {
    let read = |number| -> io::Result<()> {
        let mut records = BlobReader::open(dir, number)?;
        while records.next()?.is_some() {}
        Ok(())
    };
    let began = Instant::now();
    let mut numbers =
        blob_file::list_file_numbers(dir).unwrap_or_default().into_iter().take_while(|_| began.elapsed() < at_most);
    let found = numbers.find(|number| read(*number).is_err_and(|error| error.kind() != io::ErrorKind::NotFound));
    found.map_or_else(|| dir.join(UNKNOWN_BLOB), |number| blob_file::path(dir, number))
}

/// Searches for the table file whose properties caused the error `detail` at open. RocksDB's message blames the
/// manifest instead.
///
/// It tries to ingest each file into an empty database. That reads only the properties, and rejects an intact file with
/// a different message.
pub(super) fn find_damaged_table(dir: &Path, detail: &str) -> Option<PathBuf> {
    let scratch = tempfile::tempdir().ok()?;
    let empty = DB::open_default(scratch.path()).ok()?;
    let fails_alike = |table: &PathBuf| {
        empty.ingest_external_file(vec![table]).is_err_and(|error| detail.starts_with(error.as_ref()))
    };
    let files = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "sst")).find(fails_alike)
}
