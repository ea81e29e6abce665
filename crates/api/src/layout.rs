//! `/v1/cluster`: adds nodes, drains nodes, and sets the number of replicas.

use std::collections::BTreeSet;

use axum::{Json, extract::State};
use onceward_core::{
    cluster::NodeId,
    layout::{Layout, LayoutChange, LayoutChangeError, NODES_MAX, REPLICA_COUNTS},
};
use onceward_http::{
    audit,
    call::{Deadline, JsonBody, PathSegments},
    json::{BoundedList, Field, Validator, object, read_object, truncate_for_error},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::Services;
use onceward_settings::is_host_port;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::cluster::parse_node_id;

/// The length of the longest DNS name, plus a colon and a port.
const ADDRESS_BYTES_MAX: usize = 259;

#[derive(ToSchema)]
#[schema(as = JoinRequest)]
pub struct JoinBody {
    /// `host:port` of the node's peer port, as the other nodes reach it.
    #[schema(value_type = String, max_length = 259)]
    peer_address: Field<String>,
}

#[derive(ToSchema)]
#[schema(as = ReplicasRequest)]
pub struct ReplicasBody {
    /// 3 or 5.
    #[schema(value_type = u8)]
    replicas: Field<u64>,
}

#[derive(ToSchema)]
#[schema(as = DrainRequest)]
pub struct DrainBody {
    /// The ids of 1 to 32 nodes.
    #[schema(value_type = Vec<u16>)]
    nodes: Field<BoundedList<u64, NODES_MAX>>,
}

object!(DrainBody { nodes });
object!(JoinBody { peer_address });
object!(ReplicasBody { replicas });

/// A node's state after the call. `GET /v1/cluster` shows its progress.
#[derive(Serialize, ToSchema)]
#[schema(as = Standing)]
pub struct StandingBody {
    id: u16,
    /// `awaited`, `member`, `draining` or `gone`.
    state: &'static str,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Replicas)]
pub struct ReplicasAnswerBody {
    replicas: u8,
}

/// Lets a node join the cluster.
///
/// Start the node with an empty data directory, before or after this call. Replicas move to it while the cluster stays
/// online. For a member, the call cancels its drain, and gives it the new address if it doesn't respond at its old one.
#[utoipa::path(
    post, path = "/v1/cluster/nodes/{id}/join", tag = "cluster", params(("id" = u16, Path)), request_body = JoinBody,
    responses(
        (status = 200, description = "the node is awaited, or is a member already", body = StandingBody),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: the id or the address is taken"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn join_node(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(id): PathSegments<String>,
    JsonBody(body): JsonBody,
) -> Result<Json<StandingBody>, Problem> {
    const ALLOWED: &str = "host:port, like \"10.0.0.4:4101\"";
    let node = parse_node_id(&id)?;
    let mut validator = Validator::default();
    let body: JoinBody = read_object(&body, &mut validator)?;
    let address = validator.required(body.peer_address, || "peer_address".to_owned(), ALLOWED);
    let is_plain =
        |address: &str| address.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:[]%".contains(&byte));
    if let Some(address) =
        address.as_deref().filter(|it| it.len() > ADDRESS_BYTES_MAX || !is_plain(it) || !is_host_port(it))
    {
        validator.reject("peer_address", format!("must be {ALLOWED}, not {:?}", truncate_for_error(address)));
    }
    let peer_address = validator.finish(address)?;
    audit::add_event_detail("address", &peer_address);
    Ok(Json(membership_body(
        node,
        &submit_layout_change(&services, LayoutChange::Join { node, peer_address }, deadline).await?,
    )))
}

/// Moves all replicas off a node, then removes it from the cluster.
///
/// The node may be down. For an `awaited` node, this cancels the join.
#[utoipa::path(
    post, path = "/v1/cluster/nodes/{id}/drain", tag = "cluster", params(("id" = u16, Path)),
    responses(
        (status = 200, description = "the node is being drained", body = StandingBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such node, or it is drained already"),
        (status = 409, description = "conflict: too few healthy nodes would stay"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn drain_node(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(id): PathSegments<String>,
) -> Result<Json<StandingBody>, Problem> {
    let node = parse_node_id(&id)?;
    Ok(Json(membership_body(
        node,
        &submit_layout_change(&services, LayoutChange::Drain { nodes: vec![node] }, deadline).await?,
    )))
}

/// Drains several nodes, or none of them.
///
/// A node that is drained already counts as `gone`.
#[utoipa::path(
    post, path = "/v1/cluster/drain", tag = "cluster", request_body = DrainBody,
    responses(
        (status = 200, description = "the nodes are being drained", body = Vec<StandingBody>),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: the cluster has never had one of the nodes"),
        (status = 409, description = "conflict: too few healthy nodes would stay"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn drain_nodes(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Json<Vec<StandingBody>>, Problem> {
    const ALLOWED: &str = "a list of 1 to 32 numbers of nodes";
    let mut validator = Validator::default();
    let body: DrainBody = read_object(&body, &mut validator)?;
    let listed = validator
        .required(body.nodes, || "nodes".to_owned(), ALLOWED)
        .map(|nodes| nodes.into_vec_if_within_limit().unwrap_or_default());
    if listed.as_ref().is_some_and(Vec::is_empty) {
        validator.reject("nodes", format!("must be {ALLOWED}"));
    }
    let read = |(at, id)| validator.number(id, || format!("nodes[{at}]"), 1..=65_535, "a whole number from 1 to 65535");
    let named: BTreeSet<_> =
        listed.into_iter().flatten().enumerate().filter_map(read).map(|id| NodeId(id as u16)).collect();
    let named = validator.finish(Some(named))?;
    audit::add_event_detail("nodes", named.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "));
    let mut members = named.clone();
    loop {
        match services
            .node
            .change_layout(LayoutChange::Drain { nodes: members.iter().copied().collect() }, deadline)
            .await?
        {
            Ok(layout) => return Ok(Json(named.into_iter().map(|id| membership_body(id, &layout)).collect())),
            Err(LayoutChangeError::WasDrained(id)) if members.remove(&id) => {}
            Err(refusal) => return Err(layout_change_problem(&refusal)),
        }
    }
}

/// Sets how many replicas each data shard has.
///
/// Replicas are added or removed while the cluster stays online.
#[utoipa::path(
    put, path = "/v1/cluster/replicas", tag = "cluster", request_body = ReplicasBody,
    responses(
        (status = 200, description = "the number is set", body = ReplicasAnswerBody),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: there are too few nodes"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn put_replicas(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Json<ReplicasAnswerBody>, Problem> {
    let mut validator = Validator::default();
    let body: ReplicasBody = read_object(&body, &mut validator)?;
    let asked = validator.required(body.replicas, || "replicas".to_owned(), "3 or 5");
    let replicas = REPLICA_COUNTS.into_iter().find(|count| asked == Some(u64::from(*count)));
    if let (Some(asked), None) = (asked, replicas) {
        validator.reject("replicas", format!("must be 3 or 5, not {asked}"));
    }
    let replicas = validator.finish(replicas)?;
    audit::add_event_detail("replicas", replicas);
    let layout = submit_layout_change(&services, LayoutChange::Replicas(replicas), deadline).await?;
    Ok(Json(ReplicasAnswerBody { replicas: layout.replicas }))
}

async fn submit_layout_change(services: &Services, order: LayoutChange, deadline: Instant) -> Result<Layout, Problem> {
    services.node.change_layout(order, deadline).await?.map_err(|refusal| layout_change_problem(&refusal))
}

fn layout_change_problem(refusal: &LayoutChangeError) -> Problem {
    match refusal {
        LayoutChangeError::NoSuchNode(_) | LayoutChangeError::WasDrained(_) => Problem::not_found(refusal.to_string()),
        _ => Problem::new(Code::Conflict, refusal.to_string()),
    }
}

fn membership_body(id: NodeId, layout: &Layout) -> StandingBody {
    let state = match layout.nodes.get(&id) {
        Some(node) if node.is_draining => "draining",
        Some(_) => "member",
        None if layout.awaited.contains_key(&id) => "awaited",
        None => "gone",
    };
    StandingBody { id: id.0, state }
}
