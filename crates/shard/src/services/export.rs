//! Reads a shard's rows at one applied index, for a backup.
//!
//! The leader confirms its leadership with ReadIndex, and takes a frozen view of its rows. A thread on that node
//! encodes one snapshot chunk per request, so no file is written, and a slow reader costs no memory. The frozen view
//! stays valid even if the node loses the leadership or the replica.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use onceward_consensus::Group;
use onceward_core::{
    backup::{BackupState, CompletedBackup},
    cluster::{NodeId, ShardId},
    limits::attempts_with_holds,
    query::Query,
};
use onceward_storage::StorageError;
use onceward_transport::{Request, TrafficClass};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    runtime::Handle,
    sync::oneshot,
    time::{Instant, sleep},
};
use tracing::debug;

use crate::{
    protocol::{
        outcome::ServiceError,
        wire::{self, Method},
    },
    routing::{leader_hint::track_serving_leader, router::Router},
};

/// The most exports that a node runs at once. Each takes a thread, and keeps the storage engine from removing old rows.
const EXPORTS_MAX: usize = 4;
/// An export is abandoned if its next chunk isn't requested for this long. That outlasts the retries of an upload that
/// stalls.
const IDLE_TIMEOUT: Duration = Duration::from_secs(240);
/// The timeout of a request for one chunk. The largest chunk takes five seconds at the lowest rate limit.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an export waits for the holds of multi-shard checks. A hold ends within two seconds, unless its deciding
/// shard is unavailable.
const HOLDS_WAIT_MAX: Duration = Duration::from_secs(4);
const HOLDS_POLL_INTERVAL: Duration = Duration::from_millis(20);

const MOVED: &str = "the shard has moved to another node";

/// The facts about a cluster that a backup needs, and its last successful backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupStatus {
    pub cluster_id: u128,
    pub data_shards: u16,
    pub last: Option<CompletedBackup>,
}

/// A running export of one shard's rows. It includes every write that was acknowledged before it began.
pub struct ShardExport {
    pub cluster_id: u128,
    pub term: u64,
    pub index: u64,
    /// The chunks of the shard's snapshot. The stream ends after an error.
    pub chunks: BoxStream<'static, Result<Bytes, String>>,
}

/// One step of the export protocol. The caller generates the id, so that it can end an export even if the response to
/// `Begin` was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ExportRequest {
    Begin { id: u128, bytes_per_s: u64 },
    Next { id: u128 },
    End { id: u128 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ExportResponse {
    Begun { term: u64, index: u64 },
    Piece(Bytes),
    Ended,
}

/// A request for an export thread's next response, as the channel to send it on. The thread serves these in order.
type ChunkRequest = oneshot::Sender<Result<ExportResponse, String>>;

/// The exports that are running on this node, by id.
#[derive(Default)]
pub(crate) struct RunningExports(Mutex<BTreeMap<u128, mpsc::Sender<ChunkRequest>>>);

pub(crate) async fn backup_status(router: &Router, deadline: Instant) -> Result<BackupStatus, ServiceError> {
    let BackupState { last, .. } = router.query(ShardId::SYSTEM, Query::Backups, deadline).await.into_result()?;
    let manifest = &router.context.manifest;
    Ok(BackupStatus { cluster_id: manifest.cluster_id, data_shards: manifest.data_shards, last })
}

/// Begins an export on the shard's leader. Returns `None` if the cluster has no such shard.
pub(crate) async fn begin(
    router: Arc<Router>,
    exports: Arc<RunningExports>,
    shard: ShardId,
    bytes_per_s: u64,
    deadline: Instant,
) -> Result<Option<ShardExport>, ServiceError> {
    let context = router.context.clone();
    if shard.0 > context.manifest.data_shards {
        return Ok(None);
    }
    // Find the shard's leader by running a query, which only the leader serves.
    let (answer, leader) = track_serving_leader(router.query_untyped(shard, Query::Clock, deadline)).await;
    answer.into_result()?;
    let id = context.entropy.nonce();
    let reader = ExportGuard(ExportClient { router, exports, node: leader.unwrap_or(context.me.node), shard }, id);
    let unavailable = |reason| ServiceError::Unavailable { reason, retry_after_ms: 1_000 };
    let begun = reader.0.call(ExportRequest::Begin { id, bytes_per_s }).await.map_err(unavailable)?;
    let ExportResponse::Begun { term, index } = begun else {
        return Err(unavailable("the export has ended".to_owned()));
    };
    let chunks = stream::try_unfold(reader, move |reader| async move {
        match reader.0.call(ExportRequest::Next { id }).await? {
            ExportResponse::Piece(chunk) => Ok(Some((chunk, reader))),
            ExportResponse::Begun { .. } | ExportResponse::Ended => Ok::<_, String>(None),
        }
    });
    Ok(Some(ShardExport { cluster_id: context.manifest.cluster_id, term, index, chunks: chunks.boxed() }))
}

/// A client for the node that exports a shard, which may be this node.
#[derive(Clone)]
struct ExportClient {
    router: Arc<Router>,
    exports: Arc<RunningExports>,
    node: NodeId,
    shard: ShardId,
}

impl ExportClient {
    async fn call(&self, call: ExportRequest) -> Result<ExportResponse, String> {
        let ExportClient { router, exports, node, shard } = self;
        let context = &router.context;
        if *node == context.me.node {
            return handle_export_request(router, exports, *shard, call).await;
        }
        let (method, body) = (Method::Export.code(), wire::encode(&call));
        let request = Request { class: TrafficClass::Snapshot, method, shard: *shard, body, timeout: CALL_TIMEOUT };
        wire::decode(&context.links.call(*node, request).await.map_err(|error| format!("node {node}: {error}"))?)
    }
}

/// A guard that ends the export with this id when it is dropped.
struct ExportGuard(ExportClient, u128);

impl Drop for ExportGuard {
    fn drop(&mut self) {
        let (exporter, id) = (self.0.clone(), self.1);
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { exporter.call(ExportRequest::End { id }).await });
        }
    }
}

