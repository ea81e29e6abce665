//! An overlay holds changed rows in memory, in key order.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use onceward_core::rows::Table;

use super::scan::KeySpan;

/// The new value of each changed row by key, or `None` if the row was deleted.
type Rows = BTreeMap<Bytes, Option<Bytes>>;

#[derive(Default)]
pub(super) struct Overlay {
    state: Rows,
    expiry: Rows,
    bytes: usize,
}

impl Overlay {
    /// Looks up a row. Returns `None` if the overlay hasn't changed it, `Some(None)` if it is deleted, and otherwise
    /// its value.
    pub(super) fn get(&self, table: Table, key: &[u8]) -> Option<Option<&Bytes>> {
        self.rows(table).get(key).map(Option::as_ref)
    }

    pub(super) fn set(&mut self, table: Table, key: Bytes, value: Option<Bytes>) {
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let (key_bytes, value_bytes) = (key.len(), size(&value));
        match self.rows_mut(table).insert(key, value) {
            Some(replaced) => self.bytes = self.bytes - size(&replaced) + value_bytes,
            None => self.bytes += key_bytes + value_bytes,
        }
    }

    /// Merges in the rows of a newer overlay, which replace the rows with the same keys.
    pub(super) fn merge_newer(&mut self, newer: Overlay) {
        let Overlay { state, expiry, .. } = newer;
        state.into_iter().for_each(|(key, value)| self.set(Table::State, key, value));
        expiry.into_iter().for_each(|(key, value)| self.set(Table::Expiry, key, value));
    }

    /// Merges in those rows of an older overlay that this one doesn't replace.
    pub(super) fn merge_older(&mut self, older: &Overlay) {
        for (table, rows) in [(Table::State, &older.state), (Table::Expiry, &older.expiry)] {
            for (key, value) in rows {
                if self.get(table, key).is_none() {
                    self.set(table, key.clone(), value.clone());
                }
            }
        }
    }

    /// Iterates over a table's changed rows in `span`, which must not be empty.
    pub(super) fn range<'o>(
        &'o self,
        table: Table,
        span: KeySpan<'_>,
    ) -> impl DoubleEndedIterator<Item = (&'o Bytes, Option<&'o Bytes>)> + use<'o> {
        let to = span.to.map_or(Bound::Unbounded, Bound::Excluded);
        self.rows(table).range::<[u8], _>((Bound::Included(span.from), to)).map(|(key, value)| (key, value.as_ref()))
    }

    pub(super) fn rows_changed(&self) -> usize {
        self.state.len() + self.expiry.len()
    }

    /// Returns the bytes of all keys and values, without the overhead of the maps.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn rows(&self, table: Table) -> &Rows {
        match table {
            Table::State => &self.state,
            Table::Expiry => &self.expiry,
        }
    }

    fn rows_mut(&mut self, table: Table) -> &mut Rows {
        match table {
            Table::State => &mut self.state,
            Table::Expiry => &mut self.expiry,
        }
    }
}
