//! One attempt over HTTP: a POST with one deadline for name resolution, connection, TLS, head and body.
//!
//! A host name is resolved once, the SSRF guard checks its addresses, and only those are connected to. With a proxy,
//! the proxy resolves the name. Redirects are not followed. This module doesn't schedule deliveries or decide about
//! retries.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, Response, Uri, Version,
    body::Incoming,
    header::{
        ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, HeaderValue, LOCATION, RETRY_AFTER,
        TRANSFER_ENCODING, USER_AGENT,
    },
};
use onceward_core::{
    seams::Clock,
    trace::TraceContext,
    webhooks::{AppId, SequenceGap, bounds::RESPONSE_BYTES_MAX},
};
use onceward_pool::Pool;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};
use tracing::debug;
use url::{Host, Position, Url};

use crate::{
    bounds::{CONNECTION_AGE_MAX, DIAL_ADDRESSES_MAX, DIAL_NEXT_AFTER, IDLE_MAX, IDLE_TIMEOUT},
    connection::{Connection, Origin, OutgoingRequest},
    failure::AttemptFailure,
    guard::{SsrfGuard, UrlError},
    header_case::header_case_extensions,
    resolve::{DnsLookups, Resolve},
    transport::{NoProxyRule, OutboundProxy, TransportConfig, basic_auth_header},
};

const AGENT: HeaderValue = HeaderValue::from_static(concat!("Onceward/", env!("CARGO_PKG_VERSION")));
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const FORM: HeaderValue = HeaderValue::from_static("application/x-www-form-urlencoded");
const DIRECTIVE: HeaderName = HeaderName::from_static("webhook-delivery");
/// The header in which Discord gives the wait after a 429 in seconds. Its `Retry-After` may be in milliseconds.
const RESET_AFTER: &str = "x-ratelimit-reset-after";
const EVENT_TYPE: HeaderName = HeaderName::from_static("onceward-event-type");
const TEST: HeaderName = HeaderName::from_static("onceward-test");
const SEQUENCE: HeaderName = HeaderName::from_static("onceward-sequence");
const SKIPPED: HeaderName = HeaderName::from_static("onceward-sequence-skipped");
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// Headers that frame the request or control the connection. The endpoint's own headers can't set them.
const CONNECTION_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The request of one delivery attempt. It doesn't implement `Debug`, because it holds decrypted secrets.
#[derive(Clone)]
pub struct WebhookRequest<'p> {
    /// The application. Connections and lookups are shared fairly between applications.
    pub app: AppId,
    pub url: &'p str,
    pub message_id: &'p str,
    pub event_type: Option<&'p str>,
    pub is_test: bool,
    /// The wall-clock time of this attempt, in Unix seconds.
    pub timestamp_s: u64,
    pub signature: &'p str,
    pub sequence: Option<u64>,
    /// The sequence numbers before `sequence` that were skipped by a restore from backup.
    pub skipped: Option<SequenceGap>,
    /// The trace context of the attempt, if it is traced.
    pub trace: Option<TraceContext>,
    /// The endpoint's own headers. Those with reserved names are not sent.
    pub headers: Vec<(&'p str, &'p [u8])>,
    pub body: Bytes,
}

/// A request for an OAuth token. It doesn't implement `Debug`, because it holds a decrypted secret.
pub struct TokenRequest<'r> {
    pub app: AppId,
    pub url: &'r str,
    pub authorization: Option<String>,
    pub form: Bytes,
}

/// A request to a receiver or to its OAuth token URL. Both use the same SSRF guard, proxy and timeout.
#[derive(Clone, Copy)]
enum OutboundCall<'c> {
    Delivery(&'c WebhookRequest<'c>),
    Token(&'c TokenRequest<'c>),
}

/// The receiver's response to an attempt, or the failure to get one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptResponse {
    /// The HTTP status, or 0 if no complete response head arrived.
    pub status: u16,
    /// The start of the response body, at most [`RESPONSE_BYTES_MAX`] bytes. Invalid UTF-8 is replaced.
    pub body: String,
    /// Whether `body` was cut short.
    pub truncated: bool,
    pub took: Duration,
    /// How long the receiver asks to wait before the next attempt.
    pub retry_after: Option<Duration>,
    /// The `X-RateLimit-Reset-After` of a 429.
    pub reset_after: Option<Duration>,
    /// The instruction in the response's `webhook-delivery` header, if any.
    pub directive: Option<ReceiverDirective>,
    /// What went wrong, or `None` if the response was read to its end or to the size limit.
    pub failure: Option<AttemptFailure>,
}

