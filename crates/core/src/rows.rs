//! The storage that `apply` works on: a shard's ordered rows in two tables.

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::{
    codec::{self, keys},
    time::ShardTime,
};

/// The tables of a shard's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// Rows by key, see [`crate::codec::keys`].
    State,
    /// An index of rows by expiry time, which [`crate::command::Command::Expire`] scans.
    Expiry,
}

/// A row could not be read or decoded. This is fatal to the process; it is never skipped or retried.
#[derive(Debug, thiserror::Error)]
pub enum RowsError {
    #[error("reading {table:?}: {detail}")]
    Storage { table: Table, detail: String },
    #[error("corrupt row in {table:?} at key {key:02x?}: {detail}")]
    Corrupt { table: Table, key: Vec<u8>, detail: String },
}

/// A key and its value.
pub type Row = (Bytes, Bytes);

/// Read access to a shard's rows. Storage adds the shard's prefix to the keys.
pub trait ReadRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, RowsError>;

    /// Returns at most `limit` rows whose key starts with `prefix` and is greater than `after`, in key order.
    fn scan(&self, table: Table, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, RowsError>;

    /// Returns at most `limit` rows whose key starts with `prefix` and is less than `before`, in descending key order.
    fn scan_back(
        &self,
        table: Table,
        prefix: &[u8],
        before: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowsError>;
}

/// Write access to a shard's rows. Later reads see the changes at once.
pub trait Rows: ReadRows {
    fn put(&mut self, table: Table, key: Bytes, value: Bytes);
    fn delete(&mut self, table: Table, key: Bytes);

    /// Hints that these rows of [`Table::State`] are about to be read, so that a disk can fetch them in parallel.
    fn read_ahead(&self, _keys: &[Bytes]) {}
}

/// Reads and decodes the row at `key` of [`Table::State`].
pub(crate) fn read<T: DeserializeOwned>(rows: &(impl ReadRows + ?Sized), key: &[u8]) -> Result<Option<T>, RowsError> {
    rows.get(Table::State, key)?.map(|bytes| decode(key, &bytes)).transpose()
}

/// Decodes a row of [`Table::State`], and reports a failure as corruption.
pub(crate) fn decode<T: DeserializeOwned>(key: &[u8], bytes: &[u8]) -> Result<T, RowsError> {
    codec::decode(bytes).map_err(|error| corruption_error(Table::State, key, &error.to_string()))
}

pub(crate) fn corruption_error(table: Table, key: &[u8], detail: &str) -> RowsError {
    RowsError::Corrupt { table, key: key.to_vec(), detail: detail.to_owned() }
}

/// Returns the stored shard clock: the latest timestamp of any applied entry.
pub(crate) fn read_clock(rows: &(impl ReadRows + ?Sized)) -> Result<ShardTime, RowsError> {
    Ok(read(rows, &keys::CLOCK)?.unwrap_or_default())
}
