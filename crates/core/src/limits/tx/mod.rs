//! The transaction through which a command reads and writes the rows of limits, at the time of its log entry. A row
//! that expires has exactly one entry in the expiry table.

mod admitted_ids;
mod assignments;
mod bans;
mod buckets;
mod counters;
mod due_periods;
mod expire;
mod holds;
mod leases;
mod lost_periods;
mod period_closer;
mod period_rows;
mod policies;
mod purchases;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::{admitted_ids::*, buckets::*, due_periods::closed_until_ms, leases::*, policies::*};
pub use self::{assignments::*, due_periods::closing_lag_ms, holds::*, lost_periods::CalendarSpan, purchases::*};
use crate::{
    codec::{self, keys},
    format::Format,
    limits::{
        LimitNotice,
        counter::{Bucket, LeaderChangeHistory},
        policy::PolicyChain,
        results::LimitRefusal,
    },
    placement::ShardIdAndCount,
    rows::{ReadRows, Rows, RowsError, Table, read},
    time::ShardTime,
};

/// The state machine's in-memory state for limits. All of it is derived from the rows, or from the entry that is being
/// applied.
#[derive(Debug, Default)]
pub(crate) struct LimitsState {
    pub(crate) shard_and_count: ShardIdAndCount,
    pub(crate) chains: PolicyChainCache,
    /// The cached record of the shard's leaders. It is `None` until the first entry has loaded it.
    leader_history: Option<Arc<LeaderChangeHistory>>,
    /// The tokens held in the leader's memory, by the row key of their bucket. They apply only to the current entry.
    pub(crate) held: BTreeMap<Bytes, u64>,
    pub(crate) applied: AppliedLimitChanges,
    /// The events that the current command has produced. The state machine publishes them to the operational endpoints.
    pub(crate) notices: Vec<LimitNotice>,
}

/// The changes that one log entry made to limits, from which the leader updates its cache.
#[derive(Debug, Default)]
pub struct AppliedLimitChanges {
    /// The row keys of the buckets whose plans or assignments have changed.
    pub(crate) switched: Vec<Bytes>,
    /// The buckets that commands wrote, in order.
    pub(crate) buckets: Vec<(Bytes, Bucket)>,
    /// The policies that changed, in order. `None` stands for a deletion.
    pub(crate) changes: Vec<(String, Option<Arc<PolicyChain>>)>,
    /// The shard's leader record and time after the entry. It is `None` on the system shard.
    pub(crate) shard: Option<(Arc<LeaderChangeHistory>, ShardTime)>,
    /// The tokens that were deducted from rows for what a previous leader may have admitted without logging.
    pub taken_by_debits: u64,
}

/// A read-only view of the rows of limits at one instant.
#[derive(Clone, Copy)]
pub(crate) struct LimitsView<'a> {
    pub(crate) rows: &'a dyn ReadRows,
    pub(crate) now: ShardTime,
    pub(crate) shard_and_count: ShardIdAndCount,
    pub(crate) leader_history: &'a LeaderChangeHistory,
    pub(crate) held: &'a BTreeMap<Bytes, u64>,
    /// The leader's bucket cache, which has the admissions that the rows don't show yet.
    pub(crate) memory: Option<&'a dyn LeaderBucketCache>,
}

/// Read access to the buckets in a leader's cache.
pub trait LeaderBucketCache {
    fn shard_and_count(&self) -> ShardIdAndCount;

    fn term(&self) -> u64;

    /// Returns the cached bucket, which includes all admissions, logged or not. `None` means that the stored rows are
    /// up to date.
    fn bucket(&self, row: &Bytes) -> Option<Bucket>;
}

pub(crate) struct LimitsTx<'a> {
    pub(crate) rows: &'a mut dyn Rows,
    pub(crate) now: ShardTime,
    pub(crate) leader_history: Arc<LeaderChangeHistory>,
    pub(crate) state: &'a mut LimitsState,
}

/// A value that was loaded for a row key. `exists` says whether the row was stored, and so already has an entry in the
/// expiry table.
#[derive(Debug, Clone)]
pub(crate) struct LoadedRow<T> {
    pub(crate) row: Bytes,
    pub(crate) exists: bool,
    pub(crate) value: T,
}

