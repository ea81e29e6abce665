//! Reads single records. The time is the clock in the rows.

use bytes::Bytes;

use super::{
    Account, Key, Response, StoredResponse,
    record::{Completion, Phase, Record, RecordView, Replay},
};
use crate::{
    codec::keys,
    rows::{ReadRows, RowsError, Table, corrupt, read, read_clock},
    time::ShardTime,
};

/// A record and the key of its row.
fn find(rows: &dyn ReadRows, account: &Account, key: &Key) -> Result<Option<(Bytes, Record)>, RowsError> {
    let row = keys::record(account.as_str(), key.as_str());
    Ok(read(rows, &row)?.map(|record| (row, record)))
}

/// The response of a completed record.
fn response(rows: &dyn ReadRows, record: &[u8]) -> Result<Response, RowsError> {
    let row = keys::response(record);
    let stored: StoredResponse =
        read(rows, &row)?.ok_or_else(|| corrupt(Table::State, &row, "a completed record has no response"))?;
    stored.into_plain().map_err(|error| corrupt(Table::State, &row, &error.to_string()))
}

pub(crate) fn read_record(rows: &dyn ReadRows, account: &Account, key: &Key) -> Result<Option<RecordView>, RowsError> {
    let now = read_clock(rows)?;
    let Some((row, record)) = find(rows, account, key)? else { return Ok(None) };
    let Some(mut view) = record.view(now) else { return Ok(None) };
    if record.completion().is_some() {
        view.response = Some(response(rows, &row)?);
    }
    Ok(Some(view))
}

/// The stored response, if the record is completed and has this fingerprint. A log entry decides all other cases.
pub(crate) fn replay(
    rows: &dyn ReadRows,
    account: &Account,
    key: &Key,
    fingerprint: &str,
) -> Result<Option<Replay>, RowsError> {
    let now = read_clock(rows)?;
    let Some((row, record)) = find(rows, account, key)? else { return Ok(None) };
    match completion(&record, now) {
        Some(completion) if record.is_for(fingerprint) => {
            let completed_wall_ms = completion.completed_wall_ms;
            Ok(Some(Replay { response: response(rows, &row)?, completed_wall_ms }))
        }
        _ => Ok(None),
    }
}

/// The size of the response, if the record is completed in these rows. They may lag behind the leader's, so this is
/// only a hint that a read will do, and how large its answer will be.
pub fn completed_bytes(rows: &dyn ReadRows, account: &Account, key: &Key) -> Result<Option<u32>, RowsError> {
    let Some((_, record)) = find(rows, account, key)? else { return Ok(None) };
    Ok(completion(&record, read_clock(rows)?).map(|completion| completion.response_bytes))
}

/// Whether the attempt with `token` no longer owns the key in these rows. They may lag behind the leader's, and may not
/// even have the attempt yet.
pub fn has_moved_on(rows: &dyn ReadRows, account: &Account, key: &Key, token: u64) -> Result<bool, RowsError> {
    if read::<u64>(rows, &keys::TOKENS)?.unwrap_or_default() < token {
        return Ok(false);
    }
    let now = read_clock(rows)?;
    let held = find(rows, account, key)?
        .is_some_and(|(_, record)| record.token == token && record.phase(now) == Phase::Leased);
    Ok(!held)
}

/// The completion of the record, unless it has expired.
fn completion(record: &Record, now: ShardTime) -> Option<&Completion> {
    record.completion().filter(|_| record.phase(now) == Phase::Completed)
}
