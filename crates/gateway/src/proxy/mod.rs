//! The reverse proxy that runs gates: it applies limits and idempotency keys to a request, and forwards it to the
//! upstream.
//!
//! # Problem
//!
//! Users want rate limits and safe retries for an API without changing its code. The proxy doesn't know how the
//! upstream's framework parses a request, and a client, the upstream or this node can fail at any point of a call.
//!
//! # Technique
//!
//! A request passes through a pipeline of checks (an API gateway), any of which can reject it:
//!
//! 1. **Route.** The `Host` header selects the gate, and the method and path select its route. Both come from the
//!    node's own replica, so this needs no quorum. A route that receives webhooks leaves the pipeline here.
//! 2. **Plan.** The gate identifies the caller's account, and fills in the key of each limit. If a framework might read
//!    another path, method or field value, the checks for that *guess* are added too.
//! 3. **Admit.** All limits are checked together, all or nothing. A denial returns 429. Concurrency slots, quotas and
//!    estimated costs are taken under a lease, which a background task renews. The retry of a completed
//!    key needs neither quotas nor slots.
//! 4. **Claim the idempotency key**, if the route uses keys and the request has one. A retry waits up to 5 s for the
//!    first request, and gets its stored response.
//! 5. **Forward.** Without a key, both bodies stream, unless a limit needs the request's body. With a key, the call
//!    runs in its own task, so it survives a client that disconnects, and its response is stored.
//! 6. **Settle.** Dropping the request's lease guard frees its slots and replaces estimates with the real cost. The end
//!    of the response waits up to 2 s for that.
//!
//! # Invariants
//!
//! - The upstream is called only after the limits have admitted the request and its key is claimed. A field that comes
//!   late in a long body is checked before the upstream gets the end of that body.
//! - A response that completes a key is committed before the client sees its end, so no retry sees a different result.
//! - A key is freed only if nothing was sent, or if the status says that the upstream did nothing. If the outcome is
//!   unknown, the route's `on_lease_expiry` decides between a takeover and a hold.
//!
//! # Example
//!
//! A route has a limit of `100/min` per account, and idempotency keys. `POST /payments` takes one token and claims the
//! key `k1` with a 9 s lease, which is renewed every 3 s. The upstream needs 4 s, but the client disconnects after 2 s
//! and retries. The retry takes a second token, and waits. At 4 s the upstream's 201 is stored, and the retry gets it
//! with `Idempotent-Replayed: true`. The upstream was called once. Had the node crashed instead, the lease would have
//! expired within 9 s.
//!
//! # Files
//!
//! - [`onceward_gates::request`]: steps 1 and 2, and the result of the check, which dry runs use too
//! - [`long_bodies`]: the values for keys in a body that streams
//! - [`leases`], [`usage`], [`resets`]: steps 3 and 6, LLM token counts, and clearing limits after a login
//! - [`idempotency`]: steps 4 and 5 for requests with a key
//! - [`onceward_gates::upstreams`]: the HTTP client and its timeouts
//! - [`headers`], [`limit_headers`], [`error_response`]: headers, and the gate's own errors
//! - [`receiving`]: incoming webhooks

pub(crate) mod error_response;
pub(crate) mod headers;
pub(crate) mod idempotency;
mod leases;
mod limit_headers;
mod long_bodies;
pub mod receiving;
mod resets;
mod usage;

