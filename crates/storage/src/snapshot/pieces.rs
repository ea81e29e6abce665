//! This module turns a frozen state into the pieces of a snapshot.

use super::{RowHasher, format};
use crate::{FrozenState, StorageError};

impl FrozenState<'_> {
    /// Gives each piece to `take`, together with the bytes of the rows that are packed in it. It blocks while it reads
    /// all rows, and stops at the first error.
    pub fn pieces(&self, mut take: impl FnMut(Vec<u8>, usize) -> Result<(), StorageError>) -> Result<(), StorageError> {
        take(format::header(self.shard(), self.applied()), 0)?;
        let mut hasher = RowHasher::new();
        let mut chunk = format::ChunkBuilder::new();
        let mut close = |chunk: &mut format::ChunkBuilder| {
            let row_bytes = chunk.row_bytes();
            take(chunk.finish(), row_bytes)
        };
        self.visit(|table, key, value| {
            hasher.row(table, key, value);
            chunk.push(table, key, value);
            if chunk.is_full() { close(&mut chunk) } else { Ok(()) }
        })?;
        if chunk.row_bytes() > 0 {
            close(&mut chunk)?;
        }
        take(format::footer(hasher.rows(), hasher.finish()), 0)
    }
}
