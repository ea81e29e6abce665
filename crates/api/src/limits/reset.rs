//! `DELETE /v1/limits/{policy}/{key}` and `POST /v1/limits/reset`: reset one bucket to full.

use axum::{extract::State, http::StatusCode};
use onceward_core::limits::{Policy, ResetCommand, ResetReply};
use onceward_http::{
    auth::Caller,
    call::{Deadline, JsonBody, PathSegments},
    json::{Field, Validator, object, read_object},
    openapi::NotAppliedResponse,
    problem::{Code, Problem, policy_not_found, policy_replaced_problem},
};
use onceward_settings::Permission;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::{App, policies};

/// Returns whether this is the name of an implicit policy for a calendar month, as Envoy's limits have.
fn is_implicit_monthly_policy(name: &str) -> bool {
    Policy::from_implicit_name(name).is_some_and(|policy| !policy.spec.is_plain_rate())
}

/// Parses the name of a policy, or a rate like `=100/min`.
fn parse_policy_or_rate(validator: &mut Validator, policy: String) -> Option<String> {
    match Policy::rate_from_implicit_name(&policy) {
        Some(_) if is_implicit_monthly_policy(&policy) => Some(policy),
        Some(rate) => super::parse_inline_rate(validator, Field::Given(rate.to_owned()), || "policy".to_owned()),
        None => super::parse_policy_name(validator, Field::Given(policy), || "policy".to_owned()),
    }
}

/// Parses the `policy` parameter of a list request. The leading `=` of a rate is optional.
pub(super) fn parse_policy_filter(text: &str) -> Result<Option<String>, Problem> {
    let (mut validator, text) = (Validator::default(), text.trim());
    if text.is_empty() {
        return Ok(None);
    }
    let name = if text.contains(['/', ' ']) && !text.starts_with('=') { format!("={text}") } else { text.to_owned() };
    let name = parse_policy_or_rate(&mut validator, name);
    validator.finish(name).map(Some)
}

/// Validates the policy and the key from the path, and builds the reset command.
pub fn build_reset_command(policy: String, key: String) -> Result<ResetCommand, Problem> {
    let mut validator = Validator::default();
    let policy = parse_policy_or_rate(&mut validator, policy);
    let key = super::parse_key(&mut validator, Field::Given(key), || "key".to_owned());
    validator.finish(policy.zip(key).map(|(policy, key)| ResetCommand { policy, key, only_rates: false }))
}

/// Resets one bucket to full, and lifts its ban.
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
    State(app): State<App>,
    caller: Caller,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
) -> Result<StatusCode, Problem> {
    reset_bucket(&app, &caller, policy, key, deadline).await.map(|()| StatusCode::NO_CONTENT)
}

/// Resets a key's bucket to full, if the caller has the permission for this kind of policy.
pub async fn reset_bucket(
    app: &App,
    caller: &Caller,
    policy: String,
    key: String,
    deadline: Instant,
) -> Result<(), Problem> {
    let command = build_reset_command(policy, key)?;
    if caller.check_permission(Permission::Policies).is_err()
        && !resolve_policy(app, &command.policy, deadline).await?.spec.kind.is_rate()
    {
        let detail = "the right \"support\" resets only rates; a quota or slots need the right \"policies\"";
        return Err(Problem::new(Code::Forbidden, detail));
    }
    submit_reset(app, command, deadline).await
}

/// Returns the stored policy with this name, or the implicit policy if the name is a rate.
pub async fn resolve_policy(app: &App, policy: &str, deadline: Instant) -> Result<Policy, Problem> {
    match Policy::from_implicit_name(policy) {
        Some(policy) => Ok(policy),
        None => policies::stored_policy(app, policy, deadline).await,
    }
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
    State(app): State<App>,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<StatusCode, Problem> {
    let mut validator = Validator::default();
    let body: ResetBody = read_object(&body, &mut validator)?;
    let policy = super::parse_policy_or_rate(&mut validator, body.policy, body.rate, str::to_owned);
    let key = super::parse_key(&mut validator, body.key, || "key".to_owned());
    let (policy, key) = validator.finish(policy.zip(key))?;
    submit_reset(&app, ResetCommand { policy, key, only_rates: true }, deadline).await.map(|()| StatusCode::NO_CONTENT)
}

pub async fn submit_reset(app: &App, command: ResetCommand, deadline: Instant) -> Result<(), Problem> {
    let policy = command.policy.clone();
    match app.service.reset(command, deadline).await? {
        ResetReply::NotARate => {
            Err(Problem::invalid(format!("{policy:?} has a quota or slots, and only a rate is reset this way")))
        }
        ResetReply::Done => Ok(()),
        ResetReply::PolicyNotFound { policy } => Err(policy_not_found(&policy)),
        ResetReply::Misplaced => Err(policy_replaced_problem(&policy)),
    }
}
