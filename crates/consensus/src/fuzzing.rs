//! Entry points that let the fuzzer reach private code: the decoders of Raft frames and of the log on disk. The module
//! is compiled only by cargo-fuzz, which sets `cfg(fuzzing)`, and for the tests, which keep it up to date.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::executor::block_on;
use onceward_core::{
    cluster::{MemberId, ShardId},
    seams::Clock,
};
use onceward_storage::{LogWriter, MemoryStore, Store};
use openraft::{RaftLogReader, storage::RaftLogStorage};

use crate::{
    applied::AppliedPosition,
    clock::GroupClock,
    encoding::{FieldReader, MalformedError},
    frames,
    log::RaftLog,
};

/// The shard whose log [`open_log`] reads.
pub const SHARD: ShardId = ShardId(1);

/// Decodes `body` as each kind of request and response, and encodes again whatever it could decode.
///
/// # Panics
/// Panics if the new encoding decodes to a different value.
pub fn peer_messages(body: &[u8]) {
    let body = Bytes::copy_from_slice(body);
    assert_request_round_trip(&body, frames::read_append_request, frames::encode_append_request);
    assert_request_round_trip(&body, frames::read_vote_request, frames::encode_vote_request);
    assert_request_round_trip(&body, frames::read_leader_transfer_request, frames::encode_leader_transfer_request);
    assert_request_round_trip(&body, frames::read_snapshot_chunk, frames::encode_snapshot_chunk);
    assert_request_round_trip(&body, frames::read_snapshot_install, frames::encode_snapshot_install);
    assert_request_round_trip(&body, frames::read_snapshot_offer, frames::encode_snapshot_offer);
    assert_round_trip(&body, frames::read_append_response, frames::encode_append_response);
    assert_round_trip(&body, frames::read_vote_response, frames::encode_vote_response);
    assert_round_trip(&body, frames::read_leader_transfer_response, frames::encode_leader_transfer_response);
    assert_round_trip(&body, frames::read_snapshot_response, frames::encode_snapshot_response);
}

/// Decodes `bytes` as the applied position that is stored beside a shard's rows, and encodes it again.
///
/// # Panics
/// Panics if the new encoding decodes to a different value.
pub fn applied_position(bytes: &[u8]) {
    assert_round_trip(&Bytes::copy_from_slice(bytes), |bytes| AppliedPosition::decode(&bytes), AppliedPosition::encode);
}

/// Opens the log of [`SHARD`] as a starting node does, and reads all of it. Returns an error if the log is corrupt.
pub fn open_log(store: Arc<dyn Store>) -> Result<(), String> {
    // Nothing is written here, so all calls can share one writer on an empty store.
    static WRITER: OnceLock<LogWriter> = OnceLock::new();
    let writer = WRITER.get_or_init(|| LogWriter::start(Arc::new(MemoryStore::new()), Arc::new(|_| {}))).clone();
    let clock = Arc::new(GroupClock::new(Arc::new(ZeroClock), None));
    let mut log =
        RaftLog::open(SHARD, MemberId::from_u64(1), store, writer, clock).map_err(|error| error.to_string())?;
    let entries = block_on(async { log.get_log_reader().await.try_get_log_entries(..).await });
    let text = |error: std::io::Error| error.to_string();
    for entry in entries.map_err(text)? {
        log.total_bytes_through(Some(entry.log_id.index)).map_err(text)?;
        log.index_bytes_before(entry.log_id.index, log.bytes()).map_err(text)?;
    }
    Ok(())
}

fn assert_request_round_trip<T>(
    body: &Bytes,
    read: impl Fn(FieldReader) -> Result<T, MalformedError>,
    write: impl Fn(MemberId, &T) -> Bytes,
) {
    let read = |body| frames::read_request_header(body).and_then(|(target, reader)| Ok((target, read(reader)?)));
    assert_round_trip(body, read, |(target, request)| write(*target, request));
}

/// Asserts that a value survives a round trip. It compares encodings, because some of openraft's types can't be
/// compared.
fn assert_round_trip<T>(bytes: &Bytes, read: impl Fn(Bytes) -> Result<T, MalformedError>, write: impl Fn(&T) -> Bytes) {
    if let Ok(value) = read(bytes.clone()) {
        let written = write(&value);
        let again = read(written.clone()).expect("what was written is readable");
        assert_eq!(write(&again), written);
    }
}

struct ZeroClock;

impl Clock for ZeroClock {
    fn monotonic_us(&self) -> u64 {
        0
    }

    fn wall_ms(&self) -> u64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use onceward_storage::{Family, WriteSet, keys};

    use super::*;

    #[test]
    fn golden_frames_pass_the_fuzzer_round_trip() {
        for line in include_str!("../golden/frames.txt").lines() {
            let (name, hex) = line.split_once(' ').unwrap();
            let bytes: Vec<u8> =
                (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
            assert!(!bytes.is_empty(), "{name}");
            peer_messages(&bytes);
        }
        applied_position(&AppliedPosition::default().encode());
    }

    #[test]
    fn valid_log_opens_and_corrupt_log_is_rejected() {
        let mut set = WriteSet::new();
        set.put(Family::RaftLog, keys::log_entry(SHARD, 0), b"\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x09\0");
        let store = MemoryStore::new();
        store.write(&set).unwrap();
        assert_eq!(open_log(Arc::new(store.clone())), Ok(()));
        set.put(Family::RaftLog, keys::log_entry(SHARD, 2), b"\x01");
        store.write(&set).unwrap();
        assert!(open_log(Arc::new(store)).is_err());
    }
}
