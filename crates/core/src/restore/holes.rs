//! What a data shard can keep if some of its rows are lost.
//!
//! The rows of limits and webhooks refer to each other, and a command that misses one ends every replica. So they are
//! kept whole or not at all. An idempotency key needs only its own rows, and those can be mended.

use bytes::Bytes;

use crate::{
    codec::keys::{self, Kind},
    idempotency::RecordTx,
    machine,
    rows::{ReadRows, Rows, RowsError, Table},
};

/// Responses may have 256 KiB each.
const PIECE_ROWS: usize = 64;

/// Returns whether all other rows can stay if those of `from..to` are lost.
pub fn spares_other_rows(table: Table, from: &[u8], to: &[u8]) -> bool {
    table == Table::State && is_of_keys(from) && is_of_keys(to)
}

/// Returns whether a row stays if only the idempotency keys do. [`mend_keys`] gives those their due times.
pub fn stays_with_keys(table: Table, key: &Bytes) -> bool {
    table == Table::State
        && (is_of_keys(key) || matches!(Kind::of(key), Some(Kind::Clock | Kind::Format | Kind::Restored)))
}

/// Returns whether a row from another time may join these rows. A response without its record may be of a deleted key.
pub fn fits_from_other_time(rows: &dyn ReadRows, table: Table, key: &Bytes) -> Result<bool, RowsError> {
    Ok(stays_with_keys(table, key) && (Kind::of(key) != Some(Kind::Response) || rows.get(table, &key[1..])?.is_some()))
}

fn is_of_keys(row: &[u8]) -> bool {
    matches!(Kind::of(row), Some(Kind::Record | Kind::Tokens | Kind::Indeterminate | Kind::Response))
}

/// Mends the next idempotency keys that have lost a row. Returns the row to go on after, or `None` at the end.
pub fn mend_keys(rows: &mut dyn Rows, after: Option<&[u8]>, wall_ms: u64) -> Result<Option<Bytes>, RowsError> {
    let (now, kind) = (machine::clock(rows)?, after.and_then(Kind::of).unwrap_or(Kind::Record));
    let found = rows.scan(Table::State, &kind.prefix(), after, PIECE_ROWS)?;
    for (key, _) in &found {
        let record = if kind == Kind::Record { key.clone() } else { key.slice(1..) };
        RecordTx::new(rows, now, &mut Vec::new()).mend(&record, wall_ms)?;
    }
    Ok(found.last().map(|(key, _)| key.clone()).or_else(|| (kind == Kind::Record).then(|| keys::response(&[]))))
}
