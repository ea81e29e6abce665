//! Sets the date of a shard.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, keys},
    limits::{counter::date::ShardDate, policy::calendar::Zone, tx::LimitsTx},
    rows::{RowsError, Table},
    webhooks::Nonce,
};

/// Tells a shard the date, and the offsets of some zones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDate {
    pub wall_ms: u64,
    pub zones: Vec<Zone>,
    /// The messages about thresholds get these two.
    pub nonce: Nonce,
    pub retention_us: u64,
}

impl SetDate {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        let date = ShardDate {
            term: tx.succession.term,
            set_at: tx.now,
            wall_ms: self.wall_ms,
            reached_ms: ShardDate::of(tx.rows)?.map_or(0, |before| before.now_ms(tx.now)),
            nonce: self.nonce,
            retention_us: self.retention_us,
        };
        tx.rows.put(Table::State, keys::DATE.clone(), codec::encode(&date));
        for zone in &self.zones {
            tx.rows.put(Table::State, keys::zone(&zone.name), codec::encode(zone));
        }
        Ok(())
    }
}
