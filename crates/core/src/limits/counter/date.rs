//! The date of a shard. The shard clock never catches up, so it can't tell the date. A node asks the voters for their wall clocks,
//! and logs the time that a majority has reached. From there the date follows the shard clock, and it never goes back.

use serde::{Deserialize, Serialize};

use crate::{
    codec::keys::{self, Kind},
    limits::{bounds::DATE_MS_MAX, policy::calendar::Zone},
    rows::{ReadRows, RowsError, Table, decode, read},
    time::ShardTime,
    webhooks::Nonce,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardDate {
    /// The date may be far behind in a later term, after an outage or a restore.
    pub term: u64,
    pub set_at: ShardTime,
    pub(crate) wall_ms: u64,
    /// The date had come this far before it was set.
    pub(crate) reached_ms: u64,
    pub(crate) nonce: Nonce,
    pub(crate) retention_us: u64,
}

impl ShardDate {
    /// Returns `None` if the shard never had a quota to decide.
    pub fn of(rows: &(impl ReadRows + ?Sized)) -> Result<Option<ShardDate>, RowsError> {
        read(rows, &keys::DATE)
    }

    /// Returns the zones whose offsets the shard has.
    pub fn zones(rows: &dyn ReadRows) -> Result<Vec<Zone>, RowsError> {
        let found = rows.scan(Table::State, &Kind::Zone.prefix(), None, usize::MAX)?;
        found.iter().map(|(row, value)| decode(row, value)).collect()
    }

    /// Returns what the wall clocks should say now, by their last reading.
    pub fn expected_ms(&self, now: ShardTime) -> u64 {
        self.wall_ms.saturating_add(now.since_us(self.set_at) / 1_000)
    }

    pub(crate) fn now_ms(&self, now: ShardTime) -> u64 {
        self.expected_ms(now).max(self.reached_ms).min(DATE_MS_MAX)
    }
}
