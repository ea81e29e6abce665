//! A frozen state shows a shard's rows at one applied position while the shard keeps applying entries. Hashes and
//! snapshots are made from it.

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use onceward_core::rows::Table;

use super::TABLES;
use super::head::StateHead;
use super::rows::ShardRows;
use crate::keys::{self, StatePrefix};
use crate::snapshot::{RowHasher, StateHash};
use crate::{Family, StorageError, StoreView};

/// A consistent view of one shard's flushed rows, together with their applied position.
pub struct FrozenState<'s> {
    shard: ShardId,
    pub(super) head: StateHead,
    pub(super) view: Box<dyn StoreView + 's>,
}

impl ShardRows {
    /// Takes a view of the rows that have been flushed.
    pub fn freeze(&self) -> Result<FrozenState<'_>, StorageError> {
        let view = self.store().view();
        // The head is read from the view, so that the rows and the position belong to the same instant.
        let head = match view.get(Family::RaftMeta, &keys::state_head(self.shard()))? {
            Some(row) => StateHead::decode(self.shard(), row)?,
            None => StateHead::default(),
        };
        Ok(FrozenState { shard: self.shard(), head, view })
    }
}

impl FrozenState<'_> {
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the applied position of these rows.
    pub fn applied(&self) -> Option<&Bytes> {
        self.head.applied.as_ref()
    }

    /// Hashes all rows. Every node that applied the same entries gets the same hash, whichever generation holds its
    /// rows.
    pub fn hash(&self) -> Result<StateHash, StorageError> {
        let mut hasher = RowHasher::new();
        self.visit_from(RowPosition::default(), |table, key, value| {
            hasher.add_row(table, key, value);
            true
        })?;
        Ok(hasher.finish())
    }

    /// Calls `visit` for each row from the given position on, in key order and with the State table first. If `visit`
    /// returns false, this stops and returns the position at which to continue.
    pub(crate) fn visit_from(
        &self,
        RowPosition { table: first, mut key }: RowPosition,
        mut visit: impl FnMut(Table, &[u8], &[u8]) -> bool,
    ) -> Result<Option<RowPosition>, StorageError> {
        let range = keys::state_generation(self.shard, self.head.generation);
        for (at, table) in TABLES.into_iter().enumerate().skip(first) {
            let (from, mut rest) = (key.take().unwrap_or_else(|| range.from.to_vec()), None);
            let visited = self.view.visit(Family::of(table), &from, &range.to, &mut |key, value| {
                if visit(table, &key[size_of::<StatePrefix>()..], value) {
                    return Ok(());
                }
                rest = Some(RowPosition { table: at, key: Some([key, &[0]].concat()) });
                // Return a dummy error, which is the only way to stop the store's iteration early.
                Err(StorageError::Snapshot { detail: String::new() })
            });
            if rest.is_some() {
                return Ok(rest);
            }
            visited?;
        }
        Ok(None)
    }
}

/// A position among the rows of a frozen state. The default is before the first row.
#[derive(Default)]
pub(crate) struct RowPosition {
    table: usize,
    key: Option<Vec<u8>>,
}
