//! Encrypts and decrypts the confidential parts of endpoints. They are encrypted as soon as they are validated, and
//! decrypted only for their owner.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::webhooks::{EndpointSpec, Headers, SealedSecret, Secret, origin, split_sealed};
use onceward_dispatch::{SecretPurpose, SigningKey, VaultError};
use onceward_http::problem::Problem;
use tracing::error;

use crate::Services;

/// Encrypts the password and the path of the URL that a caller has given. A masked password stands for that of the
/// `stored` endpoint, if the rest of the URL is the same.
pub fn encrypt_url(services: &Services, spec: &mut EndpointSpec, stored: Option<&EndpointSpec>) {
    if let Some(stored) = stored.filter(|stored| spec.has_masked_password() && shown_url(services, stored) == spec.url)
    {
        spec.url.clone_from(&stored.url);
    }
    spec.seal_url(services.node.format(), |secret| services.vault.seal(SecretPurpose::Password, secret));
}

/// Restores the path of an endpoint's URL, for those who may read the endpoint. If its key is lost, they see the origin,
/// so that they can still find the endpoint and give it a new URL.
pub fn decrypt_secret_path(services: &Services, spec: &mut EndpointSpec) {
    spec.url = shown_url(services, spec);
}

fn shown_url(services: &Services, spec: &EndpointSpec) -> String {
    match spec.sealed_path().map(|sealed| services.vault.open(SecretPurpose::Password, sealed)) {
        Some(Ok(value)) => format!("{}{}", origin(&spec.url), split_sealed(&String::from_utf8_lossy(&value)).1),
        _ => spec.url.clone(),
    }
}

pub fn encrypt_headers(services: &Services, headers: BTreeMap<String, String>) -> Headers {
    headers
        .into_iter()
        .map(|(name, value)| (name, services.vault.seal(SecretPurpose::Header, value.as_bytes())))
        .collect()
}

pub fn decrypt_header(services: &Services, value: &SealedSecret) -> Result<String, Problem> {
    let value = services.vault.open(SecretPurpose::Header, value).map_err(decryption_problem)?;
    Ok(String::from_utf8_lossy(&value).into_owned())
}

pub fn decrypt_client_secret(services: &Services, value: &SealedSecret) -> Result<Bytes, Problem> {
    services.vault.open(SecretPurpose::ClientSecret, value).map_err(decryption_problem)
}

pub fn encrypt_signing_key(services: &Services, SigningKey { kind, key }: &SigningKey) -> Secret {
    Secret::new(*kind, services.vault.seal(SecretPurpose::Signing, key))
        .expect("the key was checked when it was read or drawn")
}

pub fn decrypt_signing_key(services: &Services, secret: &Secret) -> Result<SigningKey, Problem> {
    let key = services.vault.open(SecretPurpose::Signing, secret.key()).map_err(decryption_problem)?;
    Ok(SigningKey { kind: secret.kind(), key })
}

fn decryption_problem(why: VaultError) -> Problem {
    error!(%why, "a confidential value can't be decrypted");
    Problem::unavailable("this node can't decrypt it: its webhooks.keys differ from those of another node")
}
