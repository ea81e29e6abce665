//! `PUT /v1/limits/{policy}/{key}/ban`: lets an operator ban a key for a given time.

use axum::{Json, extract::State};
use onceward_core::limits::{
    BanCause, BanCommand, BanReply, ResetCommand,
    bounds::{BAN_MS_MAX, BAN_MS_MIN},
};
use onceward_http::{
    audit,
    call::{Deadline, JsonBody, PathSegments},
    json::{Field, Validator, object, read_object},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem, policy_not_found, policy_replaced_problem},
};
use onceward_shard::ServiceError;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{key_warnings, reset, result::ceil_ms};
use crate::App;

#[derive(ToSchema)]
#[schema(as = BanRequest)]
pub struct BanBody {
    /// The ban lasts for this long from now: a second to a year.
    #[schema(value_type = u64, minimum = 1000, maximum = 31_536_000_000_u64)]
    ban_ms: Field<u64>,
}

object!(BanBody { ban_ms });

#[derive(Serialize, ToSchema)]
#[schema(as = Ban)]
pub struct BanAnswerBody {
    /// The time until the ban ends.
    banned_for_ms: u64,
    /// Why requests probably don't have this key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Bans a key under a rate.
///
/// Every check that begins after the 200 is refused until the ban ends, or the key is reset with `DELETE`. It replaces a
/// ban that the key has.
#[utoipa::path(
    put, path = "/v1/limits/{policy}/{key}/ban", tag = "limits", request_body = BanBody,
    params(("policy" = String, Path), ("key" = String, Path, description = "percent-encoded")),
    responses(
        (status = 200, description = "the key is banned", body = BanAnswerBody),
        (status = 400, description = "invalid_request, also for a quota or slots"),
        (status = 404, description = "not_found: no such policy"),
        (
            status = 409,
            description = "conflict: the key is exempt, the policy is a shadow, or the cluster has not finished its upgrade"
        ),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn ban_key(
    State(app): State<App>,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
    JsonBody(body): JsonBody,
) -> Result<Json<BanAnswerBody>, Problem> {
    const _: () = assert!(BAN_MS_MIN == 1_000 && BAN_MS_MAX == 31_536_000_000);
    let ResetCommand { policy, key, .. } = reset::build_reset_command(policy, key)?;
    let mut validator = Validator::default();
    let body: BanBody = read_object(&body, &mut validator)?;
    let allowed = "a whole number from 1000 to 31536000000";
    let ban_ms = validator.number(body.ban_ms, || "ban_ms".to_owned(), BAN_MS_MIN..=BAN_MS_MAX, allowed);
    ban(&app, policy, key, validator.finish(ban_ms)?, deadline).await.map(Json)
}

/// Implements [`ban_key`] for arguments that are already validated.
pub async fn ban(
    app: &App,
    policy: String,
    key: String,
    ban_ms: u64,
    deadline: Instant,
) -> Result<BanAnswerBody, Problem> {
    audit::add_event_detail("ban_ms", ban_ms);
    let warnings = Vec::from_iter(
        app.service.cached_policy(&policy).and_then(|it| key_warnings::unlikely_key_warning(app, &it, &key)),
    );
    let command = BanCommand { policy: policy.clone(), key, cause: BanCause::Person { for_us: ban_ms * 1_000 } };
    let no_effect_problem = |why: &str| Problem::new(Code::Conflict, format!("{why}, so a ban would refuse nothing"));
    Err(match app.service.ban(command, deadline).await? {
        BanReply::Banned { left_us } => return Ok(BanAnswerBody { banned_for_ms: ceil_ms(left_us), warnings }),
        BanReply::PolicyNotFound => policy_not_found(&policy),
        BanReply::Misplaced => policy_replaced_problem(&policy),
        BanReply::NotARate => Problem::invalid(format!(
            "{policy:?} has a quota or slots, and only a rate has bans; block the key with the override \"deny\""
        )),
        BanReply::Exempt => no_effect_problem(&format!("the key is exempt from {policy:?}")),
        BanReply::Shadow => no_effect_problem(&format!("{policy:?} is a shadow")),
        BanReply::Waits => Problem::unavailable("not applied: the key's shard has just changed its leader"),
        BanReply::BansNobody => ServiceError::Unknown.into(),
    })
}
