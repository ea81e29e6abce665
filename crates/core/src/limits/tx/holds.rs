//! The rows of checks over several shards: a hold on each shard but the last, and the outcome on the last one, which
//! decides.
//!
//! A hold or an admission that still exists after [`OVERDUE_US`] is indexed as overdue, and its shard's leader finishes
//! it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LimitsTx, LimitsView, LoadedRow};
use crate::codec::keys::{self, Kind};
use crate::limits::bounds::{FENCE_US, OVERDUE_US};
use crate::limits::counter::Claim;
use crate::limits::items::{CheckItem, HoldId};
use crate::limits::results::Decision;
use crate::rows::{ReadRows, RowsError, Table, corruption_error, decode, read};
use crate::{cluster::ShardId, expire::ExpiryAction, time::ShardTime};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hold {
    /// The attempts that share the hold and are not known to be aborted, each with its arrival time.
    pub(crate) attempts: Vec<(u128, ShardTime)>,
    pub(crate) decider: ShardId,
    pub(crate) items: Vec<CheckItem>,
    pub(crate) request_id: Option<String>,
    pub(crate) decision: Decision,
    /// The reservation on each counter. A counter has none if its key is exempt, or had already admitted the
    /// `request_id`.
    pub(crate) claims: Vec<HeldClaim>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeldClaim {
    /// The index of the first item that uses the counter.
    pub(crate) item_index: usize,
    pub(crate) created_revision: u64,
    pub(crate) claim: Claim,
}

/// The deciding shard's record of one attempt of a check over several shards. An attempt without a record is not
/// admitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CheckAttemptOutcome {
    /// The attempt was admitted. The record is kept until every shard with a hold has learnt that.
    Admitted { id: HoldId, holders: Vec<ShardId>, at: ShardTime },
    /// A shard with a hold asked for the outcome before the attempt was decided, so it can never be admitted.
    Fenced { at: ShardTime },
}

/// A part of a check over several shards that its coordinator has left unfinished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverdueCheck {
    /// An undecided hold. The decider knows the outcomes of these attempts, or can fence them.
    Hold { id: HoldId, attempts: Vec<u128>, decider: ShardId },
    /// An admission of which the holders still have to be notified. After that, its record can be deleted.
    Admission { id: HoldId, attempt: u128, holders: Vec<ShardId> },
}

impl Hold {
    pub(crate) fn matches_check(&self, items: &[CheckItem], request_id: Option<&str>) -> bool {
        self.items == items && self.request_id.as_deref() == request_id
    }
}

impl OverdueCheck {
    /// Returns at most `limit` overdue holds and admissions after the index row `after`, each with its index row.
    pub fn list_page(
        rows: &dyn ReadRows,
        after: Option<&[u8]>,
        limit: usize,
        now: ShardTime,
    ) -> Result<Vec<(Bytes, OverdueCheck)>, RowsError> {
        let mut page = Vec::new();
        for (listed, _) in rows.scan(Table::State, &Kind::Overdue.prefix(), after, limit)? {
            let row = listed.slice(1..);
            let gone = || corruption_error(Table::State, &listed, "lists no hold and no admission");
            let number = keys::parse_hold_or_attempt_id(&row).ok_or_else(gone)?;
            let overdue = if Kind::from_key(&row) == Some(Kind::Hold) {
                let Hold { attempts, decider, .. } = read(rows, &row)?.ok_or_else(gone)?;
                // Skip recent attempts: each coordinator gets as much time to finish as the first one did.
                let old = attempts.into_iter().filter(|(_, at)| now.since_us(*at) >= OVERDUE_US);
                OverdueCheck::Hold { id: HoldId(number), attempts: old.map(|(attempt, _)| attempt).collect(), decider }
            } else {
                let Some(CheckAttemptOutcome::Admitted { id, holders, .. }) = read(rows, &row)? else {
                    return Err(gone());
                };
                OverdueCheck::Admission { id, attempt: number, holders }
            };
            page.push((listed, overdue));
        }
        Ok(page)
    }
}

/// Returns the ids of the two-phase commits that hold tokens on this shard and are not resolved yet.
pub fn attempts_with_holds(rows: &dyn ReadRows) -> Result<BTreeSet<u128>, RowsError> {
    let mut attempts = BTreeSet::new();
    for (row, value) in rows.scan(Table::State, &Kind::Hold.prefix(), None, usize::MAX)? {
        attempts.extend(decode::<Hold>(&row, &value)?.attempts.iter().map(|(attempt, _)| attempt));
    }
    Ok(attempts)
}

impl LimitsView<'_> {
    pub(crate) fn hold(&self, id: HoldId) -> Result<LoadedRow<Option<Hold>>, RowsError> {
        self.load_row(keys::hold(id))
    }

    pub(crate) fn check_outcome(&self, attempt: u128) -> Result<LoadedRow<Option<CheckAttemptOutcome>>, RowsError> {
        self.load_row(keys::check_outcome(attempt))
    }
}

impl LimitsTx<'_> {
    /// Removes a hold or an outcome.
    pub(crate) fn delete_hold_or_outcome(&mut self, row: Bytes) -> Result<(), RowsError> {
        if self.has_row(&keys::overdue_index(&row))? {
            self.rows.delete(Table::State, keys::overdue_index(&row));
        }
        self.rows.delete(Table::State, row);
        Ok(())
    }

    /// Handles a hold or an outcome that has become due in the expiry table: it is rescheduled, indexed as overdue, or
    /// removed if it is an expired fence.
    pub(super) fn process_due_hold_or_outcome(&mut self, row: &Bytes) -> Result<ExpiryAction, RowsError> {
        let since = match Kind::from_key(row) {
            Some(Kind::Hold) => read::<Hold>(self.rows, row)?.and_then(|hold| Some(hold.attempts.first()?.1)),
            _ => match read(self.rows, row)? {
                Some(CheckAttemptOutcome::Fenced { at }) if at.plus_us(FENCE_US) > self.now => {
                    return Ok(ExpiryAction::RecheckAt(at.plus_us(FENCE_US)));
                }
                Some(CheckAttemptOutcome::Fenced { .. }) => return Ok(ExpiryAction::Remove),
                Some(CheckAttemptOutcome::Admitted { at, .. }) => Some(at),
                None => None,
            },
        };
        match since.map(|since| since.plus_us(OVERDUE_US)) {
            Some(due) if due > self.now => return Ok(ExpiryAction::RecheckAt(due)),
            Some(_) => self.rows.put(Table::State, keys::overdue_index(row), Bytes::new()),
            None => {}
        }
        Ok(ExpiryAction::Leave)
    }
}
