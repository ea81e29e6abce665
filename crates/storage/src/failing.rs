//! Fault injection for tests: wraps a store so that its disk can be made slow, failing or full. The faults can be
//! changed while the store is in use.

use std::{sync::Arc, thread, time::Duration};

use bytes::Bytes;
use onceward_core::format::Format;
use onceward_core::rows::Row;
use parking_lot::Mutex;

use crate::{Family, StorageError, Store, StoreIntegrity, StoreStats, StoreView, WriteSet};

/// The faults to inject into a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// Every sync is delayed by this long.
    pub sync_delay: Duration,
    pub sync_fails: bool,
    /// The free space to report instead of the disk's real free space.
    pub free_bytes: Option<u64>,
}

/// A store that forwards calls to another store and injects [`DiskFaults`].
pub struct FailingStore {
    store: Arc<dyn Store>,
    faults: Arc<Mutex<DiskFaults>>,
}

impl FailingStore {
    pub fn new(store: Arc<dyn Store>, faults: Arc<Mutex<DiskFaults>>) -> FailingStore {
        FailingStore { store, faults }
    }

    fn faults(&self) -> DiskFaults {
        *self.faults.lock()
    }
}

impl Store for FailingStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get(family, key)
    }

    fn get_cached(&self, family: Family, key: &[u8]) -> Option<Option<Bytes>> {
        self.store.get_cached(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        self.store.scan(family, from, to, limit, bytes_max)
    }

    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        self.store.scan_back(family, from, to, limit, bytes_max)
    }

    fn write(&self, set: &WriteSet) -> Result<(), StorageError> {
        self.store.write(set)
    }

    fn sync(&self) -> Result<(), StorageError> {
        let DiskFaults { sync_delay, sync_fails, .. } = self.faults();
        thread::sleep(sync_delay);
        if sync_fails {
            let detail = "a sync was told to fail".to_owned();
            return Err(StorageError::Failed { place: "the disk".to_owned(), detail });
        }
        self.store.sync()
    }

    fn view(&self) -> Box<dyn StoreView + '_> {
        self.store.view()
    }

    fn format(&self) -> Format {
        self.store.format()
    }

    fn upgrade_format(&self, to: Format) -> Result<(), StorageError> {
        self.store.upgrade_format(to)
    }

    fn location(&self) -> String {
        self.store.location()
    }

    fn size_of(&self, family: Family, from: &[u8], to: &[u8]) -> u64 {
        self.store.size_of(family, from, to)
    }

    fn record_loss(&self, detail: &str) -> Result<(), StorageError> {
        self.store.record_loss(detail)
    }

    fn integrity(&self) -> &dyn StoreIntegrity {
        self.store.integrity()
    }

    fn read_ahead(&self, family: Family, keys: &[Vec<u8>]) {
        self.store.read_ahead(family, keys);
    }

    fn ensure_reserve(&self) -> Result<(), StorageError> {
        self.store.ensure_reserve()
    }

    fn free_bytes(&self) -> Result<u64, StorageError> {
        self.faults().free_bytes.map_or_else(|| self.store.free_bytes(), Ok)
    }

    fn stats(&self) -> StoreStats {
        self.store.stats()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryStore;

    #[test]
    fn injected_sync_failure_loses_writes_and_injected_free_space_is_reported() {
        let (disk, faults) = (MemoryStore::new(), Arc::<Mutex<DiskFaults>>::default());
        let store = FailingStore::new(Arc::new(disk.clone()), faults.clone());
        let mut set = WriteSet::new();
        set.put(Family::State, b"row", b"value");
        store.write(&set).unwrap();
        faults.lock().sync_fails = true;
        assert!(store.sync().is_err());
        assert_eq!(disk.crash().get(Family::State, b"row"), Ok(None));
        *faults.lock() = DiskFaults { free_bytes: Some(7), ..DiskFaults::default() };
        assert_eq!((store.sync(), store.free_bytes()), (Ok(()), Ok(7)));
        assert_eq!(disk.crash().get(Family::State, b"row").unwrap().as_deref(), Some(&b"value"[..]));
    }
}
