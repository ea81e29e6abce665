//! Keeps snapshots and old log entries from using the disk space that has to stay free.

use std::sync::Arc;

use crate::{StorageError, Store};

/// Checks whether a store's disk has enough free space for data that can be postponed or dropped.
#[derive(Clone)]
pub struct DiskSpace {
    store: Arc<dyn Store>,
    min_free_bytes: u64,
}

impl DiskSpace {
    /// `min_free_bytes` is the watermark: with less than that free, the node refuses requests that make its data grow.
    pub fn new(store: Arc<dyn Store>, min_free_bytes: u64) -> DiskSpace {
        DiskSpace { store, min_free_bytes }
    }

    /// Checks that the disk has space for `bytes` of data that could be postponed. It fails unless twice the watermark
    /// would remain free.
    pub fn check_fits(&self, bytes: u64) -> Result<(), StorageError> {
        let free_bytes = self.store.free_bytes()?;
        let wanted_bytes = self.min_free_bytes.saturating_mul(2).saturating_add(bytes);
        if free_bytes >= wanted_bytes {
            return Ok(());
        }
        Err(StorageError::NoSpace { place: self.store.location(), free_bytes, wanted_bytes })
    }

    /// Returns whether the free space is below the watermark. The node then refuses requests that make its data grow,
    /// and drops data that it can do without.
    pub fn is_low(&self) -> bool {
        self.store.free_bytes().is_ok_and(|free_bytes| free_bytes < self.min_free_bytes)
    }
}
