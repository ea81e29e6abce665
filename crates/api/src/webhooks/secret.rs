//! Handlers that read and rotate the secret that signs an endpoint's deliveries. No other API call reveals it.

use axum::{Json, extract::State};
use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose::STANDARD},
};
use bytes::Bytes;
use onceward_core::{
    seams::Entropy,
    webhooks::{
        AppRef, EndpointRef, RequestIdempotencyKey, RotateSecret, SealedSecret, Secret, SecretKind, WebhookAction,
        WebhookQuery,
        bounds::{ED25519_BYTES, GRACE_SECONDS_DEFAULT, GRACE_SECONDS_MAX, SECRET_BYTES_DEFAULT},
    },
};
use onceward_dispatch::{SigningKey, is_ed25519_pair};
use onceward_http::{
    call::Deadline,
    json::{Field, Validator, object, read_allowing_nulls},
    openapi::{NoQuorumResponse, NotAppliedResponse},
    problem::{Code, Problem},
};
use onceward_shard::OsEntropy;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    confidential::{decrypt_signing_key, encrypt_signing_key},
    fields::BodyKind,
    openapi_types::{AppPath, EndpointNotFoundResponse, EndpointPath, InvalidWriteResponse, OutcomeUnknownResponse},
    request::{PathParam, ResourceOwner, WriteRequest, run_query, submit_action},
};
use crate::App;

/// The prefix of an HMAC secret (<https://www.standardwebhooks.com>).
const HMAC_PREFIX: &str = "whsec_";
/// The prefixes of an Ed25519 private key and of its public key.
const PRIVATE_PREFIX: &str = "whsk_";
const PUBLIC_PREFIX: &str = "whpk_";
/// Accepts base64 with and without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Parses a secret that the caller has supplied. Error messages never quote it.
pub(super) fn parse_secret(validator: &mut Validator, field: Field<String>, path: &str) -> Option<SigningKey> {
    let allowed = "a string: whsec_ and 24 to 75 bytes in base64, or whsk_ and an Ed25519 key pair in base64";
    let text = match field {
        // Don't quote a value of the wrong type either, because it may have been meant as a secret.
        Field::Wrong(_) => {
            validator.reject(path, format!("must be {allowed}"));
            return None;
        }
        given => validator.required(given, || path.to_owned(), allowed)?,
    };
    if let Some(pair) = text.strip_prefix(PRIVATE_PREFIX) {
        let key = BASE64.decode(pair).ok().filter(|key| is_ed25519_pair(key));
        if key.is_none() {
            validator.reject(path, format!("must be {allowed}; these are not the two halves of a key"));
        }
        return Some(SigningKey { kind: SecretKind::Ed25519, key: key?.into() });
    }
    let Ok(key) = BASE64.decode(text.strip_prefix(HMAC_PREFIX).unwrap_or(&text)) else {
        validator.reject(path, format!("must be {allowed}; other kinds of secrets are not supported"));
        return None;
    };
    let key = Bytes::from(key);
    // This call only validates the length.
    Secret::new(SecretKind::Hmac, SealedSecret::Clear(key.clone()))
        .map_err(|error| validator.reject(path, error.to_string()))
        .ok()?;
    Some(SigningKey { kind: SecretKind::Hmac, key })
}

/// Generates a random HMAC secret.
pub fn generate() -> SigningKey {
    let bytes = [OsEntropy.nonce(), OsEntropy.nonce()].map(u128::to_le_bytes).concat();
    SigningKey { kind: SecretKind::Hmac, key: Bytes::copy_from_slice(&bytes[..SECRET_BYTES_DEFAULT]) }
}

#[derive(ToSchema)]
#[schema(as = EndpointSecretRotateIn)]
pub struct RotateBody {
    /// `whsec_` and 24 to 75 bytes in base64, or `whsk_` and an Ed25519 key pair. Null or omitted: a new `whsec_`.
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
    State(app): State<App>,
    ResourceOwner(owner): ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
) -> Result<Json<SecretOut>, Problem> {
    Ok(Json(SecretOut { key: newest_secret(&app, owner, endpoint, deadline).await? }))
}

/// Returns an endpoint's newest secret, in the form that its receiver needs to verify signatures.
pub async fn newest_secret(
    app: &App,
    owner: AppRef,
    endpoint: EndpointRef,
    deadline: Instant,
) -> Result<String, Problem> {
    let secret = run_query(app, WebhookQuery::Secret { app: owner, endpoint }, deadline).await?;
    let SigningKey { kind, key } = decrypt_signing_key(app, &secret)?;
    let (prefix, key) = match kind {
        SecretKind::Hmac => (HMAC_PREFIX, &key[..]),
        // The receiver needs only the public key.
        SecretKind::Ed25519 => (PUBLIC_PREFIX, &key[ED25519_BYTES / 2..]),
    };
    Ok(format!("{prefix}{}", STANDARD.encode(key)))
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
    State(app): State<App>,
    owner: ResourceOwner,
    PathParam(endpoint): PathParam<EndpointRef>,
    Deadline(deadline): Deadline,
    call: WriteRequest,
) -> Result<Json<SecretOut>, Problem> {
    let (secret, grace_s) = parse_rotate_request(&call.body)?;
    let request = call.request_key(owner.idempotency_scope());
    let secret = secret.unwrap_or_else(generate);
    Ok(Json(SecretOut { key: rotate(&app, owner.0, endpoint, (secret, grace_s), request, deadline).await? }))
}

/// Replaces the secret of an endpoint, and returns the newest one.
pub async fn rotate(
    app: &App,
    owner: AppRef,
    endpoint: EndpointRef,
    (secret, grace_s): (SigningKey, u64),
    request: Option<RequestIdempotencyKey>,
    deadline: Instant,
) -> Result<String, Problem> {
    let (account, secret) = (owner.clone(), encrypt_signing_key(app, &secret));
    let (grace_us, retention_us) = (grace_s * 1_000_000, app.webhooks.retention_us());
    let rotate = RotateSecret { app: account, endpoint: endpoint.clone(), secret, grace_us, retention_us };
    submit_action::<()>(app, WebhookAction::RotateSecret(rotate), request, deadline).await?;
    // Read the secret back, because a retried call doesn't store the one that it generated. If the read fails, the
    // rotation has still happened, so don't respond with 503.
    let read = newest_secret(app, owner, endpoint, deadline).await;
    read.map_err(|_| Problem::new(Code::OutcomeUnknown, "it is rotated, and could not be read; read it again"))
}
