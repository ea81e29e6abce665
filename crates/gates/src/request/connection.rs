//! The headers with which a request asks for something of its connection or protocol, and which of those a gate refuses.

use axum::http::{
    HeaderMap, HeaderName, HeaderValue, Method, StatusCode,
    header::{self, CONTENT_TYPE},
    request::Parts as Head,
};
use onceward_http::problem::Problem;

use super::headers::{HOP_BY_HOP, is_forwarding_header, list_elements};

/// The headers for which the gate and the upstream must see the same value.
pub const END_TO_END: [&str; 4] = ["host", "content-length", "authorization", "idempotency-key"];
pub const WEBSOCKET: HeaderValue = HeaderValue::from_static("websocket");
pub const NO_GRPC: &str =
    "a gate does not pass gRPC on; put Envoy before the service and let it ask Onceward for limits";

/// Returns the additional hop-by-hop headers that the `Connection` header names.
pub fn connection_header_names(headers: &HeaderMap) -> Vec<HeaderName> {
    let named = list_elements(headers, &header::CONNECTION).filter(|name| !name.eq_ignore_ascii_case("close"));
    let named = named.filter(|name| !HOP_BY_HOP.iter().any(|usual| name.eq_ignore_ascii_case(usual.as_str())));
    named.filter_map(|name| HeaderName::from_bytes(name.as_bytes()).ok()).collect()
}

/// Removes the request headers that `Connection` names, and rejects unsupported transfer codings. This runs first, so
/// that the limits and the upstream see the same request.
pub fn strip_connection_headers(headers: &mut HeaderMap) -> Result<(), Problem> {
    if list_elements(headers, &header::TRANSFER_ENCODING).any(|coding| !coding.eq_ignore_ascii_case("chunked")) {
        return Err(Problem::invalid("Transfer-Encoding must be chunked; name a compression in Content-Encoding")
            .with_status(StatusCode::NOT_IMPLEMENTED));
    }
    for name in connection_header_names(headers) {
        // Otherwise a client could strip a header that a proxy has added.
        if is_forwarding_header(name.as_str()) || END_TO_END.contains(&name.as_str()) {
            return Err(Problem::invalid(format!("the Connection header must not name {name}, which is for the API")));
        }
        headers.remove(name);
    }
    Ok(())
}

/// Decrements `Max-Forwards` of an OPTIONS or TRACE request. Returns false if the request must not be forwarded (RFC
/// 9110, 7.6.2).
pub fn decrement_max_forwards(head: &mut Head) -> bool {
    if !matches!(head.method, Method::OPTIONS | Method::TRACE) {
        return true;
    }
    let hops = head.headers.get(header::MAX_FORWARDS).and_then(|hops| hops.to_str().ok()?.parse::<u64>().ok());
    if let Some(hops @ 1..) = hops {
        head.headers.insert(header::MAX_FORWARDS, HeaderValue::from(hops - 1));
    }
    hops != Some(0)
}

/// Returns whether the client requests a WebSocket, the only upgrade that is forwarded. With h2c, it could send
/// requests that the gate doesn't check.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(header::UPGRADE).iter();
    values.next().is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(WEBSOCKET.as_bytes()))
        && values.next().is_none()
}

/// Rejects an idempotency key on a WebSocket upgrade, which has no response that could be stored.
pub fn reject_upgrade(request: &HeaderMap) -> Result<(), Problem> {
    match is_upgrade(request) {
        true => Err(Problem::invalid("an Idempotency-Key can't be used with upgrades to WebSocket")),
        false => Ok(()),
    }
}

/// Returns whether the request is gRPC. gRPC-Web doesn't count, because it is ordinary HTTP.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

pub fn grpc_problem() -> Problem {
    Problem::invalid(NO_GRPC).with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE)
}
