//! The sync mark: the file `SYNCED`, which records how much of the newest write-ahead log and of the manifest is known
//! to be on disk.
//!
//! It may lag behind what is synced, but is never ahead. Releases up to 0.4.0 don't update it, and they retire the
//! files that it names.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{log_numbers, log_path, manifest::RocksManifest};

pub(crate) const FILE: &str = "SYNCED";
/// The file is one padded line that is overwritten in place, which needs no free space.
const LINE_WIDTH: usize = 127;
const END_BYTES: u64 = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SyncMark {
    pub log: u64,
    pub log_bytes: u64,
    pub manifest: String,
    pub manifest_bytes: u64,
}

impl SyncMark {
    /// Returns a mark with the current lengths of the newest log and the manifest, or `None` if there is no log.
    pub(super) fn measure(dir: &Path) -> io::Result<Option<SyncMark>> {
        let Some(log) = log_numbers(dir)?.pop() else { return Ok(None) };
        let (log_bytes, manifest) = (log_path(dir, log).metadata()?.len(), RocksManifest::current_name(dir)?);
        Ok(Some(SyncMark { log, log_bytes, manifest_bytes: dir.join(&manifest).metadata()?.len(), manifest }))
    }

    /// Returns the first and the last bytes of the part of the log that this mark covers.
    pub(super) fn read_boundary_bytes(&self, dir: &Path) -> io::Result<[Vec<u8>; 2]> {
        let (log, length) = (File::open(log_path(dir, self.log))?, self.log_bytes.min(END_BYTES));
        let read = |offset| {
            let mut bytes = vec![0; length as usize];
            log.read_exact_at(&mut bytes, offset).map(|()| bytes)
        };
        Ok([read(0)?, read(self.log_bytes - length)?])
    }

    /// Reads the mark from its file. Returns `None` if the file is missing or torn.
    pub(super) fn read(dir: &Path) -> Option<SyncMark> {
        let line = fs::read_to_string(dir.join(FILE)).ok()?;
        let mut words = line.split(' ');
        let (log, log_bytes) = (words.next()?.strip_suffix(".log")?.parse().ok()?, words.next()?.parse().ok()?);
        let mark = SyncMark {
            log,
            log_bytes,
            manifest: words.next()?.to_owned(),
            manifest_bytes: words.next()?.parse().ok()?,
        };
        (mark.to_line() == line).then_some(mark)
    }

    /// Writes this mark over the previous one, `last`. The log must have been synced since this mark was measured.
    pub(super) fn write(&self, dir: &Path, last: &SyncMark) -> io::Result<()> {
        let file = File::options().write(true).create(true).truncate(false).open(dir.join(FILE))?;
        if (self.log, &self.manifest, self.manifest_bytes) != (last.log, &last.manifest, last.manifest_bytes) {
            File::open(dir.join(&self.manifest))?.sync_data()?;
            File::open(dir)?.sync_all()?;
        }
        file.write_all_at(self.to_line().as_bytes(), 0)?;
        file.sync_data()
    }

    fn to_line(&self) -> String {
        let text = format!("{:06}.log {} {} {}", self.log, self.log_bytes, self.manifest, self.manifest_bytes);
        format!("{:LINE_WIDTH$}\n", format!("{text} {:08x}", crc32c::crc32c(text.as_bytes())))
    }
}
