//! Salvages a shard by combining the readable rows of replicas that have damaged table files.

use bytes::Bytes;
use onceward_core::{
    restore::salvage::{
        can_fill_from_other_copy, can_keep_rest_after_losing_range, is_kept_with_idempotency_keys, repair_batch,
    },
    rows::{Rows, Table},
};
use onceward_storage::{RowRange, ShardState, StorageError};

use super::restoration::RestoreError;

const FLUSH_BYTES: usize = 2 << 20;

/// Which of a shard's rows are lost to damaged table files, ordered from the mildest loss to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowLossSeverity {
    None,
    SomeKeys,
    /// Limits and webhooks are lost. Only idempotency keys are left, and maybe not all of them.
    LimitsAndWebhooks,
}

/// A replica to salvage, followed by the replicas that have applied exactly the same entries, and so can supply its
/// unreadable rows.
pub(super) struct Salvager<'s>(Vec<&'s ShardState>);

impl<'s> Salvager<'s> {
    pub(super) fn new(base: &'s ShardState, all: impl Iterator<Item = &'s ShardState>) -> Salvager<'s> {
        let equal = all.filter(|other| !std::ptr::eq(*other, base) && other.applied() == base.applied());
        Salvager([base].into_iter().chain(equal).collect())
    }

    pub(super) fn lost_rows(&self) -> Result<RowLossSeverity, RestoreError> {
        let cost = |RowRange { table, from, to }| match table {
            // In the system shard, the expiry index only schedules deletions, so losing it loses no data.
            Table::Expiry if self.0[0].shard().is_system() => RowLossSeverity::None,
            _ if can_keep_rest_after_losing_range(table, &from, &to) => RowLossSeverity::SomeKeys,
            _ => RowLossSeverity::LimitsAndWebhooks,
        };
        Ok(read_from_any_replica(&self.0, RowRange::all(), |_, _, _| Ok(()))?
            .into_iter()
            .map(cost)
            .max()
            .unwrap_or(RowLossSeverity::None))
    }

    /// Copies the rows that can be kept into an empty state, and returns the key ranges that no replica could read.
    pub(super) fn copy_readable_rows(
        &self,
        into: &mut ShardState,
        lost: RowLossSeverity,
    ) -> Result<Vec<RowRange>, RestoreError> {
        if let Some(applied) = self.0[0].applied() {
            into.set_applied(Bytes::copy_from_slice(applied));
        }
        let stays = |_: &ShardState, table, key: &Bytes| {
            lost < RowLossSeverity::LimitsAndWebhooks || is_kept_with_idempotency_keys(table, key)
        };
        Ok(copy_readable_rows(&self.0, RowRange::all(), into, stays)?)
    }

    /// Replaces all rows of `into`, except its idempotency keys, with those of these replicas.
    pub(super) fn copy_limits_and_webhooks(&self, into: &mut ShardState) -> Result<(), StorageError> {
        // First delete the limit and webhook rows that replaying the log may have created.
        let own = ShardState::open_to_read(into.rows().store().clone(), into.shard())?;
        read_from_any_replica(&[&own], RowRange::all(), |table, key, _| {
            if table == Table::State && !is_kept_with_idempotency_keys(table, &key) {
                into.delete(table, key);
            }
            Ok(())
        })?;
        copy_readable_rows(&self.0, RowRange::all(), into, |_, table, key| !is_kept_with_idempotency_keys(table, key))
            .map(drop)
    }
}

/// Fills unreadable key ranges with the idempotency keys of replicas at other log positions, trying the best one first.
/// It then repairs the remaining inconsistencies.
pub(super) fn fill_unreadable_ranges(
    from: &[&ShardState],
    holes: &[RowRange],
    into: &mut ShardState,
    wall_ms: u64,
) -> Result<(), RestoreError> {
    for source in from {
        // Skip a row if a related row that it must match can't be read.
        let fits = |rows: &ShardState, table, key: &Bytes| {
            can_fill_from_other_copy(rows, *source, table, key).unwrap_or(false)
        };
        copy_readable_rows(&[source], holes.to_vec(), into, fits)?;
    }
    let mut after = None;
    while let Some(last) = repair_batch(into, after.as_deref(), wall_ms)? {
        after = Some(last);
        into.flush()?;
    }
    Ok(())
}

fn copy_readable_rows(
    from: &[&ShardState],
    ranges: Vec<RowRange>,
    into: &mut ShardState,
    should_copy: impl Fn(&ShardState, Table, &Bytes) -> bool,
) -> Result<Vec<RowRange>, StorageError> {
    let mut unflushed = 0;
    let holes = read_from_any_replica(from, ranges, |table, key, value| {
        if should_copy(into, table, &key) {
            unflushed += key.len() + value.len();
            into.put(table, key, Bytes::copy_from_slice(value));
        }
        if unflushed >= FLUSH_BYTES {
            unflushed = 0;
            into.flush()?;
        }
        Ok(())
    })?;
    into.flush().map(|()| holes)
}

/// Reads each row from the first replica in which it is readable, and returns the key ranges that are readable in none.
fn read_from_any_replica(
    replicas: &[&ShardState],
    mut ranges: Vec<RowRange>,
    mut visit: impl FnMut(Table, Bytes, &[u8]) -> Result<(), StorageError>,
) -> Result<Vec<RowRange>, StorageError> {
    for replica in replicas {
        let rows = replica.rows().freeze()?;
        for range in std::mem::take(&mut ranges) {
            ranges.extend(
                rows.salvage(&range, &mut |key, value| visit(range.table, Bytes::copy_from_slice(key), value))?,
            );
        }
    }
    Ok(ranges)
}
