//! `PUT /v1/limits/{policy}/{key}/ban`: lets an operator ban a key for a given time.

use axum::{Json, extract::State};
use onceward_core::limits::{
    ResetCommand,
    bounds::{BAN_MS_MAX, BAN_MS_MIN},
};
use onceward_http::{
    call::{Deadline, JsonBody, PathSegments},
    json::{Field, Validator, object, read_object},
    openapi::{NotAppliedResponse, SafeToRepeat},
    problem::Problem,
};
use onceward_services::{
    Services,
    limits::{
        ban::{BanAnswerBody, ban},
        reset,
    },
};
use utoipa::ToSchema;

#[derive(ToSchema)]
#[schema(as = BanRequest)]
pub struct BanBody {
    /// The ban lasts for this long from now: a second to a year.
    #[schema(value_type = u64, minimum = 1000, maximum = 31_536_000_000_u64)]
    ban_ms: Field<u64>,
}

object!(BanBody { ban_ms });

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
            description = "conflict: the key is exempt, or the policy is a shadow"
        ),
        NotAppliedResponse,
        SafeToRepeat,
    )
)]
pub async fn ban_key(
    State(services): State<Services>,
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
    ban(&services, policy, key, validator.finish(ban_ms)?, deadline).await.map(Json)
}
