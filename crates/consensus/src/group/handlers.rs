//! Handles the Raft requests that the shard's other replicas send to this one: appends, votes, leadership transfers and
//! snapshots.

use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::MemberId;
use onceward_storage::StorageError;
use onceward_transport::TrafficClass;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::{Group, GroupFuture, GroupInner};
use crate::{
    blocking::block_in_place_or_inline,
    frames::{self, AppendResponse, RaftMethod},
    leadership,
    types::{AppendRequest, LogId, Vote, member_id},
};

impl Group {
    /// Handles one encoded Raft request, and returns the encoded response. `from` is the sender as its connection has
    /// authenticated it.
    pub fn handle(
        &self,
        from: MemberId,
        class: TrafficClass,
        method: u8,
        body: Bytes,
    ) -> GroupFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let inner = &self.inner;
            self.check_started().map_err(|error| error.to_string())?;
            let method = RaftMethod::from_u8(method).ok_or_else(|| format!("method {method} is unknown"))?;
            let (target, reader) = frames::read_request_header(body).map_err(error_text)?;
            if target != inner.me {
                return Err(format!("this is member {}, the request is for {target}", inner.me));
            }
            match method {
                RaftMethod::Append => {
                    let rpc = frames::read_append_request(reader).map_err(error_text)?;
                    check_sender(from, &rpc.vote)?;
                    // A heartbeat refers only to an entry that this replica has acknowledged. So a conflict with one
                    // means that the replica has lost durable data.
                    let acknowledged =
                        rpc.prev_log_id.filter(|_| class == TrafficClass::Control && !inner.config.accepts_log_loss);
                    match (self.handle_append(rpc).await?, acknowledged) {
                        (AppendResponse::Conflict, Some(entry)) => Err(self.fail_on_lost_entry(entry, from)),
                        (response, _) => Ok(frames::encode_append_response(&response)),
                    }
                }
                RaftMethod::Vote | RaftMethod::PreVote => {
                    let rpc = frames::read_vote_request(reader).map_err(error_text)?;
                    check_sender(from, &rpc.vote)?;
                    let rpc = rpc.into_request(inner.raft.server_metrics().borrow_watched().vote);
                    let response = match method {
                        RaftMethod::Vote => inner.raft.vote(rpc).await,
                        _ => inner.raft.pre_vote(rpc).await,
                    };
                    Ok(frames::encode_vote_response(&response.map_err(error_text)?))
                }
                RaftMethod::Transfer => {
                    let rpc = frames::read_leader_transfer_request(reader).map_err(error_text)?;
                    check_sender(from, rpc.from_leader())?;
                    let response = inner.raft.handle_transfer_leader(rpc).await.map_err(error_text)?;
                    Ok(frames::encode_leader_transfer_response(&response))
                }
                RaftMethod::SnapshotChunk => {
                    let chunk = frames::read_snapshot_chunk(reader).map_err(error_text)?;
                    check_sender(from, &chunk.transfer.vote)?;
                    inner.incoming.receive_chunk(from, chunk).await?;
                    Ok(Bytes::new())
                }
                RaftMethod::SnapshotInstall => {
                    let transfer = frames::read_snapshot_install(reader).map_err(error_text)?;
                    check_sender(from, &transfer.vote)?;
                    self.install_snapshot(from, transfer).await
                }
                RaftMethod::SnapshotOffer => {
                    let bytes = frames::read_snapshot_offer(reader).map_err(error_text)?;
                    // An empty response tells the leader to send its snapshot. Any other response says why this disk
                    // can't take it.
                    Ok(inner
                        .state
                        .disk_space()
                        .check_fits(bytes)
                        .map_or_else(|error| error.to_string().into(), |()| Bytes::new()))
                }
            }
        })
    }

    async fn handle_append(&self, rpc: AppendRequest) -> Result<AppendResponse, String> {
        if leadership::observe_leader(&self.inner.leadership, &rpc.vote) {
            *self.inner.last_heard.lock() = Some(Instant::now());
        }
        if !rpc.entries.is_empty() {
            self.wait_for_apply_backlog().await?;
        }
        let last = rpc.last_log_id();
        Ok(AppendResponse::from_openraft(self.inner.raft.append_entries(rpc).await.map_err(error_text)?, last))
    }

    /// Handles the discovery that this replica lacks an entry that it had acknowledged. It makes the process exit, and
    /// marks the data directory so that it won't start again: the replica may have lost votes too, and a later leader
    /// couldn't detect the loss.
    fn fail_on_lost_entry(&self, entry: LogId, leader: MemberId) -> String {
        let GroupInner { shard, store, on_fatal, .. } = &*self.inner;
        let detail = format!(
            "shard {shard} lacks entry {}, which it has acknowledged to node {}, so the newest write-ahead log (*.log) \
             has lost its end, or this is an old copy",
            entry.index, leader.node
        );
        if let Err(error) = block_in_place_or_inline(|| store.record_loss(&detail)) {
            tracing::error!(%error, "the next start won't know of the loss");
        }
        let message = StorageError::Corrupt { place: store.location(), detail }.to_string();
        on_fatal(message.clone());
        message
    }

    /// Delays accepting new entries while too many committed bytes wait to be applied. openraft reads up to a thousand
    /// such entries into memory at once, however large they are.
    async fn wait_for_apply_backlog(&self) -> Result<(), String> {
        let (log, mut applied) = (&self.inner.log, self.applied_index());
        loop {
            let index = *applied.borrow_and_update();
            if log.committed_bytes_after(index).map_err(error_text)? <= self.inner.config.unapplied_bytes_max {
                return Ok(());
            }
            applied.changed().await.map_err(error_text)?;
        }
    }

    /// Replaces this replica's state with a snapshot, after all of its chunks have been received.
    async fn install_snapshot(&self, from: MemberId, transfer: frames::Transfer) -> Result<Bytes, String> {
        let receiving = self.inner.incoming.matching_transfer(from, &transfer)?;
        let inner = Arc::clone(&self.inner);
        let install = move |loaded| async move {
            let snapshot = inner.state.to_raft_snapshot(loaded).map_err(error_text)?;
            // openraft assumes, without checking, that a snapshot is never from a later term than the leader that sends
            // it.
            if snapshot.meta.last_log_id.is_some_and(|id| id.leader_id.term > transfer.vote.leader_id.term) {
                return Err("the snapshot is of a later term than its leader".to_owned());
            }
            let response = inner.raft.install_full_snapshot(transfer.vote, snapshot).await.map_err(error_text)?;
            Ok(frames::encode_snapshot_response(&response.vote))
        };
        receiving.install(install).await
    }
}

/// Checks that a request comes from the candidate or leader that its vote names, so that no node can speak for another.
/// A connection identifies only a node and its generation, so the replica's serial number is ignored.
fn check_sender(from: MemberId, vote: &Vote) -> Result<(), String> {
    if member_id(vote.leader_id.voted_for).with_serial(0) == from {
        return Ok(());
    }
    Err(format!("member {from} sends what is member {}'s", member_id(vote.leader_id.voted_for)))
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
