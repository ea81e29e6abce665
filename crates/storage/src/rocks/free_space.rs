//! Tracks whether the disk is low on space, for the reclaimer. The node's own readings go through here too, so this
//! knows when the node refuses writes.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{StorageError, limits::RESUME_WRITES_FIFTHS, reserve::free_bytes};

pub(super) struct FreeSpace {
    dir: PathBuf,
    pub watermark_bytes: u64,
    is_low: AtomicBool,
}

impl FreeSpace {
    pub(super) fn new(dir: &Path, watermark_bytes: u64) -> FreeSpace {
        FreeSpace { dir: dir.to_owned(), watermark_bytes, is_low: AtomicBool::new(false) }
    }

    /// Returns the free space, and updates whether it counts as low.
    pub(super) fn bytes(&self) -> Result<u64, StorageError> {
        free_bytes(&self.dir).inspect(|bytes| _ = self.update(*bytes))
    }

    /// Returns true from the moment that the free space falls below the watermark until it is a fifth above it. If it
    /// turned true any earlier, the copies made by work that frees little would push the disk below the watermark.
    pub(super) fn is_low(&self) -> bool {
        free_bytes(&self.dir).is_ok_and(|bytes| self.update(bytes))
    }

    fn update(&self, free_bytes: u64) -> bool {
        if free_bytes < self.watermark_bytes {
            self.is_low.store(true, Ordering::Relaxed);
        } else if free_bytes >= (self.watermark_bytes / 5).saturating_mul(RESUME_WRITES_FIFTHS) {
            self.is_low.store(false, Ordering::Relaxed);
        }
        self.is_low.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_low_from_below_the_watermark_until_a_fifth_above_it() {
        let space = FreeSpace::new(Path::new("."), 100);
        assert_eq!([110, 99, 119, 120, 100].map(|bytes| space.update(bytes)), [false, true, true, false, false]);
    }
}
