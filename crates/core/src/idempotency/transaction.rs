//! Reads and writes idempotency records for one command, and keeps their indexes consistent.
//!
//! A record whose lease or lifetime will end always has an entry in the expiry table, for that time or an earlier one.
//! A record that is stored as indeterminate has an entry in the index of such records.

use bytes::Bytes;

use super::{
    Account, DueRecords, Key, Outbox, PublishedMessage, StoredResponse,
    bounds::{RETIRED_FOR_US_MAX, TOKEN_MAX},
    record::{Attempt, AttemptId, Completion, EffectiveRecordState, OnLeaseExpiry, Record, StoredState},
    response::UNHASHED,
};
use crate::{
    cluster::ShardId,
    codec::{self, keys},
    format::{Capability, Format},
    restore_record::RestoreRecord,
    rows::{ReadRows, Rows, RowsError, Table, corruption_error, decode, read},
    time::ShardTime,
    webhooks::{EndpointCache, WebhookTx},
};

pub(crate) struct RecordTx<'a> {
    pub(super) rows: &'a mut dyn Rows,
    pub(super) now: ShardTime,
    /// Collects the storage keys of records whose attempt has ended, so that calls waiting for them can be woken.
    changed_keys: &'a mut Vec<Bytes>,
    /// Collects what the transaction's owner must still write to the expiry table.
    due_records: &'a mut DueRecords,
}

/// The result of looking up an idempotency key: its storage key, and its record if there is one.
pub(super) struct RecordLookup {
    row: Bytes,
    /// The record as it is stored. It may have expired without being deleted yet.
    stored: Option<Record>,
    now: ShardTime,
}

impl RecordLookup {
    /// Returns the record and its current state, or `None` if there is none or it has expired.
    pub(super) fn live_record(&self) -> Option<(&Record, EffectiveRecordState)> {
        let record = self.stored.as_ref()?;
        match record.effective_state(self.now) {
            EffectiveRecordState::Gone => None,
            phase => Some((record, phase)),
        }
    }

    /// Returns whether the key is known to be free, although unknown keys are doubted.
    pub(super) fn is_released(&self) -> bool {
        matches!(self.stored, Some(Record { state: StoredState::Released(_), .. }))
    }

    /// Returns the ids of the attempts that may not acquire this key again.
    pub(super) fn retired_attempts(&self) -> &[AttemptId] {
        self.stored.as_ref().map_or(&[], |record| &record.retired)
    }
}

