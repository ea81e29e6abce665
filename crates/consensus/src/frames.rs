//! The wire encoding of the Raft requests and responses that members exchange.
//!
//! Every request begins with a version byte and the member that it is meant for, so that a request to a node's previous
//! generation cannot reach its successor. Batches are copied in their encoded form and are never encoded again.

use bytes::{BufMut, Bytes};
use onceward_core::cluster::MemberId;
use openraft::raft::{AppendError, TransferLeaderError};

use crate::{
    encoding::{
        self, FieldReader, MalformedError, VERSION, payload_bytes, put_log_id, put_maybe_log_id, put_payload, put_vote,
    },
    types::{
        AppendRequest, AppendResult, Entry, LeaderTransferRequest, LeaderTransferResponse, LogId, Vote, VoteRequest,
        VoteResponse,
    },
};

/// The RPC method numbers that are reserved for Raft on the links between nodes.
pub const METHODS: std::ops::RangeInclusive<u8> = 1..=31;

/// The kinds of Raft request that one member sends to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RaftMethod {
    /// The request carries entries. Without entries it is a heartbeat or announces a commit.
    Append = 1,
    Vote = 2,
    PreVote = 3,
    /// The leader asks the receiver to take over leadership.
    Transfer = 4,
    /// The request carries the next chunk of a snapshot.
    SnapshotChunk = 5,
    /// All chunks have been sent, and the receiver is asked to install the snapshot.
    SnapshotInstall = 6,
    /// The leader asks whether the receiver has disk space for a snapshot, before it sends the first chunk.
    SnapshotOffer = 7,
}

impl RaftMethod {
    pub(crate) fn from_u8(number: u8) -> Option<RaftMethod> {
        use RaftMethod::*;
        [Append, Vote, PreVote, Transfer, SnapshotChunk, SnapshotInstall, SnapshotOffer]
            .into_iter()
            .find(|method| *method as u8 == number)
    }
}

