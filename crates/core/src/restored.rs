//! The row that a [restore](crate::restore) leaves in each shard.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, keys},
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
    pub const WALL_MS_MAX: u64 = (1 << 52) / 1_000;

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
