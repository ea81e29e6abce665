//! Damages the data directory of a stopped node, as clean-up scripts and bad disks do.

use std::{
    fs,
    path::{Path, PathBuf},
};

const PAGE: usize = 4 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Damage {
    LogsDeleted,
    /// A page in the middle of the newest write-ahead log is zeros.
    LogPageZeroed,
    /// The newest write-ahead log lacks its second half.
    LogCutShort,
    /// One bit is wrong in the first block of each table file.
    TableBitsFlipped,
}

impl Damage {
    pub const WAL_KINDS: [Damage; 3] = [Damage::LogsDeleted, Damage::LogPageZeroed, Damage::LogCutShort];

    /// Damages the directory, and returns the names of the files that it has hit.
    pub fn inflict(self, dir: &Path) -> Vec<String> {
        let mut hit = files(dir, if self == Damage::TableBitsFlipped { "sst" } else { "log" });
        if matches!(self, Damage::LogPageZeroed | Damage::LogCutShort) {
            hit = hit.into_iter().rfind(|log| log.metadata().is_ok_and(|log| log.len() > 0)).into_iter().collect();
        }
        hit.iter().for_each(|file| self.change(file).expect("a test may change its files"));
        hit.iter().filter_map(|file| Some(file.file_name()?.to_str()?.to_owned())).collect()
    }

    fn change(self, file: &Path) -> std::io::Result<()> {
        let mut bytes = fs::read(file)?;
        let middle = bytes.len() / 2;
        match self {
            Damage::LogsDeleted => return fs::remove_file(file),
            Damage::LogPageZeroed => bytes.iter_mut().skip(middle / PAGE * PAGE).take(PAGE).for_each(|byte| *byte = 0),
            Damage::LogCutShort => bytes.truncate(middle),
            Damage::TableBitsFlipped => bytes[5] ^= 1,
        }
        fs::write(file, bytes)
    }
}

/// Returns the files with this extension, the oldest first.
pub fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).expect("the directory exists").flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> = all.filter(|path| path.extension().is_some_and(|it| it == extension)).collect();
    files.sort();
    files
}
