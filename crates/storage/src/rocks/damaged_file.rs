//! Finds the file in which the engine has met damage. The file `DAMAGED` keeps its name, because a restart doesn't
//! repair it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use rocksdb::DB;

use super::blob_file::{self, Records};

const FILE: &str = "DAMAGED";
/// The name of a blob file that was not found in time.
pub(super) const SOME_BLOB: &str = "*.blob";
/// The name of a table file that the engine's error doesn't name.
const SOME_TABLE: &str = "*.sst";
/// The node is about to exit, and one of its shards may wait meanwhile.
pub(super) const SEARCH_MAX: Duration = Duration::from_secs(2);

/// Returns whether this is the name of a table file or a blob file.
pub(crate) fn is_data_file(name: &str) -> bool {
    name.ends_with(".sst") || name.ends_with(".blob")
}

/// Returns the data file that an error of the engine names.
pub(super) fn named_in(detail: &str) -> Option<&str> {
    detail.split(['/', ' ', ':']).find(|word| is_data_file(word))
}

/// Returns the file that a corruption is in.
pub(super) fn blamed_by(dir: &Path, detail: &str) -> PathBuf {
    dir.join(named_in(detail).unwrap_or(SOME_TABLE))
}

/// Notes a file of the data directory, if the disk still works.
pub(super) fn note(file: &Path) {
    drop(fs::write(file.with_file_name(FILE), file.file_name().unwrap_or_default().as_encoded_bytes()));
}

pub(super) fn noted(dir: &Path) -> Option<PathBuf> {
    Some(dir.join(fs::read_to_string(dir.join(FILE)).ok()?))
}

pub(super) fn may_exist(file: &Path) -> bool {
    file.is_file() || file.ends_with(SOME_BLOB) || file.ends_with(SOME_TABLE)
}

/// Searches for a damaged blob file, which the engine doesn't name. The oldest files come first, because the newest may
/// be incomplete.
pub(super) fn find_blob(dir: &Path, at_most: Duration) -> PathBuf {
    let read = |number| -> io::Result<()> {
        let mut records = Records::open(dir, number)?;
        while records.next()?.is_some() {}
        Ok(())
    };
    let began = Instant::now();
    let mut numbers = blob_file::numbers(dir).unwrap_or_default().into_iter().take_while(|_| began.elapsed() < at_most);
    let found = numbers.find(|number| read(*number).is_err_and(|error| error.kind() != io::ErrorKind::NotFound));
    found.map_or_else(|| dir.join(SOME_BLOB), |number| blob_file::path(dir, number))
}

/// Searches for the table file whose properties gave this error at a start. The engine blames the manifest for that.
///
/// It offers each file to an empty database. That reads only the properties, and refuses a sound file in other words.
pub(super) fn find_table(dir: &Path, detail: &str) -> Option<PathBuf> {
    let scratch = tempfile::tempdir().ok()?;
    let empty = DB::open_default(scratch.path()).ok()?;
    let fails_alike = |table: &PathBuf| {
        empty.ingest_external_file(vec![table]).is_err_and(|error| detail.starts_with(error.as_ref()))
    };
    let files = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "sst")).find(fails_alike)
}
