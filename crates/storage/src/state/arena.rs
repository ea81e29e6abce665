//! Memory for the keys and small values of changed rows.
//!
//! They are made one by one and dropped by the thousand, on another thread. As allocations of their own they would lie all over
//! the heap, and so would everything that gets their memory afterwards. Here they lie side by side.

use bytes::{Bytes, BytesMut};

use crate::limits::{ARENA_BLOCK_BYTES, ARENA_PART_BYTES_MAX};

/// The free part of the newest block. A block is freed when nothing points into it any more.
#[derive(Default)]
pub(super) struct Arena(BytesMut);

impl Arena {
    /// The same bytes; in a block if they are few.
    pub(super) fn keep(&mut self, bytes: Bytes) -> Bytes {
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