/// An instruction that a receiver can give in the `webhook-delivery` response header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiverDirective {
    /// `disable`: disable the endpoint.
    Disable,
    /// `abort-message`: don't retry this message.
    Abort,
}

impl ReceiverDirective {
    fn from_header(value: &HeaderValue) -> Option<ReceiverDirective> {
        match value.as_bytes() {
            b"disable" => Some(ReceiverDirective::Disable),
            b"abort-message" => Some(ReceiverDirective::Abort),
            _ => None,
        }
    }
}

/// Sends requests to receivers: over HTTP, or in memory for a simulation.
pub trait WebhookClient: Send + Sync + 'static {
    fn post<'p>(&'p self, post: &'p WebhookRequest<'_>) -> BoxFuture<'p, AttemptResponse>;
    fn request_token<'r>(&'r self, request: &'r TokenRequest<'_>) -> BoxFuture<'r, AttemptResponse>;
}

impl WebhookClient for HttpSender {
    fn post<'p>(&'p self, post: &'p WebhookRequest<'_>) -> BoxFuture<'p, AttemptResponse> {
        Box::pin(self.post(post))
    }

    fn request_token<'r>(&'r self, request: &'r TokenRequest<'_>) -> BoxFuture<'r, AttemptResponse> {
        Box::pin(self.send_with_timeout(OutboundCall::Token(request)))
    }
}

/// The HTTP client that sends a node's delivery attempts.
pub struct HttpSender {
    guard: SsrfGuard,
    timeout: Duration,
    dns: Arc<DnsLookups>,
    /// Idle connections. The SSRF guard checked their addresses when they were opened.
    pool: Arc<Pool<Connection>>,
    tls: TlsConnector,
    proxy: Option<OutboundProxy>,
    no_proxy: Vec<NoProxyRule>,
    clock: Arc<dyn Clock>,
    names: Vec<SignatureHeaderNames>,
}

/// The names of the three headers for the message id, the attempt's timestamp and the signature.
type SignatureHeaderNames = [HeaderName; 3];

fn signature_header_names(prefix: &str) -> Option<SignatureHeaderNames> {
    let name = |last| HeaderName::from_bytes(format!("{prefix}-{last}").as_bytes()).ok();
    Some([name("id")?, name("timestamp")?, name("signature")?])
}

impl HttpSender {
    pub fn new(
        guard: SsrfGuard,
        timeout: Duration,
        transport: &TransportConfig,
        resolver: Box<dyn Resolve>,
        clock: Arc<dyn Clock>,
    ) -> Result<HttpSender, tokio_rustls::rustls::Error> {
        let (tls, proxy) = (TlsConnector::from(Arc::new(transport.tls_config()?)), transport.proxy.clone());
        let idle_max = transport.idle_max.map_or(IDLE_MAX, |max| max.min(IDLE_MAX));
        let (pool, signed) =
            (Pool::new(IDLE_TIMEOUT, idle_max), signature_header_names("webhook").into_iter().collect());
        let no_proxy = transport.no_proxy.clone();
        Ok(HttpSender {
            guard,
            timeout,
            dns: DnsLookups::new(resolver),
            pool,
            tls,
            proxy,
            no_proxy,
            clock,
            names: signed,
        })
    }

    /// Sets the prefixes of the signature headers. A prefix that isn't valid in a header name is ignored.
    pub fn with_prefixes(self, prefixes: &[String]) -> HttpSender {
        HttpSender { names: prefixes.iter().filter_map(|prefix| signature_header_names(prefix)).collect(), ..self }
    }

    pub fn guard(&self) -> &SsrfGuard {
        &self.guard
    }

    /// Checks the URL of an endpoint that is being created or changed. A name that doesn't resolve passes, because
    /// addresses are checked again on every connect. For the same reason, a caller may time out on a slow lookup and
    /// continue without the result.
    pub async fn check_url(&self, text: &str) -> Result<Url, UrlError> {
        let url = self.guard.check_url(text)?;
        if let Some(Host::Domain(name)) = url.host()
            && self.proxy_for(&url).is_none()
            && let Some(addresses) = self.dns.try_lookup(name).await
        {
            self.guard.check_name(name, &addresses)?;
        }
        Ok(url)
    }

