//! Reads, stores and replays the upstream's responses to requests with idempotency keys.

use std::time::Duration;

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use onceward_core::{
    gates::bounds::CALL_MS_MAX,
    idempotency::{
        Body as StoredBody, HeaderValues, Response as Stored,
        bounds::{BODY_BYTES_MAX, HEADER_BYTES_MAX},
    },
};
use onceward_gates::{
    request::cors,
    upstreams::{UpstreamError, overtime::CallTimeout},
};
use onceward_http::{
    REPLAYED, REQUEST_ID,
    problem::{Code, Problem},
};
use tokio::time::{Instant, timeout_at};

use super::relay::BodyRelay;
use crate::{bounds::STREAM_AFTER, proxy::headers};

/// The media types that clients read incrementally, as streams.
const STREAM_MEDIA_TYPES: [&str; 6] = [
    "text/event-stream",
    "application/x-ndjson",
    "application/ndjson",
    "application/jsonl",
    "application/json-seq",
    "application/stream+json",
];
/// A marker header in a stored response whose real body and headers were too large to store. An upstream can't forge
/// it, because `onceward-` headers are stripped.
const NOT_STORED_MARKER: &str = "onceward-answer-not-kept";
/// A marker header in a stored response that has a header value which isn't UTF-8. Each character of its header values
/// then stands for one byte.
const LATIN_1_MARKER: &str = "onceward-latin1";
/// The response headers that are not stored for replay, because they apply to only one client or one moment.
const UNSTORED_HEADERS: [HeaderName; 7] = [
    header::SET_COOKIE,
    header::DATE,
    header::CONTENT_LENGTH,
    header::TRAILER,
    REQUEST_ID,
    HeaderName::from_static("traceparent"),
    HeaderName::from_static("tracestate"),
];

/// An upstream's response, with as much of its body as has been read so far.
pub struct BufferedResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// The part of the body that has been read.
    read: BytesMut,
    /// The unread rest of the body, or `None` once it has ended.
    rest: Option<Body>,
}

impl BufferedResponse {
    /// Buffers the body, unless it turns out to be a stream or too large to store. A body of known length must arrive
    /// within `timeout`.
    pub async fn read(response: Response, timeout: CallTimeout) -> Result<BufferedResponse, UpstreamError> {
        let (head, body) = response.into_parts();
        let length = body.size_hint().exact();
        let (has_length, read) =
            (length.is_some(), BytesMut::with_capacity(length.unwrap_or(0).min(BODY_BYTES_MAX as u64) as usize));
        let kind = head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        let kind = kind.split(';').next().unwrap_or_default().trim();
        let is_stream = !has_length && STREAM_MEDIA_TYPES.iter().any(|stream| kind.eq_ignore_ascii_case(stream));
        let mut answer = BufferedResponse { status: head.status, headers: head.headers, read, rest: Some(body) };
        if !is_stream {
            let timeout = if has_length { timeout } else { STREAM_AFTER.into() };
            tokio::select! {
                biased;
                read = answer.read_more(None) => read?,
                () = timeout.elapse() => if has_length { return Err(UpstreamError::OutcomeUnknown) },
            }
        }
        Ok(answer)
    }

    /// Reads until the body ends or is too large to store, and copies each chunk to `relay`.
    async fn read_more(&mut self, relay: Option<&BodyRelay>) -> Result<(), UpstreamError> {
        while self.read.len() <= BODY_BYTES_MAX
            && let Some(rest) = &mut self.rest
        {
            let Some(frame) = rest.frame().await else {
                self.rest = None;
                break;
            };
            // Trailers are not stored, so the first client doesn't get them either.
            let Ok(chunk) = frame.map_err(|_| UpstreamError::OutcomeUnknown)?.into_data() else { continue };
            self.read.extend_from_slice(&chunk);
            if let Some(relay) = relay {
                relay.send(chunk);
            }
        }
        Ok(())
    }

    /// Returns whether the body is unfinished and still small enough to store.
    pub fn is_stream(&self) -> bool {
        self.rest.is_some() && self.read.len() <= BODY_BYTES_MAX
    }

    /// Returns the response for the client, and the relay through which the rest of its body is sent.
    pub fn begin_response(&self) -> (BodyRelay, Response) {
        let (relay, body) = BodyRelay::open();
        relay.send(Bytes::copy_from_slice(&self.read));
        (relay, build_client_response(self.status, self.headers.clone(), body))
    }

    /// Relays a stream to the client until it ends, or becomes too large or too long-running to store.
    pub async fn relay_stream(&mut self, relay: &BodyRelay) -> Result<(), UpstreamError> {
        let until = Instant::now() + Duration::from_millis(CALL_MS_MAX);
        timeout_at(until, self.read_more(Some(relay))).await.unwrap_or(Ok(()))
    }

