//! A command's access to the idempotency records of a shard, at the time of its entry. It also keeps the expiry table:
//! a record with a due time is always filed there, at that time or earlier.

use bytes::Bytes;

use super::{
    Account, Key, StoredResponse,
    bounds::TOKEN_MAX,
    record::{Attempt, AttemptId, Completion, OnLeaseExpiry, Phase, Record, StoredState},
};
use crate::{
    cluster::ShardId,
    codec::{self, keys},
    expire::Verdict,
    restored::Restored,
    rows::{ReadRows, Rows, RowsError, Table, corrupt, decode, read},
    time::ShardTime,
    webhooks::{Subscribers, WebhookTx},
};

pub(crate) struct RecordTx<'a> {
    pub(super) rows: &'a mut dyn Rows,
    pub(super) now: ShardTime,
    /// Collects the rows of records whose attempt ended.
    moved: &'a mut Vec<Bytes>,
}

/// The place of a record, and the record if there is one.
pub(super) struct RecordSlot {
    row: Bytes,
    /// May have expired without being removed yet.
    stored: Option<Record>,
    now: ShardTime,
}

impl RecordSlot {
    /// The record, unless it has expired.
    pub(super) fn present(&self) -> Option<(&Record, Phase)> {
        let record = self.stored.as_ref()?;
        match record.phase(self.now) {
            Phase::Gone => None,
            phase => Some((record, phase)),
        }
    }
}

