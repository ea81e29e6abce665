//! `/v1/cluster`: shows the state of nodes and shards, replaces a node that lost its disk, and finishes an upgrade.

use axum::{
    Json,
    extract::{RawQuery, State},
};
use onceward_core::{
    cluster::NodeId,
    layout::{Layout, Replica, ReplicaRole},
    system::{NodeReply, ReplaceState},
};
use onceward_http::{
    call::{Deadline, PathSegments},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::Services;
use onceward_shard::{ClusterStatus, UpgradeOutcome};
use serde::Serialize;
use tracing::warn;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
#[schema(as = Cluster)]
pub struct ClusterBody {
    /// 32 hex digits. Null while this node waits to join its cluster.
    cluster_id: Option<String>,
    node_id: u16,
    version: &'static str,
    /// The cluster's storage format. Null while this node waits to join it.
    format: Option<u16>,
    /// Conflicts between this node's settings and the cluster.
    warnings: Vec<String>,
    /// What needs an operator: what a restored cluster holds back, a wrong quota date, a stalled move, a zone that a
    /// shard depends on, slow links, a damaged file, a replacement, a healing, a failed backup, a log that nobody
    /// reads, or a setting that differs between nodes.
    notices: Vec<String>,
    /// Whether the cluster has never had a good backup. Always false if `backup.warn_if_none` is off.
    needs_first_backup: bool,
    /// A sentence for each link that fails although both its nodes are up.
    broken_links: Vec<String>,
    nodes: Vec<ClusterNodeBody>,
    shards: Vec<ClusterShardBody>,
    /// Each data shard has this many replicas, if there are enough nodes. Null while this node waits to join its
    /// cluster.
    replicas: Option<u8>,
    /// Whether no node is joining or draining, and no replica has to move.
    settled: bool,
    /// Nodes that were told to join but aren't members yet.
    awaited: Vec<AwaitedNodeBody>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = AwaitedNode)]
pub struct AwaitedNodeBody {
    id: u16,
    peer_address: String,
    /// Why it has not joined yet.
    detail: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Replica)]
pub struct ReplicaBody {
    node: u16,
    /// Unique among all replicas that a shard has ever had on one node.
    serial: u16,
    /// `voter`, `learner`, or while a replica moves `joining` and `leaving`.
    role: &'static str,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ClusterNode)]
pub struct ClusterNodeBody {
    id: u16,
    http_address: String,
    peer_address: String,
    /// Whether this node reaches it now.
    reachable: bool,
    /// Why the cluster refuses it although it runs, and how to repair that.
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<String>,
    /// Whether its `/readyz` returns 200. Null if it isn't reachable.
    ready: Option<bool>,
    /// Why it is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
    /// A warning if its disk is far slower than the other nodes' disks.
    #[serde(skip_serializing_if = "Option::is_none")]
    slow_disk: Option<String>,
    /// A file in which it has found damage.
    #[serde(skip_serializing_if = "Option::is_none")]
    damaged_file: Option<String>,
    /// Its Onceward version. Null if it isn't reachable.
    version: Option<String>,
    /// The newest storage format it supports. Null if it isn't reachable.
    max_format: Option<u16>,
    /// How far its wall clock is ahead of this node's. Null if that isn't known.
    wall_clock_offset_ms: Option<i64>,
    /// Its `node.zone`.
    zone: Option<String>,
    draining: bool,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ClusterShard)]
pub struct ClusterShardBody {
    /// 0 is the system shard.
    id: u16,
    leader: Option<u16>,
    /// The term of this node's replica. Null if this node has none.
    term: Option<u64>,
    /// The storage format of this node's replica. Null if this node has none.
    format: Option<u16>,
    /// The last index in the log of this node's replica. Null if this node has none.
    last_log_index: Option<u64>,
    /// The last index that this node's replica has applied. Null if this node has none.
    applied_index: Option<u64>,
    members: Vec<u16>,
    replicas: Vec<ReplicaBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state_hash: Option<StateHashBody>,
}

/// A hash of a shard's state. All replicas have the same hash at the same applied index.
#[derive(Serialize, ToSchema)]
#[schema(as = StateHash)]
pub struct StateHashBody {
    applied_index: u64,
    hash: String,
}

