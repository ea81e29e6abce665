//! The gRPC front end of Envoy's rate limit service. It authenticates callers, limits the size and number of calls, and
//! serves health checks.

use std::{net::IpAddr, sync::Arc, time::Duration};

use axum::{body::Body, http::Request, response::Response};
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use onceward_http::{
    Listener, RequestBody, RequestHandler,
    arriving_bodies::{BodyReservation, claim_of},
    auth::Caller,
    bounds::{BODY_BYTES_UNCOUNTED, BODY_READ_TIMEOUT, DEADLINE_MS_MAX},
    call::BudgetedBody,
    metrics::Metrics,
    problem::{Code, Problem},
};
use onceward_services::Services;
use onceward_settings::Permission;
use onceward_tasks::abort_on_panic;
use tokio::{
    sync::Semaphore,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, metadata::MetadataMap};

use super::{
    decide::{EnvoyOutcome, EnvoyRateLimiter, too_large_response},
    domains::EnvoyDomains,
    proto::{
        RateLimitRequest, RateLimitResponse,
        health::{
            HealthCheckRequest, HealthCheckResponse,
            health_check_response::ServingStatus,
            health_server::{Health, HealthServer},
        },
        rate_limit_service_server::{RateLimitService, RateLimitServiceServer},
    },
};

/// The largest gRPC message. It is the default of gRPC servers, and so of envoyproxy/ratelimit.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// An empty gRPC message, which consists only of the prefix: a compression flag and the length.
const EMPTY_MESSAGE: [u8; 5] = [0; 5];
/// The node decides locally this long before Envoy's timeout, because Envoy fails open if it gets no response.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(5);

/// The gRPC service on the listener for Envoy.
#[derive(Clone)]
pub struct EnvoyService {
    services: Services,
    limits: RateLimitServiceServer<EnvoyRateLimiter>,
    health: HealthServer<EnvoyRateLimiter>,
    in_flight: Arc<Semaphore>,
}

/// The facts about a call that are known before its message is decoded.
#[derive(Clone)]
struct CallInfo {
    caller: Caller,
    at: Instant,
    /// Whether the node has too many calls in flight to count this one.
    is_overloaded: bool,
    /// Whether the message was too large, and has been replaced by an empty one.
    is_too_large: bool,
}

impl EnvoyService {
    /// Creates the service. With `calendar_months`, the unit `month` means a calendar month in UTC.
    pub fn new(services: Services, domains: Arc<EnvoyDomains>, calendar_months: bool) -> EnvoyService {
        let limits = Arc::new(EnvoyRateLimiter { services: services.clone(), domains, calendar_months });
        EnvoyService {
            limits: RateLimitServiceServer::from_arc(limits.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            health: HealthServer::from_arc(limits).max_decoding_message_size(BODY_BYTES_UNCOUNTED),
            in_flight: Arc::new(Semaphore::new(services.frontend.settings.max_in_flight as usize)),
            services,
        }
    }

    async fn try_respond(&self, peer: IpAddr, request: Request<RequestBody>) -> Result<Response, Status> {
        if request.uri().path().starts_with("/grpc.health.") {
            return Ok(call_grpc_service(self.health.clone(), request.map(Body::new)).await);
        }
        let at = Instant::now();
        // The host is not checked: Envoy makes up the host name, and no web page can speak gRPC.
        let caller = self.services.frontend.authenticator.identify(request.headers(), peer).map_err(status_of)?;
        caller.check_permission(Permission::Limits).map_err(status_of)?;
        let (mut head, body) = request.into_parts();
        let read = timeout(BODY_READ_TIMEOUT, RequestBody::buffering(self.read_body(body, peer))).await;
        let read = read.map_err(|_| Status::deadline_exceeded("the message did not arrive in time"))?;
        let read = read.map_err(|error| Status::cancelled(error.to_string()))?;
        let (read, _permit) = read.map(|body| (body.bytes, body.budget_permit)).unzip();
        let slot = self.in_flight.try_acquire();
        if slot.is_err() {
            self.services.frontend.metrics.refused_in_flight.inc();
        }
        head.extensions.insert(CallInfo { caller, at, is_overloaded: slot.is_err(), is_too_large: read.is_none() });
        let body = Body::from(read.unwrap_or_else(|| EMPTY_MESSAGE.to_vec().into()));
        Ok(call_grpc_service(self.limits.clone(), Request::from_parts(head, body)).await)
    }

    /// Reads a whole body. Returns `None` if it is too large, or if the node's budget for large bodies has no room for it.
    async fn read_body(&self, mut body: RequestBody, peer: IpAddr) -> Result<Option<BudgetedBody>, hyper::Error> {
        let (mut bytes, mut reservation) = (Vec::new(), BodyReservation::new(&self.services.frontend, peer));
        let claim = claim_of(&body, MESSAGE_BYTES_MAX);
        while let Ok(frame) = reservation.next_frame(&mut body).await {
            let Some(frame) = frame else { return Ok(Some(reservation.finish(bytes.into()))) };
            let Ok(data) = frame?.into_data() else { continue };
            let length = bytes.len() + data.len();
            if length > EMPTY_MESSAGE.len() + MESSAGE_BYTES_MAX || !reservation.grow(length, claim).await {
                break;
            }
            bytes.extend_from_slice(&data);
        }
        drop((bytes, reservation));
        while body.frame().await.transpose()?.is_some() {}
        Ok(None)
    }

    /// Serves a listener in a new task. This is not generic, so the listener's code is compiled here and not with the
    /// binary.
    pub fn serve(self, listener: Listener, stop: CancellationToken) -> JoinHandle<()> {
        tokio::spawn(abort_on_panic(listener.serve(self, stop)))
    }
}

async fn call_grpc_service<S>(mut server: S, request: Request<Body>) -> Response
where
    S: tower::Service<Request<Body>, Response = Response<tonic::body::Body>, Error = std::convert::Infallible>,
{
    match server.call(request).await {
        Ok(response) => response.map(Body::new),
        Err(never) => match never {},
    }
}

impl RequestHandler for EnvoyService {
    fn respond(&self, peer: IpAddr, request: Request<RequestBody>) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            let span = self.services.frontend.sampling.span(request.headers());
            span.rename("envoy");
            span.in_scope(self.try_respond(peer, request)).await.unwrap_or_else(Status::into_http)
        })
    }

    fn respond_over_limit(
        &self,
        refusal: Problem,
        _peer: IpAddr,
        _request: Request<RequestBody>,
    ) -> BoxFuture<'_, Response> {
        Box::pin(async { status_of(refusal).into_http() })
    }

    fn metrics(&self) -> &Metrics {
        &self.services.frontend.metrics
    }
}

