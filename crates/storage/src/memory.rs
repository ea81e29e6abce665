//! A simulated disk in memory. A crash loses what was not synced, and operations can be made to fail.
//!
//! It guarantees no more than [`Store`] does, so that code which relies on more fails in a test.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use onceward_core::rows::Row;
use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Family, RowVisitor, StorageError, Store, StoreIntegrity, StoreStats, StoreView, WriteOp, WriteSet};

/// The rows of one column family. Views share them, so a write copies them while a view exists.
type Rows = Arc<BTreeMap<Bytes, Bytes>>;

#[derive(Clone, Default)]
struct FamilyRows([Rows; 4]);

/// A simulated disk in memory. Clones are handles to the same disk.
#[derive(Clone, Default)]
pub struct MemoryStore {
    disk: Arc<Mutex<Disk>>,
}

#[derive(Default)]
struct Disk {
    /// The rows that reads see.
    rows: FamilyRows,
    /// The rows that survive any crash.
    durable: FamilyRows,
    /// The sets that were written since the last sync, in order.
    unsynced: Vec<WriteSet>,
    /// How many more writes and syncs will succeed. `None` means that there is no limit.
    operations_left: Option<u64>,
    fail_sync: bool,
    is_damaged: bool,
    is_quarantined: bool,
    writes: u64,
    syncs: u64,
    bytes_written: u64,
}

impl MemoryStore {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the disk as it would be after a power loss now, with only the synced writes. `self` is not changed.
    pub fn crash(&self) -> MemoryStore {
        self.crash_keeping(0)
    }

    /// Works like [`MemoryStore::crash`], but the first `kept` unsynced writes survive too.
    pub fn crash_keeping(&self, kept: usize) -> MemoryStore {
        let disk = self.lock();
        let mut rows = disk.durable.clone();
        disk.unsynced.iter().take(kept).for_each(|set| rows.apply(set));
        let Disk { is_damaged, is_quarantined, .. } = *disk;
        let survivor = Disk { durable: rows.clone(), rows, is_damaged, is_quarantined, ..Disk::default() };
        MemoryStore { disk: Arc::new(Mutex::new(survivor)) }
    }

    /// Works like [`MemoryStore::crash_keeping`], and derives from `seed` how many unsynced writes survive.
    pub fn crash_seeded(&self, seed: u64) -> MemoryStore {
        let choices = self.unsynced_writes() as u64 + 1;
        self.crash_keeping((xxh3_64(&seed.to_be_bytes()) % choices) as usize)
    }

    /// Marks the disk as damaged. All rows can still be read.
    pub fn mark_damaged(&self) {
        self.lock().is_damaged = true;
    }

    /// Returns whether the disk is marked for quarantine, so that the next process should get an empty one.
    pub fn is_quarantined(&self) -> bool {
        self.lock().is_quarantined
    }

    /// Returns the number of writes since the last sync.
    pub fn unsynced_writes(&self) -> usize {
        self.lock().unsynced.len()
    }

    /// Makes the next sync fail.
    pub fn fail_next_sync(&self) {
        self.lock().fail_sync = true;
    }

    /// Lets this many more writes and syncs succeed, and every later one fail.
    pub fn fail_after(&self, operations: u64) {
        self.lock().operations_left = Some(operations);
    }

    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock()
    }
}

impl StoreIntegrity for MemoryStore {
    fn damaged_file(&self) -> Option<String> {
        self.lock().is_damaged.then(|| "a simulated file".to_owned())
    }

    fn start_verification(&self) -> u64 {
        0
    }

    fn has_verified(&self, _round: u64) -> bool {
        !self.lock().is_damaged
    }

