//! Encodes a frozen state as the chunks of a snapshot.

use super::{RowHasher, format};
use crate::{FrozenState, StorageError, state::RowPosition};

/// An iterator over the encoded chunks of a snapshot, each with the uncompressed size of its rows. `next` blocks while
/// it reads the rows.
pub struct SnapshotChunks<'s> {
    frozen: FrozenState<'s>,
    hasher: RowHasher,
    next: NextChunk,
}

enum NextChunk {
    Header,
    Chunk(RowPosition),
    Footer,
    Nothing,
}

impl<'s> FrozenState<'s> {
    pub fn chunks(self) -> SnapshotChunks<'s> {
        SnapshotChunks { frozen: self, hasher: RowHasher::new(), next: NextChunk::Header }
    }
}

impl Iterator for SnapshotChunks<'_> {
    type Item = Result<(Vec<u8>, usize), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        match std::mem::replace(&mut self.next, NextChunk::Nothing) {
            NextChunk::Header => {
                self.next = NextChunk::Chunk(RowPosition::default());
                Some(Ok((format::encode_header(self.frozen.shard(), self.frozen.applied()), 0)))
            }
            NextChunk::Chunk(from) => {
                let mut chunk = format::ChunkBuilder::new();
                let rest = self.frozen.visit_from(from, |table, key, value| {
                    self.hasher.add_row(table, key, value);
                    chunk.push(table, key, value);
                    !chunk.is_full()
                });
                match rest {
                    Ok(rest) => self.next = rest.map_or(NextChunk::Footer, NextChunk::Chunk),
                    Err(error) => return Some(Err(error)),
                }
                let row_bytes = chunk.row_bytes();
                if row_bytes == 0 { self.next() } else { Some(Ok((chunk.finish(), row_bytes))) }
            }
            NextChunk::Footer => {
                let hasher = std::mem::replace(&mut self.hasher, RowHasher::new());
                Some(Ok((format::encode_footer(hasher.rows(), hasher.finish()), 0)))
            }
            NextChunk::Nothing => None,
        }
    }
}
