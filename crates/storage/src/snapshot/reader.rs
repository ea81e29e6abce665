//! Splits a byte stream into the chunks of a snapshot, and checks that they form a complete one.

use bytes::{Bytes, BytesMut};
use onceward_core::cluster::ShardId;
use onceward_core::rows::Table;

use super::format::{self, DecodedChunk};
use super::{RowHasher, StateHash};

/// An incremental parser for a shard's snapshot, which accepts bytes in slices of any size. It buffers only the bytes
/// that it has not returned yet. Its errors describe the problem as text, and after one the reader must be dropped.
pub struct SnapshotReader {
    shard: ShardId,
    unread: BytesMut,
    hasher: RowHasher,
    has_header: bool,
    has_footer: bool,
}

impl SnapshotReader {
    pub fn new(shard: ShardId) -> Self {
        SnapshotReader {
            shard,
            unread: BytesMut::new(),
            hasher: RowHasher::new(),
            has_header: false,
            has_footer: false,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Verifies and returns the next chunk, and passes its rows to `visit`. `None` means that more bytes are needed.
    pub fn next_chunk(
        &mut self,
        mut visit: impl FnMut(Table, &[u8], &[u8]) -> Result<(), String>,
    ) -> Result<Option<Bytes>, String> {
        let length = match self.has_header {
            _ if self.has_footer && !self.unread.is_empty() => {
                return Err("there is something behind its end".to_owned());
            }
            false => self.unread.first_chunk().map(format::header_length),
            true => self.unread.first_chunk().map(format::chunk_length),
        };
        let Some(length) = length.transpose()?.filter(|length| *length <= self.unread.len()) else { return Ok(None) };
        let chunk = self.unread.split_to(length).freeze();
        match format::decode(&chunk)? {
            DecodedChunk::Header { shard, .. } if shard != self.shard => {
                return Err(format!("it is of shard {shard}, expected shard {}", self.shard));
            }
            DecodedChunk::Header { .. } => self.has_header = true,
            DecodedChunk::Rows(body) => {
                let mut body = &body[..];
                while !body.is_empty() {
                    let (table, key, value) = format::take_row(&mut body)?;
                    self.hasher.add_row(table, key, value);
                    visit(table, key, value)?;
                }
            }
            DecodedChunk::Footer { rows, hash } if (rows, hash) != (self.hasher.rows(), self.hasher.finish()) => {
                return Err("its rows are not those that its footer names".to_owned());
            }
            DecodedChunk::Footer { .. } => self.has_footer = true,
        }
        Ok(Some(chunk))
    }

    /// Returns the number of rows and their hash, once the footer has confirmed them.
    pub fn verified_totals(&self) -> Option<(u64, StateHash)> {
        self.has_footer.then(|| (self.hasher.rows(), self.hasher.finish()))
    }
}
