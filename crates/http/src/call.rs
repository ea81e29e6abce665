//! Extractors that all handlers use: the deadline, the size-limited body, and the decoded path. Each rejects the
//! request with a [`Problem`] if it cannot read its part.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::IpAddr,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    body::{Body, HttpBody},
    extract::{FromRequest, FromRequestParts, Path, Request, rejection::PathRejection},
    http::{HeaderMap, StatusCode, header, request::Parts},
};
use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;
use onceward_settings::HttpSettings;
use serde::de::DeserializeOwned;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};

use crate::{
    FrontendState, Operation, RequestBody,
    arriving_bodies::{BodyReservation, claim_of},
    auth::Caller,
    bounds::{BODY_BYTES_UNCOUNTED, BODY_READ_TIMEOUT, DEADLINE_MS_MAX, DOCUMENT_BYTES_MAX},
    problem::{Code, Problem, RequestPart},
    snake_case::FieldRenamer,
};

const CONNECTION_BROKEN: &str = "the connection broke before the end of the body";

/// Per-request state. It is created before routing, and stored in the request's extensions.
pub struct RequestContext {
    pub frontend: Arc<FrontendState>,
    /// The IP address of the other end of the connection, which may be a proxy.
    pub peer: IpAddr,
    pub client: IpAddr,
    /// The counter value from which the request's id is generated, unless the caller supplies an id.
    pub(crate) serial: u64,
    /// The operation that the request was routed to. It is unset before routing.
    pub operation: OnceLock<Operation>,
    /// The authenticated caller. It is set before the handler runs, except for operations that need no token.
    pub caller: OnceLock<Caller>,
    /// The time at which the caller stops waiting. It is set when the handler first extracts it.
    pub deadline: OnceLock<Instant>,
}

impl RequestContext {
    pub fn reserve_body(&self) -> BodyReservation<'_> {
        BodyReservation::new(&self.frontend, self.client)
    }

    fn body_bytes_max(&self) -> usize {
        let operation = self.operation.get().expect("set when the request was routed");
        let settings = &self.frontend.settings;
        // The default of `http.max_body_bytes` is too small for documents, so it applies to them only if it was
        // lowered.
        let is_exempt = operation.body_bytes_max >= DOCUMENT_BYTES_MAX
            && settings.max_body_bytes >= HttpSettings::default().max_body_bytes;
        let configured = if is_exempt { settings.max_buffered_bytes } else { settings.max_body_bytes };
        operation.body_bytes_max.min(configured as usize)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Caller, Infallible> {
        let caller = request_context(&parts.extensions).caller.get().cloned();
        Ok(caller.expect("operations that are open to everybody don't ask who calls"))
    }
}

/// An extractor for the time at which the caller stops waiting.
#[derive(Debug, Clone, Copy)]
pub struct Deadline(pub Instant);

impl<S: Send + Sync> FromRequestParts<S> for Deadline {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Deadline, Problem> {
        Deadline::from_headers(&request_context(&parts.extensions), &parts.headers)
    }
}

impl Deadline {
    pub fn from_headers(context: &RequestContext, headers: &HeaderMap) -> Result<Deadline, Problem> {
        let deadline = Instant::now() + requested_timeout(headers)?;
        Ok(Deadline(*context.deadline.get_or_init(|| deadline)))
    }
}

pub fn request_context(extensions: &axum::http::Extensions) -> Arc<RequestContext> {
    extensions.get::<Arc<RequestContext>>().expect("the edge puts it there before it routes").clone()
}

/// Returns the caller's timeout: `Onceward-Timeout-Ms`, or the default, which is also the maximum.
pub(crate) fn requested_timeout(headers: &HeaderMap) -> Result<Duration, Problem> {
    let mut values = headers.get_all(const { header::HeaderName::from_static("onceward-timeout-ms") }).iter();
    let Some(value) = values.next() else { return Ok(Duration::from_millis(DEADLINE_MS_MAX)) };
    let text = value.to_str().unwrap_or_default();
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // A number that doesn't fit in a u64 is above the maximum, too.
    let ms = text.parse::<u64>().unwrap_or(u64::MAX).min(DEADLINE_MS_MAX);
    if !is_number || ms == 0 || values.next().is_some() {
        return Err(Problem::invalid(format!(
            "Onceward-Timeout-Ms must be one whole number of milliseconds, at least 1; more than {DEADLINE_MS_MAX} counts as {DEADLINE_MS_MAX}"
        )));
    }
    Ok(Duration::from_millis(ms))
}