use std::{
    net::IpAddr,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, HeaderValue, Request, StatusCode, Version, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, select},
};
use idempotency::{BufferedRequest, IdempotentRequest, RequestFingerprint};
use leases::{LeaseGuard, LeaseTracker};
use long_bodies::StreamedFieldChecker;
use onceward_core::{
    gates::{HostHeader, RefusalTemplate, RouteMatch, RouteSpec},
    idempotency::Account,
};
use onceward_gates::{
    Gateway,
    bounds::KEYS_BODY_BYTES_MIN,
    request::{
        connection,
        context::{RequestContext, gate_of, host_of, with_parser_guess_hint},
        cors::CorsDecision,
        fields,
        headers::method_overrides,
        idempotency_key,
        parts::RequestAddresses,
        uncharged, unguessable_id,
    },
    traffic::RouteId,
    upstreams::{
        UpstreamClient, UpstreamError, UpstreamTarget, budget, build_request, idle_timeout::IdleTimeoutBody,
        overtime::OvertimeBudget,
    },
};
use onceward_http::{
    Listener, REPLAYED, REQUEST_ID, RequestBody, RequestHandler,
    call::{PeekedBody, peek_body, read_body_bytes, require_uncompressed},
    check_host,
    metrics::Metrics,
    problem::Problem,
    request_id_of, set_host_from_absolute_uri,
};
use onceward_tasks::abort_on_panic;
use onceward_trace::{Span, SpanKind};
use receiving::{IncomingWebhook, WebhookHandling};
use tokio::{
    sync::{Semaphore, oneshot},
    task::JoinHandle,
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Instrument, debug, error_span, warn};
use usage::{FieldFinder, IncludeUsageInjector};

/// The reverse proxy that handles all requests on the listener for gates.
#[derive(Clone)]
pub struct Proxy(Arc<ProxyState>);

struct ProxyState {
    gateway: Arc<Gateway>,
    /// The scheme of the listener, `http` or `https`.
    scheme: &'static str,
    /// Permits that limit the concurrent requests with idempotency keys.
    open_calls: Arc<Semaphore>,
    responses: Arc<budget::ResponseMemoryBudget>,
    overtime: OvertimeBudget,
    calls: TaskTracker,
    leases: LeaseTracker,
}

/// A request that its limits have admitted.
struct AdmittedRequest<'a> {
    request_id: &'a HeaderValue,
    account: Option<Account>,
    body: Body,
    /// A copy of the body, if it was buffered to find the keys of limits.
    read: Option<Bytes>,
    lease_guard: Option<LeaseGuard>,
    /// See [`IdempotentRequest::refusal`].
    refusal: Option<Problem>,
}

/// The data that is collected while a request is handled, and applied to its response or error.
#[derive(Default)]
struct ResponseExtras {
    limits: HeaderMap,
    cors: CorsDecision,
    refusal: Option<RefusalTemplate>,
    /// The matched route, for the traffic counts.
    route: Option<RouteId>,
}

impl Proxy {
    pub fn new(gateway: Arc<Gateway>) -> Proxy {
        let scheme = if gateway.settings.tls.is_empty() { "http" } else { "https" };
        let open_calls = Arc::new(Semaphore::new(gateway.settings.max_open_calls as usize));
        let calls = TaskTracker::new();
        let leases = LeaseTracker::new(calls.clone(), gateway.settings.max_open_calls as usize);
        let responses = budget::ResponseMemoryBudget::new(gateway.settings.buffered_bytes());
        let overtime = OvertimeBudget::new(gateway.settings.max_open_calls as usize, responses.clone());
        Proxy(Arc::new(ProxyState { gateway, scheme, open_calls, responses, overtime, calls, leases }))
    }

    /// Waits at shutdown for the upstream calls that hold idempotency keys or leases, because no other node could
    /// finish them. After `gates.stop_timeout_ms`, it settles the remaining leases.
    pub async fn finish_calls(&self) {
        let wait_max = Duration::from_millis(u64::from(self.0.gateway.settings.stop_timeout_ms));
        self.0.calls.close();
        if timeout(wait_max, self.0.calls.wait()).await.is_err() {
            warn!(calls = self.0.calls.len(), "APIs did not answer in time; what was asked of them is unclear");
            self.0.leases.settle_running_calls().await;
        }
    }

