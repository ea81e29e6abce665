//! The row that a [restore](crate::restore) leaves in each shard.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, keys},
    rows::{ReadRows, Rows, RowsError, Table, read},
};

/// A shard's record of its latest restore from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    /// A description of where the restored data came from, for display.
    pub source: String,
    pub previous_cluster_id: u128,
    /// The wall-clock time from which the old cluster's writes may be missing, in Unix milliseconds. It is only for
    /// display.
    pub lost_from_wall_ms: u64,
    pub restored_wall_ms: u64,
    /// The number of idempotency records that were in progress or indeterminate at the restore. On the system shard, it
    /// is the total for all shards.
    pub indeterminate: u64,
    /// Whether all webhook deliveries are paused.
    pub holds_deliveries: bool,
    /// Whether an idempotency key without a record is treated as indeterminate.
    pub doubts_keys: bool,
}

impl RestoreRecord {
    /// The latest supported restore time, which is in the year 2112. A later one would leave too few fencing tokens.
    pub const WALL_MS_MAX: u64 = (1 << 52) / 1_000;

    /// Reads the record. Returns `None` for a shard that was never restored.
    pub fn load(rows: &(impl ReadRows + ?Sized)) -> Result<Option<RestoreRecord>, RowsError> {
        read(rows, &keys::RESTORE_RECORD)
    }

    /// Returns the number above which fencing tokens and sequence numbers continue: the time of the restore in
    /// microseconds. A shard's counters grow far slower than that clock, so no earlier cluster has reached this number,
    /// not even another restore of the same backup.
    pub fn token_and_sequence_floor(&self) -> u64 {
        self.restored_wall_ms.min(RestoreRecord::WALL_MS_MAX) * 1_000
    }

    pub fn store(&self, rows: &mut dyn Rows) {
        rows.put(Table::State, keys::RESTORE_RECORD.clone(), codec::encode(self));
    }
}
