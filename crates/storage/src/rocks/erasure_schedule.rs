//! Decides when the bytes of all deleted rows are next erased from the files. The file `ERASED` keeps the time of the
//! last erasure across restarts.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::hint_file;
use crate::limits::ERASE_EVERY;

pub(super) struct ErasureSchedule {
    file: PathBuf,
    /// When the last complete erasure began, in seconds since 1970.
    last_began_s: u64,
}

impl ErasureSchedule {
    /// Reads the schedule. Without a file, the first interval begins now.
    pub(super) fn load(dir: &Path) -> ErasureSchedule {
        let mut schedule = ErasureSchedule { file: dir.join("ERASED"), last_began_s: 0 };
        match hint_file::read(&schedule.file) {
            Some(began_s) => schedule.last_began_s = began_s,
            None => schedule.record(now_s()),
        }
        schedule
    }

    /// Returns the present time if an erasure is due. A clock that is set back doesn't postpone it for good.
    pub(super) fn due_at_s(&self) -> Option<u64> {
        Some(now_s()).filter(|now_s| now_s.abs_diff(self.last_began_s) >= ERASE_EVERY.as_secs())
    }

    /// Records that the erasure that began at this time is complete.
    pub(super) fn record(&mut self, began_s: u64) {
        self.last_began_s = began_s;
        hint_file::write(&self.file, &began_s);
    }
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
