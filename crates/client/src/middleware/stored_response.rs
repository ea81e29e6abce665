//! Captures a handler's response for storage under an idempotency key, and rebuilds it for a replay.

use axum::{
    body::{Body, Bytes, HttpBody},
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{Stream, StreamExt, stream};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;
use serde_json::{Map, Value, json};

use super::problem::Problem;
use crate::attempts::{BODY_BYTES_MAX, NOT_KEPT_HEADER, unstorable_result_placeholder};

/// The most headers that a cluster stores, and their largest total size.
const HEADERS_MAX: usize = 256;
const HEADER_BYTES_MAX: usize = 32 << 10;
/// The headers that are never stored, because they are specific to one client, one connection or one moment.
const UNSTORED_HEADERS: [&str; 10] = [
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "set-cookie",
    "traceparent",
    "tracestate",
    "trailer",
    "transfer-encoding",
    "x-request-id",
];
const UNSTORED_HEADER_PREFIXES: [&str; 2] = ["onceward-", "ratelimit"];
const CORS_PREFIX: &str = "access-control-";
/// JSON has only text. If a header is not UTF-8, the values of all are stored as Latin-1, and this header says so.
const LATIN1_HEADER: &str = "onceward-latin1";

/// Buffers the body, up to the size that can be stored. Returns the value to store, and the response for the client.
pub(super) async fn capture(response: Response) -> Result<(Value, Response), axum::Error> {
    let (head, body) = response.into_parts();
    let is_sized = body.size_hint().exact().is_some();
    let (status, mut rest, mut first) = (head.status.as_u16(), BodyStream::new(body), Vec::new());
    let mut trailers = None;
    while let Some(frame) = rest.next().await {
        match frame?.into_data() {
            Ok(chunk) => first.extend_from_slice(&chunk),
            Err(other) => trailers = other.into_trailers().ok(),
        }
        if first.len() > BODY_BYTES_MAX {
            return Ok((
                unstorable_result_placeholder(status),
                Response::from_parts(head, prepend_to_stream(first, rest)),
            ));
        }
    }
    let headers = headers_to_store(&head.headers);
    let stored = match str::from_utf8(&first) {
        Ok(text) => json!({ "status": status, "headers": headers, "body": text }),
        Err(_) => {
            json!({ "status": status, "headers": headers, "body": STANDARD.encode(&first), "body_encoding": "base64" })
        }
    };
    let body = match trailers {
        None => first.into(),
        Some(trailers) if is_sized => Body::new(Body::from(first).with_trailers(async { Some(Ok(trailers)) })),
        // HTTP/1.1 sends trailers only after a body of unknown length.
        Some(trailers) => prepend_to_stream(first, stream::iter([Ok(Frame::trailers(trailers))])),
    };
    Ok((stored, Response::from_parts(head, body)))
}

fn prepend_to_stream(
    first: Vec<u8>,
    rest: impl Stream<Item = Result<Frame<Bytes>, axum::Error>> + Send + 'static,
) -> Body {
    Body::new(StreamBody::new(stream::iter([Ok(Frame::data(first.into()))]).chain(rest)))
}

fn headers_to_store(headers: &HeaderMap) -> Map<String, Value> {
    let bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    // Drop the CORS headers if they might exceed the limits. A replay without them is better than no replay.
    let keeps_cors = headers.len() <= HEADERS_MAX && bytes <= HEADER_BYTES_MAX;
    let is_kept = |name: &str| {
        let is_unkept =
            UNSTORED_HEADERS.contains(&name) || UNSTORED_HEADER_PREFIXES.iter().any(|start| name.starts_with(start));
        !is_unkept && (keeps_cors || !name.starts_with(CORS_PREFIX))
    };
    let is_latin1 =
        headers.iter().any(|(name, value)| is_kept(name.as_str()) && str::from_utf8(value.as_bytes()).is_err());
    let text = |value: &HeaderValue| match str::from_utf8(value.as_bytes()) {
        Ok(text) if !is_latin1 => text.to_owned(),
        _ => value.as_bytes().iter().copied().map(char::from).collect(),
    };
    let names = headers.keys().map(HeaderName::as_str).filter(|name| is_kept(name));
    let kept = names.map(|name| (name.to_owned(), headers.get_all(name).iter().map(text).collect()));
    kept.chain(is_latin1.then(|| (LATIN1_HEADER.to_owned(), "true".into()))).collect()
}

/// Builds the replayed response for a retry that has the headers `retry`. The stored CORS headers are included only if
/// they allow the retry's origin.
pub(super) fn replay(stored: &Value, retry: &HeaderMap) -> Result<Response, Problem> {
    if stored["headers"].get(NOT_KEPT_HEADER).is_some() {
        let detail = "the first request with this {key_header} was answered, and its answer could not be kept";
        return Err(Problem::new(StatusCode::CONFLICT, "answer_not_kept", detail));
    }
    let text = stored["body"].as_str().unwrap_or_default();
    let body =
        if stored["body_encoding"] == "base64" { STANDARD.decode(text).unwrap_or_default() } else { text.into() };
    let mut response = Response::new(Body::from(body));
    let status = stored["status"].as_u64().and_then(|status| StatusCode::from_u16(status.try_into().ok()?).ok());
    *response.status_mut() = status.unwrap_or_default();
    let headers = response.headers_mut();
    let is_latin1 = stored["headers"].get(LATIN1_HEADER).is_some();
    let bytes = |text: &str| if is_latin1 { text.chars().map(|char| char as u8).collect() } else { Vec::from(text) };
    for (name, values) in stored["headers"].as_object().into_iter().flatten() {
        let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else { continue };
        let values = values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice);
        for value in values.iter().filter_map(|value| HeaderValue::try_from(bytes(value.as_str()?)).ok()) {
            headers.append(name.clone(), value);
        }
    }
    headers.remove(LATIN1_HEADER);
    let allowed = headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    if !allowed.is_some_and(|allowed| allowed == "*" || Some(allowed) == retry.get(header::ORIGIN)) {
        let names: Vec<_> = headers.keys().filter(|name| name.as_str().starts_with(CORS_PREFIX)).cloned().collect();
        names.iter().for_each(|name| drop(headers.remove(name)));
    }
    // A person who settled the key may have stored any headers, so remove those that affect framing.
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::TRANSFER_ENCODING);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("idempotent-replayed", HeaderValue::from_static("true"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cors_headers_are_not_stored_if_they_might_exceed_the_header_limits() {
        for (others, length, kept) in [(255, 1, 256), (256, 1, 256), (1, HEADER_BYTES_MAX - 10, 1)] {
            let other = |n| (format!("x-{n}").parse().unwrap(), "a".repeat(length).parse().unwrap());
            let mut headers: HeaderMap = (0..others).map(other).collect();
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            assert_eq!(headers_to_store(&headers).len(), kept);
        }
    }
}