    /// Returns the unread rest of the body.
    pub fn into_unread_body(self) -> Body {
        self.rest.unwrap_or_default()
    }

    /// Returns the body if all of it has been read.
    pub fn complete_body(&self) -> Option<&[u8]> {
        self.rest.is_none().then_some(&self.read)
    }

    /// Returns the form in which the response is stored. If it is incomplete or too large, that is only its status and
    /// a marker.
    pub fn to_stored(&self) -> Stored {
        let status = self.status.as_u16();
        let stored = self.complete_body().zip(headers_to_store(&self.headers)).map(|(body, headers)| {
            let body = match String::from_utf8(body.to_vec()) {
                Ok(text) => StoredBody::Text(text),
                Err(binary) => StoredBody::Binary(binary.into_bytes().into()),
            };
            Stored { status, headers, body }
        });
        stored.unwrap_or_else(|| {
            let marker = (NOT_STORED_MARKER.to_owned(), HeaderValues::One("true".to_owned()));
            Stored { status, headers: vec![marker], body: StoredBody::Text(String::new()) }
        })
    }
}

/// Returns the headers to store for replay, or `None` if they are too large.
fn headers_to_store(headers: &HeaderMap) -> Option<Vec<(String, HeaderValues)>> {
    let mut cleaned = headers.clone();
    headers::strip_for_client(&mut cleaned, StatusCode::OK);
    for name in UNSTORED_HEADERS {
        cleaned.remove(name);
    }
    if cleaned.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>() > HEADER_BYTES_MAX {
        return None;
    }
    let is_latin_1 = cleaned.values().any(|value| str::from_utf8(value.as_bytes()).is_err());
    if is_latin_1 {
        cleaned.insert(LATIN_1_MARKER, HeaderValue::from_static("true"));
    }
    let text = |value: &HeaderValue| match is_latin_1 {
        true => value.as_bytes().iter().map(|byte| char::from(*byte)).collect(),
        false => String::from_utf8_lossy(value.as_bytes()).into_owned(),
    };
    let kept = cleaned.keys().map(|name| {
        let mut values: Vec<String> = cleaned.get_all(name).iter().map(text).collect();
        let values = if values.len() == 1 { HeaderValues::One(values.remove(0)) } else { HeaderValues::Many(values) };
        (name.as_str().to_owned(), values)
    });
    Some(kept.collect())
}

fn build_client_response(status: StatusCode, mut headers: HeaderMap, body: Body) -> Response {
    headers::strip_for_client(&mut headers, status);
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

impl From<BufferedResponse> for Response {
    fn from(answer: BufferedResponse) -> Response {
        if answer.rest.is_none() {
            return build_client_response(answer.status, answer.headers, Body::from(answer.read.freeze()));
        }
        let (relay, response) = answer.begin_response();
        relay.end(answer.into_unread_body());
        response
    }
}

/// Rebuilds a stored response for a retry with the request headers `retry`.
pub fn replay(stored: Stored, retry: &HeaderMap) -> Result<Response, Problem> {
    if stored.headers.iter().any(|(name, _)| name == NOT_STORED_MARKER) {
        let detail = format!(
            "the first request with this Idempotency-Key was answered with {}, but its answer was too large to keep: at most \
             {BODY_BYTES_MAX} bytes of body are kept, and {HEADER_BYTES_MAX} bytes of headers",
            stored.status
        );
        return Err(Problem::new(Code::AnswerNotKept, detail));
    }
    let mut response = Response::new(match stored.body {
        StoredBody::Text(text) => Body::from(text),
        StoredBody::Binary(bytes) => Body::from(bytes),
    });
    *response.status_mut() = StatusCode::from_u16(stored.status).unwrap_or_default();
    let is_latin_1 = stored.headers.iter().any(|(name, _)| name == LATIN_1_MARKER);
    let to_value = |text: &String| match is_latin_1 {
        true => HeaderValue::from_bytes(&text.chars().map(|char| char as u8).collect::<Vec<u8>>()).ok(),
        false => HeaderValue::from_bytes(text.as_bytes()).ok(),
    };
    let headers = response.headers_mut();
    // The upstream's rate-limit headers are out of date.
    for (name, values) in stored.headers.iter().filter(|(name, _)| !name.starts_with("ratelimit")) {
        // An operator may have settled the key with a response whose headers are not valid HTTP.
        let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else { continue };
        for value in values.as_slice().iter().filter_map(to_value) {
            headers.append(name.clone(), value);
        }
    }
    headers::strip_for_client(headers, StatusCode::OK);
    cors::strip_for_other_origin(retry, headers);
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(REPLAYED, HeaderValue::from_static("true"));
    Ok(response)
}
