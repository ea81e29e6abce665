//! `GET /api/v1/health`: the health check that Svix's SDKs use.

use axum::http::StatusCode;

/// Returns 204 while the process runs, whatever the state of the cluster.
#[utoipa::path(
    get, path = "/api/v1/health", tag = "webhooks", operation_id = "v1.health.get",
    responses((status = 204, description = "alive"))
)]
pub async fn health() -> StatusCode {
    StatusCode::NO_CONTENT
}

/// The same, for load balancers that are set up for Svix.
#[utoipa::path(
    get, path = "/api/v1/health/ping", tag = "webhooks", operation_id = "v1.health.ping",
    responses((status = 204, description = "alive"))
)]
pub async fn ping() -> StatusCode {
    StatusCode::NO_CONTENT
}
