//! openraft's type parameters for shards, and the payload of a log entry.

use std::fmt;

use bytes::Bytes;
use onceward_core::{
    cluster::MemberId,
    codec,
    command::{EntryBatch, Reply},
    time::ShardTime,
};
use openraft::{EntryPayload, OptionalSend, raft::responder::Responder, vote::RaftLeaderId};
use tokio::sync::oneshot;

/// openraft's type configuration for a shard's group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RaftTypes;

impl openraft::RaftTypeConfig for RaftTypes {
    type D = Batch;
    /// An entry yields one reply per command of its batch. An entry without a batch yields none.
    type R = Vec<Reply>;
    /// The id comes from [`MemberId::to_u64`], so a node's replacement is a different member.
    type NodeId = u64;
    type Node = openraft::EmptyNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Members;
    type MembershipEdit = openraft::ChangeMembers<u64, openraft::EmptyNode>;
    type Payload = Payload;
    type Entry = Entry;
    type Responder<T>
        = ReplySender<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// The variant of openraft's leader id that allows at most one leader per term, as in the Raft paper.
pub(crate) type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
pub(crate) type Vote = openraft::impls::Vote<LeaderId>;
pub(crate) type LogId = openraft::impls::LogId<CommittedLeaderId>;
pub(crate) type Payload = EntryPayload<Batch, Members>;
pub(crate) type Entry = openraft::impls::Entry<CommittedLeaderId, Payload>;
pub(crate) type Members = openraft::Membership<u64, openraft::EmptyNode>;
pub(crate) type StoredMembers = openraft::StoredMembership<CommittedLeaderId, Members>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Members>;

pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<RaftTypes>;
pub(crate) type AppendResult = openraft::raft::AppendResult<RaftTypes>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<RaftTypes>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<RaftTypes>;
pub(crate) type LeaderTransferRequest = openraft::raft::TransferLeaderRequest<RaftTypes>;
pub(crate) type LeaderTransferResponse = openraft::raft::TransferLeaderResponse<RaftTypes>;

/// Builds a log id from a term and an index.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    // A log id doesn't include the member, because a term has only one leader.
    LogId::new(LeaderId::new(term, 0).to_committed(), index)
}

/// Splits a log id into its term and its index.
pub(crate) fn term_and_index(log_id: &LogId) -> (u64, u64) {
    (log_id.leader_id.term, log_id.index)
}

pub(crate) fn member_id(id: u64) -> MemberId {
    MemberId::from_u64(id)
}

/// An encoded [`EntryBatch`]. The proposer encodes it once, and each member that applies it decodes it once. The
/// timestamp is kept beside the bytes, so that setting the clock needs no decoding.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) stamp: ShardTime,
    pub(crate) encoded: Bytes,
}

impl Batch {
    pub(crate) fn new(batch: &EntryBatch) -> Batch {
        Batch { stamp: batch.stamp, encoded: codec::encode(batch) }
    }

    pub(crate) fn decode(&self) -> Result<EntryBatch, codec::DecodeError> {
        codec::decode(&self.encoded)
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes at {}", self.encoded.len(), self.stamp.0)
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The channel through which openraft sends the result of a proposal. If openraft drops it instead, the outcome is
/// unknown.
pub(crate) struct ReplySender<T>(oneshot::Sender<T>);

impl<T> ReplySender<T> {
    pub(crate) fn new() -> (ReplySender<T>, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (ReplySender(sender), receiver)
    }
}

impl<T: OptionalSend + 'static> Responder<RaftTypes, T> for ReplySender<T> {
    fn on_complete(self, result: T) {
        // Sending fails only if the proposer has stopped waiting because its deadline passed.
        let _ = self.0.send(result);
    }
}
