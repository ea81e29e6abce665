//! Reads a state by laying the changed rows in memory over the stored rows. A scan merges the two page by page, in
//! either direction.
//!
//! A scan takes a span of row keys and an order, and returns the rows as if all changes had been flushed. A page never
//! reaches beyond the shard, the table or the generation.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::iter::{Rev, empty};

use bytes::Bytes;
use itertools::{Either, EitherOrBoth, Itertools};
use onceward_core::cluster::ShardId;
use onceward_core::rows::{Row, RowsError, Table};

use super::overlay::Overlay;
use crate::keys::{self, StatePrefix};
use crate::limits::{SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::{Family, StorageError, Store, StoreView};

/// A range of row keys that includes `from` and excludes `to`. If `to` is `None`, it extends to the end of the table.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeySpan<'k> {
    pub(super) from: &'k [u8],
    pub(super) to: Option<&'k [u8]>,
}

impl KeySpan<'_> {
    pub(super) const ALL: KeySpan<'static> = KeySpan { from: &[], to: None };

    fn is_empty(self) -> bool {
        self.to.is_some_and(|to| to <= self.from)
    }
}

/// The direction of a scan.
#[derive(Debug, Clone, Copy)]
pub(super) enum ScanOrder {
    Ascending,
    Descending,
}

impl ScanOrder {
    /// Returns `Less` if a scan in this direction reaches `left` before `right`.
    fn compare(self, left: &[u8], right: &[u8]) -> Ordering {
        match self {
            ScanOrder::Ascending => left.cmp(right),
            ScanOrder::Descending => right.cmp(left),
        }
    }

    fn orient<I: DoubleEndedIterator>(self, ascending: I) -> Either<I, Rev<I>> {
        match self {
            ScanOrder::Ascending => Either::Left(ascending),
            ScanOrder::Descending => Either::Right(ascending.rev()),
        }
    }
}

/// The source of stored rows: the live store, or a view of an earlier instant.
#[derive(Clone, Copy)]
pub(super) enum RowSource<'s> {
    Live(&'s dyn Store),
    View(&'s dyn StoreView),
}

impl RowSource<'_> {
    fn get(self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self {
            RowSource::Live(store) => store.get(family, key),
            RowSource::View(view) => view.get(family, key),
        }
    }

    fn scan(
        self,
        order: ScanOrder,
        family: Family,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<Row>, StorageError> {
        match (self, order) {
            (RowSource::Live(store), ScanOrder::Ascending) => store.scan(family, from, to, limit, SCAN_PAGE_BYTES),
            (RowSource::Live(store), ScanOrder::Descending) => {
                store.scan_back(family, from, to, limit, SCAN_PAGE_BYTES)
            }
            (RowSource::View(view), ScanOrder::Ascending) => view.scan(family, from, to, limit, SCAN_PAGE_BYTES),
            (RowSource::View(view), ScanOrder::Descending) => view.scan_back(family, from, to, limit, SCAN_PAGE_BYTES),
        }
    }
}

/// A reader of the stored rows of one generation of a shard's state.
#[derive(Clone, Copy)]
pub(super) struct StoredRows<'s> {
    pub(super) shard: ShardId,
    pub(super) generation: u32,
    pub(super) source: RowSource<'s>,
}

