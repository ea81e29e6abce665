//! `DELETE /v1/limits/{policy}/{key}` and `POST /v1/limits/reset`: reset one bucket to full.

use axum::{extract::State, http::StatusCode};
use onceward_core::limits::ResetCommand;
use onceward_http::{
    auth::Caller,
    call::{Deadline, JsonBody, PathSegments},
    json::{Field, Validator, object, read_object},
    openapi::NotAppliedResponse,
    problem::Problem,
};
use onceward_services::{
    Services,
    limits::reset::{reset_bucket, submit_reset},
};
use utoipa::ToSchema;

/// Resets one bucket to full.
///
/// If the key has a ban, that is lifted.
///
/// The permission `support` resets only rates. Tokens that a check over several shards is holding at this moment stay
/// taken.
#[utoipa::path(
    delete, path = "/v1/limits/{policy}/{key}", tag = "limits",
    params(
        (
            "policy" = String, Path,
            description = "as a check's response names it; for a rate, percent-encoded: `=100%2Fmin`"
        ),
        ("key" = String, Path, description = "percent-encoded"),
    ),
    responses(
        (status = 204, description = "the bucket is full"),
        (status = 400, description = "invalid_request"),
        (status = 404, description = "not_found: no such policy"),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: the change may or may not have been applied"),
    )
)]
pub async fn reset(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
) -> Result<StatusCode, Problem> {
    reset_bucket(&services, &caller, policy, key, deadline).await.map(|()| StatusCode::NO_CONTENT)
}

#[derive(ToSchema)]
#[schema(as = ResetRequest)]
pub struct ResetBody {
    /// The policy of the check. Give either this or `rate`.
    #[schema(value_type = String, required = false)]
    policy: Field<String>,
    /// The rate of the check, if it had one instead of a policy.
    #[schema(value_type = String, required = false)]
    rate: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
}

object!(ResetBody { policy, rate, key });

/// Resets a key's usage of a rate, for example after a successful login.
///
/// The permission `limits` is enough, unless the API token is bound to an account. The call is not audited. It never
/// resets quotas or slots. It lifts a ban that `ban_ms` has begun, but none that a person has set.
#[utoipa::path(
    post, path = "/v1/limits/reset", tag = "limits", request_body = ResetBody,
    responses(
        (status = 204, description = "the bucket is full"),
        (status = 400, description = "invalid_request, also for a quota or slots"),
        (status = 404, description = "not_found: no such policy"),
        (status = 409, description = "conflict: the cluster has not finished its upgrade"),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: the change may or may not have been applied"),
    )
)]
pub async fn reset_rate(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<StatusCode, Problem> {
    let mut validator = Validator::default();
    let body: ResetBody = read_object(&body, &mut validator)?;
    let policy = super::parse_policy_or_rate(&mut validator, body.policy, body.rate, str::to_owned);
    let key = onceward_services::limits::parse_key(&mut validator, body.key, || "key".to_owned());
    let (policy, key) = validator.finish(policy.zip(key))?;
    submit_reset(&services, ResetCommand { policy, key, only_rates: true }, deadline)
        .await
        .map(|()| StatusCode::NO_CONTENT)
}
