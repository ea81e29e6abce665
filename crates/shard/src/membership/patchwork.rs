//! Puts a shard together from replicas that all have damaged table files.

use bytes::Bytes;
use onceward_core::{
    restore::holes::{mend_keys, spares_other_rows, stays_with_keys},
    rows::{Rows, Table},
};
use onceward_storage::{RowRange, ShardState, StorageError};

use super::restoring::RestoreError;

const FLUSH_BYTES: usize = 2 << 20;

/// What damaged table files cost a shard, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LostRows {
    None,
    SomeKeys,
    /// Only idempotency keys are left, and maybe not all of them.
    LimitsAndWebhooks,
}

/// One replica, whose holes are filled from others.
pub(super) struct Patchwork<'s> {
    /// The replica, and then those that have applied the same entries.
    equal: Vec<&'s ShardState>,
    /// Their rows are of another time, so only their idempotency keys fit.
    unequal: Vec<&'s ShardState>,
}

impl<'s> Patchwork<'s> {
    pub(super) fn new(base: &'s ShardState, all: impl Iterator<Item = &'s ShardState>) -> Patchwork<'s> {
        let others = all.filter(|other| !std::ptr::eq(*other, base));
        let (equal, unequal) = [base].into_iter().chain(others).partition(|it| it.applied() == base.applied());
        Patchwork { equal, unequal }
    }

    pub(super) fn lost_rows(&self) -> Result<LostRows, StorageError> {
        let cost = |RowRange { table, from, to }| match spares_other_rows(table, &from, &to) {
            true => LostRows::SomeKeys,
            false => LostRows::LimitsAndWebhooks,
        };
        Ok(read(&self.equal, RowRange::all(), |_, _, _| Ok(()))?.into_iter().map(cost).max().unwrap_or(LostRows::None))
    }

    /// Fills an empty state.
    pub(super) fn copy(&self, into: &mut ShardState, wall_ms: u64) -> Result<(), RestoreError> {
        let (lost, mut unflushed) = (self.lost_rows()?, 0);
        if let Some(applied) = self.equal[0].applied() {
            into.set_applied(Bytes::copy_from_slice(applied));
        }
        let mut ranges = RowRange::all();
        for (replicas, takes_all) in [(&self.equal, lost < LostRows::LimitsAndWebhooks), (&self.unequal, false)] {
            ranges = read(replicas, ranges, |table, key, value| {
                if takes_all || stays_with_keys(table, &key) {
                    unflushed += key.len() + value.len();
                    into.put(table, key, Bytes::copy_from_slice(value));
                }
                if unflushed >= FLUSH_BYTES {
                    unflushed = 0;
                    into.flush()?;
                }
                Ok(())
            })?;
        }
        let mut after = None;
        while lost != LostRows::None
            && let Some(last) = mend_keys(into, after.as_deref(), wall_ms)?
        {
            after = Some(last);
            into.flush()?;
        }
        Ok(into.flush()?)
    }
}

/// Reads each row from the first replica that can give it, and returns the ranges that none can.
fn read(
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
