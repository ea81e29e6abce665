//! What a data shard can keep if some of its rows are lost.
//!
//! The rows of limits and webhooks refer to each other, and a command that misses one ends every replica. So they are
//! kept whole or not at all. An idempotency key needs only its own rows, and those can be mended.

use bytes::Bytes;

use crate::{
    codec::keys::{self, Kind},
    idempotency::RecordTx,
    rows::{ReadRows, Rows, RowsError, Table, read_clock},
};

/// Responses may have 256 KiB each.
const PIECE_ROWS: usize = 64;
/// The rows of keys, and those whose due time starts work. Any other row that has lost its due time only stays.
const MENDED: [Kind; 6] = [Kind::Record, Kind::Response, Kind::Leases, Kind::Hold, Kind::Outcome, Kind::Closer];

/// Returns whether all other rows can stay if those of `from..to` are lost.
pub fn spares_other_rows(table: Table, from: &[u8], to: &[u8]) -> bool {
    table == Table::Expiry || is_of_keys(from) && is_of_keys(to)
}

/// Returns whether a row stays if only the idempotency keys do. [`mend`] gives those their due times.
pub fn stays_with_keys(table: Table, key: &Bytes) -> bool {
    table == Table::State
        && (is_of_keys(key) || matches!(Kind::of(key), Some(Kind::Clock | Kind::Format | Kind::Restored)))
}

/// Returns whether a row of `source`, which is of another time, may fill a hole in `rows`.
pub fn fits_from_other_time(
    rows: &dyn ReadRows,
    source: &dyn ReadRows,
    table: Table,
    key: &Bytes,
) -> Result<bool, RowsError> {
    if !stays_with_keys(table, key) || rows.get(table, key)?.is_some() {
        return Ok(false);
    }
    // A key may have been used twice, so its other row must be the same in both.
    let agrees_on = |other: &[u8]| {
        rows.get(table, other).map(|own| own.map(|own| source.get(table, other).ok().flatten() == Some(own)))
    };
    Ok(match Kind::of(key) {
        Some(Kind::Record) => {
            RecordTx::is_alive(source, key, read_clock(rows)?)? && agrees_on(&keys::response(key))?.unwrap_or(true)
        }
        Some(Kind::Response) => agrees_on(&key[1..])?.unwrap_or(false),
        _ => true,
    })
}

fn is_of_keys(row: &[u8]) -> bool {
    matches!(Kind::of(row), Some(Kind::Record | Kind::Tokens | Kind::Indeterminate | Kind::Response))
}

/// Mends the next rows that may have lost a partner or their due time. Returns the row to go on after, if any.
pub fn mend(rows: &mut dyn Rows, after: Option<&[u8]>, wall_ms: u64) -> Result<Option<Bytes>, RowsError> {
    let (now, kind) = (read_clock(rows)?, after.and_then(Kind::of).unwrap_or(MENDED[0]));
    for next in MENDED.into_iter().skip_while(|next| *next != kind) {
        let found = rows.scan(Table::State, &next.prefix(), after.filter(|_| next == kind), PIECE_ROWS)?;
        for (key, _) in &found {
            match next {
                Kind::Record => RecordTx::new(rows, now, &mut Vec::new()).mend(key, wall_ms)?,
                Kind::Response => RecordTx::new(rows, now, &mut Vec::new()).mend(&key.slice(1..), wall_ms)?,
                _ => rows.put(Table::Expiry, keys::due(now.plus_us(1), key), Bytes::new()),
            }
        }
        if let Some((last, _)) = found.last() {
            return Ok(Some(last.clone()));
        }
    }
    Ok(None)
}
