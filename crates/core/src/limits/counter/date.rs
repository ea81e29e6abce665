//! The calendar date of a shard. The shard clock may fall behind and never catches up, so it can't give the date.
//! Instead, a node queries the voters' wall clocks, and logs the time that a majority has reached. From there the date
//! advances with the shard clock. Only an operator can make it jump far or go back.

use serde::{Deserialize, Serialize};

use super::KeyWithPolicy;
use crate::{
    codec::keys::{self, Kind},
    id::{CreationContext, Nonce},
    limits::{
        LimitEvent, LimitNotice,
        bounds::{DATE_AHEAD_MS_MAX, DATE_LEAP_MS_MAX, DATE_MS_MAX},
        policy::ZoneOffsets,
    },
    rows::{ReadRows, RowsError, Table, decode, read},
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardDate {
    /// The Raft term in which the date was set. In a later term it may be far behind, after an outage or a restore.
    pub term: u64,
    pub set_at: ShardTime,
    pub(crate) wall_ms: u64,
    /// The date just before it was last set. It keeps the date from going back.
    pub(crate) reached_ms: u64,
    pub(crate) nonce: Nonce,
    pub(crate) retention_us: u64,
    /// The last time that an operator set the date back. Old rows lack it, because their date followed any jump.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) set_back: Option<DateSetBack>,
}

/// A record of the last time that an operator set the date back. The default value means never.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DateSetBack {
    pub(crate) count: u32,
    pub(crate) to_ms: u64,
    /// The policy revision at that time. Edits up to this revision may have dates later than `to_ms`.
    pub(crate) revision: u64,
}

impl ShardDate {
    /// Reads the shard's date. Returns `None` if no quota has needed one yet.
    pub fn load(rows: &(impl ReadRows + ?Sized)) -> Result<Option<ShardDate>, RowsError> {
        read(rows, &keys::DATE)
    }

    /// Returns the zones whose offsets the shard has.
    pub fn load_zones(rows: &dyn ReadRows) -> Result<Vec<ZoneOffsets>, RowsError> {
        let found = rows.scan(Table::State, &Kind::Zone.prefix(), None, usize::MAX)?;
        found.iter().map(|(row, value)| decode(row, value)).collect()
    }

    /// Returns what the wall clocks should show now: their last reading plus the shard time since. A huge jump of the
    /// shard clock is ignored, which happens if all replicas restart with wrong wall clocks.
    pub fn expected_wall_ms(&self, now: ShardTime) -> u64 {
        let passed_ms = now.since_us(self.set_at) / 1_000;
        self.wall_ms.saturating_add(if self.is_excessive_jump(passed_ms) { 0 } else { passed_ms })
    }

    pub fn now_ms(&self, now: ShardTime) -> u64 {
        self.expected_wall_ms(now).max(self.reached_ms).min(DATE_MS_MAX)
    }

    /// Returns whether the wall clocks are too far from the date to be followed without an operator's order.
    pub fn is_too_far_from(&self, wall_ms: u64, now: ShardTime) -> bool {
        self.is_excessive_jump(wall_ms.abs_diff(self.now_ms(now)))
    }

    /// Returns whether the date is well ahead of the wall clocks.
    pub fn is_ahead_of(&self, wall_ms: u64, now: ShardTime) -> bool {
        self.now_ms(now).saturating_sub(wall_ms) > DATE_AHEAD_MS_MAX
    }

    /// Builds an event for the operational endpoints, dated `wall_ms`.
    pub(crate) fn build_limit_notice(
        &self,
        wall_ms: u64,
        key_with_policy: &KeyWithPolicy<'_>,
        event: LimitEvent,
    ) -> LimitNotice {
        let (creation, retention_us) = (CreationContext { nonce: self.nonce, wall_ms, trace: None }, self.retention_us);
        LimitNotice {
            policy: key_with_policy.policy.to_owned(),
            key: key_with_policy.key.to_owned(),
            event,
            creation,
            retention_us,
        }
    }

    fn is_excessive_jump(&self, ms: u64) -> bool {
        self.set_back.is_some() && ms > DATE_LEAP_MS_MAX
    }
}