impl<'a> RecordTx<'a> {
    pub(crate) fn new(
        rows: &'a mut dyn Rows,
        now: ShardTime,
        changed_keys: &'a mut Vec<Bytes>,
        due_records: &'a mut DueRecords,
    ) -> RecordTx<'a> {
        RecordTx { rows, now, changed_keys, due_records }
    }

    /// Runs `change` outside of any log entry, where no call waits for a record.
    pub(crate) fn offline<T>(
        rows: &mut dyn Rows,
        now: ShardTime,
        change: impl FnOnce(&mut RecordTx<'_>) -> Result<T, RowsError>,
    ) -> Result<T, RowsError> {
        let mut due_records = DueRecords::default();
        let result = change(&mut RecordTx::new(rows, now, &mut Vec::new(), &mut due_records))?;
        due_records.write(rows).map(|()| result)
    }

    /// Returns a transaction on the shard's webhooks, whose writes are atomic with those of this one.
    pub(super) fn webhook_tx<'b>(&'b mut self, shard: ShardId, endpoint_cache: &'b mut EndpointCache) -> WebhookTx<'b> {
        WebhookTx::new(self.rows, self.now, shard, self.changed_keys, endpoint_cache)
    }

    pub(super) fn find(&self, account: &Account, key: &Key) -> Result<RecordLookup, RowsError> {
        let row = keys::record(account.as_str(), key.as_str());
        Ok(RecordLookup { stored: read(self.rows, &row)?, row, now: self.now })
    }

    /// Allocates a fencing token that is greater than all earlier ones of this shard.
    pub(super) fn next_token(&mut self) -> Result<u64, RowsError> {
        let newest = read::<u64>(self.rows, &keys::TOKENS)?.unwrap_or_default();
        let next = newest.checked_add(1).filter(|&token| token <= TOKEN_MAX);
        let token = next.ok_or_else(|| corruption_error(Table::State, &keys::TOKENS, "no greater token is left"))?;
        self.rows.put(Table::State, keys::TOKENS.clone(), codec::encode(&token));
        Ok(token)
    }

    /// Returns whether keys without a record count as indeterminate. They do after a restore, which loses the
    /// records that were written after its backup, until an operator trusts them again.
    pub(super) fn unknown_keys_are_indeterminate(&self) -> Result<bool, RowsError> {
        Ok(RestoreRecord::load(self.rows)?.is_some_and(|restored| restored.doubts_keys))
    }

    /// Returns whether a key that is freed now needs a row, because it would be doubted without one.
    pub(super) fn remembers_free_keys(&self) -> Result<bool, RowsError> {
        Ok(self.unknown_keys_are_indeterminate()? && Format::load(self.rows)?.supports(Capability::ReleasedKeys))
    }

    /// Frees a key while unknown keys are doubted.
    pub(super) fn put_released(&mut self, found: RecordLookup, retired: Vec<AttemptId>) {
        let until = self.now.plus_us(RETIRED_FOR_US_MAX);
        self.put(found, &Record { state: StoredState::Released(until), ..Record::freed(until, retired) });
    }

    /// Makes a record from a backup indeterminate unless it is completed or has expired, and returns whether it did.
    /// The record gets `token` and an id that no attempt has, because its owner may have lost the key to a retry after
    /// the backup was taken.
    pub(crate) fn mark_indeterminate_after_restore(
        &mut self,
        row: &Bytes,
        value: &[u8],
        token: u64,
    ) -> Result<bool, RowsError> {
        let found = RecordLookup { row: row.clone(), stored: Some(decode(row, value)?), now: self.now };
        // The key may have been used after the backup was taken.
        if found.is_released() {
            self.remove(found);
            return Ok(false);
        }
        let Some((record, attempt)) = found.live_record().and_then(|(record, _)| Some((record, record.attempt()?)))
        else {
            return Ok(false);
        };
        let attempt = Attempt { id: AttemptId::Random(0), ..attempt.clone() };
        let record = Record { token, state: StoredState::Indeterminate(attempt), ..record.clone() };
        self.put(found, &record);
        Ok(true)
    }

    /// Returns whether a record is stored under the key `row`, and has not expired at `now`.
    pub(crate) fn has_unexpired_record(rows: &dyn ReadRows, row: &[u8], now: ShardTime) -> Result<bool, RowsError> {
        Ok(read::<Record>(rows, row)?.is_some_and(|record| record.effective_state(now) != EffectiveRecordState::Gone))
    }

    /// Repairs a key after disk damage. If it has lost one of two rows, its work still can't run again: a response
    /// without a record gets a completed record, and a completed record without its response becomes indeterminate.
    pub(crate) fn repair_damaged_record(&mut self, row: &Bytes, wall_ms: u64) -> Result<(), RowsError> {
        let response = read::<StoredResponse>(self.rows, &keys::response(row))?;
        let record = match (read::<Record>(self.rows, row)?, response) {
            (Some(record), _) if record.effective_state(self.now) == EffectiveRecordState::Gone => return Ok(()),
            (Some(record), None) if record.has_separate_response() => {
                let attempt = Attempt {
                    id: AttemptId::Random(0),
                    on_lease_expiry: OnLeaseExpiry::Hold,
                    lease_ends_at: self.now,
                    lease_ends_wall_ms: record.created_wall_ms,
                    request: None,
                };
                Record { state: StoredState::Indeterminate(attempt), ..record }
            }
            (Some(record), _) => record,
            (None, Some(response)) => Record::completed_without_begin(Completion::new(
                self.now,
                wall_ms,
                response.digest(),
                &response,
                Vec::new(),
            )),
            (None, None) => return Ok(()),
        };
        // The counter of fencing tokens may be lost too. Raise it, so that replaying the rest of the log hands out the
        // same tokens that the logged completions name.
        if read::<u64>(self.rows, &keys::TOKENS)?.unwrap_or_default() < record.token {
            self.rows.put(Table::State, keys::TOKENS.clone(), codec::encode(&record.token));
        }
        // Write the record as if it were new, because its entries in the expiry table and the index of indeterminate
        // records may be lost too.
        self.put(RecordLookup { row: row.clone(), stored: None, now: self.now }, &record);
        Ok(())
    }

    /// Completes a key. A response that is too large for the record gets a row of its own.
    pub(super) fn put_completed(
        &mut self,
        found: RecordLookup,
        response: &StoredResponse,
        (outbox, messages): (&Outbox, Vec<PublishedMessage>),
        wall_ms: u64,
    ) -> Result<Record, RowsError> {
        let completion = if response.fits_in_record() && Format::load(self.rows)?.embeds_responses() {
            let completion = Completion::new(self.now, wall_ms, outbox.digest(UNHASHED), response, messages);
            Completion { response: Some(response.clone()), ..completion }
        } else {
            self.rows.put(Table::State, keys::response(&found.row), codec::encode(response));
            Completion::new(self.now, wall_ms, outbox.digest(response.digest()), response, messages)
        };
        let record = match found.live_record() {
            Some((record, _)) => record.with_completion(completion),
            None => Record::completed_without_begin(completion),
        };
        self.put(found, &record);
        Ok(record)
    }

    /// Reads the row of a response that is not in its record.
    pub(super) fn separate_response(&self, found: &RecordLookup) -> Result<Option<StoredResponse>, RowsError> {
        read(self.rows, &keys::response(&found.row))
    }

    /// Writes a record and updates its indexes. It adds an entry to the expiry table, unless an existing one comes due
    /// at least as early.
    pub(super) fn put(&mut self, found: RecordLookup, record: &Record) {
        let scheduled_at = found.stored.as_ref().and_then(|stored| stored.next_deadline(self.now));
        if let Some(due) = record.next_deadline(self.now)
            && scheduled_at.is_none_or(|scheduled| due < scheduled)
        {
            self.schedule_expiry(&found.row, due);
        }
        self.update_indeterminate_index(&found, record);
        if !record.has_separate_response() {
            self.remove_response(&found);
        }
        // Wake the calls that wait for the previous attempt, unless this write only extends its lease.
        let continues =
            |stored: &Record| stored.token == record.token && matches!(record.state, StoredState::InProgress(_));
        if found.stored.as_ref().is_some_and(|stored| stored.attempt().is_some() && !continues(stored)) {
            self.changed_keys.push(found.row.clone());
        }
        self.rows.put(Table::State, found.row, codec::encode(record));
    }

    /// Deletes a record and its response. Its entry in the expiry table stays, and is dropped when it comes due.
    pub(super) fn remove(&mut self, found: RecordLookup) {
        if matches!(found.stored, Some(Record { state: StoredState::Indeterminate(_), .. })) {
            self.rows.delete(Table::State, keys::indeterminate_index(&found.row));
        }
        self.remove_response(&found);
        if found.stored.is_some_and(|stored| stored.attempt().is_some()) {
            self.changed_keys.push(found.row.clone());
        }
        self.rows.delete(Table::State, found.row);
    }

    fn remove_response(&mut self, found: &RecordLookup) {
        if found.stored.as_ref().is_some_and(Record::has_separate_response) {
            self.rows.delete(Table::State, keys::response(&found.row));
        }
    }

    /// Updates the index of indeterminate records, through which they are listed without scanning all records.
    fn update_indeterminate_index(&mut self, found: &RecordLookup, record: &Record) {
        let is = |record: &Record| matches!(record.state, StoredState::Indeterminate(_));
        match (found.stored.as_ref().is_some_and(is), is(record)) {
            (false, true) => self.rows.put(Table::State, keys::indeterminate_index(&found.row), Bytes::new()),
            (true, false) => self.rows.delete(Table::State, keys::indeterminate_index(&found.row)),
            _ => {}
        }
    }

    /// Adds the record to the expiry table. The time is moved into the future if necessary, so that the log entry that
    /// writes a record never has to expire it too.
    fn schedule_expiry(&mut self, row: &Bytes, due: ShardTime) {
        self.due_records.add(due.max(self.now.plus_us(1)), row.clone());
    }

    /// Handles a record whose entry in the expiry table has come due. It deletes the record if it has expired, marks it
    /// indeterminate if its lease requires that, or files it to be checked again.
    pub(crate) fn process_due_row(&mut self, row: &Bytes) -> Result<(), RowsError> {
        let found = RecordLookup { row: row.clone(), stored: read(self.rows, row)?, now: self.now };
        // The record may have been abandoned or deleted after its expiry was scheduled.
        let Some(record) = &found.stored else { return Ok(()) };
        match (record.effective_state(self.now), &record.state) {
            (_, StoredState::Freed(until) | StoredState::Released(until)) if self.now < *until => {
                self.schedule_expiry(row, *until);
            }
            (_, StoredState::Released(_)) if self.unknown_keys_are_indeterminate()? => {
                let retired = record.retired.clone();
                self.put_released(RecordLookup { stored: None, ..found }, retired);
            }
            (EffectiveRecordState::Gone, _) => self.remove(found),
            (EffectiveRecordState::Indeterminate, StoredState::InProgress(attempt)) => {
                let record = Record { state: StoredState::Indeterminate(attempt.clone()), ..record.clone() };
                self.put(found, &record);
            }
            (state, _) => {
                if state == EffectiveRecordState::LeaseExpired {
                    self.changed_keys.push(row.clone());
                }
                if let Some(due) = record.next_deadline(self.now) {
                    self.schedule_expiry(row, due);
                }
            }
        }
        Ok(())
    }
}