fn cluster_body(services: &Services, status: ClusterStatus) -> ClusterBody {
    let layout = status.layout.as_deref();
    let member = |id| layout?.nodes.get(&id);
    let replicas = |shard| layout.iter().flat_map(|layout| &layout.shard(shard).replicas).map(replica_body).collect();
    let awaited = status.awaited.into_iter().filter_map(|(id, detail)| {
        Some(AwaitedNodeBody { id: id.0, peer_address: layout?.awaited.get(&id)?.clone(), detail })
    });
    let nodes = status.nodes.into_iter().map(|node| ClusterNodeBody {
        id: node.id.0,
        http_address: node.http_address,
        peer_address: node.peer_address,
        reachable: node.reachable,
        refusal: node.refusal,
        ready: node.not_ready.as_ref().map(Option::is_none),
        detail: node.not_ready.flatten(),
        slow_disk: node.slow_disk,
        damaged_file: node.damaged_file,
        version: node.build.map(|build| build.version_string()),
        max_format: node.build.map(|build| build.max_format.0),
        wall_clock_offset_ms: node.wall_clock_offset_ms,
        zone: member(node.id).map(|member| member.zone.clone()).filter(|zone| !zone.is_empty()),
        draining: member(node.id).is_some_and(|member| member.is_draining),
    });
    let shards = status.shards.into_iter().map(|shard| ClusterShardBody {
        id: shard.id.0,
        leader: shard.leader.map(|leader| leader.0),
        term: shard.term,
        format: shard.format.map(|format| format.0),
        last_log_index: shard.last_log_index,
        applied_index: shard.applied_index,
        members: shard.members.iter().map(|member| member.0).collect(),
        replicas: replicas(shard.id),
        state_hash: shard
            .state_hash
            .map(|state| StateHashBody { applied_index: state.applied_index, hash: state.hash }),
    });
    ClusterBody {
        cluster_id: status.cluster_id.map(|id| format!("{id:032x}")),
        node_id: status.node.0,
        version: env!("CARGO_PKG_VERSION"),
        format: status.format.map(|format| format.0),
        warnings: status.warnings,
        notices: status.notices,
        needs_first_backup: status.never_backed_up && services.warns_without_backup,
        broken_links: status.broken_links,
        nodes: nodes.collect(),
        shards: shards.collect(),
        replicas: layout.map(|layout| layout.replicas),
        settled: layout.is_some_and(Layout::is_stable),
        awaited: awaited.collect(),
    }
}

fn replica_body(replica: &Replica) -> ReplicaBody {
    let role = match replica.role {
        ReplicaRole::Voter => "voter",
        ReplicaRole::Joining => "joining",
        ReplicaRole::Leaving => "leaving",
        ReplicaRole::Learner => "learner",
    };
    ReplicaBody { node: replica.node.0, serial: replica.serial, role }
}

/// Parses a node id from a path segment.
pub(crate) fn parse_node_id(text: &str) -> Result<NodeId, Problem> {
    let id = text.parse::<u16>().ok().filter(|id| *id > 0 && !text.starts_with('+'));
    id.map(NodeId).ok_or_else(|| Problem::invalid("the node id must be a whole number from 1 to 65535"))
}

/// Shows the nodes and shards of the cluster, as this node sees them.
#[utoipa::path(
    get, path = "/v1/cluster", tag = "cluster",
    params((
        "state_hash" = Option<bool>, Query,
        description = "with true, the response includes a hash of each shard's state on this node. To compute it, the \
            node reads all rows once for all callers. `state_hash` is missing until that is done: call again"
    )),
    responses(
        (status = 200, description = "nodes and shards", body = ClusterBody),
        (status = 400, description = "invalid_request"),
    )
)]
pub async fn cluster(
    State(services): State<Services>,
    RawQuery(query): RawQuery,
) -> Result<Json<ClusterBody>, Problem> {
    let state_hash = match query.as_deref() {
        None | Some("" | "state_hash=false") => false,
        Some("state_hash=true") => true,
        Some(_) => return Err(Problem::invalid("the query must be state_hash=true or state_hash=false")),
    };
    Ok(Json(cluster_body(&services, services.node.cluster_status(state_hash).await)))
}

