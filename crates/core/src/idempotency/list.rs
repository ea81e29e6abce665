//! Paginated lists of idempotency records: those of one account, and the indeterminate ones of all accounts.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key,
    bounds::PAGE_MAX,
    record::{Record, RecordState},
};
use crate::{
    codec::keys,
    paging::CountingReader,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read, read_clock},
    time::ShardTime,
};

/// A record in a list, without its response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSummary {
    pub key: Key,
    pub state: RecordState,
    pub created_wall_ms: u64,
    /// When the attempt's lease ends, by the wall clock. `None` for a completed record.
    pub lease_expires_wall_ms: Option<u64>,
    /// When the key was completed, by the wall clock. This and the expiry time are `None` until then.
    pub completed_wall_ms: Option<u64>,
    pub expires_wall_ms: Option<u64>,
    /// The HTTP method and path, if the request came through a gate. They are dropped when the key is completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
}

/// A page of records. The rows scanned for one page are limited, so it may be short or empty although more pages
/// follow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPage {
    pub records: Vec<RecordSummary>,
    /// The key after which the next page starts, or `None` on the last page.
    pub next: Option<Key>,
}

/// A record whose attempt ended with an unknown outcome, together with its account. A person has to settle it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsettledRecord {
    pub account: Account,
    pub record: RecordSummary,
}

/// Returns up to `limit` of the shard's records whose outcome is unknown, ordered by account and key.
pub fn list_unsettled(rows: &dyn ReadRows, limit: u32) -> Result<Vec<UnsettledRecord>, RowsError> {
    let (now, limit) = (read_clock(rows)?, limit.clamp(1, PAGE_MAX) as usize);
    let prefix = keys::indeterminate_index(b"");
    let mut found = Vec::new();
    for (indexed, _) in rows.scan(Table::State, &prefix, None, limit)? {
        let row = &indexed[prefix.len()..];
        let names = keys::parse_record(row).and_then(|(account, key)| {
            let account = Account::try_from(account.to_owned()).ok()?;
            Some((account, Key::from_stored(key)))
        });
        let (account, key) = names.ok_or_else(|| corruption_error(Table::State, &indexed, "not a record's key"))?;
        let Some(record) = read::<Record>(rows, row)? else { continue };
        if let Some(record) =
            summarize_record(key, &record, now).filter(|found| found.state == RecordState::Indeterminate)
        {
            found.push(UnsettledRecord { account, record });
        }
    }
    Ok(found)
}

/// Returns the record as a list shows it, or `None` if it has expired.
fn summarize_record(key: Key, record: &Record, now: ShardTime) -> Option<RecordSummary> {
    let completion = record.completion();
    Some(RecordSummary {
        key,
        state: record.public_state(now)?,
        created_wall_ms: record.created_wall_ms,
        lease_expires_wall_ms: record.attempt().map(|attempt| attempt.lease_ends_wall_ms),
        completed_wall_ms: completion.map(|completion| completion.completed_wall_ms),
        expires_wall_ms: completion.map(|completion| record.expires_wall_ms(completion.completed_wall_ms)),
        request: record.attempt().and_then(|attempt| attempt.request.clone()),
    })
}

/// Returns up to `limit` records of an account, starting after the key `after`. With `state`, it returns only records
/// in that state.
pub(crate) fn list(
    rows: &dyn ReadRows,
    account: &Account,
    state: Option<RecordState>,
    after: Option<&Key>,
    limit: u32,
) -> Result<RecordPage, RowsError> {
    let rows = &CountingReader::new(rows);
    let limit = limit.clamp(1, PAGE_MAX) as usize;
    let mut page = PageBuilder { now: read_clock(rows)?, state, limit, records: Vec::new() };
    let next = if state == Some(RecordState::Indeterminate) {
        list_indeterminate(rows, account, after, &mut page)?
    } else {
        list_all(rows, account, after, &mut page)?
    };
    Ok(RecordPage { records: page.records, next })
}

struct PageBuilder {
    now: ShardTime,
    state: Option<RecordState>,
    limit: usize,
    records: Vec<RecordSummary>,
}

impl PageBuilder {
    fn add(&mut self, key: Key, record: &Record) {
        let found = summarize_record(key, record, self.now);
        self.records.extend(found.filter(|found| self.state.is_none_or(|wanted| wanted == found.state)));
    }

    fn is_full(&self) -> bool {
        self.records.len() >= self.limit
    }
}

/// How many rows one scan of the store reads while a page is being filled.
const CHUNK_ROWS: usize = 256;

fn list_all(
    rows: &CountingReader<'_>,
    account: &Account,
    after: Option<&Key>,
    page: &mut PageBuilder,
) -> Result<Option<Key>, RowsError> {
    let prefix = keys::records_prefix(account.as_str());
    let mut last = after.map(|key| keys::record(account.as_str(), key.as_str()));
    loop {
        let chunk = rows.scan(Table::State, &prefix, last.as_deref(), CHUNK_ROWS)?;
        let is_end = chunk.len() < CHUNK_ROWS;
        for (row, value) in chunk {
            let key = parse_idempotency_key(&row, prefix.len())?;
            page.add(key.clone(), &decode::<Record>(&row, &value)?);
            if page.is_full() {
                return Ok(Some(key));
            }
            last = Some(row);
        }
        if is_end {
            return Ok(None);
        }
        if rows.is_budget_exhausted() {
            return last.map(|row| parse_idempotency_key(&row, prefix.len())).transpose();
        }
    }
}

fn list_indeterminate(
    rows: &CountingReader<'_>,
    account: &Account,
    after: Option<&Key>,
    page: &mut PageBuilder,
) -> Result<Option<Key>, RowsError> {
    let prefix = keys::indeterminate_index(&keys::records_prefix(account.as_str()));
    let after = after.map(|key| keys::indeterminate_index(&keys::record(account.as_str(), key.as_str())));
    let indexed = rows.scan(Table::State, &prefix, after.as_deref(), page.limit)?;
    let is_end = indexed.len() < page.limit;
    let mut last = None;
    for (row, _) in indexed {
        let key = parse_idempotency_key(&row, prefix.len())?;
        if let Some(record) = read::<Record>(rows, &keys::record(account.as_str(), key.as_str()))? {
            page.add(key.clone(), &record);
        }
        last = Some(key);
    }
    Ok(last.filter(|_| !is_end))
}

fn parse_idempotency_key(row: &[u8], prefix_len: usize) -> Result<Key, RowsError> {
    let key = row.get(prefix_len..).and_then(|key| str::from_utf8(key).ok());
    key.map(Key::from_stored).ok_or_else(|| corruption_error(Table::State, row, "not a record's key"))
}
