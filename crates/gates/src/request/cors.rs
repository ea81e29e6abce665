//! CORS handling for requests from browsers (<https://fetch.spec.whatwg.org/#http-cors-protocol>).
//!
//! A gate with `cors_origins` handles CORS on behalf of its upstream. Without them, the gate leaves CORS to the
//! upstream.

use axum::http::{
    HeaderMap, HeaderName, HeaderValue, Method,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
        ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
        ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, CONTENT_LENGTH, ORIGIN, TRANSFER_ENCODING, VARY,
    },
    request::Parts as Head,
};
use onceward_core::gates::{ANY_ORIGIN, GateSpec};

use super::headers::list_elements;

const EXPOSED: &str = "Retry-After, RateLimit, RateLimit-Policy, RateLimit-Limit, RateLimit-Remaining, RateLimit-Reset, \
                       Idempotent-Replayed, X-Request-Id";

/// The result of matching a request's origin against a gate's `cors_origins`.
#[derive(Default)]
pub struct CorsDecision {
    /// The value for `Access-Control-Allow-Origin`, if the origin is allowed.
    allowed: Option<HeaderValue>,
    /// Whether the response depends on the origin, and so needs `Vary: Origin`.
    varies: bool,
}

impl CorsDecision {
    pub fn for_request(spec: &GateSpec, head: &Head) -> CorsDecision {
        let named = || spec.cors_origins.iter().filter(|allowed| *allowed != ANY_ORIGIN);
        let is_named =
            |origin: &&HeaderValue| named().any(|allowed| origin_matches(allowed, origin.to_str().unwrap_or_default()));
        let for_all = spec.cors_origins.iter().any(|allowed| allowed == ANY_ORIGIN);
        let allowed = head.headers.get(ORIGIN).filter(is_named).cloned();
        let allowed = allowed.or(for_all.then_some(HeaderValue::from_static(ANY_ORIGIN)));
        CorsDecision { allowed, varies: named().next().is_some() }
    }

    /// Returns the headers for the gate's own response if the request is a preflight from an allowed origin.
    pub fn preflight_headers(&self, head: &Head) -> Option<HeaderMap> {
        if self.allowed.is_none() || preflight_method(head).is_none() {
            return None;
        }
        let mut headers = HeaderMap::new();
        for (asked, allowed) in [
            (ACCESS_CONTROL_REQUEST_METHOD, ACCESS_CONTROL_ALLOW_METHODS),
            (ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_ALLOW_HEADERS),
        ] {
            if let Some(asked) = head.headers.get(asked) {
                headers.insert(allowed, asked.clone());
            }
        }
        headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
        Some(headers)
    }

    /// Adds the CORS headers to a response. An `Access-Control-Allow-Origin` that the upstream has set is kept.
    pub fn add_to(self, headers: &mut HeaderMap) {
        if let Some(origin) = self.allowed {
            // Browsers refuse credentials together with `*`.
            if origin != ANY_ORIGIN {
                headers.entry(ACCESS_CONTROL_ALLOW_CREDENTIALS).or_insert(HeaderValue::from_static("true"));
            }
            headers.entry(ACCESS_CONTROL_ALLOW_ORIGIN).or_insert(origin);
        }
        if headers.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
            merge_list_header(headers, ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
        }
        if self.varies {
            merge_list_header(headers, VARY, "Origin");
        }
    }
}

/// Returns whether `origin` matches an entry of `cors_origins`. `https://*.example.com` matches all subdomains.
fn origin_matches(allowed: &str, origin: &str) -> bool {
    match allowed.split_once("*.") {
        Some((scheme, domain)) => {
            let name = origin.strip_prefix(scheme).and_then(|rest| rest.strip_suffix(domain));
            name.is_some_and(|name| name.ends_with('.'))
        }
        None => allowed == origin,
    }
}

/// Adds the missing names from `ours` to a list-valued header, and writes it as a single header line.
fn merge_list_header(headers: &mut HeaderMap, name: HeaderName, ours: &'static str) {
    let mut names: Vec<&str> = list_elements(headers, &name).collect();
    for own in ours.split(", ") {
        if !names.iter().any(|name| name.eq_ignore_ascii_case(own)) {
            names.push(own);
        }
    }
    let merged = HeaderValue::from_bytes(names.join(", ").as_bytes()).expect("the names come from headers");
    headers.insert(name, merged);
}

/// If the request is a CORS preflight, returns the method that the web page wants to use.
pub fn preflight_method(head: &Head) -> Option<&str> {
    let headers = &head.headers;
    let has_body =
        || headers.contains_key(TRANSFER_ENCODING) || headers.get(CONTENT_LENGTH).is_some_and(|length| length != "0");
    if head.method != Method::OPTIONS || !headers.contains_key(ORIGIN) || has_body() {
        return None;
    }
    headers.get(ACCESS_CONTROL_REQUEST_METHOD)?.to_str().ok()
}

/// Removes the CORS headers from a stored response if they allow a different origin than that of the retry.
pub fn strip_for_other_origin(retry: &HeaderMap, stored: &mut HeaderMap) {
    let allowed = stored.get(ACCESS_CONTROL_ALLOW_ORIGIN);
    if allowed.is_some_and(|allowed| allowed != ANY_ORIGIN && Some(allowed) != retry.get(ORIGIN)) {
        let names: Vec<HeaderName> =
            stored.keys().filter(|name| name.as_str().starts_with("access-control-")).cloned().collect();
        names.iter().for_each(|name| drop(stored.remove(name)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_origin_matches_only_subdomains() {
        for (origin, expected) in [
            ("https://a.example.com", true),
            ("https://a.b.example.com", true),
            ("https://example.com", false),
            ("https://badexample.com", false),
            ("http://a.example.com", false),
            ("https://a.example.com:8443", false),
            ("https://a.example.com.example.org", false),
        ] {
            assert_eq!(origin_matches("https://*.example.com", origin), expected, "{origin}");
        }
    }
}
