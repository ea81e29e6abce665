//! `GET /v1/refusals`: lists the keys that were denied in the last 24 hours. Each node remembers only its own denials,
//! so the handler queries all nodes.

use axum::{
    Json,
    extract::{Query, State},
};
use onceward_http::{
    json::{Validator, truncate_for_error},
    problem::Problem,
};
use onceward_services::{
    Services,
    limits::refusal_list::{RefusalsBody, collect_refusals, parse_filter},
};
use onceward_traffic::RefusalSearch;

/// Lists the keys that were refused in the last 24 hours.
///
/// The nodes keep them in memory, so a restart or a flood loses some. The response says so.
#[utoipa::path(
    get, path = "/v1/refusals", tag = "limits",
    params(
        ("q" = Option<String>, Query, description = "only keys that contain this text, in any case, or the /64 of this IPv6 address"),
        ("policy" = Option<String>, Query, description = "only this policy, or this rate, like `100/min`"),
        ("order" = Option<String>, Query, description = "`latest` (the default), or `count` for the most refusals first"),
    ),
    responses(
        (status = 200, description = "the refusals", body = RefusalsBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
    )
)]
pub async fn list_refusals(
    State(services): State<Services>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Result<Json<RefusalsBody>, Problem> {
    let (mut validator, mut text, mut policy, mut order) = (Validator::default(), None, None, None);
    for (name, value) in parameters {
        match name.as_str() {
            "q" if text.is_none() => text = Some(value),
            "policy" if policy.is_none() => policy = Some(value),
            "order" if order.is_none() => order = Some(value),
            _ => validator.reject(truncate_for_error(&name), "is unknown or repeated; expected: q, policy, order"),
        }
    }
    validator.finish(Some(()))?;
    let selection = parse_filter(&policy.unwrap_or_default(), &order.unwrap_or_default())?;
    collect_refusals(&services, &RefusalSearch { text: text.unwrap_or_default(), only_parts: false, selection })
        .await
        .map(Json)
}