/// Handles one step of an export that runs on this node.
pub(crate) async fn handle_export_request(
    router: &Router,
    exports: &Arc<RunningExports>,
    shard: ShardId,
    call: ExportRequest,
) -> Result<ExportResponse, String> {
    let id = match call {
        ExportRequest::Begin { id, bytes_per_s } => {
            let local = router.local_replica(shard).ok_or(MOVED)?;
            local.group.read_index().await.map_err(|error| error.to_string())?;
            wait_for_current_holds(&local.group).await?;
            exports.start(id, local.group.clone(), bytes_per_s)?;
            id
        }
        ExportRequest::Next { id } => id,
        ExportRequest::End { id } => {
            exports.0.lock().remove(&id);
            return Ok(ExportResponse::Ended);
        }
    };
    let (chunk_request, answer) = oneshot::channel();
    // If the export has ended, the request is dropped, and the wait below fails.
    let _ = exports.0.lock().get(&id).map(move |chunk_requests| chunk_requests.send(chunk_request));
    answer.await.map_err(|_| "the export has ended".to_owned())?
}

/// Waits until the holds that the shard has right now have ended. A multi-shard check is answered before its holds end.
/// Its deciding shard may have forgotten the outcome by the time that it is exported, and a restored hold would then be
/// released instead of spent.
async fn wait_for_current_holds(group: &Group) -> Result<(), String> {
    let holding = || group.read(attempts_with_holds).map_err(|error| error.to_string());
    let (found, until) = (holding()?, Instant::now() + HOLDS_WAIT_MAX);
    while !found.is_disjoint(&holding()?) {
        if Instant::now() >= until {
            return Err("checks over several shards wait for a shard that is unavailable".to_owned());
        }
        sleep(HOLDS_POLL_INTERVAL).await;
    }
    Ok(())
}

impl RunningExports {
    fn start(self: &Arc<RunningExports>, id: u128, group: Group, bytes_per_s: u64) -> Result<(), String> {
        let mut running = self.0.lock();
        if running.len() >= EXPORTS_MAX {
            return Err(format!("the shard's leader sends {EXPORTS_MAX} shards to other backups already"));
        }
        let ((sender, chunk_requests), exports) = (mpsc::channel(), Arc::downgrade(self));
        let run = move || {
            let ended = serve_chunks(&group, bytes_per_s, &chunk_requests).map(|()| ExportResponse::Ended);
            debug!(shard = %group.shard(), ?ended, "an export has ended");
            let _ = respond_to_next_request(&chunk_requests, ended);
            if let Some(exports) = exports.upgrade() {
                exports.0.lock().remove(&id);
            }
        };
        thread::Builder::new().name("export".to_owned()).spawn(run).map_err(|error| error.to_string())?;
        running.insert(id, sender);
        Ok(())
    }
}

fn serve_chunks(group: &Group, bytes_per_s: u64, chunk_requests: &mpsc::Receiver<ChunkRequest>) -> Result<(), String> {
    let applied = *group.applied_index().borrow();
    let (term, index, frozen) = group.freeze_state().map_err(|error| error.to_string())?;
    // A replica that was deleted in the meantime looks like an empty shard.
    if index < applied {
        return Err(MOVED.to_owned());
    }
    // Lower the thread's priority only now, because freezing takes a lock that other threads wait for.
    onceward_tasks::os::lower_thread_priority();
    respond_to_next_request(chunk_requests, Ok(ExportResponse::Begun { term, index }))
        .map_err(|error| error.to_string())?;
    let mut begun = Instant::now();
    let paced = frozen.chunks().try_for_each(|chunk| {
        let (chunk, row_bytes) = chunk?;
        let takes = Duration::from_secs_f64(row_bytes as f64 / bytes_per_s.max(1) as f64);
        thread::sleep(takes.min(CALL_TIMEOUT).saturating_sub(begun.elapsed()));
        begun = Instant::now();
        respond_to_next_request(chunk_requests, Ok(ExportResponse::Piece(chunk.into())))
    });
    paced.map_err(|error| error.to_string())
}

/// Waits for the next chunk request, and responds to it. Fails if the reader has disconnected.
fn respond_to_next_request(
    chunk_requests: &mpsc::Receiver<ChunkRequest>,
    answer: Result<ExportResponse, String>,
) -> Result<(), StorageError> {
    let given =
        chunk_requests.recv_timeout(IDLE_TIMEOUT).ok().and_then(|chunk_request| chunk_request.send(answer).ok());
    given.ok_or_else(|| StorageError::Failed { place: "an export".to_owned(), detail: "nobody reads it".to_owned() })
}
