//! Range scans, on the live store or on a RocksDB snapshot.

use bytes::Bytes;
use onceward_core::rows::Row;
use rocksdb::{DBRawIterator, ReadOptions, Snapshot};

use super::RocksStore;
use crate::{Family, RowVisitor, StorageError, StoreView};

pub(super) struct RocksView<'s> {
    pub store: &'s RocksStore,
    pub snapshot: Snapshot<'s>,
}

impl StoreView for RocksView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self
            .snapshot
            .get_pinned_cf(self.store.family(family), key)
            .map_err(|error| self.store.report_error(error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        let open = |options| self.snapshot.raw_iterator_cf_opt(self.store.family(family), options);
        scan_page(open, from, to, limit, bytes_max).map_err(|error| self.store.report_error(error))
    }

    fn scan_back(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StorageError> {
        let open = |options| self.snapshot.raw_iterator_cf_opt(self.store.family(family), options);
        scan_page_back(open, from, to, limit, bytes_max).map_err(|error| self.store.report_error(error))
    }

    fn visit(&self, family: Family, from: &[u8], to: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let mut options = range_options(from, to);
        // One pass over a whole shard must not evict the cached blocks that requests need.
        options.fill_cache(false);
        let mut iterator = self.snapshot.raw_iterator_cf_opt(self.store.family(family), options);
        iterator.seek(from);
        while let Some((key, value)) = iterator.item() {
            visit(key, value)?;
            iterator.next();
        }
        iterator.status().map_err(|error| match self.store.engine.convert_error(&error) {
            // Corruption here is not fatal: only a copy of the shard has failed, which another replica can make
            // instead.
            damage @ StorageError::Corrupt { .. } if self.store.engine.on_failure.get().is_some() => {
                self.store.engine.record_damage(damage)
            }
            _ => self.store.report_error(error),
        })
    }
}

/// Implements [`Store::scan`] with the iterator that `open` returns.
pub(super) fn scan_page<'d>(
    open: impl FnOnce(ReadOptions) -> DBRawIterator<'d>,
    from: &[u8],
    to: &[u8],
    limit: usize,
    bytes_max: usize,
) -> Result<Vec<Row>, rocksdb::Error> {
    if limit == 0 || from >= to {
        return Ok(Vec::new());
    }
    let mut iterator = open(range_options(from, to));
    iterator.seek(from);
    collect_rows(iterator, DBRawIterator::next, limit, bytes_max)
}

/// Implements [`Store::scan_back`] with the iterator that `open` returns.
pub(super) fn scan_page_back<'d>(
    open: impl FnOnce(ReadOptions) -> DBRawIterator<'d>,
    from: &[u8],
    to: &[u8],
    limit: usize,
    bytes_max: usize,
) -> Result<Vec<Row>, rocksdb::Error> {
    if limit == 0 || from >= to {
        return Ok(Vec::new());
    }
    let mut iterator = open(range_options(from, to));
    iterator.seek_to_last();
    collect_rows(iterator, DBRawIterator::prev, limit, bytes_max)
}

/// Collects rows from the iterator's current position until it reaches `limit` or `bytes_max`.
fn collect_rows<'d>(
    mut iterator: DBRawIterator<'d>,
    step: impl Fn(&mut DBRawIterator<'d>),
    limit: usize,
    bytes_max: usize,
) -> Result<Vec<Row>, rocksdb::Error> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    while let Some((key, value)) = iterator.item() {
        bytes += key.len() + value.len();
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if rows.len() >= limit || bytes >= bytes_max {
            break;
        }
        step(&mut iterator);
    }
    iterator.status()?;
    Ok(rows)
}

fn range_options(from: &[u8], to: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(from);
    options.set_iterate_upper_bound(to);
    options
}
