//! `GET /v1/limits/{policy}/{key}`: returns how much of its limit a key has used.

use axum::{
    Json,
    extract::{Query, State},
};
use onceward_core::limits::{PlanChoice, ResetCommand};
use onceward_http::{
    auth::Caller,
    call::{Deadline, PathSegments},
    json::{Field, Validator, truncate_for_error},
    openapi::NoQuorumResponse,
    problem::{Code, Problem},
};
use onceward_services::{
    Services,
    limits::{
        reset,
        usage::{UsageBody, query_usage},
    },
};

/// Returns a key's usage of its limit.
///
/// It takes nothing.
#[utoipa::path(
    get, path = "/v1/limits/{policy}/{key}", tag = "limits",
    params(
        ("policy" = String, Path),
        ("key" = String, Path, description = "percent-encoded"),
        ("plan" = Option<String>, Query, description = "returns the usage under this plan, as a check that names it \
            would find it; an API token bound to an account may name only the key's own plan"),
    ),
    responses(
        (status = 200, description = "the usage", body = UsageBody),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy or plan"),
        NoQuorumResponse,
    )
)]
pub async fn get_usage(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Result<Json<UsageBody>, Problem> {
    let ResetCommand { policy, key, .. } = reset::build_reset_command(policy, key)?;
    let (mut validator, mut plan) = (Validator::default(), None);
    for (name, value) in parameters {
        match name.as_str() {
            "plan" if plan.is_none() => {
                plan = super::parse_plan_name(&mut validator, Field::Given(value), || name.clone())
            }
            _ => validator.reject(truncate_for_error(&name), "is unknown or repeated; expected: plan"),
        }
    }
    validator.finish(Some(()))?;
    caller.check_bucket(&policy, &key)?;
    let policy = reset::resolve_policy(&services, &policy, deadline).await?;
    let read = |choice| query_usage(&services, &policy, &key, choice, deadline);
    if caller.bound_to().is_some() && plan.is_some() && read(PlanChoice::LastUsed).await?.plan != plan {
        let detail = "this token is bound to one account, so it can name only the plan that the key has";
        return Err(Problem::new(Code::Forbidden, detail));
    }
    let mut found = read(plan.map_or(PlanChoice::LastUsed, PlanChoice::Named)).await?;
    // The warnings name gates, which a tenant may not see.
    found.warnings.retain(|_| caller.bound_to().is_none());
    Ok(Json(found))
}
