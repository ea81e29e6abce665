//! Tower layers for axum that apply rate limits and idempotency keys. They give the same responses as a gate.

mod address;
mod admission;
mod body_state;
mod checker;
mod denial_cache;
mod events;
mod fallback;
mod idempotency;
mod limit_headers;
mod policies;
mod problem;
mod proxies;
mod rate_claims;
mod rate_limit;
mod stored_response;

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

pub use address::address_key;
use axum::{
    BoxError,
    body::{Body, Bytes, HttpBody},
    extract::Request,
    http::request::Parts,
    response::{IntoResponse, Response},
};
pub(crate) use fallback::remember_keys;
use futures::future::BoxFuture;
pub use idempotency::{Attempt, AttemptEnded, Idempotency};
pub(crate) use proxies::Proxies;
pub(crate) use rate_claims::RateClaims;
pub use rate_limit::RateLimit;
use tower::{Layer, Service, ServiceExt, util::BoxCloneService};

/// A user-supplied function that computes a value from a request's head.
type RequestFn<T> = Arc<dyn Fn(&Parts) -> T + Send + Sync>;
/// The function of [`crate::Onceward::with_on_fail_open`].
pub(crate) type FailOpenHook = Arc<dyn Fn(&[&str]) + Send + Sync>;
/// The inner service that a layer wraps.
type InnerService = BoxCloneService<Request, Response, Infallible>;

/// The service that the [`RateLimit`] and [`Idempotency`] layers wrap around an inner service.
#[derive(Debug, Clone)]
pub struct Guarded<S> {
    guard: LayerKind,
    inner: S,
}

#[derive(Debug, Clone)]
enum LayerKind {
    RateLimit(Arc<RateLimit>),
    Idempotency(Arc<Idempotency>),
}

impl<S> Layer<S> for RateLimit {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        self.assert_valid_config();
        Guarded { guard: LayerKind::RateLimit(Arc::new(self.clone())), inner }
    }
}

impl<S> Layer<S> for Idempotency {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        Guarded { guard: LayerKind::Idempotency(Arc::new(self.clone())), inner }
    }
}

impl<S, B> Service<Request<B>> for Guarded<S>
where
    B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    S: Service<Request, Response: IntoResponse + 'static, Error = Infallible, Future: Send + 'static>
        + Clone
        + Send
        + 'static,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    /// Always ready. The inner service is polled only for requests that reach it.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let request = request.map(Body::new);
        let (guard, next) =
            (self.guard.clone(), InnerService::new(self.inner.clone().map_response(IntoResponse::into_response)));
        Box::pin(async move {
            Ok(match guard {
                LayerKind::RateLimit(limit) => limit.handle_request(request, next).await,
                LayerKind::Idempotency(idempotency) => idempotency.handle_request(request, next).await,
            })
        })
    }
}

async fn call_inner(next: InnerService, request: Request) -> Response {
    let Ok(response) = next.oneshot(request).await;
    response
}

fn is_valid_status_code(status: &u16) -> bool {
    (100..600).contains(status)
}