/// The progress of a replacement.
#[derive(Serialize, ToSchema)]
#[schema(as = Replacement)]
pub struct ReplacementBody {
    id: u16,
    /// `awaited`: start the node with an empty data directory. `filling`: it is receiving its data. `in_service`: done.
    state: &'static str,
    /// Grows by one with each replacement.
    generation: u32,
}

/// Lets a node that lost its disk come back with an empty data directory.
///
/// Call this first, then start the node. It receives its data while the cluster stays online.
#[utoipa::path(
    post, path = "/v1/cluster/nodes/{id}/replace", tag = "cluster", params(("id" = u16, Path)),
    responses(
        (status = 200, description = "the replacement is awaited, or already in progress", body = ReplacementBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such node"),
        (status = 409, description = "conflict: the other nodes that are up are no majority in some shard"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn replace_node(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(id): PathSegments<String>,
) -> Result<Json<ReplacementBody>, Problem> {
    let node = parse_node_id(&id)?;
    let refused = |why| Problem::new(Code::Conflict, format!("node {node} must keep its data directory: {why}"));
    let body = replacement_body(node, services.node.replace_node(node, deadline).await?.map_err(refused)?)?;
    warn!(%node, "the node may come back with an empty data directory");
    Ok(body)
}

/// Cancels a replacement, so that an empty data directory is refused again.
#[utoipa::path(
    delete, path = "/v1/cluster/nodes/{id}/replace", tag = "cluster", params(("id" = u16, Path)),
    responses(
        (status = 200, description = "no replacement is awaited any more", body = ReplacementBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such node"),
        (status = 409, description = "conflict: the empty data directory has been admitted already"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn cancel_replacement(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(id): PathSegments<String>,
) -> Result<Json<ReplacementBody>, Problem> {
    let node = parse_node_id(&id)?;
    replacement_body(node, services.node.cancel_replacement(node, deadline).await?)
}

fn replacement_body(node: NodeId, reply: NodeReply) -> Result<Json<ReplacementBody>, Problem> {
    match reply {
        NodeReply::Recorded(record) => {
            let state = match record.replace {
                ReplaceState::No => "in_service",
                ReplaceState::Awaited => "awaited",
                ReplaceState::Filling => "filling",
            };
            Ok(Json(ReplacementBody { id: node.0, state, generation: record.entry.generation.0 }))
        }
        NodeReply::NotFound => Err(Problem::not_found(format!("there is no node {node}"))),
        NodeReply::NotAwaited(_) => {
            Err(Problem::new(Code::Conflict, format!("node {node} has come back with a new data directory already")))
        }
    }
}

/// The formats before and after an upgrade was finished. They are equal if there was nothing to do.
#[derive(Serialize, ToSchema)]
#[schema(as = FinishedUpgrade)]
pub struct UpgradeBody {
    former_format: u16,
    format: u16,
}

/// Upgrades the cluster to the newest storage format that this node supports.
///
/// All nodes must be up and support that format. Afterwards, no node can roll back to a version that doesn't.
#[utoipa::path(
    post, path = "/v1/cluster/upgrade/finish", tag = "cluster",
    responses(
        (status = 200, description = "the cluster has the newest format", body = UpgradeBody),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: the detail names the nodes that are down or too old"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn finish_upgrade(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
) -> Result<Json<UpgradeBody>, Problem> {
    match services.node.finish_upgrade(deadline).await? {
        UpgradeOutcome::Finished { from, to } => Ok(Json(UpgradeBody { former_format: from.0, format: to.0 })),
        UpgradeOutcome::Blocked { to, members } => {
            let reasons = members.into_iter().map(|(node, build)| match build {
                Some(build) => {
                    format!(
                        "node {node} (version {}) supports formats up to {}",
                        build.version_string(),
                        build.max_format
                    )
                }
                None => format!("node {node} can't be reached"),
            });
            let reasons = reasons.collect::<Vec<_>>().join("; ");
            Err(Problem::new(Code::Conflict, format!("the cluster can't be upgraded to format {to}: {reasons}")))
        }
    }
}