/// The reason why a command stopped without a decision: a refusal, or a storage error.
pub(crate) enum LimitsTxError {
    Refused(LimitRefusal),
    Rows(RowsError),
}

impl From<RowsError> for LimitsTxError {
    fn from(error: RowsError) -> LimitsTxError {
        LimitsTxError::Rows(error)
    }
}

impl From<LimitRefusal> for LimitsTxError {
    fn from(refusal: LimitRefusal) -> LimitsTxError {
        LimitsTxError::Refused(refusal)
    }
}

impl LimitsTxError {
    pub(crate) fn into_refusal(self) -> Result<LimitRefusal, RowsError> {
        match self {
            LimitsTxError::Refused(refusal) => Ok(refusal),
            LimitsTxError::Rows(error) => Err(error),
        }
    }
}

impl<T> LoadedRow<T> {
    pub(crate) fn map<U>(self, change: impl FnOnce(T) -> U) -> LoadedRow<U> {
        LoadedRow { row: self.row, exists: self.exists, value: change(self.value) }
    }
}

impl LimitsState {
    /// Prepares for applying a log entry of `term`, and records a change of leaders.
    pub(crate) fn begin_entry(&mut self, rows: &mut dyn Rows, term: u64, now: ShardTime) -> Result<(), RowsError> {
        self.held.clear();
        if self.leader_history.is_none() {
            self.leader_history = Some(Arc::new(read_leader_history(rows)?));
        }
        let mut tx = LimitsTx::new(rows, self, now);
        if term > tx.leader_history.term {
            tx.update_leader_history(|leader_history| leader_history.record_new_leader(term, now));
        }
        Ok(())
    }

    /// Records the shard's state after an entry was applied, for the leader's cache.
    pub(crate) fn end_entry(&mut self, now: ShardTime) {
        self.applied.shard = Some((self.leader_history.clone().unwrap_or_default(), now));
    }
}

pub(crate) fn read_leader_history(rows: &(impl ReadRows + ?Sized)) -> Result<LeaderChangeHistory, RowsError> {
    Ok(read(rows, &keys::LEADER_HISTORY)?.unwrap_or_default())
}

impl LimitsView<'_> {
    pub(crate) fn format(&self) -> Result<Format, RowsError> {
        Format::load(self.rows)
    }

    pub(crate) fn load_row<T: DeserializeOwned>(&self, row: Bytes) -> Result<LoadedRow<Option<T>>, RowsError> {
        let value: Option<T> = read(self.rows, &row)?;
        Ok(LoadedRow { row, exists: value.is_some(), value })
    }
}

impl<'a> LimitsTx<'a> {
    pub(crate) fn new(rows: &'a mut dyn Rows, state: &'a mut LimitsState, now: ShardTime) -> LimitsTx<'a> {
        LimitsTx { rows, now, leader_history: state.leader_history.clone().unwrap_or_default(), state }
    }

    pub(crate) fn update_leader_history(&mut self, change: impl FnOnce(&mut LeaderChangeHistory)) {
        change(Arc::make_mut(&mut self.leader_history));
        self.put(keys::LEADER_HISTORY.clone(), &*Arc::clone(&self.leader_history));
        self.state.leader_history = Some(Arc::clone(&self.leader_history));
    }

    pub(crate) fn view(&self) -> LimitsView<'_> {
        let LimitsState { shard_and_count, held, .. } = &*self.state;
        LimitsView {
            rows: &*self.rows,
            now: self.now,
            shard_and_count: *shard_and_count,
            leader_history: &self.leader_history,
            held,
            memory: None,
        }
    }

    pub(crate) fn has_row(&self, row: &[u8]) -> Result<bool, RowsError> {
        Ok(self.rows.get(Table::State, row)?.is_some())
    }

    pub(crate) fn put(&mut self, row: Bytes, value: &impl Serialize) {
        self.rows.put(Table::State, row, codec::encode(value));
    }

    /// Writes a row, and schedules it in the expiry table at `due` if it is new. An existing row keeps its scheduled
    /// time, at which `Expire` checks the row and reschedules it.
    pub(crate) fn put_expiring<T: Serialize>(&mut self, found: LoadedRow<T>, due: ShardTime) {
        if !found.exists {
            self.rows.put(Table::Expiry, keys::expiry_entry(due, &found.row), Bytes::new());
        }
        self.put(found.row, &found.value);
    }
}
