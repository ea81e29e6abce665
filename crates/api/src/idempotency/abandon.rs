//! `POST /v1/idempotency/abandon`: frees a key whose work had no effect.

use axum::{Json, extract::State};
use onceward_core::idempotency::{AbandonAttemptCommand, AbandonCommand, AbandonReply};
use onceward_http::{
    auth::Caller,
    call::{Deadline, JsonBody},
    json::{Field, Validator, object, read_object},
    openapi::NotAppliedResponse,
    problem::Problem,
};
use onceward_services::{
    Services,
    idempotency::{already_completed_problem, parse_account, parse_key},
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{fenced_problem, parse_attempt_id, parse_fencing_token};

#[derive(ToSchema)]
#[schema(as = AbandonRequest)]
pub struct AbandonBody {
    #[schema(value_type = String)]
    account: Field<String>,
    #[schema(value_type = String)]
    key: Field<String>,
    /// The fencing token from `begin`. Required unless you name the `attempt_id`.
    #[schema(value_type = u64, minimum = 1, maximum = 9_007_199_254_740_991_u64, required = false)]
    token: Field<u64>,
    /// Instead of `token`: the id of a `begin` that you gave up on. The key is freed if that attempt has it, and the id
    /// can't get the key for an hour.
    #[schema(value_type = String, min_length = 1, max_length = 64, required = false)]
    attempt_id: Field<String>,
    /// Only with `token`. With `true`, this attempt's `attempt_id` can't get the key again for an hour, or for the key's `ttl_ms` if that is
    /// less. Set it unless you reuse ids: a `begin` that timed out may still arrive, and would take the key for nobody.
    /// Default: false.
    #[schema(value_type = bool, required = false)]
    retire: Field<bool>,
}

object!(AbandonBody { account, key, token, attempt_id, retire });

/// The two ways to name the attempt that is abandoned.
pub enum Abandonment {
    ByToken(AbandonCommand),
    ById(AbandonAttemptCommand),
}

/// Parses and validates the request body.
pub fn parse(body: &[u8], caller: &Caller) -> Result<Abandonment, Problem> {
    let mut validator = Validator::default();
    let body: AbandonBody = read_object(body, &mut validator)?;
    let names = parse_account(&mut validator, caller, body.account)?.zip(parse_key(&mut validator, body.key));
    let retires = validator.optional(body.retire, || "retire".to_owned(), "true or false");
    let abandonment = if matches!(body.attempt_id, Field::Absent | Field::Null) {
        names.zip(parse_fencing_token(&mut validator, body.token)).map(|((account, key), token)| {
            Abandonment::ByToken(AbandonCommand { account, key, token, retires: retires.unwrap_or(false) })
        })
    } else {
        if !matches!(body.token, Field::Absent | Field::Null) || retires.is_some() {
            validator.reject("attempt_id", "goes with neither token nor retire");
        }
        names
            .zip(parse_attempt_id(&mut validator, body.attempt_id))
            .map(|((account, key), attempt_id)| Abandonment::ById(AbandonAttemptCommand { account, key, attempt_id }))
    };
    validator.finish(abandonment)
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
        (status = 200, description = "the attempt does not have the key", body = AbandonedBody),
        (status = 400, description = "invalid_request"),
        (
            status = 409,
            description = "fenced: the fencing token is stale, or there is no such key; already_completed"
        ),
        NotAppliedResponse,
        (status = 504, description = "outcome_unknown: if the key was freed, a retry with the token returns fenced"),
    )
)]
pub async fn abandon(
    State(services): State<Services>,
    caller: Caller,
    Deadline(deadline): Deadline,
    JsonBody(body): JsonBody,
) -> Result<Json<AbandonedBody>, Problem> {
    let reply = match parse(&body, &caller)? {
        Abandonment::ByToken(command) => services.node.abandon(command, deadline).await?,
        Abandonment::ById(command) => services.node.abandon_attempt(command, deadline).await?,
    };
    match reply {
        AbandonReply::Abandoned => Ok(Json(AbandonedBody { state: "abandoned" })),
        AbandonReply::Fenced => Err(fenced_problem()),
        AbandonReply::AlreadyCompleted => {
            Err(already_completed_problem("this key was completed and cannot be abandoned"))
        }
    }
}
