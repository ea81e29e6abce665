//! Verifies the JSON Web Tokens (RFC 7519) that identify callers, against the gate's key set.

mod jwks_cache;
pub(crate) mod keys;
mod signatures;

use std::sync::Arc;

use axum::http::{HeaderMap, header};
use jsonwebtoken::{Validation, decode, decode_header};
use jwks_cache::JwksCache;
use keys::KeySet;
use onceward_core::gates::{JwtKeys, JwtSpec};
use onceward_http::problem::Problem;
use serde_json::Value;

use crate::upstreams::UpstreamClient;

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
        let Ok(header) = decode_header(token) else { return Ok(None) };
        let keys = match &spec.keys {
            JwtKeys::Given(json) => Arc::new(KeySet::parse(json.as_bytes()).unwrap_or_default()),
            JwtKeys::Url(url) => self.0.get(url, &header).await.ok_or_else(|| {
                Problem::unavailable("not applied: the keys for checking tokens can't be fetched; the log says why")
            })?,
        };
        let mut validation = Validation::new(header.alg);
        validation.validate_nbf = true;
        validation.validate_aud = spec.audience.is_some();
        let mut required = vec!["exp"];
        if let Some(issuer) = &spec.issuer {
            validation.set_issuer(&[issuer]);
            required.push("iss");
        }
        if let Some(audience) = &spec.audience {
            validation.set_audience(&[audience]);
            required.push("aud");
        }
        validation.set_required_spec_claims(&required);
        let verified = keys.candidates_for(&header).find_map(|key| decode::<Value>(token, key, &validation).ok());
        // A token that names its audience is for nobody else (RFC 7519, 4.1.3).
        Ok(verified.map(|token| token.claims).filter(|claims| spec.audience.is_some() || claims["aud"].is_null()))
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let value = values.next()?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    (values.next().is_none() && scheme.eq_ignore_ascii_case("bearer")).then_some(token.trim())
}
