//! A command's access to the rows of the limits, at the time of its entry. A row that expires is filed once in the
//! expiry table.

mod admitted;
mod assignments;
mod bans;
mod buckets;
mod closing;
mod counters;
mod expire;
mod format3;
mod format4;
mod format5;
mod format7;
mod holds;
mod leases;
mod losses;
mod policies;
mod purchases;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::{admitted::*, buckets::*, leases::*, policies::*};
pub use self::{assignments::*, format3::*, holds::*, losses::Span, purchases::*};
use crate::{
    codec::{self, keys},
    format::Format,
    limits::{
        LimitNotice,
        counter::{Bucket, Succession},
        policy::PolicyChain,
        results::Refusal,
    },
    placement::Seat,
    rows::{ReadRows, Rows, RowsError, Table, read},
    time::ShardTime,
};

/// What a shard's machine keeps of the limits. All of it comes from the rows, or from the entry that is being applied.
#[derive(Debug, Default)]
pub(crate) struct LimitsState {
    pub(crate) seat: Seat,
    pub(crate) chains: Chains,
    /// `None` until the first entry has read it.
    succession: Option<Arc<Succession>>,
    /// The leader's holds in memory, by the row of their bucket. They count for one entry.
    pub(crate) held: BTreeMap<Bytes, u64>,
    pub(crate) applied: AppliedLimits,
    /// What the present command has to tell the operational endpoints. The machine publishes it.
    pub(crate) notices: Vec<LimitNotice>,
}

/// What an entry has changed of the limits. The leader's memory follows it.
#[derive(Debug, Default)]
pub struct AppliedLimits {
    /// The rows of the buckets whose plans or assignments have changed.
    pub(crate) switched: Vec<Bytes>,
    /// The buckets that commands wrote, in order.
    pub(crate) buckets: Vec<(Bytes, Bucket)>,
    /// The policies that changed, in order. `None`: it was deleted.
    pub(crate) changes: Vec<(String, Option<Arc<PolicyChain>>)>,
    /// The shard after the entry. `None` on the system shard.
    pub(crate) shard: Option<(Arc<Succession>, ShardTime, Format)>,
    /// Tokens that were taken from rows for what a former leader may have admitted.
    pub taken_for_former: u64,
}

/// The rows of the limits at one instant, to be read.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) rows: &'a dyn ReadRows,
    pub(crate) now: ShardTime,
    pub(crate) seat: Seat,
    pub(crate) succession: &'a Succession,
    pub(crate) held: &'a BTreeMap<Bytes, u64>,
    /// What the leader has admitted from memory is missing in the rows.
    pub(crate) memory: Option<&'a dyn Memory>,
}

/// The buckets that a leader has in memory.
pub trait Memory {
    fn seat(&self) -> Seat;

    fn term(&self) -> u64;

    /// Returns the bucket with all that was admitted, logged or not. `None` means that the rows say all that there is.
    fn bucket(&self, row: &Bytes) -> Option<Bucket>;
}

pub(crate) struct LimitsTx<'a> {
    pub(crate) rows: &'a mut dyn Rows,
    pub(crate) now: ShardTime,
    pub(crate) succession: Arc<Succession>,
    pub(crate) state: &'a mut LimitsState,
}

/// A row as it was found: its key, and whether it is there, which is to say filed in the expiry table.
#[derive(Debug, Clone)]
pub(crate) struct Found<T> {
    pub(crate) row: Bytes,
    pub(crate) exists: bool,
    pub(crate) value: T,
}

/// Why nothing was decided.
pub(crate) enum Stop {
    Refused(Refusal),
    Rows(RowsError),
}

impl From<RowsError> for Stop {
    fn from(error: RowsError) -> Stop {
        Stop::Rows(error)
    }
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refused(refusal)
    }
}

impl Stop {
    pub(crate) fn refusal(self) -> Result<Refusal, RowsError> {
        match self {
            Stop::Refused(refusal) => Ok(refusal),
            Stop::Rows(error) => Err(error),
        }
    }
}

impl<T> Found<T> {
    pub(crate) fn map<U>(self, change: impl FnOnce(T) -> U) -> Found<U> {
        Found { row: self.row, exists: self.exists, value: change(self.value) }
    }
}

impl LimitsState {
    /// An entry of `term` is about to be applied.
    pub(crate) fn begin_entry(&mut self, rows: &mut dyn Rows, term: u64, now: ShardTime) -> Result<(), RowsError> {
        self.held.clear();
        if self.succession.is_none() {
            self.succession = Some(Arc::new(read_succession(rows)?));
        }
        let mut tx = LimitsTx::new(rows, self, now);
        if term > tx.succession.term {
            tx.change_succession(|succession| succession.pass_to(term, now));
        }
        Ok(())
    }

    /// The entry was applied.
    pub(crate) fn end_entry(&mut self, now: ShardTime, format: Format) {
        self.applied.shard = Some((self.succession.clone().unwrap_or_default(), now, format));
    }
}

pub(crate) fn read_succession(rows: &(impl ReadRows + ?Sized)) -> Result<Succession, RowsError> {
    Ok(read(rows, &keys::SUCCESSION)?.unwrap_or_default())
}

impl View<'_> {
    pub(crate) fn format(&self) -> Result<Format, RowsError> {
        Format::of(self.rows)
    }

    pub(crate) fn found<T: DeserializeOwned>(&self, row: Bytes) -> Result<Found<Option<T>>, RowsError> {
        let value: Option<T> = read(self.rows, &row)?;
        Ok(Found { row, exists: value.is_some(), value })
    }
}

impl<'a> LimitsTx<'a> {
    pub(crate) fn new(rows: &'a mut dyn Rows, state: &'a mut LimitsState, now: ShardTime) -> LimitsTx<'a> {
        LimitsTx { rows, now, succession: state.succession.clone().unwrap_or_default(), state }
    }

    pub(crate) fn change_succession(&mut self, change: impl FnOnce(&mut Succession)) {
        change(Arc::make_mut(&mut self.succession));
        self.put(keys::SUCCESSION.clone(), &*Arc::clone(&self.succession));
        self.state.succession = Some(Arc::clone(&self.succession));
    }

    pub(crate) fn view(&self) -> View<'_> {
        let LimitsState { seat, held, .. } = &*self.state;
        View { rows: &*self.rows, now: self.now, seat: *seat, succession: &self.succession, held, memory: None }
    }

    pub(crate) fn has_row(&self, row: &[u8]) -> Result<bool, RowsError> {
        Ok(self.rows.get(Table::State, row)?.is_some())
    }

    pub(crate) fn put(&mut self, row: Bytes, value: &impl Serialize) {
        self.rows.put(Table::State, row, codec::encode(value));
    }

    /// Writes a row; one that is new is filed as due at `due`. A row written again stays filed where it is: when that
    /// comes up, `Expire` looks at the row and files it anew.
    pub(crate) fn put_expiring<T: Serialize>(&mut self, found: Found<T>, due: ShardTime) {
        if !found.exists {
            self.rows.put(Table::Expiry, keys::due(due, &found.row), Bytes::new());
        }
        self.put(found.row, &found.value);
    }
}