    pub async fn handle_request(&self, peer: IpAddr, request: Request<Body>) -> Response {
        let started = Instant::now();
        let request_id = request_id_of(request.headers());
        let span = error_span!("request", request_id = request_id.to_str().unwrap_or_default());
        debug!(parent: &span, method = %request.method(), path = request.uri().path(), "came to a gate");
        let traced = self.0.gateway.services.frontend.sampling.span(request.headers());
        let mut extras = ResponseExtras::default();
        let answer = {
            // Pin this large future here, so that its wrappers hold only a pointer to it.
            let passing = pin!(self.0.try_handle_request(peer, request, &request_id, &mut extras));
            traced.in_scope(passing.instrument(span)).await
        };
        let mut response =
            answer.unwrap_or_else(|problem| error_response::respond_with_template(extras.refusal.as_ref(), problem));
        let outcome = match response.extensions().get::<Problem>() {
            Some(problem) => problem.code.as_str(),
            None if response.headers().contains_key(REPLAYED) => "replayed",
            None if response.headers().contains_key(receiving::MESSAGE_ID) => "received",
            None => "passed",
        };
        traced.rename("gate");
        traced.set_attribute("http.response.status_code", i64::from(response.status().as_u16()));
        traced.set_attribute("onceward.outcome", outcome);
        if let Some(route) = extras.route {
            self.0.gateway.traffic.record(route, response.status(), self.0.gateway.services.clock.wall_ms());
        }
        limit_headers::merge(response.headers_mut(), &extras.limits);
        extras.cors.add_to(response.headers_mut());
        response.headers_mut().entry(REQUEST_ID).or_insert(request_id);
        self.0.gateway.services.frontend.metrics.record_gate_request(outcome, started.elapsed());
        response
    }

    /// Serves a listener in a new task. This is not generic, so the listener's code is compiled here and not with the
    /// binary.
    pub fn serve(self, listener: Listener, stop: CancellationToken) -> JoinHandle<()> {
        tokio::spawn(abort_on_panic(listener.serve(self, stop)))
    }
}

impl RequestHandler for Proxy {
    fn respond(&self, peer: IpAddr, request: Request<RequestBody>) -> BoxFuture<'_, Response> {
        Box::pin(self.handle_request(peer, request.map(Body::new)))
    }

    fn respond_over_limit(
        &self,
        problem: Problem,
        _peer: IpAddr,
        _request: Request<RequestBody>,
    ) -> BoxFuture<'_, Response> {
        Box::pin(async { error_response::respond(problem) })
    }

    fn metrics(&self) -> &Metrics {
        &self.0.gateway.services.frontend.metrics
    }
}

