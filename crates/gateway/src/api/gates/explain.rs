//! `POST /v1/gates/{gate}/explain`: a dry run that reports what a gate would do with a request. It charges no limit and
//! doesn't forward the request.

use std::sync::Arc;

use axum::{Json, extract::State};
use onceward_gates::{
    Gateway,
    explain::{ExplainBody, ExplanationBody, explain_request},
};
use onceward_http::{
    call::{Deadline, JsonBody, PathSegments},
    problem::Problem,
};

/// Explains what would happen to a request.
///
/// It returns the matching route, the caller, the buckets that the request counts against, and the response. It charges
/// no limit, and calls only the gate's `identify`.
#[utoipa::path(
    post, path = "/v1/gates/{gate}/explain", tag = "gates", request_body = ExplainBody,
    params(("gate" = String, Path)),
    responses(
        (status = 200, description = "what would happen", body = ExplanationBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such gate"),
        (status = 503, description = "unavailable: this node has no gates yet"),
    )
)]
pub async fn explain(
    State(gateway): State<Arc<Gateway>>,
    Deadline(deadline): Deadline,
    PathSegments(gate): PathSegments<String>,
    JsonBody(body): JsonBody,
) -> Result<Json<ExplanationBody>, Problem> {
    explain_request(&gateway, &gate, &body, deadline).await.map(Json)
}
