//! Sends openraft's requests to the other members, as frames over the node's links.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, Stream, future::BoxFuture, stream::BoxStream};
use onceward_core::cluster::{MemberId, ShardId};
use onceward_transport::{CallError, Links, RefusalCode, Request, TrafficClass};
use openraft::{
    OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{Backoff, RPCOption, stream_append_sequential},
    raft::SnapshotResponse,
};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    blocking::block_in_place_or_inline,
    campaigns::CampaignDelay,
    clock::GroupClock,
    commits,
    config::RaftTiming,
    encoding::MalformedError,
    format1::PostMigrationSync,
    frames::{self, AppendResponse, RaftMethod, SnapshotChunk, Transfer, WireVoteRequest},
    lagging::LaggingFollowers,
    lease::LeaderLease,
    outgoing::OutgoingSnapshots,
    state::{RaftSnapshot, ReplicaState, SnapshotSource},
    types::{
        AppendRequest, AppendResult, LeaderTransferRequest, LeaderTransferResponse, LogId, Payload, RaftTypes, Vote,
        VoteRequest, VoteResponse, member_id,
    },
};

/// The first backoff after a member couldn't be reached. Each further one doubles. A link needs about as long to
/// reconnect.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest backoff. A member that comes back may wait this long for its first entries.
const BACKOFF_MAX: Duration = Duration::from_millis(400);

/// The timeout of a vote request. It is long because a vote waits for the voter's disk, and openraft counts a late vote
/// for as long as the election runs.
const VOTE_TIMEOUT: Duration = Duration::from_secs(20);

/// A transfer fails if the retries of one request get no response for this long. The member is then sent a new
/// snapshot.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The leader waits this long before it retries a snapshot that it had to postpone, for example because the member had
/// no disk space.
const SNAPSHOT_RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// The counter that gives each attempt to send a snapshot a unique number.
static NEXT_TRANSFER_NUMBER: AtomicU64 = AtomicU64::new(1);

/// The factory for the clients through which one group reaches its other members.
#[derive(Clone)]
pub(crate) struct Network {
    pub shard: ShardId,
    pub me: MemberId,
    pub links: Arc<dyn Links>,
    pub timing: RaftTiming,
    pub lagging: Arc<LaggingFollowers>,
    pub outgoing: Arc<OutgoingSnapshots>,
    pub lease: Arc<LeaderLease>,
    pub post_migration_sync: Arc<PostMigrationSync>,
    pub clock: Arc<GroupClock>,
    pub campaign_delay: Arc<CampaignDelay>,
}

impl Network {
    /// Sends a snapshot that openraft has not requested, and returns whether the member accepted it from this leader.
    pub(crate) async fn push_snapshot(&self, target: u64, vote: Vote, state: Arc<ReplicaState>) -> bool {
        let sent = self.member_client(target, AppendKind::Entries).send_snapshot(vote, state, false).await;
        sent.is_ok_and(|response| response.vote == vote)
    }

    fn member_client(&self, target: u64, appends: AppendKind) -> MemberClient {
        MemberClient { network: self.clone(), target: member_id(target), appends, acknowledged: None }
    }
}

impl RaftNetworkFactory<RaftTypes> for Network {
    type Network = MemberClient;

    async fn new_client(&mut self, target: u64, _: &openraft::EmptyNode) -> MemberClient {
        self.member_client(target, AppendKind::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _: &openraft::EmptyNode) -> MemberClient {
        self.member_client(target, AppendKind::Heartbeats)
    }
}

/// The kind of append requests that a client sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AppendKind {
    /// Appends that may be large, and may wait for the receiver's disk.
    Entries,
    /// Empty appends, which never queue behind entries, because a late heartbeat is useless.
    Heartbeats,
}

/// The client for one other member of the group.
pub(crate) struct MemberClient {
    network: Network,
    target: MemberId,
    appends: AppendKind,
    /// The last entry that the member has acknowledged to this client. A client lives for one term at most.
    acknowledged: Option<LogId>,
}

impl MemberClient {
    async fn call(
        &self,
        class: TrafficClass,
        method: RaftMethod,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let request = Request { class, method: method as u8, shard: self.network.shard, body, timeout };
        self.network.links.call(self.target.node, request).await
    }

    /// Converts a failed call to openraft's error. Only `Unreachable` makes openraft back off before the next call. A
    /// lost connection or a timeout has already cost time, and the next call may well succeed.
    fn rpc_error(&self, action: RPCTypes, timeout: Duration, error: CallError) -> RPCError<RaftTypes> {
        match error {
            CallError::NotSent(_) | CallError::Refused { .. } => RPCError::Unreachable(Unreachable::new(&error)),
            CallError::Lost(_) => RPCError::Network(NetworkError::new(&error)),
            CallError::TimedOut => RPCError::Timeout(Timeout {
                action,
                id: self.network.me.to_u64(),
                target: self.target.to_u64(),
                timeout,
            }),
        }
    }

