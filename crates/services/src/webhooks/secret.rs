//! Parses, generates, reads and rotates the secret that signs an endpoint's deliveries.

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
        bounds::{ED25519_BYTES, SECRET_BYTES_DEFAULT},
    },
};
use onceward_dispatch::{SigningKey, to_ed25519_pair};
use onceward_http::{
    json::{Field, Validator},
    problem::{Code, Problem},
};
use onceward_shard::OsEntropy;
use tokio::time::Instant;

use super::{
    confidential::{decrypt_signing_key, encrypt_signing_key},
    request::{run_query, submit_action},
};
use crate::Services;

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
pub fn parse_secret(validator: &mut Validator, field: Field<String>, path: &str) -> Option<SigningKey> {
    let allowed = "a string: whsec_ and 24 to 75 bytes in base64, or whsk_ and an Ed25519 key in base64";
    let text = match field {
        // Don't quote a value of the wrong type either, because it may have been meant as a secret.
        Field::Wrong(_) => {
            validator.reject(path, format!("must be {allowed}"));
            return None;
        }
        given => validator.required(given, || path.to_owned(), allowed)?,
    };
    if let Some(pair) = text.strip_prefix(PRIVATE_PREFIX) {
        let key = BASE64.decode(pair).ok().and_then(|key| to_ed25519_pair(&key));
        if key.is_none() {
            validator.reject(
                path,
                format!("must be {allowed}; this is neither a key of 32 bytes, nor one followed by its public key"),
            );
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

/// Returns an endpoint's newest secret, in the form that its receiver needs to verify signatures.
pub async fn newest_secret(
    services: &Services,
    owner: AppRef,
    endpoint: EndpointRef,
    deadline: Instant,
) -> Result<String, Problem> {
    let secret = run_query(services, WebhookQuery::Secret { app: owner, endpoint }, deadline).await?;
    let SigningKey { kind, key } = decrypt_signing_key(services, &secret)?;
    let (prefix, key) = match kind {
        SecretKind::Hmac => (HMAC_PREFIX, &key[..]),
        // The receiver needs only the public key.
        SecretKind::Ed25519 => (PUBLIC_PREFIX, &key[ED25519_BYTES / 2..]),
    };
    Ok(format!("{prefix}{}", STANDARD.encode(key)))
}

/// Replaces the secret of an endpoint, and returns the newest one.
pub async fn rotate(
    services: &Services,
    owner: AppRef,
    endpoint: EndpointRef,
    (secret, grace_s): (SigningKey, u64),
    request: Option<RequestIdempotencyKey>,
    deadline: Instant,
) -> Result<String, Problem> {
    let (account, secret) = (owner.clone(), encrypt_signing_key(services, &secret));
    let (grace_us, retention_us) = (grace_s * 1_000_000, services.webhooks.retention_us());
    let rotate = RotateSecret { app: account, endpoint: endpoint.clone(), secret, grace_us, retention_us };
    submit_action::<()>(services, WebhookAction::RotateSecret(rotate), request, deadline).await?;
    // Read the secret back, because a retried call doesn't store the one that it generated. If the read fails, the
    // rotation has still happened, so don't respond with 503.
    let read = newest_secret(services, owner, endpoint, deadline).await;
    read.map_err(|_| Problem::new(Code::OutcomeUnknown, "it is rotated, and could not be read; read it again"))
}
