//! Deletes policies, restores them, and purges their data.

use axum::{
    Json,
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use onceward_http::{
    audit,
    call::{Deadline, PathSegments},
    json::truncate_for_error,
    openapi::{NoQuorumResponse, NotAppliedResponse, SafeToRepeat},
    problem::{Problem, policy_not_found},
};
use onceward_services::{
    Services,
    deleted_policies::{DeletedPolicyBody, deleted_generations},
    policies::{self, PolicyAnswerBody, parse_policy_name, put_outcome_response, shard_numbers, stored_policy},
};
use onceward_shard::PolicyRemoval;
use serde::Serialize;
use tokio::time::Instant;
use tracing::info;
use utoipa::ToSchema;

use crate::preconditions::Precondition;

/// A deletion that has not reached all shards yet.
#[derive(Serialize, ToSchema)]
#[schema(as = PolicyDeletion)]
pub struct DeletionAnswerBody {
    /// Shards that have no quorum now. They learn of the deletion as soon as they have one.
    pending_shards: Vec<u16>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = DeletedPolicies)]
pub struct DeletedPoliciesBody {
    /// Oldest first.
    deleted: Vec<DeletedPolicyBody>,
}

pub(crate) fn deleted_policy_not_found(policy: &str) -> Problem {
    Problem::not_found(format!("there is no such deleted policy {policy:?}: it had no data, or that is purged"))
}

async fn remove_policy(
    services: &Services,
    policy: &str,
    removal: PolicyRemoval,
    deadline: Instant,
) -> Result<Option<Response>, Problem> {
    let pending = services.node.delete_policy(parse_policy_name(policy)?, removal, deadline).await?;
    Ok(pending.inspect(|_| info!(policy, ?removal, "policy deleted")).map(|shards| match shards.is_empty() {
        true => StatusCode::NO_CONTENT.into_response(),
        false => {
            (StatusCode::ACCEPTED, Json(DeletionAnswerBody { pending_shards: shard_numbers(&shards) })).into_response()
        }
    }))
}

/// Deletes a policy.
///
/// If its keys have assigned plans, credits, periods or the counts of a quota, it can be restored for 30 days.
/// `If-Match` is compared just before it.
#[utoipa::path(
    delete, path = "/v1/policies/{policy}", tag = "policies",
    params(
        ("policy" = String, Path),
        ("purge" = Option<bool>, Query, description = "true: its data is removed at once"),
    ),
    responses(
        (status = 204, description = "deleted"),
        (
            status = 202, description = "deleted; the shards in pending_shards have no quorum, and learn of it later",
            body = DeletionAnswerBody
        ),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
        (status = 412, description = "precondition_failed: If-Match doesn't hold"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn delete_policy(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
    Query(parameters): Query<Vec<(String, String)>>,
    Precondition(condition): Precondition,
) -> Result<Response, Problem> {
    let removal = match parameters.iter().find(|(name, _)| name == "purge").map(|(_, value)| value.as_str()) {
        None | Some("false") => PolicyRemoval::Restorable,
        Some("true") => {
            audit::add_event_detail("purge", "true");
            PolicyRemoval::Purge
        }
        Some(other) => {
            return Err(Problem::invalid(format!("purge must be true or false, not {:?}", truncate_for_error(other))));
        }
    };
    if let Some(condition) = condition
        && !condition.is_satisfied_by(Some(&stored_policy(&services, &policy, deadline).await?))
    {
        return Err(policies::precondition_failed());
    }
    remove_policy(&services, &policy, removal, deadline).await?.ok_or_else(|| policy_not_found(&policy))
}

/// Lists the deleted policies of this name that can be restored.
#[utoipa::path(
    get, path = "/v1/policies/{policy}/deleted", tag = "policies", params(("policy" = String, Path)),
    responses((status = 200, description = "all of them, perhaps none", body = DeletedPoliciesBody), NoQuorumResponse)
)]
pub async fn list_deleted_policies(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
) -> Result<Json<DeletedPoliciesBody>, Problem> {
    Ok(Json(DeletedPoliciesBody {
        deleted: deleted_generations(&services, &parse_policy_name(&policy)?, deadline).await?,
    }))
}

/// Restores a deleted policy, with its settings and its data.
///
/// A policy that has since taken its name is deleted, and can be restored in turn. Their counts are not merged.
#[utoipa::path(
    post, path = "/v1/policies/{policy}/deleted/{id}/restore", tag = "policies",
    params(("policy" = String, Path), ("id" = u64, Path)),
    responses(
        (status = 200, description = "restored", body = PolicyAnswerBody),
        (
            status = 202, description = "restored; the shards in pending_shards have no quorum, and get it later",
            body = PolicyAnswerBody
        ),
        (status = 404, description = "not_found: no such deleted policy"),
        (status = 409, description = "conflict: it needs an upgrade that is not finished"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn restore_policy(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments((policy, id)): PathSegments<(String, String)>,
) -> Result<(StatusCode, Json<PolicyAnswerBody>), Problem> {
    let (name, id) = (parse_policy_name(&policy)?, id.parse().map_err(|_| deleted_policy_not_found(&policy))?);
    let write =
        services.node.restore_policy(name, id, deadline).await?.ok_or_else(|| deleted_policy_not_found(&policy))?;
    put_outcome_response(&services, write).await.map(|(status, body)| (status, Json(body)))
}

/// Removes the data of all deleted policies of this name.
#[utoipa::path(
    delete, path = "/v1/policies/{policy}/deleted", tag = "policies", params(("policy" = String, Path)),
    responses(
        (status = 204, description = "purged"),
        (
            status = 202, description = "purged; the shards in pending_shards have no quorum, and learn of it later",
            body = DeletionAnswerBody
        ),
        (status = 404, description = "not_found: no such deleted policy"),
        (status = 409, description = "conflict: it needs an upgrade that is not finished"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn purge_deleted_policies(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments(policy): PathSegments<String>,
) -> Result<Response, Problem> {
    remove_policy(&services, &policy, PolicyRemoval::PurgeDeleted, deadline)
        .await?
        .ok_or_else(|| deleted_policy_not_found(&policy))
}

/// Removes the data of one deleted policy.
#[utoipa::path(
    delete, path = "/v1/policies/{policy}/deleted/{id}", tag = "policies",
    params(("policy" = String, Path), ("id" = u64, Path)),
    responses(
        (status = 204, description = "purged"),
        (
            status = 202, description = "purged; the shards in pending_shards have no quorum, and learn of it later",
            body = DeletionAnswerBody
        ),
        (status = 404, description = "not_found: no such deleted policy"),
        (status = 409, description = "conflict: it needs an upgrade that is not finished"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn purge_deleted_policy(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments((policy, id)): PathSegments<(String, String)>,
) -> Result<Response, Problem> {
    let id = id.parse().map_err(|_| deleted_policy_not_found(&policy))?;
    remove_policy(&services, &policy, PolicyRemoval::PurgeOne(id), deadline)
        .await?
        .ok_or_else(|| deleted_policy_not_found(&policy))
}
