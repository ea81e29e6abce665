//! The binary encoding of the values that appear both in frames and on disk: votes, log ids, payloads and members.
//!
//! Each frame or value starts with a version byte, and its numbers are big-endian and of fixed width. Entries make up
//! most of the bytes, and this layout lets their batches be copied unchanged. Any input may be garbage, so decoding
//! returns `MalformedError` and never panics.

use bytes::{Buf, BufMut, Bytes};
use onceward_core::time::ShardTime;

use crate::types::{Batch, LogId, Members, Payload, Vote, log_id, term_and_index};

/// A decoding error, with the name of the field that is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub(crate) struct MalformedError(pub(crate) &'static str);

/// The version of all encodings in this crate. Decoding rejects any other.
pub(crate) const VERSION: u8 = 1;

const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERS: u8 = 2;

/// Decodes the fields of a frame or a stored value in order.
pub(crate) struct FieldReader {
    rest: Bytes,
}

impl FieldReader {
    /// Checks the leading version byte and returns a reader of the rest.
    pub(crate) fn from_versioned(bytes: Bytes) -> Result<FieldReader, MalformedError> {
        let mut reader = FieldReader { rest: bytes };
        match reader.u8("version")? {
            VERSION => Ok(reader),
            _ => Err(MalformedError("version")),
        }
    }

    pub(crate) fn u8(&mut self, what: &'static str) -> Result<u8, MalformedError> {
        self.rest.try_get_u8().map_err(|_| MalformedError(what))
    }

    pub(crate) fn u32(&mut self, what: &'static str) -> Result<u32, MalformedError> {
        self.rest.try_get_u32().map_err(|_| MalformedError(what))
    }

    pub(crate) fn u64(&mut self, what: &'static str) -> Result<u64, MalformedError> {
        self.rest.try_get_u64().map_err(|_| MalformedError(what))
    }

    pub(crate) fn flag(&mut self, what: &'static str) -> Result<bool, MalformedError> {
        match self.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(MalformedError(what)),
        }
    }

    /// Takes the next `len` bytes without copying them.
    pub(crate) fn bytes(&mut self, len: usize, what: &'static str) -> Result<Bytes, MalformedError> {
        if len > self.rest.len() {
            return Err(MalformedError(what));
        }
        Ok(self.rest.split_to(len))
    }

    pub(crate) fn rest(self) -> Bytes {
        self.rest
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Fails if any bytes are left.
    pub(crate) fn expect_end(self, what: &'static str) -> Result<(), MalformedError> {
        if self.rest.is_empty() { Ok(()) } else { Err(MalformedError(what)) }
    }

    pub(crate) fn vote(&mut self) -> Result<Vote, MalformedError> {
        let (term, member) = (self.u64("vote")?, self.u64("vote")?);
        Ok(if self.flag("vote")? { Vote::new_committed(term, member) } else { Vote::new(term, member) })
    }

    pub(crate) fn log_id(&mut self) -> Result<LogId, MalformedError> {
        Ok(log_id(self.u64("log id")?, self.u64("log id")?))
    }

    pub(crate) fn maybe_log_id(&mut self) -> Result<Option<LogId>, MalformedError> {
        Ok(if self.flag("log id")? { Some(self.log_id()?) } else { None })
    }
}

pub(crate) fn put_vote(to: &mut Vec<u8>, vote: &Vote) {
    to.put_u64(vote.leader_id.term);
    to.put_u64(vote.leader_id.voted_for);
    to.put_u8(u8::from(vote.committed));
}

pub(crate) fn put_log_id(to: &mut Vec<u8>, log_id: &LogId) {
    let (term, index) = term_and_index(log_id);
    to.put_u64(term);
    to.put_u64(index);
}

pub(crate) fn put_maybe_log_id(to: &mut Vec<u8>, log_id: Option<&LogId>) {
    to.put_u8(u8::from(log_id.is_some()));
    if let Some(log_id) = log_id {
        put_log_id(to, log_id);
    }
}

/// Estimates how many bytes [`put_payload`] writes.
pub(crate) fn payload_bytes(payload: &Payload) -> usize {
    match payload {
        Payload::Blank => 1,
        Payload::Normal(batch) => 9 + batch.encoded.len(),
        Payload::Membership(_) => 256,
    }
}

/// Writes the payload's kind, followed by the timestamp and the encoded batch, or by the members.
pub(crate) fn put_payload(to: &mut Vec<u8>, payload: &Payload) {
    match payload {
        Payload::Blank => to.put_u8(BLANK),
        Payload::Normal(batch) => {
            to.put_u8(NORMAL);
            to.put_u64(batch.stamp.0);
            to.put_slice(&batch.encoded);
        }
        Payload::Membership(members) => {
            to.put_u8(MEMBERS);
            put_members(to, members);
        }
    }
}

/// Decodes all of `bytes` as an entry's payload.
pub(crate) fn decode_payload(bytes: Bytes) -> Result<Payload, MalformedError> {
    let mut reader = FieldReader { rest: bytes };
    match reader.u8("payload")? {
        BLANK => {
            reader.expect_end("payload")?;
            Ok(Payload::Blank)
        }
        NORMAL => {
            let stamp = ShardTime(reader.u64("payload")?);
            Ok(Payload::Normal(Batch { stamp, encoded: reader.rest() }))
        }
        MEMBERS => {
            let members = read_members(&mut reader)?;
            reader.expect_end("payload")?;
            Ok(Payload::Membership(members))
        }
        _ => Err(MalformedError("payload")),
    }
}

/// Writes the sets of voters (there are two during a membership change), followed by all members, including learners.
pub(crate) fn put_members(to: &mut Vec<u8>, members: &Members) {
    let sets = members.get_joint_config();
    to.put_u32(sets.len() as u32);
    for set in sets {
        to.put_u32(set.len() as u32);
        set.iter().for_each(|id| to.put_u64(*id));
    }
    let nodes: Vec<u64> = members.nodes().map(|(id, _)| *id).collect();
    to.put_u32(nodes.len() as u32);
    nodes.iter().for_each(|id| to.put_u64(*id));
}

pub(crate) fn read_members(reader: &mut FieldReader) -> Result<Members, MalformedError> {
    let ids = |reader: &mut FieldReader| -> Result<Vec<u64>, MalformedError> {
        let count = reader.u32("members")? as usize;
        // The count is checked against the input's length before any memory is allocated for the ids.
        if count * size_of::<u64>() > reader.remaining() {
            return Err(MalformedError("members"));
        }
        (0..count).map(|_| reader.u64("members")).collect()
    };
    let sets = reader.u32("members")?;
    if sets as usize * size_of::<u32>() > reader.remaining() {
        return Err(MalformedError("members"));
    }
    let mut voters = Vec::new();
    for _ in 0..sets {
        voters.push(ids(reader)?.into_iter().collect());
    }
    let nodes =
        ids(reader)?.into_iter().map(|id| (id, openraft::EmptyNode {})).collect::<std::collections::BTreeMap<_, _>>();
    if voters.is_empty() && nodes.is_empty() {
        return Ok(Members::default());
    }
    Members::new(voters, nodes).map_err(|_| MalformedError("members"))
}