/// The scans lay changed rows over the stored ones. Their `changed` argument must yield the newest overlay first.
impl StoredRows<'_> {
    pub(super) fn get(self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
        self.source.get(Family::of(table), &self.storage_key(key)).map_err(|error| rows_error(table, &error))
    }

    /// Implements [`onceward_core::rows::ReadRows::scan`]. `expiry_floor` is a lower bound on the keys of the Expiry
    /// table, or `None` if that table is empty.
    pub(super) fn scan<'c>(
        self,
        changed: impl Iterator<Item = &'c Overlay>,
        expiry_floor: Option<&[u8]>,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowsError> {
        let to = keys::prefix_end(prefix);
        let from = match (after, expiry_floor) {
            (Some(after), _) if after >= prefix => Cow::Owned(key_successor(after)),
            (_, Some(floor)) if starts_at_first_expiry_row(table, prefix) => Cow::Borrowed(floor),
            (_, None) if starts_at_first_expiry_row(table, prefix) => return Ok(Vec::new()),
            _ => Cow::Borrowed(prefix),
        };
        let span = KeySpan { from: &from, to: to.as_deref() };
        self.scan_merged(changed, table, span, ScanOrder::Ascending, limit).map_err(|error| rows_error(table, &error))
    }

    /// Implements [`onceward_core::rows::ReadRows::scan_back`].
    pub(super) fn scan_back<'c>(
        self,
        changed: impl Iterator<Item = &'c Overlay>,
        table: Table,
        prefix: &[u8],
        before: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowsError> {
        let end = keys::prefix_end(prefix);
        // The span ends at the prefix's end or at `before`, whichever is less. With neither, it extends to the end of
        // the table.
        let to = [end.as_deref(), before].into_iter().flatten().min();
        let span = KeySpan { from: prefix, to };
        self.scan_merged(changed, table, span, ScanOrder::Descending, limit).map_err(|error| rows_error(table, &error))
    }

    /// Returns at most `limit` rows of a span, merged from the changed rows and the stored ones.
    fn scan_merged<'c>(
        self,
        changed: impl Iterator<Item = &'c Overlay>,
        table: Table,
        span: KeySpan<'_>,
        order: ScanOrder,
        limit: usize,
    ) -> Result<Vec<Row>, StorageError> {
        let mut rows = Vec::new();
        if limit == 0 || span.is_empty() {
            return Ok(rows);
        }
        let mut from = self.storage_key(span.from);
        let mut to = match span.to {
            Some(to) => self.storage_key(to),
            None => keys::state_generation(self.shard, self.generation).to.to_vec(),
        };
        let mut changed = merge_overlays(changed, table, span, order).peekable();
        loop {
            let wanted = (limit - rows.len()).min(SCAN_PAGE_ROWS);
            let page = self.source.scan(order, Family::of(table), &from, &to, wanted)?;
            let exhausted = page.len() < wanted && bytes_of(&page) < SCAN_PAGE_BYTES;
            if let Some((last, _)) = page.last() {
                match order {
                    ScanOrder::Ascending => from = key_successor(last),
                    ScanOrder::Descending => to = last.to_vec(),
                }
            }
            for (key, value) in page {
                let key = key.slice(size_of::<StatePrefix>()..);
                let sooner = |changed: &[u8]| order.compare(changed, &key).is_lt();
                while let Some((changed_key, changed_value)) = changed.next_if(|(changed, _)| sooner(changed)) {
                    rows.extend(changed_value.map(|value| (changed_key.clone(), value.clone())));
                    if rows.len() == limit {
                        return Ok(rows);
                    }
                }
                match changed.next_if(|(changed, _)| **changed == key) {
                    Some((_, changed_value)) => rows.extend(changed_value.map(|value| (key, value.clone()))),
                    None => rows.push((key, value)),
                }
                if rows.len() == limit {
                    return Ok(rows);
                }
            }
            if exhausted {
                break;
            }
        }
        let rest = changed.filter_map(|(key, value)| Some((key.clone(), value?.clone())));
        rows.extend(rest.take(limit - rows.len()));
        Ok(rows)
    }

    fn storage_key(self, row_key: &[u8]) -> Vec<u8> {
        let prefix = keys::state_prefix(self.shard, self.generation);
        let mut key = Vec::with_capacity(prefix.len() + row_key.len());
        key.extend_from_slice(&prefix);
        key.extend_from_slice(row_key);
        key
    }
}

/// Returns whether a scan of this table and prefix starts at the first row of the Expiry table, provided that it has no
/// `after`.
pub(super) fn starts_at_first_expiry_row(table: Table, prefix: &[u8]) -> bool {
    table == Table::Expiry && prefix.is_empty()
}

type ChangedRowsIter<'c> = Box<dyn Iterator<Item = (&'c Bytes, Option<&'c Bytes>)> + 'c>;

/// Yields each changed row in `span` once, from the newest overlay that has it. The span must not be empty.
pub(super) fn merge_overlays<'c>(
    changed: impl Iterator<Item = &'c Overlay>,
    table: Table,
    span: KeySpan<'_>,
    order: ScanOrder,
) -> ChangedRowsIter<'c> {
    changed.fold(Box::new(empty()), |newer, older| {
        let older = order.orient(older.range(table, span));
        let compare = move |newer: &(&Bytes, _), older: &(&Bytes, _)| order.compare(newer.0, older.0);
        Box::new(newer.merge_join_by(older, compare).map(|rows| match rows {
            EitherOrBoth::Left(newer) | EitherOrBoth::Both(newer, _) => newer,
            EitherOrBoth::Right(older) => older,
        }))
    })
}

/// Returns the least key that is greater than `key`.
fn key_successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn bytes_of(rows: &[Row]) -> usize {
    rows.iter().map(|(key, value)| key.len() + value.len()).sum()
}

fn rows_error(table: Table, error: &StorageError) -> RowsError {
    RowsError::Storage { table, detail: error.to_string() }
}
