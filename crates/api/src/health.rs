//! `/livez`, `/readyz` and `/metrics`, for orchestrators, load balancers and tools.

use axum::{
    Json,
    extract::State,
    http::{HeaderValue, Uri, header},
    response::{IntoResponse, Response},
};
use onceward_http::problem::{Problem, ProblemMembers};
use onceward_services::Services;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
#[schema(as = Alive)]
pub struct AliveBody {
    alive: bool,
}

/// Returns 200 while the process runs, whatever the state of the cluster.
#[utoipa::path(
    get, path = "/livez", tag = "node",
    responses((status = 200, description = "alive", body = AliveBody))
)]
pub async fn livez() -> Json<AliveBody> {
    Json(AliveBody { alive: true })
}

#[derive(Serialize, ToSchema)]
#[schema(as = Ready)]
pub struct ReadyBody {
    ready: bool,
    detail: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = NotReady)]
pub struct NotReadyBody<'a> {
    #[serde(flatten)]
    problem: ProblemMembers<'a>,
    ready: bool,
    /// The shards that this node cannot serve yet. Such a shard has no leader within its lease, or this replica doesn't
    /// vote yet, or it has not applied everything that was committed when the node started.
    waiting_shards: Vec<u16>,
}

/// Returns 200 if the node is ready for traffic.
///
/// That means: each shard on this node follows a leader, has caught up and may vote, and the disk has free space. With
/// `?for=gates`, it means that requests may pass through gates here: only a node that is stopping, or isn't a member of
/// a cluster yet, is not ready for that.
#[utoipa::path(
    get, path = "/readyz", tag = "node",
    params(("for" = Option<String>, Query, description = "gates")),
    responses(
        (status = 200, description = "ready", body = ReadyBody),
        (status = 503, description = "not ready, or stopping", body = NotReadyBody),
    )
)]
pub async fn readyz(State(services): State<Services>, uri: Uri) -> Response {
    let mut readiness = services.node.readiness();
    if uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "for=gates")) {
        readiness.ready = services.node.local_gates().is_some();
    }
    let stopping = services.frontend.stopping.is_cancelled();
    if readiness.ready && !stopping {
        return Json(ReadyBody { ready: true, detail: readiness.detail }).into_response();
    }
    let detail = if stopping { "the node is stopping".to_owned() } else { readiness.detail };
    let problem = Problem::unavailable(detail);
    let waiting_shards = readiness.waiting_shards.iter().map(|shard| shard.0).collect();
    problem.response_with_body(&NotReadyBody { problem: problem.common_members(), ready: false, waiting_shards })
}

/// Returns the metrics for Prometheus, in the OpenMetrics text format.
#[utoipa::path(
    get, path = "/metrics", tag = "node",
    responses((status = 200, description = "all metrics", body = String, content_type = "application/openmetrics-text"))
)]
pub async fn metrics(State(services): State<Services>) -> Response {
    const OPEN_METRICS: HeaderValue =
        HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
    for inbox in services.node.local_gates().iter().flat_map(|gates| gates.inboxes()) {
        services.frontend.metrics.init_inbox_counters(inbox.as_str());
    }
    let text = services.frontend.metrics.render(&services.node.stats(), &services.dispatch_stats());
    ([(header::CONTENT_TYPE, OPEN_METRICS)], text).into_response()
}