    async fn append(&self, appends: AppendKind, rpc: &AppendRequest) -> Result<AppendResponse, RPCError<RaftTypes>> {
        let (class, timeout) = match appends {
            AppendKind::Entries => (TrafficClass::Log, self.network.timing.append),
            // The next heartbeat waits for this one, and must arrive before the member starts an election.
            AppendKind::Heartbeats => (TrafficClass::Control, self.network.timing.election_min),
        };
        let body = frames::encode_append_request(self.target, rpc);
        let sent_us = self.network.lease.now_us();
        let response = self.call(class, RaftMethod::Append, body, timeout).await;
        let response = response.map_err(|error| self.rpc_error(RPCTypes::AppendEntries, timeout, error))?;
        let response = frames::read_append_response(response).map_err(malformed_response)?;
        if !matches!(response, AppendResponse::HigherVote(_)) {
            self.network.lease.acknowledged(self.target.to_u64(), rpc.vote.leader_id.term, sent_us);
        }
        Ok(response)
    }

    async fn request_vote(&self, method: RaftMethod, rpc: VoteRequest) -> Result<VoteResponse, RPCError<RaftTypes>> {
        let body = frames::encode_vote_request(self.target, &WireVoteRequest::from_openraft(&rpc));
        let response = self.call(TrafficClass::Control, method, body, VOTE_TIMEOUT).await;
        let response = response.map_err(|error| self.rpc_error(RPCTypes::Vote, VOTE_TIMEOUT, error))?;
        frames::read_vote_response(response).map_err(malformed_response)
    }

    /// Sends the current rows of `state` as a snapshot. They are read only after the member has confirmed that it has
    /// space for them.
    async fn send_snapshot(
        &self,
        vote: Vote,
        state: Arc<ReplicaState>,
        is_throttled: bool,
    ) -> Result<SnapshotResponse<RaftTypes>, RPCError<RaftTypes>> {
        let timeout = self.network.timing.snapshot_chunk;
        let failed = |error| self.rpc_error(RPCTypes::InstallSnapshot, timeout, error);
        let transfer = Transfer {
            vote,
            number: NEXT_TRANSFER_NUMBER.fetch_add(1, Ordering::Relaxed),
            bytes: state.bytes_on_disk(),
        };
        let offer = frames::encode_snapshot_offer(self.target, &transfer.bytes);
        let refusal =
            self.call(TrafficClass::Snapshot, RaftMethod::SnapshotOffer, offer, timeout).await.map_err(failed)?;
        if !refusal.is_empty() {
            return Err(self.postpone_snapshot(&String::from_utf8_lossy(&refusal)).await);
        }
        let mut chunks = match block_in_place_or_inline(|| state.snapshot_chunks()) {
            Ok(chunks) => chunks,
            Err(error) => return Err(self.postpone_snapshot(&error).await),
        };
        let (mut offset, mut due, sending) = (0, Instant::now(), self.network.outgoing.track_send(self.target));
        while let Some(chunk) = block_in_place_or_inline(|| chunks.next()) {
            let bytes = match chunk {
                Ok((bytes, _)) => Bytes::from(bytes),
                Err(error) => return Err(self.postpone_snapshot(&error).await),
            };
            let length = bytes.len() as u64;
            let body = frames::encode_snapshot_chunk(self.target, &SnapshotChunk { transfer, offset, bytes });
            self.call_with_retries(RaftMethod::SnapshotChunk, body).await.map_err(failed)?;
            offset += length;
            sending.set_offset(offset);
            if is_throttled {
                due += self.network.outgoing.min_send_duration(length);
                sleep_until(due).await;
            }
        }
        drop(chunks);
        let body = frames::encode_snapshot_install(self.target, &transfer);
        let response = self.call_with_retries(RaftMethod::SnapshotInstall, body).await.map_err(failed)?;
        self.network.clock.request_stamp();
        Ok(SnapshotResponse::new(frames::read_snapshot_response(response).map_err(malformed_response)?))
    }

    /// Retries one request of a snapshot transfer until it gets a response, so that a broken connection costs only that
    /// request. It gives up after [`SNAPSHOT_STALL_TIMEOUT`].
    async fn call_with_retries(&self, method: RaftMethod, body: Bytes) -> Result<Bytes, CallError> {
        let since = Instant::now();
        loop {
            let response =
                self.call(TrafficClass::Snapshot, method, body.clone(), self.network.timing.snapshot_chunk).await;
            match response {
                Err(
                    CallError::NotSent(_)
                    | CallError::Lost(_)
                    | CallError::TimedOut
                    | CallError::Refused { code: RefusalCode::Overloaded, .. },
                ) if since.elapsed() < SNAPSHOT_STALL_TIMEOUT => sleep(BACKOFF_MAX).await,
                response => return response,
            }
        }
    }

