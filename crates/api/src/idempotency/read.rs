//! `GET /v1/idempotency/{account}/{key}`: returns the state of a key, without its fencing token.

use axum::{Json, extract::State};
use onceward_http::{
    auth::Caller,
    call::{Deadline, PathSegments},
    openapi::NoQuorumResponse,
    problem::Problem,
};
use onceward_services::{
    Services,
    idempotency::read::{RecordBody, fetch_record},
};

/// Returns the state of a key.
///
/// The read is linearizable: it sees everything that was acknowledged before it began.
#[utoipa::path(
    get, path = "/v1/idempotency/{account}/{key}", tag = "idempotency",
    params(
        ("account" = String, Path, description = "percent-encoded"),
        ("key" = String, Path, description = "percent-encoded, with or without quotes")
    ),
    responses(
        (status = 200, description = "the key", body = RecordBody),
        (status = 404, description = "not_found: no such key"),
        (status = 413, description = "too_large: the key is too long"),
        NoQuorumResponse,
    )
)]
pub async fn read_key(
    State(services): State<Services>,
    caller: Caller,
    PathSegments((account, key)): PathSegments<(String, String)>,
    Deadline(deadline): Deadline,
) -> Result<Json<RecordBody>, Problem> {
    fetch_record(&services, &caller, account, key, deadline).await.map(Json)
}
