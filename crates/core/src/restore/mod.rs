//! A restore makes a new cluster from old rows. What the old cluster did after them is unknown.
//!
//! [`rewrite`] changes the rows once, before any node runs on them. Afterwards each shard has a [`Restored`] row, which
//! says what it holds back until a person sends [`Resume`].

pub mod holes;
mod rewrite;

pub use rewrite::{Copies, DataRewrite, Revisions, rewrite_system};
use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, keys},
    idempotency::bounds::TOKEN_MAX,
    rows::{ReadRows, Rows, RowsError, Table, read},
};

/// What a shard remembers of the latest restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// Tells people where the rows came from.
    pub source: String,
    pub former_cluster_id: u128,
    /// Display time. What the old cluster did from then on may be missing.
    pub lost_from_wall_ms: u64,
    pub restored_wall_ms: u64,
    /// How many records were in progress or indeterminate. The system shard has the sum of all shards.
    pub indeterminate: u64,
    /// No webhook is sent.
    pub holds_deliveries: bool,
    /// A key without a record counts as indeterminate.
    pub doubts_keys: bool,
}

impl Restored {
    /// A later restore would leave too few tokens. This is in the year 2112.
    pub const WALL_MS_MAX: u64 = TOKEN_MAX / 2 / 1_000;

    /// Returns `None` for a shard that was never restored.
    pub fn of(rows: &(impl ReadRows + ?Sized)) -> Result<Option<Restored>, RowsError> {
        read(rows, &keys::RESTORED)
    }

    /// Fencing tokens and sequence numbers go on above this number, which is the time of the restore in microseconds. A
    /// shard counts far slower than that clock, so no earlier cluster has reached it, not even another restore of the
    /// same rows.
    pub fn floor(&self) -> u64 {
        self.restored_wall_ms.min(Restored::WALL_MS_MAX) * 1_000
    }

    pub fn store(&self, rows: &mut dyn Rows) {
        rows.put(Table::State, keys::RESTORED.clone(), codec::encode(self));
    }
}

/// Ends something that a restored shard holds back. It takes effect once, however often it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resume {
    Deliveries,
    UnknownKeys,
}

impl Resume {
    /// Returns the shard's row afterwards. A release of deliveries puts that row into `moved`, which wakes the
    /// dispatcher.
    pub(crate) fn apply(
        self,
        rows: &mut dyn Rows,
        moved: &mut Vec<bytes::Bytes>,
    ) -> Result<Option<Restored>, RowsError> {
        let Some(mut restored) = Restored::of(rows)? else { return Ok(None) };
        match self {
            Resume::Deliveries if std::mem::take(&mut restored.holds_deliveries) => moved.push(keys::RESTORED.clone()),
            Resume::Deliveries => {}
            Resume::UnknownKeys => restored.doubts_keys = false,
        }
        restored.store(rows);
        Ok(Some(restored))
    }
}
