//! An arena allocator for the keys and small values of changed rows.
//!
//! They are created one by one, and another thread drops them by the thousand. As separate allocations they would be
//! scattered over the heap, and so would everything that reuses their memory. The arena keeps them side by side.

use bytes::{Bytes, BytesMut};

use crate::limits::{ARENA_BLOCK_BYTES, ARENA_PART_BYTES_MAX};

/// A bump allocator, which holds the unused part of its newest block. A block is freed when nothing points into it any
/// more.
#[derive(Default)]
pub(super) struct Arena(BytesMut);

impl Arena {
    /// Copies `bytes` into a block if they are short, and otherwise returns them as they are.
    pub(super) fn store(&mut self, bytes: Bytes) -> Bytes {
        if bytes.is_empty() || bytes.len() > ARENA_PART_BYTES_MAX {
            return bytes;
        }
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(ARENA_BLOCK_BYTES);
        }
        self.0.extend_from_slice(&bytes);
        self.0.split().freeze()
    }
}
