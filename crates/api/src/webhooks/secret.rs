//! Handlers that read and rotate the secret that signs an endpoint's deliveries. No other API call reveals it.

use axum::{Json, extract::State};
use onceward_core::webhooks::{
    EndpointRef,
    bounds::{GRACE_SECONDS_DEFAULT, GRACE_SECONDS_MAX},
};
use onceward_dispatch::SigningKey;
use onceward_http::{
    call::Deadline,
    json::{Field, Validator, object, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse},
    problem::Problem,
};
use onceward_services::{
    Services,
    webhooks::{
        fields::BodyKind,
        request::ResourceOwner,
        secret::{generate, newest_secret, parse_secret, rotate},
    },
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    openapi_types::{AppPath, EndpointNotFoundResponse, EndpointPath, InvalidWriteResponse, OutcomeUnknownResponse},
    request::{PathParam, WriteRequest},
};

#[derive(ToSchema)]
#[schema(as = EndpointSecretRotateIn)]
pub struct RotateBody {
    /// `whsec_` and 24 to 75 bytes in base64, or `whsk_` and an Ed25519 key. Null or omitted: a new `whsec_`.
    #[schema(value_type = String, required = false)]
    key: Field<String>,
    /// How long deliveries are also signed with the previous secret. Default: 86400 (a day).
    #[schema(value_type = u64, required = false, maximum = 604_800, rename = "gracePeriodSeconds")]
    grace_period_seconds: Field<u64>,
}

object!(RotateBody { key, grace_period_seconds: "gracePeriodSeconds" });

/// Parses and validates the request body. Returns the new secret, if one is given, and the grace period in seconds.
pub fn parse_rotate_request(body: &[u8]) -> Result<(Option<SigningKey>, u64), Problem> {
    const _: () = assert!(GRACE_SECONDS_MAX == 604_800);
    let mut validator = Validator::default();
    let body: RotateBody = read_allowing_nulls(body, &mut validator)?;
    let key = BodyKind::Whole.parse_optional(body.key, |field| parse_secret(&mut validator, field, "key"));
    let grace = BodyKind::Whole.parse_optional(body.grace_period_seconds, |field| {
        let path = || "gracePeriodSeconds".to_owned();
        validator.number(field, path, 0..=GRACE_SECONDS_MAX, "a whole number from 0 to 604800")
    });
    validator.finish(Some((key, grace.unwrap_or(GRACE_SECONDS_DEFAULT))))
}

#[derive(Serialize, ToSchema)]
#[schema(as = EndpointSecretOut)]
pub struct SecretOut {
    /// `whsec_` and the secret in base64, or `whpk_` and the public half of an Ed25519 key.
    key: String,
}

/// Returns the newest secret of an endpoint.
#[utoipa::path(
    get, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/secret", tag = "webhooks",
    operation_id = "v1.endpoint.get-secret",
    params(AppPath, EndpointPath),
    responses(
        (status = 200, description = "the newest secret", body = SecretOut),
        EndpointNotFoundResponse,
        NoQuorumResponse,
    )
)]
pub async fn get_secret(
    State(services): State<Services>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
) -> Result<Json<SecretOut>, Problem> {
    Ok(Json(SecretOut { key: newest_secret(&services, owner, endpoint, deadline).await? }))
}

/// Replaces the secret of an endpoint.
///
/// Deliveries are signed with the new secret from then on. Until the grace period ends, they are signed with the
/// previous one, too.
#[utoipa::path(
    post, path = "/api/v1/app/{app_id}/endpoint/{endpoint_id}/secret/rotate", tag = "webhooks",
    operation_id = "v1.endpoint.rotate-secret", request_body = RotateBody,
    params(
        AppPath,
        EndpointPath,
        (
            "idempotency-key" = Option<String>, Header,
            description = "1 to 255 bytes; retrying with the same key returns the same response"
        )
    ),
    responses(
        (status = 200, description = "the newest secret", body = SecretOut),
        (status = 400, description = "limit_reached: too many previous secrets are still valid"),
        EndpointNotFoundResponse,
        InvalidWriteResponse,
        NotAppliedResponse,
        OutcomeUnknownResponse,
    )
)]
pub async fn rotate_secret(
    State(services): State<Services>,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Json<SecretOut>, Problem> {
    let (secret, grace_s) = parse_rotate_request(&call.body)?;
    let request = call.request_key(owner.idempotency_scope());
    let secret = secret.unwrap_or_else(generate);
    Ok(Json(SecretOut { key: rotate(&services, owner.0, endpoint, (secret, grace_s), request, deadline).await? }))
}