    pub async fn post(&self, post: &WebhookRequest<'_>) -> AttemptResponse {
        self.send_with_timeout(OutboundCall::Delivery(post)).await
    }

    async fn send_with_timeout(&self, call: OutboundCall<'_>) -> AttemptResponse {
        let began = Instant::now();
        let mut answered = AttemptResponse::default();
        let ended = timeout_at(began + self.timeout, self.exchange(call, &mut answered)).await;
        answered.failure = match ended {
            Ok(Ok(())) => None,
            Ok(Err(failure)) => Some(failure),
            Err(_) if answered.status == 0 => Some(AttemptFailure::NoResponse(self.timeout)),
            Err(_) => Some(AttemptFailure::Incomplete(self.timeout)),
        };
        answered.took = began.elapsed();
        answered
    }

    async fn exchange(&self, call: OutboundCall<'_>, answered: &mut AttemptResponse) -> Result<(), AttemptFailure> {
        let (app, url, body, own_headers) = match call {
            OutboundCall::Delivery(post) => (post.app, post.url, &post.body, &post.headers[..]),
            OutboundCall::Token(request) => (request.app, request.url, &request.form, &[][..]),
        };
        let url = Url::parse(url).map_err(|_| AttemptFailure::Url)?;
        match url.scheme() {
            "https" => {}
            // The endpoint was created when http was still allowed.
            "http" if self.guard.https_only => return Err(AttemptFailure::HttpsOnly),
            "http" => {}
            _ => return Err(AttemptFailure::Url),
        }
        let origin = Origin::from(&url[..Position::BeforePath]);
        let spelling = header_case_extensions(own_headers.iter().map(|(name, _)| *name)).await;
        let make_request = || {
            let mut request = build_post_request(&url, body)?;
            *request.headers_mut() = match call {
                OutboundCall::Delivery(post) => headers(&url, post, &self.names)?,
                OutboundCall::Token(request) => token_headers(&url, request)?,
            };
            *request.extensions_mut() = spelling.clone();
            Ok(request)
        };
        let mut request = make_request()?;
        if let Some(mut connection) = self.pool.take(&origin) {
            match connection.send(request).await {
                Ok(response) => return self.read_response(app, origin, connection, response, answered).await,
                // The receiver closed the idle connection, so retry on a new one. If it already got part of the
                // request, the retry has the same message id, and receivers must expect duplicates anyway.
                Err(error) if error.closed_before_response => {
                    request = error.unsent.map_or_else(make_request, Ok)?;
                }
                Err(error) => return Err(error.failure),
            }
        }
        // Boxed, because the handshake's state takes kilobytes, and most attempts reuse a connection.
        let mut connection = Box::pin(self.connect(app, &url)).await?;
        let response = connection.send(request).await.map_err(|error| error.failure)?;
        self.read_response(app, origin, connection, response, answered).await
    }

    fn proxy_for(&self, url: &Url) -> Option<&OutboundProxy> {
        let is_direct = || url.host().is_some_and(|host| self.no_proxy.iter().any(|hosts| hosts.matches(&host)));
        self.proxy.as_ref().filter(|_| !is_direct())
    }