/// An extractor for an unparsed JSON body. A large one counts against the node's memory budget for large bodies until
/// its bytes are dropped.
pub struct JsonBody(pub Bytes);

impl<S: Send + Sync> FromRequest<S> for JsonBody {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<JsonBody, Problem> {
        Ok(JsonBody(BudgetedBody::from_request(request, state).await?.into_bytes()))
    }
}

/// Like [`JsonBody`], but with a separate budget permit, for a handler that drops the bytes and keeps the equally large
/// parsed values.
pub struct BudgetedBody {
    pub bytes: Bytes,
    /// The permit from the budget for large bodies. Hold it as long as any part of the body is in memory.
    pub budget_permit: Option<OwnedSemaphorePermit>,
}

impl BudgetedBody {
    fn into_bytes(self) -> Bytes {
        match self.budget_permit {
            Some(budget_permit) => attach_permit(self.bytes, budget_permit),
            None => self.bytes,
        }
    }
}

impl<S: Send + Sync> FromRequest<S> for BudgetedBody {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<BudgetedBody, Problem> {
        let context = request_context(request.extensions());
        if context.body_bytes_max() == 0 {
            return Ok(BudgetedBody { bytes: Bytes::new(), budget_permit: None });
        }
        require_json(request.headers())?;
        read_json(request, &context, <[u8]>::len).await
    }
}

/// Checks the body of an operation that takes none. SDKs send nothing, `null` or `{}`, with any content type.
pub(crate) async fn require_no_fields(body: Body, reservation: BodyReservation<'_>) -> Result<(), Problem> {
    const BYTES_MAX: usize = 4_096;
    let body = read_body_bytes(body, BYTES_MAX, reservation).await?;
    if body.trim_ascii().is_empty() || serde_json::from_slice::<Option<BTreeMap<String, ()>>>(&body).is_ok() {
        return Ok(());
    }
    Err(Problem::invalid("this call takes no fields; send no body, or {}").with_request_part(RequestPart::Body))
}

/// Like [`BudgetedBody`], but if the content type is `application/octet-stream`, only the first line is JSON and the
/// rest is raw bytes.
pub struct JsonWithRawBody {
    pub json: BudgetedBody,
    /// The raw bytes after the line of JSON.
    pub raw: Option<Bytes>,
}

impl<S: Send + Sync> FromRequest<S> for JsonWithRawBody {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<JsonWithRawBody, Problem> {
        let media_type = request.headers().get(header::CONTENT_TYPE);
        if !media_type.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"application/octet-stream")) {
            return Ok(JsonWithRawBody { json: BudgetedBody::from_request(request, state).await?, raw: None });
        }
        let first_line = |body: &[u8]| body.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let context = request_context(request.extensions());
        let mut json = read_json(request, &context, first_line).await?;
        let raw = Some(json.bytes.split_off(first_line(&json.bytes)));
        if !json.bytes.trim_ascii_end().ends_with(b"}") {
            return Err(Problem::invalid(
                "with Content-Type application/octet-stream, the body must begin with a JSON object in one line and a \
                 line break; for JSON alone, send application/json",
            ));
        }
        Ok(JsonWithRawBody { json, raw })
    }
}

/// Reads a body that begins with JSON. `json_bytes` returns the length of the JSON part.
async fn read_json(
    request: Request,
    context: &RequestContext,
    json_bytes: fn(&[u8]) -> usize,
) -> Result<BudgetedBody, Problem> {
    require_uncompressed(request.headers())?;
    let (mut head, body) = request.into_parts();
    let renaming = head.extensions.remove::<FieldRenamer>();
    let mut body = read_budgeted_body(body, context.body_bytes_max(), context.reserve_body()).await?;
    reject_byte_order_mark(&body.bytes)?;
    if let Some(renaming) = renaming {
        let json_bytes = json_bytes(&body.bytes);
        body.bytes = renaming.apply(body.bytes, json_bytes);
    }
    Ok(body)
}

