//! Counts the bytes that were deleted from each column family since its last full compaction. The file `DELETED` keeps
//! the counts across restarts.

use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};

use super::hint_file;
use crate::{Family, limits::RECLAIM_BYTES_MIN};

type ByFamily = [u64; Family::ALL.len()];

/// The count that is assumed if the saved one is missing. It is larger than any store, so it forces a compaction.
const UNKNOWN: u64 = 1 << 60;

pub(super) struct DeletedBytes {
    file: PathBuf,
    bytes: Mutex<ByFamily>,
}

impl DeletedBytes {
    pub(super) fn load(dir: &Path, is_new_store: bool) -> DeletedBytes {
        let file = dir.join("DELETED");
        if is_new_store {
            hint_file::write(&file, &ByFamily::default());
        }
        DeletedBytes { bytes: Mutex::new(hint_file::read(&file).unwrap_or([UNKNOWN; _])), file }
    }

    pub(super) fn get(&self, family: Family) -> u64 {
        self.lock()[family.index()]
    }

    pub(super) fn add(&self, more: ByFamily) {
        if more == ByFamily::default() {
            return;
        }
        let mut bytes = self.lock();
        let roughly = |bytes: ByFamily| bytes.map(|bytes| bytes / RECLAIM_BYTES_MIN);
        let before = roughly(*bytes);
        bytes.iter_mut().zip(more).for_each(|(bytes, more)| *bytes = bytes.saturating_add(more));
        if roughly(*bytes) != before {
            hint_file::write(&self.file, &*bytes);
        }
    }

    /// Subtracts `freed`, the count that [`DeletedBytes::get`] returned before a compaction.
    pub(super) fn subtract(&self, family: Family, freed: u64) {
        let mut bytes = self.lock();
        bytes[family.index()] -= freed;
        hint_file::write(&self.file, &*bytes);
    }

    fn lock(&self) -> MutexGuard<'_, ByFamily> {
        self.bytes.lock()
    }
}
