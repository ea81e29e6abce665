//! `POST /v1/limits/{policy}/{key}/credits`: adds prepaid units to a key.

use axum::{Json, extract::State, http::StatusCode};
use onceward_core::limits::{
    AddCredits, CreditsRefusal, CreditsReply, Policy, ResetCommand,
    bounds::{BURST_MAX, CREDIT_EXPIRIES_MAX, PURCHASES_MAX},
};
use onceward_http::{
    audit,
    call::{Deadline, JsonBody, PathSegments},
    json::{Field, Validator, object, read_object, truncate_for_error},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::{Code, Problem},
};
use onceward_services::{
    Services,
    limits::{key_warnings, reset, shard_of},
    policies,
};
use onceward_shard::{ServiceError, time_zones};
use serde::Serialize;
use utoipa::ToSchema;

use super::parse_cost;

/// The maximum length of a purchase id. It is longer than a request id, because Stripe's payment ids have up to 255
/// characters.
const ID_BYTES_MAX: usize = 255;

#[derive(ToSchema)]
#[schema(as = CreditsRequest)]
pub struct CreditsBody {
    /// Identifies the purchase, like a payment id. An id adds credits to a key only once, for as long as the policy
    /// exists.
    #[schema(value_type = String, min_length = 1, max_length = 255)]
    id: Field<String>,
    #[schema(value_type = u64, minimum = 1, maximum = 1_000_000_000_000_u64)]
    amount: Field<u64>,
    /// Unused credits expire at this time. Like `2027-01-31T00:00:00Z`, or `2027-01-31` for the start of that day in
    /// the policy's time zone. Default: never.
    #[schema(value_type = Option<String>, required = false)]
    expires_at: Field<String>,
}

object!(CreditsBody { id, amount, expires_at });

#[derive(Serialize, ToSchema)]
#[schema(as = Credits)]
pub struct CreditsAnswerBody {
    /// All prepaid units that the key has now.
    credits: u64,
    /// Why requests probably don't have this key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

fn parse_command(policy: &Policy, key: String, body: &[u8]) -> Result<AddCredits, Problem> {
    const EXPIRY: &str = "an instant like \"2027-01-31T00:00:00Z\" or a date like \"2027-01-31\", from 1970 to 8999";
    let mut validator = Validator::default();
    let body: CreditsBody = read_object(body, &mut validator)?;
    let zone = &policy.spec.kind.calendar().ok_or_else(|| add_credits_problem(CreditsRefusal::NoQuota))?.time_zone;
    let id = validator.text(body.id, || "id".to_owned(), ID_BYTES_MAX, "a string of 1 to 255 bytes");
    let units =
        parse_cost(&mut validator, body.amount, || "amount".to_owned(), 1, "a whole number from 1 to 1000000000000");
    let expires_ms = validator.optional(body.expires_at, || "expires_at".to_owned(), EXPIRY).and_then(|text| {
        let read = time_zones::parse_quota_anchor(text.trim(), zone);
        if read.is_none() {
            validator.reject("expires_at", format!("must be {EXPIRY}, not {:?}", truncate_for_error(&text)));
        }
        Some(read?.wall_ms)
    });
    let policy = policy.name.to_string();
    validator.finish(id.zip(units).map(|(id, units)| AddCredits { policy, key, id, units, expires_ms }))
}

fn add_credits_problem(refusal: CreditsRefusal) -> Problem {
    let problem = credits_problem(refusal);
    Problem::new(problem.code, format!("{}; nothing was added", problem.detail))
}

pub(super) fn credits_problem(refusal: CreditsRefusal) -> Problem {
    let (code, detail) = match refusal {
        CreditsRefusal::NoQuota => (Code::Conflict, "only a policy with the algorithm calendar has credits".to_owned()),
        CreditsRefusal::IdReused => (
            Code::FingerprintMismatch,
            "this id has added credits with another amount or expiry to this key".to_owned(),
        ),
        CreditsRefusal::Expired => (Code::InvalidRequest, "expires_at must be in the future".to_owned()),
        CreditsRefusal::TooMany => (Code::LimitReached, format!("a key has at most {BURST_MAX} credits")),
        CreditsRefusal::TooManyExpiries => (
            Code::LimitReached,
            format!("the credits of a key expire at {CREDIT_EXPIRIES_MAX} different times at most"),
        ),
        CreditsRefusal::UnknownId => (Code::NotFound, "this key has no purchase with this id".to_owned()),
        CreditsRefusal::TooManyPurchases => {
            (Code::LimitReached, format!("the purchases of a key are listed and revoked only up to {PURCHASES_MAX}"))
        }
    };
    Problem::new(code, detail)
}

/// Adds prepaid units to a key of a quota.
///
/// They pay a debt at once, and otherwise what the key uses beyond its allowance. Those that expire first are spent
/// first.
#[utoipa::path(
    post, path = "/v1/limits/{policy}/{key}/credits", tag = "limits", request_body = CreditsBody,
    params(("policy" = String, Path), ("key" = String, Path, description = "percent-encoded")),
    responses(
        (status = 200, description = "this id already added them", body = CreditsAnswerBody),
        (status = 201, description = "added", body = CreditsAnswerBody),
        (status = 400, description = "invalid_request, or limit_reached: the key has too many credits or expiry times"),
        (status = 404, description = "not_found: no such policy"),
        (status = 409, description = "conflict: the policy isn't a calendar"),
        (status = 422, description = "fingerprint_mismatch: this id has added other credits"),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn add_credits(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    PathSegments((policy, key)): PathSegments<(String, String)>,
    JsonBody(body): JsonBody,
) -> Result<(StatusCode, Json<CreditsAnswerBody>), Problem> {
    let ResetCommand { policy, key, .. } = reset::build_reset_command(policy, key)?;
    let policy = policies::stored_policy(&services, &policy, deadline).await?;
    let warnings = Vec::from_iter(key_warnings::unlikely_key_warning(&services, &policy, &key));
    let command = parse_command(&policy, key, &body)?;
    audit::add_event_detail("id", &command.id);
    audit::add_event_detail("amount", command.units.to_string());
    match services.node.add_credits(shard_of(&services, &policy, &command.key), command, deadline).await? {
        CreditsReply::Added { credits, is_new } => Ok((
            if is_new { StatusCode::CREATED } else { StatusCode::OK },
            Json(CreditsAnswerBody { credits, warnings }),
        )),
        CreditsReply::NotAdded(refusal) => Err(add_credits_problem(refusal)),
        CreditsReply::Refused(refusal) => Err(refusal.into()),
        CreditsReply::Revoked { .. } => Err(ServiceError::Unknown.into()),
    }
}