/// An extractor for a UTF-8 text body of any media type.
pub struct TextBody(pub String);

impl<S: Send + Sync> FromRequest<S> for TextBody {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<TextBody, Problem> {
        require_uncompressed(request.headers())?;
        let context = request_context(request.extensions());
        let max = context.body_bytes_max();
        let body = read_body_bytes(request.into_body(), max, context.reserve_body()).await?;
        let text = str::from_utf8(&body).map_err(|_| Problem::invalid("the body must be text in UTF-8"))?;
        Ok(TextBody(text.to_owned()))
    }
}

fn require_json(headers: &HeaderMap) -> Result<(), Problem> {
    let value = headers.get(header::CONTENT_TYPE).map_or("", |value| value.to_str().unwrap_or_default());
    // Fast path: nearly all clients send exactly this value.
    if value == "application/json" {
        return Ok(());
    }
    let mut parts = value.split(';').map(str::trim);
    let is_json = parts.next().is_some_and(|media| media.eq_ignore_ascii_case("application/json"));
    let is_utf8 = parts.all(|parameter| match parameter.split_once('=') {
        Some((name, value)) if name.eq_ignore_ascii_case("charset") => {
            value.trim_matches('"').eq_ignore_ascii_case("utf-8")
        }
        _ => true,
    });
    if is_json && is_utf8 {
        return Ok(());
    }
    let found = if value.is_empty() { "is missing".to_owned() } else { format!("is {value:?}") };
    Err(Problem::invalid(format!("Content-Type {found}; it must be application/json in UTF-8"))
        .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE))
}

/// Rejects compressed bodies, because decompressing them would bypass all size limits.
pub fn require_uncompressed(headers: &HeaderMap) -> Result<(), Problem> {
    let mut encodings = headers.get_all(header::CONTENT_ENCODING).iter();
    match encodings.find(|encoding| !encoding.as_bytes().trim_ascii().eq_ignore_ascii_case(b"identity")) {
        None => Ok(()),
        Some(encoding) => {
            let shown: String = String::from_utf8_lossy(encoding.as_bytes()).chars().take(64).collect();
            Err(Problem::invalid(format!("Content-Encoding is {shown:?}; send the body uncompressed, without it"))
                .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE))
        }
    }
}

/// Rejects a body that begins with a byte-order mark. Some editors and libraries add one, but JSON doesn't allow it.
fn reject_byte_order_mark(body: &[u8]) -> Result<(), Problem> {
    match body {
        [0xef, 0xbb, 0xbf, ..] => Err(Problem::invalid("the body begins with a byte-order mark; send it without one")),
        [0xfe, 0xff, ..] | [0xff, 0xfe, ..] => {
            Err(Problem::invalid("the body is in UTF-16 or UTF-32; send it in UTF-8"))
        }
        _ => Ok(()),
    }
}

/// Reads a body of any type, up to `max` bytes. A large one counts against the node's budget until it is dropped.
pub async fn read_body_bytes(body: Body, max: usize, reservation: BodyReservation<'_>) -> Result<Bytes, Problem> {
    Ok(read_budgeted_body(body, max, reservation).await?.into_bytes())
}

pub struct PeekedBody {
    /// The complete body, including the bytes that were read into `start`.
    pub body: Body,
    pub start: Bytes,
    pub is_complete: bool,
}

