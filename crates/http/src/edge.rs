//! The processing that all requests and responses share. A request gets an id, has its head validated, and takes a slot
//! among the requests in flight. A response gets the id and the trace context, and is counted in the metrics.

use std::{
    future::ready,
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use axum::{
    Router,
    body::{Body, HttpBody},
    http::{HeaderName, HeaderValue, Method, Request, StatusCode, Version, header::HOST, request::Parts},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use onceward_shard::track_serving_leader;
use onceward_tasks::abort_on_panic;
use onceward_trace::Span;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use tracing::{Instrument, Level, debug, enabled, error_span, field::Empty};

use crate::{
    FrontendState, Operation, Routes,
    bounds::{DEADLINE_MS_MAX, TARGET_BYTES_MAX},
    call::RequestContext,
    client,
    connection::RequestHandler,
    cors, large_responses,
    large_responses::LargeResponseBudget,
    listener::Listener,
    metrics::Metrics,
    openapi,
    problem::Problem,
    request_body::RequestBody,
    request_id,
    request_id::{REQUEST_ID, TRACEPARENT},
    routes::Route,
    svix,
};

/// The header that marks a response as the replay of a stored one.
pub const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");
/// The header with the id of the responding node.
const NODE: HeaderName = HeaderName::from_static("onceward-node");
/// The header with the id of the leader to which this node forwarded the call. Clients can call that node directly next
/// time.
const LEADER: HeaderName = HeaderName::from_static("onceward-leader");

/// The entry point for requests on the node's HTTP port. It applies the common limits, and routes each request to its
/// handler.
#[derive(Clone)]
pub struct HttpService {
    frontend: Arc<FrontendState>,
    /// This node's id, as a header value.
    node: HeaderValue,
    router: Router,
    shortcut: Option<Route>,
    in_flight: Arc<AtomicU32>,
    large: LargeResponseBudget,
}

impl HttpService {
    pub fn new(frontend: Arc<FrontendState>, routes: Routes) -> HttpService {
        let (node, large, shortcut) =
            (frontend.node.into(), LargeResponseBudget::new(&frontend), routes.shortcut.clone());
        frontend.audited_operations.get_or_init(|| routes.audited_summaries());
        let router = openapi::with_openapi_route(routes).into_router();
        HttpService { frontend, node, router, shortcut, in_flight: Arc::default(), large }
    }

    /// Handles one request that `peer` sent. It never fails: every error is turned into a response.
    pub fn respond<B>(&self, peer: IpAddr, request: Request<B>) -> impl Future<Output = Response>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        self.respond_or_reject(Ok(0), peer, request)
    }

    /// Handles a request. `stalled` is the number of requests that wait for their bodies, which don't count as in flight,
    /// or else the refusal of all but health checks. Routing happens before the future is created, which keeps this
    /// per-request allocation small.
    fn respond_or_reject<B>(
        &self,
        stalled: Result<u32, Problem>,
        peer: IpAddr,
        request: Request<B>,
    ) -> impl Future<Output = Response>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        let started = Instant::now();
        let serial = request_id::next_serial();
        let request_id = request_id::from_headers_or_serial(request.headers(), serial);
        let traceparent = request_id::traceparent(request.headers());
        // The span adds the request id to log lines. For a rate-limit check it costs more than the decision, so it is
        // skipped unless the level is `debug`, the only one that logs single checks.
        let shortcut = self.shortcut.as_ref().filter(|route| route.matches(&request));
        let span = match shortcut.is_none() || enabled!(Level::DEBUG) {
            true => error_span!("request", request_id = request_id.to_str().unwrap_or_default(), token = Empty),
            false => tracing::Span::none(),
        };
        debug!(parent: &span, method = %request.method(), path = request.uri().path(), "came in");
        let context = Arc::new(RequestContext {
            frontend: self.frontend.clone(),
            peer,
            client: client::client_address(&self.frontend.settings, peer, request.headers()),
            serial,
            operation: OnceLock::new(),
            caller: OnceLock::new(),
            deadline: OnceLock::new(),
        });

        let is_webhooks = svix::is_webhooks_path(request.uri().path());
        let traced = self.frontend.sampling.span(request.headers());
        let origin = is_webhooks.then(|| cors::listed_origin(&self.frontend, request.headers())).flatten();
        let (slot, routed) = match origin.as_ref().and_then(|_| cors::intercept(&self.frontend, &request)) {
            Some(response) => (None, ready(response).boxed()),
            None => match span.in_scope(|| self.admit_and_route(stalled, shortcut, request, &context)) {
                Ok((slot, routed)) => (Some(slot), routed),
                Err(problem) => (None, ready(problem.into_response()).boxed()),
            },
        };
        async move {
            let (mut response, leader) = track_serving_leader(traced.in_scope(routed.instrument(span.clone()))).await;
            drop(slot);
            if is_webhooks {
                response = svix::rewrite_error_response(response);
            }

            let took = started.elapsed();
            debug!(parent: &span, status = response.status().as_u16(), micros = took.as_micros() as u64, "answered");
            let headers = response.headers_mut();
            headers.insert(REQUEST_ID, request_id);
            headers.insert(NODE, self.node.clone());
            if let Some(leader) = leader {
                headers.insert(LEADER, leader.0.into());
            }
            if let Some(traceparent) = traceparent {
                headers.insert(TRACEPARENT, traceparent);
            }
            if let Some(origin) = origin {
                cors::allow(headers, origin);
            }
            if traced.is_traced() {
                annotate_span(&traced, context.operation.get(), response.status());
            }
            self.frontend.metrics.record_request(context.operation.get(), response.status(), took);
            response
        }
    }

    fn admit_and_route<'e, B>(
        &'e self,
        stalled: Result<u32, Problem>,
        shortcut: Option<&'e Route>,
        request: Request<B>,
        context: &Arc<RequestContext>,
    ) -> Result<(InFlightSlot<'e>, BoxFuture<'e, Response>), Problem>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        self.validate_request_head(&request)?;
        let is_health = is_health_or_metrics(&request);
        let max = if is_health { u32::MAX } else { self.frontend.settings.max_in_flight + stalled? };
        let Some(slot) = InFlightSlot::try_acquire(&self.in_flight, max) else {
            self.frontend.metrics.refused_in_flight.inc();
            return Err(Problem::unavailable("not applied: too many requests are in flight on this node"));
        };
        let (mut parts, body) = request.into_parts();
        set_host_from_absolute_uri(&mut parts);
        svix::trim_trailing_slash(&mut parts.uri);
        parts.extensions.insert(context.clone());
        let request = Request::from_parts(parts, Body::new(body));
        let routed = match shortcut {
            Some(route) => route.respond(request),
            None => self.call_router(request, is_health, context.clone()).boxed(),
        };
        Ok((slot, routed))
    }

    async fn call_router(&self, request: Request<Body>, is_health: bool, context: Arc<RequestContext>) -> Response {
        let response = match self.router.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        };
        match large_responses::is_large(&response) {
            true if is_health => self.large.try_charge(response).await,
            true => self.charge_large_response(response, &context).await,
            false => response,
        }
    }

    /// Charges a large response to the budget for large bodies.
    async fn charge_large_response(&self, response: Response, context: &RequestContext) -> Response {
        let reads = context.operation.get().is_some_and(|operation| operation.method == "GET");
        if !reads && !response.headers().contains_key(REPLAYED) {
            // The request has changed something, so its response must be sent even if the budget is exhausted.
            return self.large.try_charge(response).await;
        }
        let default = || tokio::time::Instant::now() + Duration::from_millis(DEADLINE_MS_MAX);
        let until = context.deadline.get().copied().unwrap_or_else(default);
        match self.large.charge_until(response, until).await {
            Some(response) => response,
            None => {
                self.frontend.metrics.refused_bodies.inc();
                Problem::unavailable("not applied: too many large answers are being sent by this node").into_response()
            }
        }
    }

    fn validate_request_head<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        check_host(request)?;
        let target = request.uri().path_and_query().map_or("", |target| target.as_str());
        if target.len() > TARGET_BYTES_MAX {
            let detail =
                format!("the request target has {} bytes; at most {TARGET_BYTES_MAX} are allowed", target.len());
            return Err(Problem::invalid(detail).with_status(StatusCode::URI_TOO_LONG));
        }
        let headers = request.headers();
        let (count, count_max) = (headers.len(), self.frontend.settings.max_headers as usize);
        // Count each header as on the wire: name, colon, space, value, line end.
        let bytes =
            headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4).sum::<usize>() + target.len();
        let bytes_max = self.frontend.settings.max_header_bytes as usize;
        if count > count_max || bytes > bytes_max {
            let detail = format!(
                "the head has {count} headers and {bytes} bytes; at most {count_max} and {bytes_max} are allowed"
            );
            return Err(Problem::invalid(detail).with_status(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE));
        }
        if !is_percent_encoded(request.uri().path().as_bytes()) {
            return Err(Problem::invalid("the path has a % that is not followed by two hex digits"));
        }
        Ok(())
    }

    /// Serves a listener in a new task. This is not generic, so the listener's code is compiled here and not with the
    /// binary.
    pub fn serve(self, listener: Listener, stop: CancellationToken) -> JoinHandle<()> {
        tokio::spawn(abort_on_panic(listener.serve(self, stop)))
    }
}