impl<'a> RecordTx<'a> {
    pub(crate) fn new(rows: &'a mut dyn Rows, now: ShardTime, moved: &'a mut Vec<Bytes>) -> RecordTx<'a> {
        RecordTx { rows, now, moved }
    }

    /// Access to the webhooks of the same shard, in the same entry.
    pub(super) fn webhooks<'b>(&'b mut self, shard: ShardId, subscribers: &'b mut Subscribers) -> WebhookTx<'b> {
        WebhookTx::new(self.rows, self.now, shard, self.moved, subscribers)
    }

    pub(super) fn find(&self, account: &Account, key: &Key) -> Result<RecordSlot, RowsError> {
        let row = keys::record(account.as_str(), key.as_str());
        Ok(RecordSlot { stored: read(self.rows, &row)?, row, now: self.now })
    }

    /// A token greater than all earlier ones of this shard.
    pub(super) fn next_token(&mut self) -> Result<u64, RowsError> {
        let newest = read::<u64>(self.rows, &keys::TOKENS)?.unwrap_or_default();
        let next = newest.checked_add(1).filter(|&token| token <= TOKEN_MAX);
        let token = next.ok_or_else(|| corrupt(Table::State, &keys::TOKENS, "no greater token is left"))?;
        self.rows.put(Table::State, keys::TOKENS.clone(), codec::encode(&token));
        Ok(token)
    }

    /// Whether a key without a record counts as indeterminate, because a restore may have lost that record.
    pub(super) fn doubts_unknown_keys(&self) -> Result<bool, RowsError> {
        Ok(Restored::of(self.rows)?.is_some_and(|restored| restored.doubts_keys))
    }

    /// Makes a restored record indeterminate if it has an attempt, and returns whether it did. It gets `token`, which
    /// nobody has, because another attempt may have fenced its owner in the lost time.
    pub(crate) fn restore(&mut self, row: &Bytes, value: &[u8], token: u64) -> Result<bool, RowsError> {
        let found = RecordSlot { row: row.clone(), stored: Some(decode(row, value)?), now: self.now };
        let Some((record, attempt)) = found.present().and_then(|(record, _)| Some((record, record.attempt()?))) else {
            return Ok(false);
        };
        let record = Record { token, state: StoredState::Indeterminate(attempt.clone()), ..record.clone() };
        self.put(found, &record);
        Ok(true)
    }

    /// Returns whether the row has a record that has not expired by then.
    pub(crate) fn is_alive(rows: &dyn ReadRows, row: &[u8], now: ShardTime) -> Result<bool, RowsError> {
        Ok(read::<Record>(rows, row)?.is_some_and(|record| record.phase(now) != Phase::Gone))
    }

    /// Keeps a key that has lost a row from running again. A response without a record is replayed, and a completion
    /// without a response is indeterminate.
    pub(crate) fn mend(&mut self, row: &Bytes, wall_ms: u64) -> Result<(), RowsError> {
        let response = read::<StoredResponse>(self.rows, &keys::response(row))?;
        let record = match (read::<Record>(self.rows, row)?, response) {
            (Some(record), _) if record.phase(self.now) == Phase::Gone => return Ok(()),
            (Some(record), None) if record.completion().is_some() => {
                let attempt = Attempt {
                    id: AttemptId::Drawn(0),
                    on_lease_expiry: OnLeaseExpiry::Hold,
                    lease_ends_at: self.now,
                    lease_ends_wall_ms: record.created_wall_ms,
                    request: None,
                };
                Record { state: StoredState::Indeterminate(attempt), ..record }
            }
            (Some(record), _) => record,
            (None, Some(response)) => {
                Record::never_begun(Completion::new(self.now, wall_ms, response.digest(), &response, Vec::new()))
            }
            (None, None) => return Ok(()),
        };
        // The completions in the rest of the log name the tokens that follow.
        if read::<u64>(self.rows, &keys::TOKENS)?.unwrap_or_default() < record.token {
            self.rows.put(Table::State, keys::TOKENS.clone(), codec::encode(&record.token));
        }
        // Its due time and its entry among the indeterminate ones may be lost, too.
        self.put(RecordSlot { row: row.clone(), stored: None, now: self.now }, &record);
        Ok(())
    }

    /// Writes a completed record and its response.
    pub(super) fn put_completed(&mut self, found: RecordSlot, record: &Record, response: &StoredResponse) {
        self.rows.put(Table::State, keys::response(&found.row), codec::encode(response));
        self.put(found, record);
    }

    pub(super) fn response(&self, found: &RecordSlot) -> Result<Option<StoredResponse>, RowsError> {
        read(self.rows, &keys::response(&found.row))
    }

    /// Writes a record. Files its due time, unless the row is already filed at that time or earlier.
    pub(super) fn put(&mut self, found: RecordSlot, record: &Record) {
        let filed_until = found.stored.as_ref().and_then(|stored| stored.due(self.now));
        if let Some(due) = record.due(self.now)
            && filed_until.is_none_or(|filed| due < filed)
        {
            self.file(&found.row, due);
        }
        self.note_indeterminate(&found, record);
        if record.completion().is_none() {
            self.remove_response(&found);
        }
        // If the lease was only extended, the attempt continues.
        let goes_on =
            |stored: &Record| stored.token == record.token && matches!(record.state, StoredState::InProgress(_));
        if found.stored.as_ref().is_some_and(|stored| stored.attempt().is_some() && !goes_on(stored)) {
            self.moved.push(found.row.clone());
        }
        self.rows.put(Table::State, found.row, codec::encode(record));
    }

    /// Removes a record. Its entry in the expiry table is removed when that is due.
    pub(super) fn remove(&mut self, found: RecordSlot) {
        if matches!(found.stored, Some(Record { state: StoredState::Indeterminate(_), .. })) {
            self.rows.delete(Table::State, keys::indeterminate(&found.row));
        }
        self.remove_response(&found);
        if found.stored.is_some_and(|stored| stored.attempt().is_some()) {
            self.moved.push(found.row.clone());
        }
        self.rows.delete(Table::State, found.row);
    }

    fn remove_response(&mut self, found: &RecordSlot) {
        if found.stored.as_ref().is_some_and(|stored| stored.completion().is_some()) {
            self.rows.delete(Table::State, keys::response(&found.row));
        }
    }

    /// Keeps the index of indeterminate records, so that they can be found among millions of others.
    fn note_indeterminate(&mut self, found: &RecordSlot, record: &Record) {
        let is = |record: &Record| matches!(record.state, StoredState::Indeterminate(_));
        match (found.stored.as_ref().is_some_and(is), is(record)) {
            (false, true) => self.rows.put(Table::State, keys::indeterminate(&found.row), Bytes::new()),
            (true, false) => self.rows.delete(Table::State, keys::indeterminate(&found.row)),
            _ => {}
        }
    }

    /// The due time must be later than the clock. Otherwise the same `Expire` would find the row again and again.
    fn file(&mut self, row: &Bytes, due: ShardTime) {
        self.rows.put(Table::Expiry, keys::due(due.max(self.now.plus_us(1)), row), Bytes::new());
    }

    /// Decides about a record that is due.
    pub(crate) fn look_again(&mut self, row: &Bytes) -> Result<Verdict, RowsError> {
        // It was abandoned or deleted meanwhile.
        let Some(bytes) = self.rows.get(Table::State, row)? else { return Ok(Verdict::Leave) };
        let stored: Record = decode(row, &bytes)?;
        let found = RecordSlot { row: row.clone(), stored: Some(stored), now: self.now };
        let record = found.stored.as_ref().expect("just put there");
        let verdict = match (record.phase(self.now), &record.state) {
            (Phase::Gone, _) => {
                self.remove(found);
                Verdict::Leave
            }
            (Phase::Indeterminate, StoredState::InProgress(attempt)) => {
                let record = Record { state: StoredState::Indeterminate(attempt.clone()), ..record.clone() };
                self.put(found, &record);
                Verdict::Leave
            }
            (Phase::Lapsed, _) => {
                self.moved.push(row.clone());
                record.due(self.now).map_or(Verdict::Leave, Verdict::FileAt)
            }
            _ => record.due(self.now).map_or(Verdict::Leave, Verdict::FileAt),
        };
        Ok(verdict)
    }
}