impl ProxyState {
    async fn try_handle_request(
        &self,
        peer: IpAddr,
        request: Request<Body>,
        request_id: &HeaderValue,
        extras: &mut ResponseExtras,
    ) -> Result<Response, Problem> {
        if let Some(refusal) = error_response::reject_unsupported_protocol(&request) {
            return Ok(refusal);
        }
        check_host(&request)?;
        let (mut head, body) = request.into_parts();
        set_host_from_absolute_uri(&mut head);
        let gates = self.gateway.services.node.local_gates();
        let gates = gates.ok_or_else(|| Problem::unavailable("not applied: this node doesn't know its gates yet"))?;
        let gate = gate_of(&gates, &head)?;
        extras.cors = CorsDecision::for_request(&gate.spec, &head);
        extras.refusal = gate.spec.options.refusal.clone();
        if let Some(headers) = extras.cors.preflight_headers(&head) {
            return Ok((StatusCode::NO_CONTENT, headers).into_response());
        }
        connection::strip_connection_headers(&mut head.headers)?;
        if !connection::decrement_max_forwards(&mut head) {
            return Ok(StatusCode::NO_CONTENT.into_response());
        }
        let sender = RequestAddresses::new(&self.gateway.services.frontend.settings, peer, &head);
        let context = RequestContext { gateway: &self.gateway, gates: &gates, gate, head: &head, sender };
        let mut matched = context.match_route()?;
        extras.route = Some(RouteId::new(&gate.name, matched.route));
        if let Some(spec) = &matched.route.receive {
            let headers = headers::build_upstream_headers(&head, &[], sender, self.scheme, request_id);
            return match Box::pin(IncomingWebhook { context: &context, found: &matched, spec }.respond(headers, body))
                .await
            {
                WebhookHandling::Responded(response) => Ok(response),
                WebhookHandling::ForUpstream(body) => {
                    let admitted = AdmittedRequest {
                        request_id,
                        account: None,
                        body: body.into(),
                        read: None,
                        lease_guard: None,
                        refusal: None,
                    };
                    Box::pin(self.forward(&context, &matched, admitted)).await
                }
            };
        }
        let (mut body, read, late) = self.read_fields(&context, &mut matched, body).await?;
        uncharged::reject_free_websocket(&matched, &head.headers)?;
        let text = read.as_deref().unwrap_or_default();
        let mut plan = context.plan_checks(&matched, text).await?;
        context.record_skipped_shadow_limits(&plan);
        uncharged::reject_background_call(&matched, text)?;
        let mut taken = self.leases.admit(&context, &matched, &plan, &mut extras.limits).await;
        if let Err(refusal) = &taken
            && let Some(newer) = Box::pin(context.replan_after_denial(refusal, (&matched, text), &plan)).await?
        {
            (plan, extras.limits) = (newer, HeaderMap::new());
            taken = Box::pin(self.leases.admit(&context, &matched, &plan, &mut extras.limits)).await;
        }
        let mut refusal = None;
        if let Err(refused) = &taken
            && Box::pin(idempotency::is_refused_retry(&context, &matched, plan.account.as_ref(), refused)).await
        {
            let node = &self.gateway.services.node;
            plan = plan.with_only(|check| node.test_policy(&check.policy, |spec| spec.kind.is_rate()) != Some(false));
            (refusal, extras.limits) = (taken.err(), HeaderMap::new());
            taken = Box::pin(self.leases.admit(&context, &matched, &plan, &mut extras.limits)).await;
        }
        let (lease_guard, settlement) = taken?.unzip();
        let mut was_background = None;
        if let Some(lease_guard) = lease_guard.as_ref().filter(|_| read.is_none() && matched.reads_body()) {
            let (watched, was_refused) = lease_guard.watch_request(&matched, body);
            (body, was_background) = (watched, Some(was_refused));
        }
        let admitted = AdmittedRequest { request_id, account: plan.account.clone(), body, read, lease_guard, refusal };
        let answer = match late {
            Some(late) => {
                let refusal = Box::pin(late.wait_for_denial(&context, &mut plan, &mut extras.limits).map(Err));
                select(refusal, Box::pin(self.forward(&context, &matched, admitted))).await.factor_first().0
            }
            None => self.forward(&context, &matched, admitted).await,
        };
        let answer = if was_background.is_some_and(|was_refused| was_refused()) {
            Err(uncharged::background_problem(&matched))
        } else {
            answer
        };
        let due = answer.as_ref().map(|answer| resets::commands_for(&plan, answer.status())).unwrap_or_default();
        if !due.is_empty() {
            Box::pin(resets::send(&self.gateway, due)).await;
        }
        match settlement {
            Some(settlement) => Box::pin(settlement.delay_response(answer)).await,
            None => answer,
        }
    }