/// Buffers a body without consuming it. Only its start is buffered if it has more than `max` bytes, arrives too
/// slowly, or finds no room in the budget.
pub async fn peek_body(
    mut body: Body,
    max: usize,
    mut reservation: BodyReservation<'_>,
) -> Result<PeekedBody, Problem> {
    let (mut start, mut trailers, size) = (BytesMut::new(), None, body.size_hint());
    let max = if size.lower() > max as u64 { BODY_BYTES_UNCOUNTED } else { max };
    let claim = claim_of(&body, max);
    let reading = async {
        while start.len() <= max
            && reservation.grow(start.len(), claim).await
            && let Ok(frame) = reservation.next_frame(&mut body).await
        {
            let Some(frame) = frame else { return Ok(true) };
            match frame.map_err(|_| Problem::invalid(CONNECTION_BROKEN))?.into_data() {
                Ok(data) => start.extend_from_slice(&data),
                Err(frame) => trailers = Some(frame),
            }
        }
        Ok::<_, Problem>(false)
    };
    // Wait only briefly for a body of unknown length, because a streaming client may be waiting for the response.
    let wait = if size.exact().is_some() { BODY_READ_TIMEOUT } else { Duration::from_secs(1) };
    let is_complete = timeout(wait, RequestBody::buffering(reading)).await.unwrap_or(Ok(false))?;
    let start = reservation.finish(start.freeze()).into_bytes();
    if is_complete && trailers.is_none() {
        return Ok(PeekedBody { body: start.clone().into(), start, is_complete });
    }
    let first = stream::iter([Frame::data(start.clone())].into_iter().chain(trailers).map(Ok));
    Ok(PeekedBody { body: Body::new(StreamBody::new(first.chain(BodyStream::new(body.fuse())))), start, is_complete })
}

/// Reads a body of at most `max` bytes, with a timeout.
async fn read_budgeted_body(body: Body, max: usize, reservation: BodyReservation<'_>) -> Result<BudgetedBody, Problem> {
    let mut reading = pin!(RequestBody::buffering(read_without_timeout(body, max, reservation)));
    // A small body arrives together with its head, so it needs no timer.
    if let Some(read) = reading.as_mut().now_or_never() {
        return read;
    }
    timeout(BODY_READ_TIMEOUT, reading).await.unwrap_or_else(|_| {
        let detail = format!("the body did not arrive within {} s", BODY_READ_TIMEOUT.as_secs());
        Err(Problem::invalid(detail).with_status(StatusCode::REQUEST_TIMEOUT))
    })
}

async fn read_without_timeout(
    mut body: Body,
    max: usize,
    mut reservation: BodyReservation<'_>,
) -> Result<BudgetedBody, Problem> {
    let mut first = Bytes::new();
    let mut rest = Vec::new();
    let claim = claim_of(&body, max);
    if body.size_hint().lower() > max as u64 {
        return Err(body_too_large_problem(max));
    }
    while let Some(frame) = reservation.next_frame(&mut body).await.map_err(|_| reservation.refuse())? {
        let frame = frame.map_err(|_| Problem::invalid(CONNECTION_BROKEN))?;
        // Trailers are ignored.
        let Ok(data) = frame.into_data() else { continue };
        let bytes = first.len() + rest.len() + data.len();
        if bytes > max {
            return Err(body_too_large_problem(max));
        }
        if !reservation.grow(bytes, claim).await {
            return Err(reservation.refuse());
        }
        if first.is_empty() && rest.is_empty() {
            first = data;
        } else {
            // The announced length only caps the growth, because the rest may never come.
            if bytes > rest.capacity() {
                rest.reserve_exact((2 * bytes).min(claim).max(bytes) - rest.len());
            }
            rest.extend_from_slice(&std::mem::take(&mut first));
            rest.extend_from_slice(&data);
        }
    }
    let bytes = if rest.is_empty() { first } else { rest.into() };
    Ok(reservation.finish(bytes))
}

pub fn body_too_large_problem(max: usize) -> Problem {
    Problem::new(Code::TooLarge, format!("the body is over {max} bytes; nothing was done"))
}

/// Attaches a budget permit to the bytes, so that it is released when they are dropped.
pub fn attach_permit(bytes: Bytes, budget_permit: impl Send + 'static) -> Bytes {
    Bytes::from_owner(BytesWithPermit { bytes, _budget_permit: budget_permit })
}

struct BytesWithPermit<R> {
    bytes: Bytes,
    _budget_permit: R,
}

impl<R> AsRef<[u8]> for BytesWithPermit<R> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The decoded parameters of the path.
pub struct PathSegments<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathSegments<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<PathSegments<T>, Problem> {
        match Path::<T>::from_request_parts(parts, state).await {
            Ok(Path(segments)) => Ok(PathSegments(segments)),
            Err(PathRejection::FailedToDeserializePathParams(error)) => Err(Problem::invalid(error.body_text())),
            Err(_) => Err(Problem::invalid("the path cannot be parsed")),
        }
    }
}
