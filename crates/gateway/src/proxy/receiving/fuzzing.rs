//! The fuzzing entry point for verifying and signing webhook requests.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use onceward_core::gates::SignedBy;
use onceward_schemes::{scheme::SigningScheme, signature::SignedContent};

use super::handshake;

/// A secret that is valid as text, as base64 and as hexadecimal.
const SECRET: &[u8] = b"abcd0123";
const NOW_S: u64 = 1_800_000_000;

/// Parses a request as a route does, signs it again, and asserts that the scheme verifies its own signature. Returns
/// whether it could sign.
pub fn receive(signed_by: &SignedBy, target: &str, headers: &[(&str, &str)], body: &[u8]) -> bool {
    let scheme = SigningScheme::resolve(signed_by).expect("a gate that was accepted has a scheme");
    let header = |(name, value): &(&str, &str)| {
        HeaderName::try_from(*name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok())
    };
    let mut headers: HeaderMap = headers.iter().filter_map(header).collect();
    if let Some(token) = &scheme.token {
        let (_, mut target) = (token.read(&headers, target), target.to_owned());
        token.remove(&mut headers, &mut target);
        token.write(&mut headers, &mut target, SECRET);
        assert_eq!(token.read(&headers, &target).as_deref(), Ok(SECRET));
        return true;
    }
    // SendGrid takes only a public key.
    let Ok(keys) = scheme.decode_key(SECRET).map(|key| [key]) else { return false };
    if scheme.signs_in_body(&headers) {
        let Ok(stored) = scheme.parse_body_signature(body).map(|given| given.cleared()) else { return false };
        let signed = scheme.parse_body_signature(&stored).expect("it has the same form").signed_anew(&keys[0], NOW_S);
        assert!(scheme.parse_body_signature(&signed).and_then(|it| it.verify(&scheme, &keys, NOW_S)).is_ok());
        return true;
    }
    let content = SignedContent { public_url: "https://example.com", target, body };
    let verify = |headers: &HeaderMap| scheme.verify(&scheme.parse_signature_headers(headers)?, content, &keys, NOW_S);
    let _ = (verify(&headers), handshake::slack_challenge(body), handshake::meta_challenge(target, b"token"));
    scheme.clear_signature(&mut headers);
    let is_signed = scheme.sign(&mut headers, content, &keys, NOW_S).is_ok();
    assert!(!is_signed || verify(&headers).is_ok(), "{headers:?}");
    is_signed
}
