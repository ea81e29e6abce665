//! URL verification for Slack and Meta, which require a URL to echo a challenge before they send events to it. The gate
//! responds itself, and stores nothing.

use onceward_core::gates::{form_value, json_value};
use onceward_schemes::signature::VerifyError;
use subtle::ConstantTimeEq;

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