    /// Opens a connection to the URL's host, through the proxy or to an address that the SSRF guard allows.
    async fn connect(&self, app: AppId, url: &Url) -> Result<Connection, AttemptFailure> {
        let tls = if url.scheme() == "https" { Some(server_name(url)?) } else { None };
        let port = url.port_or_known_default().ok_or(AttemptFailure::Url)?;
        if let Some(proxy) = self.proxy_for(url) {
            self.guard.check_url(url.as_str()).map_err(|_| AttemptFailure::Proxy)?;
            let receiver = format!("{}:{port}", url.host_str().ok_or(AttemptFailure::Url)?);
            return Connection::from_stream(proxy.connect(&receiver).await?, tls.map(|name| (&self.tls, name))).await;
        }
        let addresses: Arc<[IpAddr]> = match url.host().ok_or(AttemptFailure::Url)? {
            Host::Ipv4(address) => [IpAddr::V4(address)].into(),
            Host::Ipv6(address) => [IpAddr::V6(address)].into(),
            Host::Domain(name) => {
                self.dns.lookup(app, name).await.ok_or_else(|| AttemptFailure::Unresolved(name.to_owned()))?
            }
        };
        let allowed = self.guard.allowed_addresses(&addresses).map_err(|refused| match (refused, url.domain()) {
            (Some(refused), Some(name)) => {
                debug!(name, %refused, "a receiver's name has no address that may be reached");
                AttemptFailure::RefusedName(name.to_owned())
            }
            (Some(refused), None) => AttemptFailure::Refused(refused),
            (None, _) => AttemptFailure::Unresolved(url.host_str().unwrap_or_default().to_owned()),
        })?;
        let mut left = allowed.iter().take(DIAL_ADDRESSES_MAX).peekable();
        let mut failure = AttemptFailure::Connect("cannot connect");
        while let Some(address) = left.next() {
            let tls = tls.clone().map(|name| (&self.tls, name));
            let dial = Connection::dial(SocketAddr::new(*address, port), tls);
            // The last address gets the rest of the deadline.
            let dialled = match left.peek() {
                Some(_) => {
                    timeout(DIAL_NEXT_AFTER, dial).await.unwrap_or(Err(AttemptFailure::Connect("connection timed out")))
                }
                None => dial.await,
            };
            match dialled {
                Ok(connection) => return Ok(connection),
                Err(why) => failure = why,
            }
        }
        Err(failure)
    }

    async fn read_response(
        &self,
        app: AppId,
        origin: Origin,
        mut connection: Connection,
        response: Response<Incoming>,
        answered: &mut AttemptResponse,
    ) -> Result<(), AttemptFailure> {
        let (head, body) = response.into_parts();
        answered.status = head.status.as_u16();
        let reset_after = head.headers.get(RESET_AFTER).filter(|_| head.status == hyper::StatusCode::TOO_MANY_REQUESTS);
        answered.reset_after = reset_after.and_then(|value| parse_seconds(value.to_str().ok()?));
        answered.retry_after = retry_after(&head.headers, self.clock.as_ref());
        answered.directive = head.headers.get(DIRECTIVE).and_then(ReceiverDirective::from_header);
        let mut bytes = BytesMut::new();
        let read = connection.read_body(body, &mut bytes).await;
        (answered.body, answered.truncated) = match head.headers.get(LOCATION).filter(|_| head.status.is_redirection())
        {
            Some(to) => {
                truncated_text(&[b"a redirect to ", to.as_bytes(), b", which is not followed\n", &bytes].concat())
            }
            None => truncated_text(&bytes),
        };
        let has_length = head.headers.contains_key(CONTENT_LENGTH) || head.headers.contains_key(TRANSFER_ENCODING);
        // A body without a length ends when the connection closes, and many servers close without a TLS `close_notify`.
        if read == Err(AttemptFailure::Closed) && !has_length && head.version < Version::HTTP_2 {
            return Ok(());
        }
        read?;
        // Reuse the connection only if the whole body was read and it isn't too old. Otherwise dropping it closes it.
        if bytes.len() <= RESPONSE_BYTES_MAX && connection.connected_at.elapsed() < CONNECTION_AGE_MAX {
            self.pool.put(app, origin, connection);
        }
        Ok(())
    }
}

/// Reads `Retry-After`. It is a number of seconds, perhaps with a fraction, or a date, which is compared with the wall
/// clock.
pub(crate) fn retry_after(headers: &HeaderMap, clock: &dyn Clock) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(clock.wall_ms());
    parse_seconds(text).or_else(|| Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default()))
}

fn parse_seconds(text: &str) -> Option<Duration> {
    let is_decimal = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    Duration::try_from_secs_f64(text.parse().ok().filter(|_| is_decimal)?).ok()
}

fn server_name(url: &Url) -> Result<ServerName<'static>, AttemptFailure> {
    Ok(match url.host().ok_or(AttemptFailure::Url)? {
        Host::Ipv4(address) => ServerName::IpAddress(IpAddr::V4(address).into()),
        Host::Ipv6(address) => ServerName::IpAddress(IpAddr::V6(address).into()),
        Host::Domain(name) => {
            ServerName::try_from(name.trim_end_matches('.').to_owned()).map_err(|_| AttemptFailure::Url)?
        }
    })
}

