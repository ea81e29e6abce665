//! Encrypts and decrypts the confidential parts of endpoints. They are encrypted as soon as they are validated, and
//! decrypted only for their owner.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::webhooks::{EndpointSpec, Headers, SealedSecret, Secret, split_password, unmask_password};
use onceward_dispatch::{SecretPurpose, SigningKey, VaultError};
use onceward_http::problem::Problem;
use tracing::error;

use crate::Services;

/// Masks the password in a URL, and returns it encrypted. Returns `None` if the URL has no password, or an already
/// masked one.
pub fn encrypt_url_password(services: &Services, url: &mut String) -> Option<SealedSecret> {
    let (shown, password) = split_password(url);
    let sealed = services.vault.seal(SecretPurpose::Password, password?.as_bytes());
    *url = shown.into_owned();
    Some(sealed)
}

/// Encrypts the path of a chat's URL.
pub fn encrypt_secret_path(services: &Services, spec: &mut EndpointSpec) {
    spec.seal_path(|path| services.vault.seal(SecretPurpose::Password, path));
}

/// Restores the whole URL of a chat, for those who may edit its endpoint. If its key is lost, they see the origin, so
/// that they can still find the endpoint and give it a new URL.
pub fn decrypt_secret_path(services: &Services, spec: &mut EndpointSpec) {
    if let Some(Ok(path)) = spec.sealed_path().map(|path| services.vault.open(SecretPurpose::Password, path)) {
        spec.url = unmask_password(&spec.url, &String::from_utf8_lossy(&path));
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
