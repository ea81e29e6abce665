//! The command that sets a shard's calendar date, by which quota periods begin and end.

use serde::{Deserialize, Serialize};

use crate::format::Capability;
use crate::{
    codec::{self, keys},
    id::Nonce,
    limits::{
        counter::{DateSetBack, ShardDate},
        policy::ZoneOffsets,
        tx::{LimitsTx, synced_revision},
    },
    rows::RowsError,
};

/// A command that gives a shard the current date, and the UTC offsets of some time zones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDate {
    pub wall_ms: u64,
    pub zones: Vec<ZoneOffsets>,
    /// The nonce and the retention for the operational webhook messages that quotas publish.
    pub nonce: Nonce,
    pub retention_us: u64,
    /// Whether an operator vouches for the wall clocks, so that the date may jump far or go back.
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub is_ordered: bool,
}

impl SetDate {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        let (before, now) = (ShardDate::load(tx.rows)?, tx.now);
        let is_guarded = !tx.view().format()?.allows_any_date_jump();
        let SetDate { wall_ms, nonce, retention_us, is_ordered, .. } = *self;
        let (term, set_back) = (tx.leader_history.term, is_guarded.then(DateSetBack::default));
        let mut date = ShardDate { term, set_at: now, wall_ms, reached_ms: 0, nonce, retention_us, set_back };
        if let Some(mut before) = before {
            before.set_back = before.set_back.or(set_back);
            (date.reached_ms, date.set_back) = (before.now_ms(now), before.set_back);
            if !is_ordered && before.is_too_far_from(wall_ms, now) {
                date.wall_ms = date.reached_ms;
            } else if let Some(last) = before.set_back.filter(|_| is_ordered && before.is_ahead_of(wall_ms, now)) {
                let (count, revision) = (last.count.wrapping_add(1), synced_revision(tx.rows)?);
                (date.reached_ms, date.set_back) = (0, Some(DateSetBack { count, to_ms: wall_ms, revision }));
            }
        }
        tx.put(keys::DATE.clone(), &date);
        for zone in &self.zones {
            // If the new date was rejected, use the offsets around it only for zones that have none yet.
            let is_new = !tx.has_row(&keys::time_zone(&zone.name))?;
            if date.wall_ms == wall_ms || is_new {
                tx.put(keys::time_zone(&zone.name), zone);
            }
            if is_new && tx.view().format()?.supports(Capability::ReviewsOfNewZones) {
                tx.review_quotas_in(&zone.name)?;
            }
        }
        tx.reschedule_closer()
    }
}
