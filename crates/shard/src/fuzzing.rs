//! Fuzz targets for formats that the public API doesn't expose: the messages between nodes, and a data directory's
//! identity. The module is compiled only by cargo-fuzz, which sets `cfg(fuzzing)`, and for tests, which keeps it up to
//! date.

use std::fmt::Debug;

use onceward_core::limits::{CheckItem, HoldId, MemoryHoldReply};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    cluster::{
        membership::identity::Identity,
        mesh::{
            gossip::GossipEntry,
            relays::{RelayRequest, RelayedCall},
        },
    },
    protocol::wire::{
        self, Adoption, ClockReading, ForwardBatch, ForwardResponse, ProbeResponse, QueryRequest, QueryResponse,
        ShardMembers,
    },
};

/// Tries to decode `body` as each type of request and response between nodes, and re-encodes it where that succeeds.
///
/// # Panics
///
/// Panics if a re-encoded message decodes to a different value.
pub fn peer_messages(body: &[u8]) {
    assert_round_trips::<ForwardBatch>(body);
    assert_round_trips::<ForwardResponse>(body);
    assert_round_trips::<QueryRequest>(body);
    assert_round_trips::<QueryResponse>(body);
    assert_round_trips::<ClockReading>(body);
    assert_round_trips::<ProbeResponse>(body);
    assert_round_trips::<Adoption>(body);
    assert_round_trips::<ShardMembers>(body);
    assert_round_trips::<(HoldId, Vec<CheckItem>)>(body);
    assert_round_trips::<Vec<GossipEntry>>(body);
    assert_round_trips::<RelayRequest>(body);
    assert_round_trips::<RelayedCall>(body);
    assert_round_trips::<MemoryHoldReply>(body);
    assert_round_trips::<(HoldId, bool)>(body);
}

/// Tries to decode `row` as a data directory's identity, and re-encodes it.
///
/// # Panics
///
/// Panics if the re-encoded identity decodes to a different value.
pub fn identity(row: &[u8]) {
    assert_round_trips::<Identity>(row);
}

fn assert_round_trips<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
    if let Ok(value) = wire::decode::<T>(bytes) {
        assert_eq!(wire::decode::<T>(&wire::encode(&value)).as_ref(), Ok(&value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_peer_messages_round_trip() {
        for line in include_str!("../golden/wire.txt").lines() {
            let (_, hex) = line.split_once(": ").unwrap();
            let bytes: Vec<u8> =
                (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
            peer_messages(&bytes);
        }
    }
}
