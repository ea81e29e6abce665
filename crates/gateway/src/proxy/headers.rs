//! Filters and adds the headers of requests to the upstream, and of its responses. Headers with which a client could
//! deceive the upstream are removed.

use axum::{
    body::{Body, HttpBody},
    http::{
        HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version,
        header::{self, HOST},
        request::Parts as Head,
    },
};
use onceward_core::idempotency::Account;
use onceward_gates::request::{
    connection::{END_TO_END, WEBSOCKET, connection_header_names, is_upgrade},
    headers::{HOP_BY_HOP, OWN_PREFIX, X_REAL_IP, is_always_removed, is_forwarding_header},
    parts::RequestAddresses,
};
use onceward_http::REQUEST_ID;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Returns whether a server could confuse this header with one that the gate has read or removed. Many servers treat
/// `_` in a header name as `-`.
fn is_look_alike(name: &str, given: &HeaderMap, read: &[&str]) -> bool {
    let hyphen = |byte: u8| if byte == b'_' { b'-' } else { byte };
    if let Some(other) = read.iter().find(|other| other.bytes().map(hyphen).eq(name.bytes().map(hyphen))) {
        return *other != name && !read.contains(&name);
    }
    name.contains('_') && {
        let other = name.replace('_', "-");
        let other = other.as_str();
        is_always_removed(other)
            || is_forwarding_header(other)
            || END_TO_END.contains(&other)
            || other == REQUEST_ID
            || given.contains_key(other)
    }
}

/// Returns the header that tells the upstream the account of a request.
pub fn account_header(account: &Account) -> Option<(HeaderName, HeaderValue)> {
    Some((HeaderName::from_static("onceward-account"), HeaderValue::from_bytes(account.as_str().as_bytes()).ok()?))
}

/// Builds the headers of the request to the upstream. `read` names the headers that the gate has used for keys, whose
/// look-alikes are dropped.
pub fn build_upstream_headers(
    head: &Head,
    read: &[&str],
    sender: RequestAddresses,
    scheme: &'static str,
    request_id: &HeaderValue,
) -> HeaderMap {
    let given = &head.headers;
    let mut headers = HeaderMap::with_capacity(given.len() + 8);
    for (name, value) in given {
        let text = name.as_str();
        let is_forged = is_forwarding_header(text) && !sender.is_trusted_proxy;
        let is_void = name == header::CONTENT_LENGTH && given.contains_key(header::TRANSFER_ENCODING);
        if !(is_always_removed(text) || is_void || is_forged || is_look_alike(text, given, read)) {
            headers.append(name.clone(), value.clone());
        }
    }
    if given.get_all(header::TE).iter().any(|value| value.to_str().is_ok_and(|value| value.contains("trailers"))) {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(header::CONNECTION, HeaderValue::from_static("te"));
    }
    if is_upgrade(given) {
        headers.insert(header::UPGRADE, WEBSOCKET);
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    }
    let via = if head.version == Version::HTTP_10 { "1.0 onceward" } else { "1.1 onceward" };
    headers.append(header::VIA, HeaderValue::from_static(via));
    headers.insert(REQUEST_ID, request_id.clone());
    add_forwarding_headers(&mut headers, sender, scheme);
    headers
}

/// Sets `Content-Length` or `Transfer-Encoding` for the body of a request to the upstream.
pub fn set_body_framing(headers: &mut HeaderMap, method: &Method, body: &Body) {
    match body.size_hint().exact() {
        // An empty body needs no length, except with POST, PUT and PATCH, for which some servers require one.
        Some(0) if !matches!(*method, Method::POST | Method::PUT | Method::PATCH) => {}
        Some(length) => drop(headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length))),
        // The size hint is gone because the gate has read the start of this body, so keep the client's length.
        None if headers.contains_key(header::CONTENT_LENGTH) => {}
        // Otherwise hyper sends a GET without its body.
        None => drop(headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"))),
    }
}

fn add_forwarding_headers(headers: &mut HeaderMap, sender: RequestAddresses, scheme: &'static str) {
    let peer = sender.peer.to_string();
    let peer_value = header_value(&peer);
    let mut callers = String::new();
    for caller in headers.get_all(&X_FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok()) {
        callers.extend([caller, ", "]);
    }
    let client =
        if sender.client == sender.peer { peer_value.clone() } else { header_value(&sender.client.to_string()) };
    headers.insert(X_FORWARDED_FOR, if callers.is_empty() { peer_value } else { header_value(&(callers + &peer)) });
    headers.insert(X_REAL_IP, client);
    headers.entry(X_FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
    let host = headers.get(HOST).cloned();
    if let Some(host) = &host {
        headers.entry(X_FORWARDED_HOST).or_insert(host.clone());
    }
    let node = if sender.peer.is_ipv6() { format!("\"[{peer}]\"") } else { peer };
    let element = match host.as_ref().and_then(|host| host.to_str().ok()) {
        Some(host) => ["for=", &node, ";host=\"", host, "\";proto=", scheme].concat(),
        None => ["for=", &node, ";proto=", scheme].concat(),
    };
    headers.append(header::FORWARDED, header_value(&element));
}

fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("addresses and checked hosts are visible ASCII")
}