impl RequestHandler for HttpService {
    fn respond(&self, peer: IpAddr, request: Request<RequestBody>) -> BoxFuture<'_, Response> {
        Box::pin(self.respond_or_reject(Ok(request.body().stalled_on_port()), peer, request))
    }

    fn respond_over_limit(
        &self,
        refusal: Problem,
        peer: IpAddr,
        request: Request<RequestBody>,
    ) -> BoxFuture<'_, Response> {
        Box::pin(self.respond_or_reject(Err(refusal), peer, request))
    }

    fn metrics(&self) -> &Metrics {
        &self.frontend.metrics
    }
}

/// Records the request's route and the response's status in the trace span.
fn annotate_span(span: &Span, operation: Option<&Operation>, status: StatusCode) {
    if let Some(Operation { method, path, .. }) = operation {
        span.rename(format!("{method} {path}"));
        span.set_attribute("http.request.method", *method);
        span.set_attribute("http.route", *path);
    }
    span.set_attribute("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() {
        span.set_error("");
    }
}

/// Returns whether the request is a health check or a metrics scrape. These are served under overload, so that an
/// orchestrator doesn't take the node for dead.
fn is_health_or_metrics<B>(request: &Request<B>) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
        && matches!(request.uri().path(), "/livez" | "/readyz" | "/metrics")
}

