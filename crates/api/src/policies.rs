//! `/v1/policies`: writes and reads rate-limit policies.

use axum::{
    Json,
    extract::State,
    response::{IntoResponse, Response},
};
use onceward_http::{
    call::{Deadline, JsonBody, PathSegments},
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_services::{
    Services,
    hazards::{self, Force},
    policies::{
        self, PolicyAnswerBody, PolicyBody, parse, parse_policy_name, policy_body, replace_policy, stored_policy,
        unstored_policy,
    },
};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::preconditions::{Precondition, etag_header};

#[derive(Serialize, ToSchema)]
#[schema(as = Policies)]
pub struct PoliciesAnswerBody {
    policies: Vec<PolicyAnswerBody>,
}

/// Creates or replaces a policy.
///
/// Each check that begins after the 200 or 201 uses the new policy, on any node. Only the end of a `shadow` may reach a
/// node a moment later. The `GET` response can be sent back unchanged.
///
/// To lose nobody's edit, send the `ETag` of that `GET` as `If-Match`. If the policy has changed since, nothing is
/// stored. `If-None-Match: *` only creates it. A write that changes nothing always succeeds, so it is safe to retry.
///
/// A token bucket that is full stays full under the new policy. Otherwise it keeps its tokens, up to the new capacity.
/// A sliding window keeps its counts as long as its length stays the same, so a higher limit admits more at once. If
/// the length or the algorithm changes, everything that still counts is treated as taken at that moment.
#[utoipa::path(
    put, path = "/v1/policies/{policy}", tag = "policies", request_body = PolicyBody,
    params(
        ("policy" = String, Path, description = "[a-z0-9][a-z0-9_.-]{0,62}"),
        ("force" = Option<bool>, Query, description = "true: store it despite its hazards"),
    ),
    responses(
        (status = 200, description = "replaced", body = PolicyAnswerBody),
        (status = 201, description = "created", body = PolicyAnswerBody),
        (
            status = 202, description = "stored; the shards in pending_shards have no quorum, and get it later",
            body = PolicyAnswerBody
        ),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: the write has a hazard, or changes the algorithm of a calendar that keeps periods"),
        (status = 412, description = "precondition_failed: If-Match or If-None-Match doesn't hold"),
        (
            status = 413,
            description = "too_large: the policy or the body is too large, or there are too many policies"
        ),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn put_policy(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
    Precondition(condition): Precondition,
    Force(is_forced): Force,
    JsonBody(body): JsonBody,
) -> Result<Response, Problem> {
    let name = parse_policy_name(&policy)?;
    // Bad input gets its error also while the stored policy can't be read.
    parse(&name, &body, None)?;
    // The first write is conditional, so that the audit log can say what it has replaced. If it loses against another,
    // only the caller's own condition remains, or many writers would keep each other from finishing.
    let mut is_conditional = true;
    loop {
        let before = services.node.policy(name.clone(), deadline).await?;
        let spec = parse(&name, &body, before.as_ref().map(|before| &before.spec))?;
        let (before, after) = (before.as_ref(), unstored_policy(name.clone(), spec));
        if !is_forced {
            let of_keys = hazards::of_keys(&services, before, &after, deadline).await?;
            hazards::refuse([hazards::of_policy_at_gates(&services, before, &after), of_keys].concat())?;
        }
        let is_unchanged = || before.is_some_and(|before| before.spec == after.spec);
        if condition.as_ref().is_some_and(|it| !it.is_satisfied_by(before)) && !is_unchanged() {
            return Err(policies::precondition_failed());
        }
        if let Some((status, stored)) = replace_policy(&services, (before, after), is_conditional, deadline).await? {
            return Ok((status, etag_header(stored.revision), Json(stored)).into_response());
        }
        is_conditional = condition.is_some();
    }
}

/// Returns a policy.
///
/// The header `ETag` has its revision, for `If-Match`.
#[utoipa::path(
    get, path = "/v1/policies/{policy}", tag = "policies", params(("policy" = String, Path)),
    responses(
        (status = 200, description = "the policy", body = PolicyAnswerBody),
        (status = 404, description = "not_found: no such policy"),
        NoQuorumResponse,
    )
)]
pub async fn get_policy(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
) -> Result<Response, Problem> {
    let found = fetch_policy_body(&services, &policy, deadline).await?;
    Ok((etag_header(found.revision), Json(found)).into_response())
}

/// Returns the named policy in its API representation, or a 404 error.
pub async fn fetch_policy_body(
    services: &Services,
    policy: &str,
    deadline: Instant,
) -> Result<PolicyAnswerBody, Problem> {
    Ok(policy_body(stored_policy(services, policy, deadline).await?, &[]))
}

/// Lists all policies by name.
#[utoipa::path(
    get, path = "/v1/policies", tag = "policies",
    responses(
        (status = 200, description = "all policies", body = PoliciesAnswerBody),
        NoQuorumResponse,
    )
)]
pub async fn list_policies(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
) -> Result<Json<PoliciesAnswerBody>, Problem> {
    let policies = services.node.list_policies(deadline).await?;
    Ok(Json(PoliciesAnswerBody { policies: policies.into_iter().map(|policy| policy_body(policy, &[])).collect() }))
}