/// Removes hop-by-hop headers and Onceward's own headers from an upstream's response.
pub fn strip_for_client(headers: &mut HeaderMap, status: StatusCode) {
    let mut removed = connection_header_names(headers);
    let upgrade = headers.get(header::UPGRADE).filter(|_| status == StatusCode::SWITCHING_PROTOCOLS).cloned();
    let goes = |name: &&HeaderName| HOP_BY_HOP.contains(name) || name.as_str().starts_with(OWN_PREFIX);
    removed.extend(headers.keys().filter(goes).cloned());
    removed.iter().for_each(|name| drop(headers.remove(name)));
    if let Some(protocol) = upgrade {
        headers.insert(header::UPGRADE, protocol);
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use axum::http::Request;

    use onceward_gates::request::connection::strip_connection_headers;

    use super::*;

    fn forwarded_headers(headers: &[(&str, &str)], peer: &str, client: &str) -> HeaderMap {
        let mut request = Request::builder().header("host", "api.example");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (head, ()) = request.body(()).expect("valid").into_parts();
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        let sender = RequestAddresses {
            peer: address(peer),
            client: address(client),
            is_trusted_proxy: peer != client,
            doubt: None,
        };
        build_upstream_headers(&head, &["x-user", "api_key"], sender, "http", &HeaderValue::from_static("id"))
    }

    fn all(headers: &HeaderMap, name: &str) -> Vec<String> {
        headers.get_all(name).iter().map(|value| value.to_str().expect("text").to_owned()).collect()
    }

    #[test]
    fn client_cannot_forge_forwarding_or_override_headers() {
        let forged = [
            ("x-forwarded-for", "6.6.6.6"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-user", "admin"),
            ("x-real-ip", "6.6.6.6"),
            ("forwarded", "for=6.6.6.6"),
            ("x-original-url", "/admin"),
            ("x-http-method-override", "DELETE"),
            ("x_forwarded_for", "6.6.6.6"),
            ("onceward-token", "1"),
            ("proxy", "http://6.6.6.6"),
            ("upgrade", "h2c"),
            ("http2-settings", "AAMAAABkAAQAAP__"),
            ("x-own", "1"),
        ];
        let headers = forwarded_headers(&forged, "192.0.2.1", "192.0.2.1");
        let mut names: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        let expected = [
            "forwarded",
            "host",
            "via",
            "x-forwarded-for",
            "x-forwarded-host",
            "x-forwarded-proto",
            "x-own",
            "x-real-ip",
        ];
        assert_eq!(names, [&expected[..], &["x-request-id"]].concat());
        assert_eq!(all(&headers, "x-forwarded-for"), ["192.0.2.1"]);
        assert_eq!(all(&headers, "x-forwarded-proto"), ["http"]);
        assert_eq!(all(&headers, "x-real-ip"), ["192.0.2.1"]);
        assert_eq!(all(&headers, "forwarded"), ["for=192.0.2.1;host=\"api.example\";proto=http"]);
    }

    #[test]
    fn trusted_proxy_headers_are_kept_and_its_address_is_appended() {
        let told =
            [("x-forwarded-for", "192.0.2.1"), ("x-forwarded-proto", "https"), ("x-forwarded-host", "shop.example")];
        let headers = forwarded_headers(&told, "10.0.0.1", "192.0.2.1");
        assert_eq!(all(&headers, "x-forwarded-for"), ["192.0.2.1, 10.0.0.1"]);
        assert_eq!(all(&headers, "x-forwarded-proto"), ["https"]);
        assert_eq!(all(&headers, "x-forwarded-host"), ["shop.example"]);
        assert_eq!(all(&headers, "x-real-ip"), ["192.0.2.1"]);
    }

    #[test]
    fn websocket_upgrade_and_te_trailers_are_forwarded() {
        let headers = forwarded_headers(&[("connection", "Upgrade"), ("upgrade", "WebSocket")], "::1", "::1");
        assert_eq!(
            (all(&headers, "connection"), all(&headers, "upgrade")),
            (vec!["upgrade".into()], vec!["websocket".into()])
        );
        let headers = forwarded_headers(&[("te", "gzip, trailers")], "::1", "::1");
        assert_eq!((all(&headers, "te"), all(&headers, "forwarded").len()), (vec!["trailers".to_owned()], 1));
    }

    #[test]
    fn headers_named_in_connection_are_removed_and_naming_essential_ones_is_rejected() {
        let left = |value: &'static str| {
            let own = (HeaderName::from_static("x-own"), HeaderValue::from(1));
            let mut headers = HeaderMap::from_iter([(header::CONNECTION, HeaderValue::from_static(value)), own]);
            strip_connection_headers(&mut headers).ok().map(|()| headers.contains_key("x-own"))
        };
        assert_eq!(["keep-alive, Upgrade", "", "close, X-Own"].map(left), [Some(true), Some(true), Some(false)]);
        assert_eq!(["close, x-forwarded-for", "authorization"].map(left), [None, None]);
    }

    #[test]
    fn header_with_underscore_is_forwarded_unless_it_could_be_confused_with_another() {
        let names = ["api_key", "api-key", "x_user", "x_own", "x_role", "x-role", "onceward_token", "content_length"];
        let headers = forwarded_headers(&names.map(|name| (name, "1")), "::1", "::1");
        let passed: Vec<&str> = names.into_iter().filter(|name| headers.contains_key(*name)).collect();
        assert_eq!(passed, ["api_key", "x_own", "x-role"]);
    }

    #[test]
    fn response_loses_onceward_and_hop_by_hop_headers() {
        let names =
            ["onceward-event", "connection", "keep-alive", "upgrade", "transfer-encoding", "x-own", "content-length"];
        let headers = || names.map(|name| (HeaderName::from_static(name), HeaderValue::from_static("1")));
        let rest = |status: StatusCode| {
            let mut headers = HeaderMap::from_iter(headers());
            strip_for_client(&mut headers, status);
            let mut rest: Vec<String> = headers.keys().map(ToString::to_string).collect();
            rest.sort_unstable();
            rest
        };
        assert_eq!(rest(StatusCode::OK), ["content-length", "x-own"]);
        assert_eq!(rest(StatusCode::SWITCHING_PROTOCOLS), ["connection", "content-length", "upgrade", "x-own"]);
    }
}
