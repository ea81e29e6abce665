//! `POST /v1/idempotency/abandon`: frees a key whose work had no effect.

use axum::{Json, extract::State};
use onceward_core::idempotency::{AbandonCommand, AbandonReply};
use onceward_http::{
    auth::Caller,
    call::{Deadline, JsonBody},
    json::{Field, Validator, object, read_object},
    openapi::NotAppliedResponse,
    problem::Problem,
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{OwnershipProof, already_completed_problem, fenced_problem, parse_ownership_proof};
use crate::App;

#[derive(ToSchema)]
#[schema(as = AbandonRequest)]
pub struct AbandonBody {
    #[schema(value_type = String)]
    account: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
    /// The fencing token from `begin`.
    #[schema(value_type = u64, minimum = 1, maximum = 9_007_199_254_740_991_u64)]
    token: Field<u64>,
    /// With `true`, this attempt's `attempt_id` can't get the key again for an hour, or for the key's `ttl_ms` if that is
    /// less. Set it unless you reuse ids: a `begin` that timed out may still arrive, and would take the key for nobody.
    /// Default: false.
    #[schema(value_type = bool, required = false)]
    retire: Field<bool>,
}

object!(AbandonBody { account, key, token, retire });

/// Parses and validates the request body.
pub fn parse(body: &[u8], caller: &Caller) -> Result<AbandonCommand, Problem> {
    let mut validator = Validator::default();
    let body: AbandonBody = read_object(body, &mut validator)?;
    let claim = parse_ownership_proof(&mut validator, caller, body.account, body.key, body.token)?;
    let retires = validator.optional(body.retire, || "retire".to_owned(), "true or false").unwrap_or(false);
    validator.finish(claim.map(|OwnershipProof { account, key, token }| AbandonCommand {
        account,
        key,
        token,
        retires,
    }))
}

#[derive(Serialize, ToSchema)]
#[schema(as = Abandoned)]
pub struct AbandonedBody {
    /// Always `abandoned`.
    state: &'static str,
}

/// Frees a key whose work had no effect.
///
/// The next `begin` starts the work again.
#[utoipa::path(
    post, path = "/v1/idempotency/abandon", tag = "idempotency", request_body = AbandonBody,
    responses(
        (status = 200, description = "the key is free", body = AbandonedBody),
        (status = 400, description = "invalid_request"),
        (
            status = 409,
            description = "fenced: the fencing token is stale, or there is no such key; already_completed; \
                conflict: `retire` needs format 8"
        ),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: if the key was freed, a retry returns fenced"),
    )
)]
pub async fn abandon(
    State(app): State<App>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Json<AbandonedBody>, Problem> {
    match app.service.abandon(parse(&body, &caller)?, deadline).await? {
        AbandonReply::Abandoned => Ok(Json(AbandonedBody { state: "abandoned" })),
        AbandonReply::Fenced => Err(fenced_problem()),
        AbandonReply::AlreadyCompleted => {
            Err(already_completed_problem("this key was completed and cannot be abandoned"))
        }
    }
}