    /// Logs and records why a snapshot can't be read here or stored on the member, then backs off, because only waiting
    /// can help. Returns the error for openraft.
    async fn postpone_snapshot(&self, why: &impl std::fmt::Display) -> RPCError<RaftTypes> {
        tracing::warn!(shard = %self.network.shard, member = %self.target, %why, "a replica has to wait for a snapshot");
        self.network.lagging.postpone_snapshot(
            self.target,
            why.to_string(),
            Instant::now() + 2 * SNAPSHOT_RETRY_BACKOFF,
        );
        sleep(SNAPSHOT_RETRY_BACKOFF).await;
        RPCError::Unreachable(Unreachable::from_string(why.to_string()))
    }
}

/// Reports a malformed response as `Unreachable`, so that openraft backs off instead of retrying at once.
fn malformed_response(error: MalformedError) -> RPCError<RaftTypes> {
    RPCError::Unreachable(Unreachable::new(&error))
}

/// A member's responses, in the order of the appends.
type AppendResponses<'s> = BoxStream<'s, Result<AppendResult, RPCError<RaftTypes>>>;

impl RaftNetworkV2<RaftTypes> for MemberClient {
    type SnapshotData = SnapshotSource;

    async fn append_entries(
        &mut self,
        mut rpc: AppendRequest,
        _: RPCOption,
    ) -> Result<AppendResult, RPCError<RaftTypes>> {
        let prev = rpc.prev_log_id.as_ref().map(|id| id.index);
        if self.appends == AppendKind::Entries && self.network.lagging.is_next_entry_purged(prev) {
            return Err(RPCError::Unreachable(Unreachable::from_string("the log is cut before what it needs")));
        }
        if self.network.post_migration_sync.needs_snapshot(rpc.vote.leader_id.term, self.target) {
            rpc.leader_commit = None;
        }
        let stamp = rpc.entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Normal(batch) => Some(batch.stamp),
            _ => None,
        });
        let is_outdated = stamp.is_some_and(|stamp| self.network.clock.is_stamp_outdated(stamp));
        let response = self.append(self.appends, &rpc).await?;
        match response {
            AppendResponse::Success => {
                self.acknowledged = self.acknowledged.max(rpc.last_log_id());
                if is_outdated {
                    self.network.clock.request_stamp();
                }
            }
            // The member has lost entries that it had acknowledged. Send a heartbeat so that it detects the loss,
            // before openraft sends the entries again.
            AppendResponse::Conflict if rpc.prev_log_id <= self.acknowledged => {
                self.append(AppendKind::Heartbeats, &AppendRequest { entries: Vec::new(), ..rpc }).await?;
                self.acknowledged = None;
            }
            _ => {}
        }
        response.into_result(&rpc).map_err(malformed_response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        appends: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RPCError<RaftTypes>>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        match self.appends {
            AppendKind::Entries => {
                stream_append_sequential(self, Box::pin(commits::piggyback_commits(appends)), option)
            }
            AppendKind::Heartbeats => stream_append_sequential(self, appends, option),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest, _: RPCOption) -> Result<VoteResponse, RPCError<RaftTypes>> {
        self.request_vote(RaftMethod::Vote, rpc).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, _: RPCOption) -> Result<VoteResponse, RPCError<RaftTypes>> {
        let delay = self.network.campaign_delay.pre_vote_delay(rpc.vote.leader_id.term, &self.network.timing);
        if !delay.is_zero() {
            sleep(delay).await;
        }
        self.request_vote(RaftMethod::PreVote, rpc).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypes>, StreamingError<RaftTypes>> {
        let SnapshotSource::Live(state) = snapshot.snapshot else {
            return Err(StreamingError::Unreachable(Unreachable::from_string("the rows are not in a state yet")));
        };
        self.network.lagging.snapshot_sent(self.target, snapshot.meta.last_log_id.map_or(0, |id| id.index));
        // Limit the bandwidth only for a moving replica. A voter that lags may be needed for the majority, and so may a
        // voter's replacement.
        let votes = snapshot.meta.last_membership.voter_ids().any(|voter| member_id(voter).node == self.target.node);
        let send = self.send_snapshot(vote, state, self.target.serial > 0 && !votes);
        futures::select_biased! {
            closed = Box::pin(cancel.fuse()) => Err(StreamingError::Closed(closed)),
            sent = Box::pin(send.fuse()) => Ok(sent?),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: LeaderTransferRequest,
        option: RPCOption,
    ) -> Result<LeaderTransferResponse, RPCError<RaftTypes>> {
        let timeout = option.hard_ttl();
        let body = frames::encode_leader_transfer_request(self.target, &rpc);
        let response = self.call(TrafficClass::Control, RaftMethod::Transfer, body, timeout).await;
        let response = response.map_err(|error| self.rpc_error(RPCTypes::TransferLeader, timeout, error))?;
        frames::read_leader_transfer_response(response).map_err(malformed_response)
    }

    fn backoff(&self) -> Option<Backoff> {
        let backoffs = std::iter::successors(Some(BACKOFF_MIN), |delay| Some((*delay * 2).min(BACKOFF_MAX)));
        Some(Backoff::new(backoffs))
    }
}
