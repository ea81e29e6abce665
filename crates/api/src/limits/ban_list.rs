//! `GET /v1/bans`: lists the keys that are currently banned.

use axum::{
    Json,
    extract::{Query, State},
};
use onceward_http::{call::Deadline, openapi::NoQuorumResponse, problem::Problem};
use onceward_services::{
    Services,
    limits::ban_list::{BansBody, handle_list_request},
};

/// Lists the keys that are banned now.
///
/// The bans of a policy stand together, in the order of their keys' bytes.
#[utoipa::path(
    get, path = "/v1/bans", tag = "limits",
    params(
        ("q" = Option<String>, Query, description = "only keys that contain this text, in any case, or the /64 of this IPv6 address"),
        ("policy" = Option<String>, Query, description = "only this policy, or this rate, like `100/min`"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "default: 100"),
        ("iterator" = Option<String>, Query, description = "from the page before"),
    ),
    responses(
        (status = 200, description = "a page", body = BansBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
        (status = 409, description = "conflict: the cluster has not finished its upgrade"),
        NoQuorumResponse,
    )
)]
pub async fn list_bans(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Result<Json<BansBody>, Problem> {
    handle_list_request(&services, parameters, deadline).await.map(Json)
}
