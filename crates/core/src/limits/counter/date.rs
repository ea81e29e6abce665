//! The date of a shard. The shard clock never catches up, so it can't tell the date. A node asks the voters for their
//! wall clocks, and logs the time that a majority has reached. From there the date follows the shard clock. Only an
//! operator makes it leap or go back.

use serde::{Deserialize, Serialize};

use super::Subject;
use crate::{
    codec::keys::{self, Kind},
    id::{Nonce, Stamp},
    limits::{
        LimitEvent, LimitNotice,
        bounds::{DATE_AHEAD_MS_MAX, DATE_LEAP_MS_MAX, DATE_MS_MAX},
        policy::Zone,
    },
    rows::{ReadRows, RowsError, Table, decode, read},
    time::ShardTime,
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
    /// `None` at format 3, where the date follows any leap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) set_back: Option<SetBack>,
}

/// The last time that an operator has set the date back. The default stands for never.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetBack {
    pub(crate) count: u32,
    pub(crate) to_ms: u64,
    /// The edits of policies up to this revision may have later dates.
    pub(crate) revision: u64,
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

    /// Returns what the wall clocks should say now, by their last reading. The shard clock itself leaps if all replicas
    /// restart with wrong wall clocks, and that doesn't count.
    pub fn expected_ms(&self, now: ShardTime) -> u64 {
        let passed_ms = now.since_us(self.set_at) / 1_000;
        self.wall_ms.saturating_add(if self.is_leap(passed_ms) { 0 } else { passed_ms })
    }

    pub fn now_ms(&self, now: ShardTime) -> u64 {
        self.expected_ms(now).max(self.reached_ms).min(DATE_MS_MAX)
    }

    /// Returns whether the wall clocks are too far from the date to be followed unasked.
    pub fn refuses(&self, wall_ms: u64, now: ShardTime) -> bool {
        self.is_leap(wall_ms.abs_diff(self.now_ms(now)))
    }

    /// Returns whether the date is well ahead of the wall clocks.
    pub fn is_ahead_of(&self, wall_ms: u64, now: ShardTime) -> bool {
        self.now_ms(now).saturating_sub(wall_ms) > DATE_AHEAD_MS_MAX
    }

    /// Returns a message to the operational endpoints, which has the date `wall_ms`.
    pub(crate) fn notice(&self, wall_ms: u64, of: &Subject<'_>, event: LimitEvent) -> LimitNotice {
        let (stamp, retention_us) = (Stamp { nonce: self.nonce, wall_ms, trace: None }, self.retention_us);
        LimitNotice { policy: of.policy.to_owned(), key: of.key.to_owned(), event, stamp, retention_us }
    }

    fn is_leap(&self, ms: u64) -> bool {
        self.set_back.is_some() && ms > DATE_LEAP_MS_MAX
    }
}