    fn check_space_for_copy(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn quarantine(&self) -> Result<(), StorageError> {
        self.lock().is_quarantined = true;
        Ok(())
    }

    fn delete_quarantined(&self) -> Result<(), StorageError> {
        Ok(())
    }
}

impl Store for MemoryStore {
    fn integrity(&self) -> &dyn StoreIntegrity {
        self
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.lock().rows.family(family).get(key).cloned())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        self.lock().rows.scan(family, from, to, limit, bytes_max)
    }

    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        self.lock().rows.scan_back(family, from, to, limit, bytes_max)
    }

    fn write(&self, set: &WriteSet) -> Result<(), StorageError> {
        let mut disk = self.lock();
        disk.count_operation("write")?;
        disk.rows.apply(set);
        disk.unsynced.push(set.clone());
        disk.writes += 1;
        disk.bytes_written += set.bytes() as u64;
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        let mut disk = self.lock();
        disk.count_operation("sync")?;
        if std::mem::take(&mut disk.fail_sync) {
            return Err(injected_error("sync"));
        }
        // The sets are applied again instead of sharing `rows`, because the next write would have to copy shared rows.
        for set in std::mem::take(&mut disk.unsynced) {
            disk.durable.apply(&set);
        }
        disk.syncs += 1;
        Ok(())
    }

    fn view(&self) -> Box<dyn StoreView + '_> {
        Box::new(self.lock().rows.clone())
    }

    fn stats(&self) -> StoreStats {
        let disk = self.lock();
        let mut stats = StoreStats {
            writes: disk.writes,
            syncs: disk.syncs,
            bytes_written: disk.bytes_written,
            ..Default::default()
        };
        for (family, rows) in stats.families.iter_mut().zip(&disk.rows.0) {
            family.rows_estimate = rows.len() as u64;
            family.live_bytes = rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        }
        stats
    }
}

impl StoreView for FamilyRows {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.family(family).get(key).cloned())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        Ok(collect_page(self.range(family, from, to), limit, bytes_max))
    }

    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        Ok(collect_page(self.range(family, from, to).rev(), limit, bytes_max))
    }

    fn visit(&self, family: Family, from: &[u8], to: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StorageError> {
        self.range(family, from, to).try_for_each(|(key, value)| visit(key, value))
    }
}

impl FamilyRows {
    fn family(&self, family: Family) -> &BTreeMap<Bytes, Bytes> {
        &self.0[family.index()]
    }

    fn range(&self, family: Family, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> {
        // `BTreeMap` panics on a range that ends before it starts, but a store must treat such a range as empty.
        let to = to.max(from);
        self.family(family).range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)))
    }

    fn apply(&mut self, set: &WriteSet) {
        for op in set.iter() {
            match op {
                WriteOp::Put { family, key, value } => {
                    self.family_mut(family).insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                }
                WriteOp::Delete { family, key } => {
                    self.family_mut(family).remove(key);
                }
                WriteOp::DeleteRange { family, from, to } => {
                    let doomed: Vec<Bytes> = self.range(family, from, to).map(|(key, _)| key.clone()).collect();
                    let rows = self.family_mut(family);
                    doomed.iter().for_each(|key| drop(rows.remove(key)));
                }
            }
        }
    }

    fn family_mut(&mut self, family: Family) -> &mut BTreeMap<Bytes, Bytes> {
        Arc::make_mut(&mut self.0[family.index()])
    }
}

impl Disk {
    fn count_operation(&mut self, operation: &str) -> Result<(), StorageError> {
        match &mut self.operations_left {
            None => Ok(()),
            Some(0) => Err(injected_error(operation)),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }
}

fn collect_page<'r>(within: impl Iterator<Item = (&'r Bytes, &'r Bytes)>, limit: usize, bytes_max: usize) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for (key, value) in within {
        if rows.len() >= limit || (bytes >= bytes_max && !rows.is_empty()) {
            break;
        }
        bytes += key.len() + value.len();
        rows.push((key.clone(), value.clone()));
    }
    rows
}

fn injected_error(operation: &str) -> StorageError {
    StorageError::Failed { place: "the simulated disk".to_owned(), detail: format!("{operation} was told to fail") }
}
