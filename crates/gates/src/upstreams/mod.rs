//! The HTTP client for the upstreams of gates. A request fails over to another server only if nothing of it was sent,
//! or if it is safe to retry.

pub mod budget;
pub(crate) mod connections;
pub mod idle_timeout;
pub mod overtime;
pub mod servers;

use std::{
    collections::{BTreeSet, HashMap},
    error::Error,
    io,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
    vec,
};

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header::HOST},
};
use connections::{UpstreamConnection, UpstreamOrigin, UpstreamResponse};
use futures::future::BoxFuture;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::{
    HttpConnector,
    dns::{GaiResolver, Name},
};
use idle_timeout::UploadProgress;
use onceward_http::{
    TRACEPARENT,
    problem::{Code, Problem},
};
use onceward_pool::Pool;
use onceward_settings::{AllowedUpstream, Settings, is_link_local, parse_origin};
use onceward_tls::TrustRoots;
use onceward_trace::{Span, SpanKind};
use overtime::CallTimeout;
use parking_lot::RwLock;
use servers::UpstreamServer;
use tokio::time::timeout;
use tokio_rustls::rustls::ClientConfig;
use tower::{Service, ServiceExt};
use url::Url;

use crate::bounds::{UPSTREAM_IDLE_TIMEOUT, UPSTREAM_KEEPALIVE};

/// The HTTP client for upstreams, with its allow list and its connection pool.
pub struct UpstreamClient {
    upstreams: Vec<AllowedUpstream>,
    /// A cache of the servers that have passed the allow list in the settings, which keeps it small.
    allowed: RwLock<HashMap<String, Arc<UpstreamServer>>>,
    own_ports: BTreeSet<u16>,
    tls: Arc<ClientConfig>,
    pool: Arc<Pool<UpstreamConnection>>,
}

/// The servers and timeouts for one upstream request.
#[derive(Clone)]
pub struct UpstreamTarget {
    /// The servers, in the order in which they are tried.
    pub servers: Vec<Arc<UpstreamServer>>,
    /// The connect timeout for each server, including the TLS handshake.
    pub connect_timeout: Duration,
    /// How long a server may be idle before its response head arrives.
    pub timeout: CallTimeout,
}

/// The reason why an upstream call has no usable response.
#[derive(Debug)]
pub enum UpstreamError {
    /// Nothing was sent, so the upstream did nothing.
    NotSent,
    /// The request was sent but no response arrived, so the upstream may have acted.
    OutcomeUnknown,
    /// The client's body was cut off or malformed while it was being forwarded.
    BrokenRequest,
    /// The upstream began a streamed response, but the gate couldn't add the option that requests its token usage.
    Unmetered,
}

impl From<UpstreamError> for Problem {
    fn from(error: UpstreamError) -> Problem {
        match error {
            UpstreamError::NotSent => Problem::unavailable("not applied: the API behind this gate can't be reached"),
            UpstreamError::BrokenRequest => {
                Problem::invalid("the body is malformed, or the connection broke before its end")
            }
            UpstreamError::Unmetered => {
                Problem::invalid("the request for a stream must be JSON in UTF-8, without compression")
                    .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE)
            }
            UpstreamError::OutcomeUnknown => Problem::new(
                Code::OutcomeUnknown,
                "the API behind this gate didn't answer: it may or may not have done what was asked",
            ),
        }
    }
}

impl UpstreamClient {
    /// Creates the client. Fails if the file in `gates.ca` can't be read.
    pub fn new(settings: &Settings) -> Result<UpstreamClient, String> {
        Ok(UpstreamClient {
            upstreams: settings.gates.upstreams.0.clone(),
            allowed: RwLock::default(),
            own_ports: settings.cluster_ports(),
            tls: Arc::new(TrustRoots::WithDefaults.client_config_with_file("gates.ca", settings.gates.ca.as_deref())?),
            pool: Pool::new(UPSTREAM_IDLE_TIMEOUT, settings.http.max_connections as usize),
        })
    }

    /// Parses an upstream's URL, and checks that the settings allow it. The error completes "… must be …".
    pub fn check_url(&self, text: &str) -> Result<Url, String> {
        let url = parse_origin(text).ok_or("the URL of a server without a path, like \"http://127.0.0.1:8080\"")?;
        let own = url.port_or_known_default().is_none_or(|port| self.own_ports.contains(&port));
        if own || !self.upstreams.iter().any(|upstream| upstream.allows(&url)) {
            let allowed: Vec<String> = self.upstreams.iter().map(ToString::to_string).collect();
            let allowed = if allowed.is_empty() { "none".to_owned() } else { allowed.join(", ") };
            return Err(format!(
                "allowed by gates.upstreams in the settings of the node, and not be a port of Onceward itself; allowed \
                 are: {allowed}"
            ));
        }
        Ok(url)
    }

    /// Returns the shared state of the server at the URL `upstream`, which is checked with [`Self::check_url`] on first
    /// use.
    pub(crate) fn server(&self, upstream: &str) -> Result<Arc<UpstreamServer>, String> {
        let allowed = self.allowed.read().get(upstream).cloned();
        if let Some(server) = allowed {
            return Ok(server);
        }
        self.check_url(upstream)?;
        let uri: Uri = upstream.parse().map_err(|_| "a URL")?;
        let parts = uri.into_parts();
        let server = parts.scheme.zip(parts.authority).ok_or("the URL of a server")?;
        let mut allowed = self.allowed.write();
        Ok(allowed.entry(upstream.to_owned()).or_insert_with(|| Arc::new(UpstreamServer::new(server))).clone())
    }

    /// Sends a request, reusing an idle connection if there is one. A request without `Host` gets the name of each
    /// server that is tried.
    pub async fn send_pooled(
        &self,
        target: &UpstreamTarget,
        request: Request<Body>,
    ) -> Result<UpstreamResponse, UpstreamError> {
        self.send_with_failover(target, request, true).await
    }

