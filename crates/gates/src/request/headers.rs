//! Classifies the headers of a request: those that name another method, and those that never reach the upstream.

use axum::http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{self, HOST},
    request::Parts as Head,
};
use onceward_http::REQUEST_ID;

/// The hop-by-hop headers, which apply to only one connection (RFC 9110, 7.6.1).
pub static HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];
/// Request headers that are unsafe to forward. Some frameworks trust them over the request line, which would let
/// another path bypass a limit. Old CGI programs mistake `Proxy` for their own proxy setting.
const UNSAFE_TO_FORWARD: [&str; 4] = ["x-original-url", "x-rewrite-url", "http2-settings", "proxy"];
/// The headers that override the request's method. They are forwarded only after that method has been checked.
const METHOD_OVERRIDES: [&str; 3] = ["x-http-method-override", "x-http-method", "x-method-override"];
/// The prefix of the headers in which proxies identify the client.
const FORWARDED_PREFIX: &str = "x-forwarded-";
pub const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// The prefix of Onceward's own headers.
pub const OWN_PREFIX: &str = "onceward-";

/// Returns the elements of a comma-separated header, across all of its lines.
pub fn list_elements<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> + use<'h> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|element| !element.is_empty())
}

/// Returns the method override headers that name a different method than the request's own.
pub fn method_overrides(head: &Head) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
    let is_override = |name: &str| METHOD_OVERRIDES.iter().any(|known| known.split('-').eq(name.split(['-', '_'])));
    let is_other = |value: &[u8]| !value.is_empty() && !value.eq_ignore_ascii_case(head.method.as_str().as_bytes());
    head.headers.iter().filter(move |(name, value)| {
        name.as_str().starts_with('x') && is_override(name.as_str()) && is_other(value.as_bytes())
    })
}

pub fn is_forwarding_header(name: &str) -> bool {
    name.starts_with(FORWARDED_PREFIX) || name == header::FORWARDED || name == X_REAL_IP
}

pub fn is_always_removed(name: &str) -> bool {
    HOP_BY_HOP.iter().any(|other| other == name)
        || UNSAFE_TO_FORWARD.contains(&name) || METHOD_OVERRIDES.contains(&name)
        || name.starts_with(OWN_PREFIX)
        // The gate's own server sends `100 Continue`.
        || name == header::EXPECT
}

/// Returns whether the upstream gets this header exactly as the client sent it.
pub fn passes_unchanged(name: &HeaderName) -> bool {
    let is_written = [HOST, header::CONTENT_LENGTH, header::VIA, REQUEST_ID].contains(name);
    !(is_written || is_always_removed(name.as_str()) || is_forwarding_header(name.as_str()))
}