    /// Buffers the body if limits depend on its fields. Returns the body to forward, the buffered bytes, and a scanner
    /// for the fields of a body that is too large or too slow to buffer.
    async fn read_fields(
        &self,
        context: &RequestContext<'_>,
        matched: &mut RouteMatch<'_, '_>,
        mut body: Body,
    ) -> Result<(Body, Option<Bytes>, Option<StreamedFieldChecker>), Problem> {
        let headers = &context.head.headers;
        let (bytes_max, mut read) = ((self.gateway.settings.max_body_bytes as usize).max(KEYS_BODY_BYTES_MIN), None);
        let reads_method = context.reads_method_field(matched);
        context.apply_method_field(matched, &[])?;
        let has_fields = !body.is_end_stream()
            && (reads_method || matched.query_parameter_names().next().is_some())
            && fields::may_be_in_body(headers);
        let blame = |matched: &RouteMatch<'_, '_>, problem| {
            with_parser_guess_hint(!matched.without_guesses().reads_body(), problem)
        };
        let mut late = None;
        if matched.reads_whole_body() {
            let whole = read_body_bytes(body, bytes_max, context.reserve_body())
                .await
                .map_err(|problem| blame(matched, problem))?;
            body = Body::from(read.insert(whole).clone());
        } else if has_fields || matched.reads_body() {
            let PeekedBody { body: rest, start, is_complete: is_whole } =
                Box::pin(peek_body(body, bytes_max, context.reserve_body())).await?;
            body = rest;
            if is_whole {
                read = Some(start);
            } else {
                if has_fields {
                    let (scanned, checker) = StreamedFieldChecker::wrap_body(context, matched, &start, body)?;
                    (body, late) = (scanned, Some(checker));
                }
                let mut finder = FieldFinder::new(matched.estimate_field_names());
                finder.push(&start);
                matched.early_fields = Some(finder.found);
            }
        }
        if let Some(read) = read.as_ref().filter(|_| has_fields) {
            context.apply_method_field(matched, read)?;
        }
        if matched.reads_body() {
            // The fields of an encoded body can't be read, so it would bypass the limits that use them.
            require_uncompressed(headers).map_err(|problem| blame(matched, problem))?;
        }
        if matched.shadows_read_body() && matched.early_fields.is_none() && require_uncompressed(headers).is_ok() {
            if read.is_none() {
                let PeekedBody { body: rest, start, is_complete: is_whole } =
                    Box::pin(peek_body(body, bytes_max, context.reserve_body())).await?;
                (body, read) = (rest, is_whole.then_some(start));
            }
            matched.has_body_for_shadows = read.is_some();
        }
        Ok((body, read, late))
    }

