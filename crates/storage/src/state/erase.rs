//! Deletes all of a node's data for one shard.

use onceward_core::cluster::ShardId;

use super::{TABLES, head::StateHead};
use crate::{Family, StorageError, Store, WriteSet, keys};

/// The shard's next replica on this node skips this many generations, so that a snapshot install that the previous
/// replica still has running can't touch its rows.
const GENERATIONS_SKIPPED: u32 = 1 << 12;

/// Adds the deletion of a shard's log, vote and rows to `set`. The shard's group must have stopped.
pub fn erase_shard(store: &dyn Store, shard: ShardId, set: &mut WriteSet) -> Result<(), StorageError> {
    let head =
        store.get(Family::RaftMeta, &keys::state_head(shard))?.map(|row| StateHead::decode(shard, row)).transpose()?;
    let generation = head.unwrap_or_default().generation + GENERATIONS_SKIPPED;
    set.put(Family::RaftMeta, keys::state_head(shard), StateHead { generation, applied: None }.encode());
    for key in [keys::vote, keys::committed, keys::purged, keys::clock_pair, keys::uptime] {
        set.delete(Family::RaftMeta, key(shard));
    }
    let (log, rows) = (keys::log_range(shard), keys::state_before(shard, generation));
    set.delete_range(Family::RaftLog, log.from, log.to);
    TABLES.into_iter().for_each(|table| set.delete_range(Family::of(table), rows.from, rows.to));
    Ok(())
}
