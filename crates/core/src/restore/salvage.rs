//! Salvage: which rows a data shard can keep if some of its rows are lost, and how to repair them.
//!
//! The rows of rate limits and webhooks refer to each other, and a command that finds one missing crashes every
//! replica. So they are kept completely or not at all. An idempotency key depends only on its own rows, and those can
//! be repaired.

use bytes::Bytes;

use crate::{
    codec::keys::{self, Kind},
    idempotency::RecordTx,
    rows::{ReadRows, Rows, RowsError, Table, read_clock},
};

/// The number of rows that one batch repairs. It is small because a stored response may have 256 KiB.
const BATCH_ROWS: usize = 64;
/// The row kinds that need repair: those of idempotency keys, and those whose expiry triggers work. Any other row that
/// has lost its entry in the expiry table is merely never removed.
const KINDS_TO_REPAIR: [Kind; 6] =
    [Kind::Record, Kind::Response, Kind::Leases, Kind::Hold, Kind::Outcome, Kind::Closer];

/// Returns whether all other rows can be kept if the rows in `from..to` are lost.
pub fn can_keep_rest_after_losing_range(table: Table, from: &[u8], to: &[u8]) -> bool {
    table == Table::Expiry || is_idempotency_row(from) && is_idempotency_row(to)
}

/// Returns whether a row is kept when only the idempotency keys are salvaged. [`repair_batch`] recreates their entries
/// in the expiry table.
pub fn is_kept_with_idempotency_keys(table: Table, key: &Bytes) -> bool {
    table == Table::State
        && (is_idempotency_row(key)
            || matches!(Kind::from_key(key), Some(Kind::Clock | Kind::Format | Kind::RestoreRecord)))
}

/// Returns whether a row of `source`, an older or newer copy of the shard, may replace a row that is missing from
/// `rows`.
pub fn can_fill_from_other_copy(
    rows: &dyn ReadRows,
    source: &dyn ReadRows,
    table: Table,
    key: &Bytes,
) -> Result<bool, RowsError> {
    if !is_kept_with_idempotency_keys(table, key) || rows.get(table, key)?.is_some() {
        return Ok(false);
    }
    // An idempotency key may have been reused, so its other row (the record or the response) must be the same in both
    // copies.
    let agrees_on = |other: &[u8]| {
        rows.get(table, other).map(|own| own.map(|own| source.get(table, other).ok().flatten() == Some(own)))
    };
    Ok(match Kind::from_key(key) {
        Some(Kind::Record) => {
            RecordTx::has_unexpired_record(source, key, read_clock(rows)?)?
                && agrees_on(&keys::response(key))?.unwrap_or(true)
        }
        Some(Kind::Response) => agrees_on(&key[1..])?.unwrap_or(false),
        _ => true,
    })
}

fn is_idempotency_row(row: &[u8]) -> bool {
    matches!(Kind::from_key(row), Some(Kind::Record | Kind::Tokens | Kind::Indeterminate | Kind::Response))
}

/// Repairs the next batch of rows that may have lost their companion row or their expiry entry. Returns the key after
/// which to continue, or `None` when done.
pub fn repair_batch(rows: &mut dyn Rows, after: Option<&[u8]>, wall_ms: u64) -> Result<Option<Bytes>, RowsError> {
    let (now, kind) = (read_clock(rows)?, after.and_then(Kind::from_key).unwrap_or(KINDS_TO_REPAIR[0]));
    for next in KINDS_TO_REPAIR.into_iter().skip_while(|next| *next != kind) {
        let found = rows.scan(Table::State, &next.prefix(), after.filter(|_| next == kind), BATCH_ROWS)?;
        for (key, _) in &found {
            match next {
                Kind::Record => RecordTx::offline(rows, now, |tx| tx.repair_damaged_record(key, wall_ms))?,
                Kind::Response => {
                    RecordTx::offline(rows, now, |tx| tx.repair_damaged_record(&key.slice(1..), wall_ms))?
                }
                _ => rows.put(Table::Expiry, keys::expiry_entry(now.plus_us(1), key), Bytes::new()),
            }
        }
        if let Some((last, _)) = found.last() {
            return Ok(Some(last.clone()));
        }
    }
    Ok(None)
}
