//! The two stores on which the tests check every guarantee: the simulated disk and RocksDB.

use std::sync::Arc;

use onceward_storage::{MemoryStore, RocksStore, Store, StoreOptions};
use tempfile::TempDir;

/// A store under test, with the temporary directory that it needs.
pub struct Disk {
    pub name: &'static str,
    pub store: Arc<dyn Store>,
    _dir: Option<TempDir>,
}

/// Returns a new simulated disk and a new RocksDB store.
pub fn each() -> [Disk; 2] {
    let dir = tempfile::tempdir().unwrap();
    let rocks = RocksStore::open(&dir.path().join("db"), &StoreOptions::default()).unwrap();
    [
        Disk { name: "memory", store: Arc::new(MemoryStore::new()), _dir: None },
        Disk { name: "rocksdb", store: Arc::new(rocks), _dir: Some(dir) },
    ]
}
