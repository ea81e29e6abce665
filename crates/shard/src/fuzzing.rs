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
            detours::{Relay, Relayed},
            gossip::Rumour,
        },
    },
    protocol::wire::{self, Adopt, ClockReading, Forward, Forwarded, Members, Probed, Queried, QueryRequest},
};

/// Tries to decode `body` as each type of request and response between nodes, and re-encodes it where that succeeds.
///
/// # Panics
///
/// Panics if a re-encoded message decodes to a different value.
pub fn peer_messages(body: &[u8]) {
    assert_survives::<Forward>(body);
    assert_survives::<Forwarded>(body);
    assert_survives::<QueryRequest>(body);
    assert_survives::<Queried>(body);
    assert_survives::<ClockReading>(body);
    assert_survives::<Probed>(body);
    assert_survives::<Adopt>(body);
    assert_survives::<Members>(body);
    assert_survives::<(HoldId, Vec<CheckItem>)>(body);
    assert_survives::<Vec<Rumour>>(body);
    assert_survives::<Relay>(body);
    assert_survives::<Relayed>(body);
    assert_survives::<MemoryHoldReply>(body);
    assert_survives::<(HoldId, bool)>(body);
}

/// Tries to decode `row` as a data directory's identity, and re-encodes it.
///
/// # Panics
///
/// Panics if the re-encoded identity decodes to a different value.
pub fn identity(row: &[u8]) {
    assert_survives::<Identity>(row);
}

fn assert_survives<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
    if let Ok(value) = wire::decode::<T>(bytes) {
        assert_eq!(wire::decode::<T>(&wire::encode(&value)).as_ref(), Ok(&value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_golden_bodies_survive() {
        for line in include_str!("../golden/wire.txt").lines() {
            let (_, hex) = line.split_once(": ").unwrap();
            let bytes: Vec<u8> =
                (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
            peer_messages(&bytes);
        }
    }
}
