//! Damages one row of a shard, and checks what commands and queries then do.

use std::fmt::Debug;

use bytes::Bytes;
use onceward_core::{
    codec,
    command::{Command, EntryBatch},
    query::{Query, answer},
    rows::{RowsError, Table},
    time::ShardTime,
};
use proptest::sample::Index;
use serde::de::IgnoredAny;

use super::batch_of;
use crate::kit::Shard;

/// Two copies of a shard that differ in one byte of one row.
pub(super) struct DamagedShardPair {
    healthy: Shard,
    damaged: Shard,
    row: Bytes,
    /// Whether the damage broke the row's encoding. Otherwise the row may be another valid value, which only the
    /// checksums of the storage engine can detect.
    is_malformed: bool,
}

impl DamagedShardPair {
    /// Flips the bits `flip` in the byte `byte` of the row `row`.
    pub(super) fn new(healthy: Shard, row: Index, byte: Index, flip: u8) -> DamagedShardPair {
        let rows: Vec<_> = healthy.rows.state.iter().filter(|(_, value)| !value.is_empty()).collect();
        let &(row, value) = row.get(&rows);
        let mut flipped = value.to_vec();
        *byte.get_mut(&mut flipped) ^= flip;
        let decodes = |bytes: &[u8]| codec::decode::<IgnoredAny>(bytes).is_ok();
        let is_malformed = decodes(value) && !decodes(&flipped);
        let mut damaged = healthy.reopened();
        damaged.rows.state.insert(row.clone(), flipped.into());
        DamagedShardPair { row: row.clone(), healthy, damaged, is_malformed }
    }

    /// Runs `operation` on a fresh copy of each shard. The only error that it may return is a report of corruption. If
    /// the row is malformed, the operation must either report that very row, or return and write the same as on the
    /// healthy shard because it did not need the row.
    pub(super) fn assert_reported<T: Debug + PartialEq>(&self, operation: impl Fn(&mut Shard) -> Result<T, RowsError>) {
        let (mut healthy, mut damaged) = (self.healthy.reopened(), self.damaged.reopened());
        let expected = operation(&mut healthy).expect("a healthy shard has nothing to report");
        match operation(&mut damaged) {
            Err(RowsError::Corrupt { table, key, detail }) if self.is_malformed => {
                assert_eq!((table, &key[..]), (Table::State, &self.row[..]), "another row is blamed: {detail}");
            }
            Ok(found) if self.is_malformed => {
                assert_eq!(found, expected, "the malformed row {:?} changed the result", self.row);
                healthy.rows.state.remove(&self.row);
                damaged.rows.state.remove(&self.row);
                assert!(damaged.rows == healthy.rows, "the malformed row {:?} changed other rows", self.row);
            }
            // A row that is valid but wrong may change the result, or contradict another row.
            Ok(_) | Err(RowsError::Corrupt { .. }) => {}
            Err(error) => panic!("the damage is not reported as corruption: {error}"),
        }
    }

    /// Checks one command in an entry of its own, because the first error ends an entry.
    pub(super) fn assert_command(&self, command: Command) {
        self.assert_command_at(ShardTime(u64::MAX), command);
    }

    pub(super) fn assert_command_at(&self, stamp: ShardTime, command: Command) {
        let batch = EntryBatch { stamp, ..batch_of(vec![command]) };
        self.assert_reported(|shard| shard.machine.apply(&mut shard.rows, &batch));
    }

    pub(super) fn assert_query(&self, query: &Query) {
        self.assert_reported(|shard| answer(shard.id, &shard.rows, query));
    }
}