/// Converts an API error to the equivalent gRPC status.
fn status_of(problem: Problem) -> Status {
    let code = match problem.code {
        Code::Unauthorized => tonic::Code::Unauthenticated,
        Code::Forbidden => tonic::Code::PermissionDenied,
        Code::RateLimited => tonic::Code::ResourceExhausted,
        Code::Unavailable => tonic::Code::Unavailable,
        Code::OutcomeUnknown => tonic::Code::DeadlineExceeded,
        _ => tonic::Code::InvalidArgument,
    };
    Status::new(code, problem.detail)
}

#[tonic::async_trait]
impl Health for EnvoyRateLimiter {
    async fn check(
        &self,
        _request: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<HealthCheckResponse>, Status> {
        // Readiness needs no quorum, because the node can decide locally. But it must have loaded the limits.
        let is_ready = !self.services.frontend.stopping.is_cancelled() && self.services.node.local_gates().is_some();
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(tonic::Response::new(HealthCheckResponse { status: status.into() }))
    }
}

#[tonic::async_trait]
impl RateLimitService for EnvoyRateLimiter {
    async fn should_rate_limit(
        &self,
        request: tonic::Request<RateLimitRequest>,
    ) -> Result<tonic::Response<RateLimitResponse>, Status> {
        let call_info = request.extensions().get::<CallInfo>().expect("the front notes every arrival");
        let deadline = call_info.at + decision_timeout(request.metadata());
        let answer = match call_info.is_too_large {
            true => Ok(too_large_response()),
            false => self.decide_request(&call_info.caller, request.get_ref(), deadline, call_info.is_overloaded).await,
        };
        let outcome = match answer {
            Ok((_, EnvoyOutcome::Ok)) => "ok",
            Ok((_, EnvoyOutcome::OverLimit)) => "over_limit",
            Ok((_, EnvoyOutcome::TooLarge)) => "too_large",
            Ok((_, EnvoyOutcome::Overloaded)) => "overloaded",
            Err(_) => "error",
        };
        self.services.frontend.metrics.record_envoy_request(outcome, call_info.at.elapsed());
        answer.map(|(response, _)| tonic::Response::new(response)).map_err(status_of)
    }
}

/// Returns how long the node may take to decide: slightly less than the caller's `grpc-timeout`
/// (<https://grpc.io/docs/guides/wire/>). An Envoy that retries sends the shorter timeout of each try in a header of
/// its own, which counts too.
fn decision_timeout(metadata: &MetadataMap) -> Duration {
    let max = Duration::from_millis(DEADLINE_MS_MAX);
    let read = || {
        let text = metadata.get("grpc-timeout")?.to_str().ok()?;
        let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        let unit = match unit {
            "H" => Duration::from_secs(3_600),
            "M" => Duration::from_secs(60),
            "S" => Duration::from_secs(1),
            "m" => Duration::from_millis(1),
            "u" => Duration::from_micros(1),
            "n" => Duration::from_nanos(1),
            _ => return None,
        };
        Some(unit.saturating_mul(number.parse().ok()?))
    };
    let of_try = || {
        let ms = metadata.get("x-envoy-expected-rq-timeout-ms")?.to_str().ok()?.parse().ok()?;
        (ms > 0).then(|| Duration::from_millis(ms))
    };
    let waits = read().into_iter().chain(of_try()).fold(max, Duration::min);
    // If the timeout is very short, still use half of it.
    waits.saturating_sub(TIMEOUT_MARGIN).max(waits / 2)
}