fn build_post_request(url: &Url, body: &Bytes) -> Result<OutgoingRequest, AttemptFailure> {
    let target = &url[Position::BeforePath..Position::AfterQuery];
    let mut request = Request::new(Full::new(body.clone()));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = target.parse::<Uri>().map_err(|_| AttemptFailure::Url)?;
    Ok(request)
}

fn header_value(text: &str) -> Result<HeaderValue, AttemptFailure> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| AttemptFailure::Url)
}

fn token_headers(url: &Url, request: &TokenRequest<'_>) -> Result<HeaderMap, AttemptFailure> {
    let host = header_value(&url[Position::BeforeHost..Position::AfterPort])?;
    let mut headers = HeaderMap::from_iter([(HOST, host), (CONTENT_TYPE, FORM), (ACCEPT, JSON), (USER_AGENT, AGENT)]);
    if let Some(authorization) = &request.authorization {
        headers.insert(AUTHORIZATION, header_value(authorization)?);
    }
    Ok(headers)
}

fn headers(url: &Url, post: &WebhookRequest<'_>, names: &[SignatureHeaderNames]) -> Result<HeaderMap, AttemptFailure> {
    let mut headers = HeaderMap::with_capacity(6 + 3 * names.len() + post.headers.len());
    headers.insert(HOST, header_value(&url[Position::BeforeHost..Position::AfterPort])?);
    headers.insert(CONTENT_TYPE, JSON);
    headers.insert(USER_AGENT, AGENT);
    if let Some(credentials) = basic_auth_header(url) {
        headers.insert(AUTHORIZATION, header_value(&credentials)?);
    }
    let (message_id, signature) = (header_value(post.message_id)?, header_value(post.signature)?);
    let timestamp_s = HeaderValue::from(post.timestamp_s);
    for [id, timestamp, signed] in names {
        headers.insert(id, message_id.clone());
        headers.insert(timestamp, timestamp_s.clone());
        headers.insert(signed, signature.clone());
    }
    if let Some(event_type) = post.event_type {
        headers.insert(EVENT_TYPE, header_value(event_type)?);
    }
    if post.is_test {
        headers.insert(TEST, HeaderValue::from_static("true"));
    }
    if let Some(sequence) = post.sequence {
        headers.insert(SEQUENCE, HeaderValue::from(sequence));
    }
    if let Some(SequenceGap { first, last }) = post.skipped {
        headers.insert(SKIPPED, header_value(&format!("{first}-{last}"))?);
    }
    if let Some(trace) = post.trace {
        headers.insert(TRACEPARENT, header_value(&trace.to_string())?);
    }
    // Common firewall rules reject a request without an `Accept` header.
    let sets_accept = post.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(ACCEPT.as_str()));
    if !sets_accept {
        headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    }
    if post.headers.is_empty() {
        return Ok(headers);
    }
    let own = headers.keys().cloned().chain([SEQUENCE]).collect::<Vec<_>>();
    for (name, text) in &post.headers {
        // The headers were checked when the endpoint got them. If one still can't be sent, the delivery is made without
        // it.
        let (Ok(name), Ok(text)) = (name.parse::<HeaderName>(), HeaderValue::from_bytes(text)) else { continue };
        if !own.contains(&name) && !CONNECTION_HEADERS.contains(&name.as_str()) {
            headers.append(name, text);
        }
    }
    Ok(headers)
}

/// Returns the start of a body as text, cut at a character boundary, and whether it was truncated.
pub(crate) fn truncated_text(bytes: &[u8]) -> (String, bool) {
    let kept = &bytes[..bytes.len().min(RESPONSE_BYTES_MAX)];
    let cut = kept.len() < bytes.len();
    let kept = match str::from_utf8(kept) {
        // The cut split a multi-byte character, so drop that character.
        Err(error) if cut && error.error_len().is_none() => &kept[..error.valid_up_to()],
        _ => kept,
    };
    let mut text = String::from_utf8_lossy(kept).into_owned();
    // The text may have grown past the limit, because U+FFFD is longer than the invalid byte that it replaces.
    let longer = text.len() > RESPONSE_BYTES_MAX;
    if longer {
        let boundary = (0..=RESPONSE_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at));
        text.truncate(boundary.unwrap_or_default());
    }
    (text, cut || longer)
}
