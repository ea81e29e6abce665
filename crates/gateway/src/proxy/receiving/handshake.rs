//! The challenges with which providers verify a URL before they send events to it. The gate responds itself, and stores
//! nothing.

use axum::{
    Json,
    http::{HeaderMap, HeaderName, StatusCode, header},
    response::{IntoResponse, Response},
};
use onceward_core::gates::{form_value, json_value};
use onceward_gates::receiving::signer::RouteSigner;
use onceward_schemes::{
    scheme::{Encoding, SchemeKey, SigningScheme},
    signature::{SignedContent, VerifyError},
};
use serde_json::json;
use subtle::ConstantTimeEq;

const CHALLENGE_RESPONSE: HeaderName = HeaderName::from_static("webhook-challenge-response");

/// Responds with a challenge as plain text.
pub(super) fn echo(challenge: String) -> Response {
    ([(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], challenge).into_response()
}

/// Returns the challenge if the request is an endpoint verification of Standard Webhooks.
pub(super) fn standard_challenge<'h>(scheme: &SigningScheme, headers: &'h HeaderMap) -> Option<&'h [u8]> {
    let is_standard = scheme.signature_header.iter().any(|name| name == "webhook-signature");
    headers.get("webhook-challenge").filter(|_| is_standard).map(|challenge| challenge.as_bytes())
}

/// Responds to an [endpoint verification] with the secret that has signed the request, however long ago. Otherwise it takes
/// the newest secret, because the request needs no signature.
///
/// [endpoint verification]: https://github.com/standard-webhooks/standard-webhooks/blob/main/spec/extensions/endpoint-verification.md
pub(super) fn respond_to_standard(
    RouteSigner { scheme, keys, fingerprints, .. }: &RouteSigner,
    (headers, content): (&HeaderMap, SignedContent<'_>),
    challenge: &[u8],
) -> Response {
    let signed_by = scheme.parse_signature_headers(headers).and_then(|claimed| {
        scheme.verify(&claimed, content, keys, claimed.timestamp_s().unwrap_or(0)).map(|numbers| numbers[0])
    });
    let newest = || fingerprints.index_of(fingerprints.subscriber_of(*fingerprints.present.last()?)?);
    let key = &keys[signed_by.ok().or_else(newest).unwrap_or(0)];
    let signature = key.derive(b"wev-v1").hmac(challenge);
    let value = format!("v1,{}", Encoding::Base64.encode(&signature));
    (StatusCode::NO_CONTENT, [(CHALLENGE_RESPONSE, value)]).into_response()
}

/// Returns the response if this verified body is Zoom's validation of a URL.
pub(super) fn respond_to_zoom(body: &[u8], key: &SchemeKey) -> Option<Response> {
    let member = |name| json_value(body, name).ok().flatten();
    let token =
        member("event").filter(|it| it == "endpoint.url_validation").and_then(|_| member("payload.plainToken"))?;
    Some(
        Json(json!({ "encryptedToken": hex::encode(key.hmac(token.as_bytes())), "plainToken": token })).into_response(),
    )
}

/// Returns the challenge to echo if this verified body is a Slack handshake.
pub(super) fn slack_challenge(body: &[u8]) -> Option<String> {
    let member = |name| json_value(body, name).ok().flatten();
    let challenge = member("type").filter(|it| it == "url_verification").and_then(|_| member("challenge"));
    challenge.or_else(|| is_ssl_check(body).then(String::new))
}

/// Returns whether this is Slack's certificate check, which may come without a signature.
pub(super) fn is_ssl_check(body: &[u8]) -> bool {
    !body.trim_ascii_start().starts_with(b"{") && body.split(|byte| *byte == b'&').any(|pair| pair == b"ssl_check=1")
}

/// Returns the challenge in the query of Meta's GET request, if its `hub.verify_token` equals `token`.
pub(super) fn meta_challenge(query: &str, token: &[u8]) -> Result<String, VerifyError> {
    let [mode, given, challenge] =
        ["hub.mode", "hub.verify_token", "hub.challenge"].map(|name| form_value(query, name).ok().flatten());
    match (mode.as_deref(), given, challenge) {
        (Some("subscribe"), Some(given), Some(challenge)) if given.as_bytes().ct_eq(token).into() => {
            Ok(challenge.into_owned())
        }
        (Some("subscribe"), Some(_), Some(_)) => {
            Err(VerifyError::Secret("hub.verify_token is not the route's verify_token".to_owned()))
        }
        _ => Err(VerifyError::Header(
            "a GET must have hub.mode=subscribe, hub.verify_token and hub.challenge".to_owned(),
        )),
    }
}
