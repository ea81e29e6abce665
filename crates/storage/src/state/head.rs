//! The state head: the metadata row that names a shard's current generation of rows and its applied position.
//!
//! Because both are in one row, a crash can neither tear a switch of generations nor separate rows from their applied
//! position.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use onceward_core::cluster::ShardId;

use crate::StorageError;

const VERSION: u8 = 1;
const FIXED_BYTES: usize = 5;
/// A greater generation means that the head is damaged. Each snapshot install takes one generation, so reaching this
/// one would take an install every second for 68 years. Incrementing any accepted generation doesn't overflow.
const GENERATION_MAX: u32 = 1 << 31;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct StateHead {
    pub(super) generation: u32,
    /// The applied position as the consensus crate encoded it. It is never `Some` of empty bytes.
    pub(super) applied: Option<Bytes>,
}

impl StateHead {
    /// Encodes the version (u8), the generation (big-endian u32) and the applied position. A missing position takes no
    /// bytes.
    pub(super) fn encode(&self) -> Bytes {
        let applied = self.applied.as_deref().unwrap_or_default();
        let mut row = BytesMut::with_capacity(FIXED_BYTES + applied.len());
        row.put_u8(VERSION);
        row.put_u32(self.generation);
        row.put_slice(applied);
        row.freeze()
    }

    pub(super) fn decode(shard: ShardId, mut row: Bytes) -> Result<Self, StorageError> {
        let corrupt =
            |detail: String| StorageError::Corrupt { place: format!("the state head of shard {shard}"), detail };
        if row.len() < FIXED_BYTES {
            return Err(corrupt(format!("{} bytes are too few", row.len())));
        }
        let version = row.get_u8();
        if version != VERSION {
            return Err(corrupt(format!("version {version} is unknown, expected {VERSION}")));
        }
        let generation = row.get_u32();
        if generation > GENERATION_MAX {
            return Err(corrupt(format!("generation {generation} is beyond what installs can have come to")));
        }
        Ok(StateHead { generation, applied: Some(row).filter(|applied| !applied.is_empty()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_head_matches_the_golden_bytes_and_is_rejected_when_corrupt() {
        let head = StateHead { generation: 0x0102_0304, applied: Some(Bytes::from_static(b"at 7")) };
        assert_eq!(&head.encode()[..], b"\x01\x01\x02\x03\x04at 7");
        assert_eq!(StateHead::decode(ShardId(1), head.encode()).unwrap(), head);
        let empty = StateHead { generation: 9, applied: None };
        assert_eq!(StateHead::decode(ShardId(1), empty.encode()).unwrap(), empty);
        for damaged in [&b""[..], b"\x01\0\0\0", b"\x02\0\0\0\0", b"\x01\x80\0\0\x01", b"\x01\xff\xff\xff\xff"] {
            assert!(StateHead::decode(ShardId(1), Bytes::from_static(damaged)).is_err());
        }
    }
}