    /// Sends a request at most once, on a new connection, so that it is certain whether anything was sent.
    pub async fn call(
        &self,
        target: &UpstreamTarget,
        request: Request<Body>,
    ) -> Result<UpstreamResponse, UpstreamError> {
        self.send_with_failover(target, request, false).await
    }

    async fn send_with_failover(
        &self,
        target: &UpstreamTarget,
        request: Request<Body>,
        mut reuses: bool,
    ) -> Result<UpstreamResponse, UpstreamError> {
        let (head, body) = request.into_parts();
        let (progress, body) = UploadProgress::watch(body);
        let mut request = Request::from_parts(head, body);
        let _span = start_client_span(&mut request);
        let is_single_use = !reuses;
        let has_host = request.headers().contains_key(HOST);
        for known in &target.servers {
            if !has_host {
                let host = HeaderValue::from_str(known.server.1.as_str()).expect("an authority is visible ASCII");
                request.headers_mut().insert(HOST, host);
            }
            let mut is_new = false;
            while !is_new {
                let idle = reuses.then(|| self.pool.take(&known.server)).flatten();
                is_new = idle.is_none();
                let mut connection = match idle {
                    Some(idle) => idle,
                    None => match Box::pin(self.connect(&known.server, target.connect_timeout, is_single_use)).await {
                        Ok(connection) => connection,
                        Err(error) => {
                            known.mark_unreachable(&*error);
                            break;
                        }
                    },
                };
                // The server may be closing this idle connection right now, so keep a copy for a retry.
                let copy = if is_new { None } else { copy_if_safe(&request) };
                let timing_out = async {
                    progress.idle_for(target.timeout.duration).await;
                    target.timeout.spend_overtime().await;
                };
                let sent = tokio::select! {
                    biased;
                    sent = connection.send(request) => sent,
                    () = timing_out => {
                        known.log_no_response(&timeout_error(target.timeout.duration));
                        return Err(UpstreamError::OutcomeUnknown);
                    }
                };
                request = match sent {
                    Ok(response) => {
                        return Ok(connection.attach_to_response(&self.pool, known.server.clone(), response));
                    }
                    Err(mut error) => match (error.take_message(), copy) {
                        (Some(unsent), _) => {
                            if is_new {
                                known.mark_unreachable(error.error());
                            }
                            unsent
                        }
                        (None, Some(copy)) if !error.error().is_parse() => {
                            reuses = false;
                            copy
                        }
                        (None, _) if error.error().is_user() => return Err(UpstreamError::BrokenRequest),
                        (None, _) => {
                            known.log_no_response(error.error());
                            return Err(UpstreamError::OutcomeUnknown);
                        }
                    },
                };
            }
        }
        Err(UpstreamError::NotSent)
    }

    async fn connect(
        &self,
        server: &UpstreamOrigin,
        limit: Duration,
        is_single_use: bool,
    ) -> Result<UpstreamConnection, Box<dyn Error + Send + Sync>> {
        let mut tcp = HttpConnector::new_with_resolver(FilteringResolver(GaiResolver::new()));
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // This timeout is divided among the addresses of a host name.
        tcp.set_connect_timeout(Some(limit));
        // TCP keepalive fails the calls to a host that has disappeared.
        tcp.set_keepalive(Some(UPSTREAM_KEEPALIVE));
        let address =
            Uri::builder().scheme(server.0.clone()).authority(server.1.clone()).path_and_query("/").build()?;
        let tcp = tcp.map_response(move |stream| {
            // A port stays taken for a minute after an orderly close, so 500 calls a second would use up all of them.
            if is_single_use {
                let _ = stream.inner().set_zero_linger();
            }
            stream
        });
        let connecting = HttpsConnector::from((tcp, self.tls.clone())).oneshot(address);
        let stream = timeout(limit, connecting).await.map_err(|_| timeout_error(limit))??;
        Ok(UpstreamConnection::handshake(stream, is_single_use).await?)
    }
}

fn timeout_error(after: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {} ms", after.as_millis()))
}

/// Returns a copy of the request if it has a safe method and no body, so that sending it twice is harmless (RFC 9110,
/// 9.2.1).
fn copy_if_safe(request: &Request<Body>) -> Option<Request<Body>> {
    let is_safe = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    (is_safe && request.body().is_end_stream())
        .then(|| build_request(request.method(), request.uri(), request.headers().clone(), Body::empty()))
}

/// Builds a request for the path and query of `uri`.
pub fn build_request(method: &Method, uri: &Uri, headers: HeaderMap, body: Body) -> Request<Body> {
    let mut request = Request::new(body);
    *request.method_mut() = method.clone();
    *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    *request.headers_mut() = headers;
    request
}

/// Starts a client span under the current one, and passes it to the upstream in `traceparent`.
fn start_client_span(request: &mut Request<Body>) -> Span {
    let span = Span::child("call", SpanKind::Client);
    if let Some(trace) = span.context() {
        let parent = HeaderValue::from_str(&trace.to_string()).expect("hex digits and hyphens");
        request.headers_mut().insert(TRACEPARENT, parent);
    }
    span
}

/// The system's DNS resolver, with link-local addresses filtered out.
#[derive(Clone)]
struct FilteringResolver(GaiResolver);

impl Service<Name> for FilteringResolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let found = self.0.call(name);
        Box::pin(async move {
            let allowed: Vec<SocketAddr> = found.await?.filter(|address| !is_link_local(address.ip())).collect();
            if allowed.is_empty() {
                Err(io::Error::other("the name has no address that may be called"))
            } else {
                Ok(allowed.into_iter())
            }
        })
    }
}
