//! Read-only queries for one idempotency record. They judge leases and expiry by the time of the last applied log
//! entry.

use bytes::Bytes;

use super::{
    Account, Key, Response,
    record::{Completion, EffectiveRecordState, Record, RecordView, Replay},
};
use crate::{
    codec::keys,
    query::Answer,
    rows::{ReadRows, RowsError, Table, corruption_error, read, read_clock},
    time::ShardTime,
};

/// Returns the storage key and the record of an idempotency key, even if the record has expired.
fn find_record(rows: &dyn ReadRows, account: &Account, key: &Key) -> Result<Option<(Bytes, Record)>, RowsError> {
    let row = keys::record(account.as_str(), key.as_str());
    Ok(read(rows, &row)?.map(|record| (row, record)))
}

/// Reads and decompresses the stored response of a completed record, whose storage key is `record`.
fn read_response(rows: &dyn ReadRows, record: &[u8], completion: &Completion) -> Result<Response, RowsError> {
    let corrupt = |why: &str| corruption_error(Table::State, &keys::response(record), why);
    let stored = match &completion.response {
        Some(stored) => stored.clone(),
        None => read(rows, &keys::response(record))?.ok_or_else(|| corrupt("a completed record has no response"))?,
    };
    stored.to_uncompressed().map_err(|error| corrupt(&error.to_string()))
}

pub(crate) fn read_record(rows: &dyn ReadRows, account: &Account, key: &Key) -> Result<Option<RecordView>, RowsError> {
    let now = read_clock(rows)?;
    let Some((row, record)) = find_record(rows, account, key)? else { return Ok(None) };
    let Some(mut view) = record.view(now) else { return Ok(None) };
    view.response = record.completion().map(|completion| read_response(rows, &row, completion)).transpose()?;
    Ok(Some(view))
}

/// Answers with the stored response if the key is completed and has this fingerprint, unless it exceeds `bytes_max`. On
/// `None`, the caller must send its `begin` through the log.
pub(crate) fn find_replay(
    rows: &dyn ReadRows,
    account: &Account,
    key: &Key,
    fingerprint: &str,
    bytes_max: Option<u32>,
) -> Result<Answer, RowsError> {
    let now = read_clock(rows)?;
    let Some((row, record)) = find_record(rows, account, key)? else { return Ok(Answer::Replay(None)) };
    Ok(match unexpired_completion(&record, now).filter(|_| record.matches_fingerprint(fingerprint)) {
        Some(completion) if bytes_max.is_some_and(|max| completion.response_bytes > max) => Answer::ReplayTooLarge,
        Some(completion @ &Completion { completed_wall_ms, .. }) => {
            Answer::Replay(Some(Replay { response: read_response(rows, &row, completion)?, completed_wall_ms }))
        }
        None => Answer::Replay(None),
    })
}

/// Returns the size of the stored response if this replica has the key as completed. The replica may lag, so this is
/// only a hint that a replay will succeed without a log entry, and how large it will be.
pub fn completed_response_size(rows: &dyn ReadRows, account: &Account, key: &Key) -> Result<Option<u32>, RowsError> {
    let Some((_, record)) = find_record(rows, account, key)? else { return Ok(None) };
    Ok(unexpired_completion(&record, read_clock(rows)?).map(|completion| completion.response_bytes))
}

/// Returns whether this replica knows that the attempt with `token` has ended or lost its lease. A lagging replica that
/// hasn't seen the attempt begin returns false.
pub fn has_attempt_ended(rows: &dyn ReadRows, account: &Account, key: &Key, token: u64) -> Result<bool, RowsError> {
    if read::<u64>(rows, &keys::TOKENS)?.unwrap_or_default() < token {
        return Ok(false);
    }
    let now = read_clock(rows)?;
    let held = find_record(rows, account, key)?.is_some_and(|(_, record)| {
        record.token == token && record.effective_state(now) == EffectiveRecordState::Leased
    });
    Ok(!held)
}

/// Returns the record's completion, or `None` if it isn't completed or has expired.
fn unexpired_completion(record: &Record, now: ShardTime) -> Option<&Completion> {
    record.completion().filter(|_| record.effective_state(now) == EffectiveRecordState::Completed)
}