/// The response to an append. It omits the log ids that the sender already knows from its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    Success,
    /// The member has stored the entries only up to this log id.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// Converts openraft's result for a request whose entries end at `last`.
    pub(crate) fn from_openraft(result: AppendResult, last: Option<LogId>) -> AppendResponse {
        match result {
            Ok(through) if through == last => AppendResponse::Success,
            Ok(through) => AppendResponse::PartialSuccess(through),
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }

    /// Converts the response to openraft's result. Fails if it is impossible as a response to `rpc`, because openraft
    /// assumes that this never happens.
    pub(crate) fn into_result(self, rpc: &AppendRequest) -> Result<AppendResult, MalformedError> {
        let (prev, last) = (rpc.prev_log_id, rpc.last_log_id());
        match (self, prev) {
            (AppendResponse::Success, _) => Ok(Ok(last)),
            (AppendResponse::PartialSuccess(through), _) if (prev..=last).contains(&through) => Ok(Ok(through)),
            (AppendResponse::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (AppendResponse::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            _ => Err(MalformedError("append response")),
        }
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WireVoteRequest {
    pub(crate) vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has asked the candidate to take over.
    is_handover: bool,
}

impl WireVoteRequest {
    pub(crate) fn from_openraft(rpc: &VoteRequest) -> WireVoteRequest {
        WireVoteRequest {
            vote: rpc.vote,
            last_log_id: rpc.last_log_id,
            is_handover: rpc.leadership_transfer_from.is_some(),
        }
    }

    /// Converts this to openraft's request, for a voter whose current vote is `own`. In a handover, openraft overrides
    /// only the lease of the leader that hands over. A term has one leader, so the term shows whether the voter follows
    /// that leader.
    pub(crate) fn into_request(self, own: Vote) -> VoteRequest {
        let follows_it = own.committed && self.vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
        let leadership_transfer_from = (self.is_handover && follows_it).then_some(own);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

/// One chunk of a snapshot. Each chunk carries its own checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SnapshotChunk {
    pub(crate) transfer: Transfer,
    pub(crate) offset: u64,
    pub(crate) bytes: Bytes,
}

/// Identifies one attempt to send a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Transfer {
    /// The vote of the leader that sends the snapshot.
    pub(crate) vote: Vote,
    /// A number that the sender chooses anew for each attempt.
    pub(crate) number: u64,
    /// The approximate size of the rows on disk.
    pub(crate) bytes: u64,
}

/// Checks a request's version, and returns its target member and a reader of the rest.
pub(crate) fn read_request_header(body: Bytes) -> Result<(MemberId, FieldReader), MalformedError> {
    let mut reader = FieldReader::from_versioned(body)?;
    let target = MemberId::from_u64(reader.u64("member")?);
    Ok((target, reader))
}

fn encode_request_header(to: MemberId, capacity: usize) -> Vec<u8> {
    let mut body = Vec::with_capacity(9 + capacity);
    body.put_u8(VERSION);
    body.put_u64(to.to_u64());
    body
}

pub(crate) fn encode_append_request(to: MemberId, rpc: &AppendRequest) -> Bytes {
    let entries_bytes: usize = rpc.entries.iter().map(|entry| 20 + payload_bytes(&entry.payload)).sum();
    let mut body = encode_request_header(to, 64 + entries_bytes);
    put_vote(&mut body, &rpc.vote);
    put_maybe_log_id(&mut body, rpc.prev_log_id.as_ref());
    put_maybe_log_id(&mut body, rpc.leader_commit.as_ref());
    body.put_u32(rpc.entries.len() as u32);
    for entry in &rpc.entries {
        put_log_id(&mut body, &entry.log_id);
        let length_at = body.len();
        body.put_u32(0);
        put_payload(&mut body, &entry.payload);
        let length = (body.len() - length_at - 4) as u32;
        body[length_at..length_at + 4].copy_from_slice(&length.to_be_bytes());
    }
    Bytes::from(body)
}

pub(crate) fn read_append_request(mut reader: FieldReader) -> Result<AppendRequest, MalformedError> {
    let vote = reader.vote()?;
    let prev_log_id = reader.maybe_log_id()?;
    let leader_commit = reader.maybe_log_id()?;
    let count = reader.u32("entries")?;
    // openraft assumes that a leader's vote is committed and that its entries are consecutive, so both are checked
    // here.
    if !vote.committed {
        return Err(MalformedError("vote"));
    }
    let mut entries = Vec::new();
    let mut next = prev_log_id.map_or(0, |id| id.index.saturating_add(1));
    for _ in 0..count {
        let log_id = reader.log_id()?;
        if log_id.index != next {
            return Err(MalformedError("entries"));
        }
        next = next.saturating_add(1);
        let length = reader.u32("entry")? as usize;
        entries.push(Entry { log_id, payload: encoding::decode_payload(reader.bytes(length, "entry")?)? });
    }
    reader.expect_end("append request")?;
    Ok(AppendRequest { vote, prev_log_id, entries, leader_commit })
}

pub(crate) fn encode_append_response(response: &AppendResponse) -> Bytes {
    let mut body = vec![VERSION];
    match response {
        AppendResponse::Success => body.put_u8(0),
        AppendResponse::PartialSuccess(through) => {
            body.put_u8(1);
            put_maybe_log_id(&mut body, through.as_ref());
        }
        AppendResponse::Conflict => body.put_u8(2),
        AppendResponse::HigherVote(vote) => {
            body.put_u8(3);
            put_vote(&mut body, vote);
        }
    }
    Bytes::from(body)
}

pub(crate) fn read_append_response(body: Bytes) -> Result<AppendResponse, MalformedError> {
    let mut reader = FieldReader::from_versioned(body)?;
    let response = match reader.u8("append response")? {
        0 => AppendResponse::Success,
        1 => AppendResponse::PartialSuccess(reader.maybe_log_id()?),
        2 => AppendResponse::Conflict,
        3 => AppendResponse::HigherVote(reader.vote()?),
        _ => return Err(MalformedError("append response")),
    };
    reader.expect_end("append response")?;
    Ok(response)
}

pub(crate) fn encode_vote_request(to: MemberId, rpc: &WireVoteRequest) -> Bytes {
    let mut body = encode_request_header(to, 64);
    put_vote(&mut body, &rpc.vote);
    put_maybe_log_id(&mut body, rpc.last_log_id.as_ref());
    body.put_u8(u8::from(rpc.is_handover));
    Bytes::from(body)
}

pub(crate) fn read_vote_request(mut reader: FieldReader) -> Result<WireVoteRequest, MalformedError> {
    let rpc = WireVoteRequest {
        vote: reader.vote()?,
        last_log_id: reader.maybe_log_id()?,
        is_handover: reader.flag("vote request")?,
    };
    reader.expect_end("vote request")?;
    Ok(rpc)
}

pub(crate) fn encode_vote_response(response: &VoteResponse) -> Bytes {
    let mut body = vec![VERSION];
    put_vote(&mut body, &response.vote);
    put_maybe_log_id(&mut body, response.last_log_id.as_ref());
    body.put_u8(u8::from(response.vote_granted));
    Bytes::from(body)
}

pub(crate) fn read_vote_response(body: Bytes) -> Result<VoteResponse, MalformedError> {
    let mut reader = FieldReader::from_versioned(body)?;
    let vote = reader.vote()?;
    let last_log_id = reader.maybe_log_id()?;
    let granted = reader.flag("vote response")?;
    reader.expect_end("vote response")?;
    Ok(VoteResponse::new(vote, last_log_id, granted))
}

pub(crate) fn encode_leader_transfer_request(to: MemberId, rpc: &LeaderTransferRequest) -> Bytes {
    let mut body = encode_request_header(to, 64);
    put_vote(&mut body, rpc.from_leader());
    body.put_u64(*rpc.to_node_id());
    put_maybe_log_id(&mut body, rpc.last_log_id());
    Bytes::from(body)
}

pub(crate) fn read_leader_transfer_request(mut reader: FieldReader) -> Result<LeaderTransferRequest, MalformedError> {
    let rpc = LeaderTransferRequest::new(reader.vote()?, reader.u64("member")?, reader.maybe_log_id()?);
    reader.expect_end("transfer request")?;
    Ok(rpc)
}

pub(crate) fn encode_leader_transfer_response(response: &LeaderTransferResponse) -> Bytes {
    let mut body = vec![VERSION];
    match response {
        Ok(()) => body.put_u8(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            body.put_u8(1);
            put_vote(&mut body, expected);
            put_vote(&mut body, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            body.put_u8(2);
            put_maybe_log_id(&mut body, expected.as_ref());
            put_maybe_log_id(&mut body, actual.as_ref());
        }
    }
    Bytes::from(body)
}

pub(crate) fn read_leader_transfer_response(body: Bytes) -> Result<LeaderTransferResponse, MalformedError> {
    let mut reader = FieldReader::from_versioned(body)?;
    let response = match reader.u8("transfer response")? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged { expected: reader.vote()?, actual: reader.vote()? }),
        2 => {
            Err(TransferLeaderError::LogNotFlushed { expected: reader.maybe_log_id()?, actual: reader.maybe_log_id()? })
        }
        _ => return Err(MalformedError("transfer response")),
    };
    reader.expect_end("transfer response")?;
    Ok(response)
}

fn put_snapshot_transfer(to: &mut Vec<u8>, transfer: &Transfer) {
    put_vote(to, &transfer.vote);
    to.put_u64(transfer.number);
    to.put_u64(transfer.bytes);
}

fn read_snapshot_transfer(reader: &mut FieldReader) -> Result<Transfer, MalformedError> {
    Ok(Transfer { vote: reader.vote()?, number: reader.u64("transfer")?, bytes: reader.u64("transfer")? })
}

pub(crate) fn encode_snapshot_chunk(to: MemberId, chunk: &SnapshotChunk) -> Bytes {
    let mut body = encode_request_header(to, 48 + chunk.bytes.len());
    put_snapshot_transfer(&mut body, &chunk.transfer);
    body.put_u64(chunk.offset);
    body.put_slice(&chunk.bytes);
    Bytes::from(body)
}

pub(crate) fn read_snapshot_chunk(mut reader: FieldReader) -> Result<SnapshotChunk, MalformedError> {
    let transfer = read_snapshot_transfer(&mut reader)?;
    Ok(SnapshotChunk { transfer, offset: reader.u64("offset")?, bytes: reader.rest() })
}

pub(crate) fn encode_snapshot_install(to: MemberId, transfer: &Transfer) -> Bytes {
    let mut body = encode_request_header(to, 40);
    put_snapshot_transfer(&mut body, transfer);
    Bytes::from(body)
}

pub(crate) fn read_snapshot_install(mut reader: FieldReader) -> Result<Transfer, MalformedError> {
    let transfer = read_snapshot_transfer(&mut reader)?;
    reader.expect_end("install request")?;
    Ok(transfer)
}

/// Encodes the offer of a snapshot whose rows take about `bytes` on disk.
pub(crate) fn encode_snapshot_offer(to: MemberId, bytes: &u64) -> Bytes {
    let mut body = encode_request_header(to, 8);
    body.put_u64(*bytes);
    Bytes::from(body)
}

pub(crate) fn read_snapshot_offer(mut reader: FieldReader) -> Result<u64, MalformedError> {
    let bytes = reader.u64("offer")?;
    reader.expect_end("offer")?;
    Ok(bytes)
}

/// Encodes the response to an install request, which is the receiver's vote.
pub(crate) fn encode_snapshot_response(vote: &Vote) -> Bytes {
    let mut body = vec![VERSION];
    put_vote(&mut body, vote);
    Bytes::from(body)
}

pub(crate) fn read_snapshot_response(body: Bytes) -> Result<Vote, MalformedError> {
    let mut reader = FieldReader::from_versioned(body)?;
    let vote = reader.vote()?;
    reader.expect_end("install response")?;
    Ok(vote)
}

#[cfg(test)]
mod tests {
    use onceward_core::{
        cluster::{Generation, NodeId},
        time::ShardTime,
    };

    use super::*;
    use crate::types::{Batch, Members, Payload, log_id};

    const TARGET: MemberId = MemberId::new(NodeId(2), Generation(1));

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn append() -> AppendRequest {
        let batch = Batch { stamp: ShardTime(5), encoded: Bytes::from_static(b"batch") };
        let members = Members::new_with_defaults(vec![[1].into()], []);
        let payloads = [Payload::Blank, Payload::Normal(batch), Payload::Membership(members)];
        AppendRequest {
            vote: Vote::new_committed(4, 1),
            prev_log_id: Some(log_id(3, 7)),
            leader_commit: None,
            entries: (8..).zip(payloads).map(|(index, payload)| Entry { log_id: log_id(4, index), payload }).collect(),
        }
    }

    /// A function that returns whether a frame can be decoded.
    type IsReadable = fn(Bytes) -> bool;

    fn frames() -> Vec<(&'static str, Bytes, IsReadable)> {
        let vote = Vote::new(4, 1);
        let transfer = Transfer { vote: Vote::new_committed(4, 1), number: 3, bytes: 9 };
        let chunk = SnapshotChunk { transfer, offset: 4, bytes: Bytes::from_static(b"piece") };
        let vote_rpc = WireVoteRequest { vote, last_log_id: Some(log_id(3, 7)), is_handover: true };
        let refused = Err(TransferLeaderError::LogNotFlushed { expected: Some(log_id(3, 7)), actual: None });
        vec![
            ("append_request", encode_append_request(TARGET, &append()), |b| {
                read_request_header(b).and_then(|(_, reader)| read_append_request(reader)).is_ok()
            }),
            ("append_response", encode_append_response(&AppendResponse::PartialSuccess(Some(log_id(3, 7)))), |b| {
                read_append_response(b).is_ok()
            }),
            ("vote_request", encode_vote_request(TARGET, &vote_rpc), |b| {
                read_request_header(b).and_then(|(_, reader)| read_vote_request(reader)).is_ok()
            }),
            ("vote_response", encode_vote_response(&VoteResponse::new(vote, None, true)), |b| {
                read_vote_response(b).is_ok()
            }),
            (
                "transfer_request",
                encode_leader_transfer_request(
                    TARGET,
                    &LeaderTransferRequest::new(Vote::new_committed(4, 1), 2, Some(log_id(3, 7))),
                ),
                |b| read_request_header(b).and_then(|(_, reader)| read_leader_transfer_request(reader)).is_ok(),
            ),
            ("transfer_response", encode_leader_transfer_response(&refused), |b| {
                read_leader_transfer_response(b).is_ok()
            }),
            ("snapshot_piece", encode_snapshot_chunk(TARGET, &chunk), |b| {
                read_request_header(b).and_then(|(_, reader)| read_snapshot_chunk(reader)).is_ok()
            }),
            ("snapshot_install", encode_snapshot_install(TARGET, &transfer), |b| {
                read_request_header(b).and_then(|(_, reader)| read_snapshot_install(reader)).is_ok()
            }),
            ("snapshot_offer", encode_snapshot_offer(TARGET, &9), |b| {
                read_request_header(b).and_then(|(_, reader)| read_snapshot_offer(reader)).is_ok()
            }),
            ("snapshot_response", encode_snapshot_response(&vote), |b| read_snapshot_response(b).is_ok()),
        ]
    }

    #[test]
    fn frame_encoding_matches_the_golden_file() {
        let lines: String = frames().iter().map(|(name, frame, _)| format!("{name} {}\n", hex(frame))).collect();
        assert_eq!(lines, include_str!("../golden/frames.txt"));
    }

    #[test]
    fn frames_survive_a_round_trip() {
        let (target, reader) = read_request_header(encode_append_request(TARGET, &append())).unwrap();
        let read = read_append_request(reader).unwrap();
        assert_eq!(target, TARGET);
        assert_eq!(read.entries, append().entries);
        assert_eq!((read.vote, read.prev_log_id, read.leader_commit), (append().vote, Some(log_id(3, 7)), None));
        for (name, frame, is_readable) in frames() {
            assert!(is_readable(frame), "{name}");
        }
    }

    #[test]
    fn truncated_frames_are_rejected_and_corrupt_ones_never_panic() {
        for (name, frame, is_readable) in frames() {
            // A chunk has no length field, so truncating its bytes goes unnoticed here. The snapshot's checksums detect
            // it.
            let whole = if name == "snapshot_piece" { frame.len() - 5 } else { frame.len() };
            for length in 0..whole {
                assert!(!is_readable(frame.slice(..length)), "{name} cut to {length}");
            }
            for position in 0..frame.len() {
                for value in [0, 1, 0x7f, 0xff] {
                    let mut garbage = frame.to_vec();
                    garbage[position] = value;
                    is_readable(Bytes::from(garbage));
                }
            }
            let mut version = frame.to_vec();
            version[0] = 2;
            assert!(!is_readable(Bytes::from(version)), "{name} of another version");
        }
    }

    #[test]
    fn handover_vote_overrides_only_the_lease_of_the_leader_that_requested_it() {
        let leader = Vote::new_committed(4, 1);
        let plain = VoteRequest::new(Vote::new(5, 2), None);
        let handover = VoteRequest { leadership_transfer_from: Some(leader), ..plain.clone() };
        assert_eq!(WireVoteRequest::from_openraft(&plain).into_request(leader), plain);
        assert_eq!(WireVoteRequest::from_openraft(&handover).into_request(leader), handover);
        for other in [Vote::new_committed(3, 1), Vote::new_committed(5, 3), Vote::new(4, 3)] {
            assert_eq!(WireVoteRequest::from_openraft(&handover).into_request(other), plain, "{other}");
        }
    }

    #[test]
    fn append_response_that_acknowledges_unsent_entries_is_rejected() {
        let read = |index| {
            AppendResponse::from_openraft(Ok(Some(log_id(4, index))), append().last_log_id()).into_result(&append())
        };
        assert_eq!([read(9), read(10)], [9, 10].map(|index| Ok(Ok(Some(log_id(4, index))))));
        assert!(read(11).is_err());
        assert!(AppendResponse::Conflict.into_result(&AppendRequest { prev_log_id: None, ..append() }).is_err());
    }

    #[test]
    fn append_request_with_non_consecutive_entries_is_rejected() {
        let mut rpc = append();
        rpc.entries.remove(1);
        let (_, reader) = read_request_header(encode_append_request(TARGET, &rpc)).unwrap();
        assert!(read_append_request(reader).is_err());
    }
}
