//! Verifies the JSON Web Tokens (RFC 7519) that identify callers, against the gate's key set.

mod jwks_cache;
pub(crate) mod keys;
mod signatures;

use std::sync::Arc;

use axum::http::{HeaderMap, header};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Header, crypto, dangerous::insecure_decode_claims, decode_header, get_current_timestamp};
use jwks_cache::JwksCache;
use keys::KeySet;
use onceward_core::gates::{JwtKeys, JwtSpec};
use onceward_http::problem::Problem;
use serde_json::Value;

use crate::upstreams::UpstreamClient;

/// How far the issuer's clock may be off.
const LEEWAY_S: f64 = 60.0;

pub struct JwtVerifier(JwksCache);

impl JwtVerifier {
    pub fn new(upstreams: Arc<UpstreamClient>) -> JwtVerifier {
        signatures::install_crypto_provider();
        JwtVerifier(JwksCache::new(upstreams))
    }

    /// Returns the claims of the request's bearer token, or `None` if it has no valid one. Fails if the keys can't be
    /// fetched.
    pub async fn verified_claims(&self, spec: &JwtSpec, headers: &HeaderMap) -> Result<Option<Value>, Problem> {
        let Some(token) = bearer_token(headers) else { return Ok(None) };
        let Some(header) = header_of(token) else { return Ok(None) };
        let keys = match &spec.keys {
            JwtKeys::Given(json) => Arc::new(KeySet::parse(json.as_bytes()).unwrap_or_default()),
            JwtKeys::Url(url) => self.0.get(url, &header).await.ok_or_else(|| {
                Problem::unavailable("not applied: the keys for checking tokens can't be fetched; the log says why")
            })?,
        };
        let is_signed = token.rsplit_once('.').is_some_and(|(message, signature)| {
            let verifies = |key| crypto::verify(signature, message.as_bytes(), key, header.alg).unwrap_or(false);
            keys.candidates_for(&header).any(verifies)
        });
        let claims = is_signed.then(|| insecure_decode_claims(token).ok()).flatten();
        Ok(claims.filter(|claims| are_valid(claims, spec, get_current_timestamp() as f64)))
    }
}

/// Parses a token's header. RFC 9864 also names the algorithm EdDSA after its curve, which jsonwebtoken doesn't know, so
/// that library can't decode the whole token either.
fn header_of(token: &str) -> Option<Header> {
    decode_header(token).ok().or_else(|| {
        let (header, rest) = token.split_once('.')?;
        let mut header: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
        *header.get_mut("alg").filter(|alg| **alg == "Ed25519")? = "EdDSA".into();
        decode_header(format!("{}.{rest}", URL_SAFE_NO_PAD.encode(header.to_string()))).ok()
    })
}

fn are_valid(claims: &Value, spec: &JwtSpec, now_s: f64) -> bool {
    let names = |claim: &str, wanted: &str| match &claims[claim] {
        Value::Array(list) => list.iter().any(|name| name == wanted),
        name => name == wanted,
    };
    claims["exp"].as_f64().is_some_and(|end| now_s <= end + LEEWAY_S)
        && claims.get("nbf").is_none_or(|start| start.as_f64().is_some_and(|start| start <= now_s + LEEWAY_S))
        && spec.issuer.as_ref().is_none_or(|issuer| names("iss", issuer))
        // A token that names its audience is for nobody else (RFC 7519, 4.1.3).
        && spec.audience.as_ref().map_or(claims["aud"].is_null(), |audience| names("aud", audience))
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let value = values.next()?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    (values.next().is_none() && scheme.eq_ignore_ascii_case("bearer")).then_some(token.trim())
}