/// Checks that the request has exactly one valid Host header ([RFC 9112,
/// 3.2](https://www.rfc-editor.org/rfc/rfc9112#section-3.2)). Only HTTP/1.0 may omit it.
pub fn check_host<B>(request: &Request<B>) -> Result<(), Problem> {
    let mut hosts = request.headers().get_all(HOST).iter();
    let is_host = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:[]".contains(byte);
    match (hosts.next(), hosts.next()) {
        (_, Some(_)) => Err(Problem::invalid("the request has more than one Host header")),
        (Some(host), None) if !host.as_bytes().iter().all(is_host) => {
            Err(Problem::invalid("the Host header must be a name or an address, with or without a port"))
        }
        (None, None) if request.version() > Version::HTTP_10 => Err(Problem::invalid("the Host header is missing")),
        _ => Ok(()),
    }
}

/// Replaces the Host header with the host of an absolute target like `http://host/path`.
pub fn set_host_from_absolute_uri(parts: &mut Parts) {
    let host = parts.uri.authority().map(|authority| authority.as_str().rsplit('@').next().unwrap_or_default());
    if let Some(host) = host.and_then(|host| HeaderValue::from_str(host).ok()) {
        parts.headers.insert(HOST, host);
    }
}

fn is_percent_encoded(path: &[u8]) -> bool {
    let mut parts = path.split(|byte| *byte == b'%');
    parts.next();
    parts.all(|part| part.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)))
}

/// A slot among the requests in flight, which is released on drop.
struct InFlightSlot<'a>(&'a AtomicU32);

impl<'a> InFlightSlot<'a> {
    fn try_acquire(in_flight: &'a AtomicU32, max: u32) -> Option<InFlightSlot<'a>> {
        let slot = InFlightSlot(in_flight);
        (in_flight.fetch_add(1, Ordering::Relaxed) < max).then_some(slot)
    }
}

impl Drop for InFlightSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