    async fn forward(
        &self,
        context: &RequestContext<'_>,
        matched: &RouteMatch<'_, '_>,
        admitted: AdmittedRequest<'_>,
    ) -> Result<Response, Problem> {
        let (
            &RequestContext { gate, head, sender, .. },
            AdmittedRequest { request_id, account, mut body, read, mut lease_guard, refusal },
        ) = (context, admitted);
        let body_bytes_max = self.gateway.settings.max_body_bytes as usize;
        let target = self.gateway.upstream_target(gate, matched.route)?;
        let key_header = gate.spec.options.key_header.as_deref().map(str::to_ascii_lowercase);
        let read_headers = Vec::from_iter(matched.header_names_read().chain(key_header.as_deref()));
        let mut headers = headers::build_upstream_headers(head, &read_headers, sender, self.scheme, request_id);
        headers.extend(method_overrides(head).map(|(name, value)| (name.clone(), value.clone())));
        if gate.spec.options.host_header == HostHeader::Upstream {
            headers.remove(header::HOST);
        }
        if lease_guard.as_ref().is_some_and(LeaseGuard::reads_body) {
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        headers.extend(account.as_ref().and_then(headers::account_header));
        if let Some(lease_guard) =
            lease_guard.as_mut().filter(|_| !body.is_end_stream() && matched.requests_stream_usage())
        {
            lease_guard.usage_asked = Some(IncludeUsageInjector::default());
        }
        let blame = |problem: Problem| {
            let is_of_key = matches!(problem.status.as_u16(), 400..=499);
            with_parser_guess_hint(
                is_of_key && matched.route.idempotency.is_none(),
                idempotency_key::with_key_header_name(&gate.spec, problem),
            )
        };
        let read = read.filter(|read| read.len() <= body_bytes_max);
        // A request without an account is a CORS preflight, or has no key.
        if let (Some(spec), Some(account)) = (matched.idempotency(), account)
            && let Some((key, spec)) =
                idempotency::key_and_settings(matched, &gate.spec, spec, &head.headers).map_err(blame)?
        {
            connection::reject_upgrade(&head.headers).map_err(blame)?;
            let body = match read {
                Some(read) => read,
                None => read_body_bytes(body, body_bytes_max, context.reserve_body()).await.map_err(blame)?,
            };
            let request = BufferedRequest { method: head.method.clone(), uri: head.uri.clone(), headers, body };
            let request = IdempotentRequest {
                gateway: self.gateway.clone(),
                gate: gate.name.clone(),
                overtime: self.overtime.for_call(account.as_str()),
                account,
                key,
                attempt: unguessable_id(),
                fingerprint: RequestFingerprint::compute(gate, &host_of(head), &request, &matched.overrides),
                target,
                idle_timeout: Duration::from_millis(matched.route.timeouts.idle_ms.unwrap_or(spec.timeout_ms)),
                spec,
                request,
                refusal,
            };
            return Box::pin(self.run_idempotent(request, lease_guard)).await.map_err(blame);
        }
        if let Some(asked) = lease_guard.as_ref().and_then(|lease_guard| lease_guard.usage_asked.clone()) {
            body = match read {
                Some(read) => asked.edit_buffered(read).into(),
                None if body.size_hint().exact().is_some_and(|length| length <= body_bytes_max as u64) => {
                    asked.edit_buffered(read_body_bytes(body, body_bytes_max, context.reserve_body()).await?).into()
                }
                None => {
                    let length = headers.remove(header::CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
                    asked.edit_streaming(body, length)
                }
            };
        } else {
            // The body's part of the budget is free once it is sent, however long the upstream takes.
            drop(read);
        }
        headers::set_body_framing(&mut headers, &head.method, &body);
        self.forward_streaming(
            target,
            matched.route,
            build_request(&head.method, &head.uri, headers, body),
            lease_guard,
        )
        .await
    }

    /// Runs a request with an idempotency key in its own task, which continues if the client disconnects.
    async fn run_idempotent(
        &self,
        request: IdempotentRequest,
        lease_guard: Option<LeaseGuard>,
    ) -> Result<Response, Problem> {
        let Ok(permit) = self.open_calls.clone().try_acquire_owned() else {
            return Err(Problem::unavailable(
                "not applied: too many requests with idempotency keys are open on this node",
            ));
        };
        let Some(reservation) = self.responses.reserve(request.account.as_str()) else {
            return Err(Problem::unavailable(
                "not applied: open calls and unread responses have used up the account's share of \
                 gates.max_buffered_bytes",
            ));
        };
        let (client, answer) = oneshot::channel();
        let span = Span::child("attempt", SpanKind::Internal);
        self.calls.spawn(
            async move {
                span.in_scope(request.run(lease_guard, client)).await;
                drop(permit);
            }
            .in_current_span(),
        );
        // The sender is dropped without a response only if the task panicked.
        let response = answer.await.unwrap_or_else(|_| Err(UpstreamError::OutcomeUnknown.into()))?;
        Ok(reservation.attach_to(response).await)
    }

    /// Forwards a request that has no idempotency key, streaming both bodies.
    async fn forward_streaming(
        &self,
        target: UpstreamTarget,
        route: &RouteSpec,
        request: Request<Body>,
        lease_guard: Option<LeaseGuard>,
    ) -> Result<Response, Problem> {
        let idle_timeout = route.timeouts.idle_ms.map(Duration::from_millis);
        let mut response = match lease_guard {
            Some(lease_guard) => {
                let upstreams = self.gateway.upstreams.clone();
                Box::pin(
                    lease_guard
                        .run_call(async move { call_upstream(&upstreams, &target, request, idle_timeout).await }),
                )
                .await?
            }
            None => call_upstream(&self.gateway.upstreams, &target, request, idle_timeout).await?,
        };
        let status = response.status();
        // A proxy responds with its own HTTP version, whatever the upstream speaks (RFC 9110, 6.2).
        *response.version_mut() = Version::HTTP_11;
        headers::strip_for_client(response.headers_mut(), status);
        Ok(response)
    }
}

async fn call_upstream(
    upstreams: &UpstreamClient,
    target: &UpstreamTarget,
    request: Request<Body>,
    idle_timeout: Option<Duration>,
) -> Result<Response, UpstreamError> {
    let is_upgrade = connection::is_upgrade(request.headers());
    let answer = upstreams.send_pooled(target, request).await?;
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS && !is_upgrade {
        return Err(UpstreamError::OutcomeUnknown);
    }
    Ok(answer.map(|body| match idle_timeout {
        Some(timeout) => IdleTimeoutBody::wrap(Body::new(body), timeout.into()),
        None => Body::new(body),
    }))
}
