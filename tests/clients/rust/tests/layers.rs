//! With our layers on either side of another one, a handler gives the same response as without them.

use std::{convert::Infallible, net::SocketAddr, panic::resume_unwind, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{Request, connect_info::MockConnectInfo},
    http::{HeaderMap, HeaderValue, StatusCode, header},
    middleware::{Next, from_fn},
    routing::post,
};
use http_body_util::BodyExt;
use onceward_client::{
    Onceward,
    middleware::{Idempotency, RateLimit},
    new_id,
    testing::FakeCluster,
};
use tower::{ServiceBuilder, ServiceExt};
use tower_http::{
    catch_panic::CatchPanicLayer, compression::CompressionLayer, cors::CorsLayer, decompression::Decompression,
    limit::RequestBodyLimitLayer, set_header::SetResponseHeaderLayer, timeout::TimeoutLayer, trace::TraceLayer,
};

const PATHS: [&str; 7] = ["/text", "/echo", "/empty", "/declined", "/trailers", "/large", "/panic"];

fn handlers() -> Router {
    let with_trailers = |bytes| {
        let trailers = HeaderMap::from_iter([(header::ETAG, HeaderValue::from_static("1"))]);
        Body::new(Body::from(vec![0xff; bytes]).with_trailers(async { Some(Ok(trailers)) }))
    };
    Router::new()
        .route("/text", post(async || "paid ".repeat(100)))
        .route("/echo", post(async |body: Bytes| body))
        .route("/empty", post(async || StatusCode::NO_CONTENT))
        .route("/declined", post(async || (StatusCode::PAYMENT_REQUIRED, [("set-cookie", "a=1")])))
        .route("/trailers", post(async move || with_trailers(10)))
        .route("/large", post(async move || with_trailers(300_000)))
        .route("/panic", post(async || -> Infallible { resume_unwind(Box::new("broken")) }))
}

/// What a client that reads gzip gets, or the text of the panic that reaches the server.
async fn outcome(
    app: Router,
    path: &str,
) -> Result<(StatusCode, HeaderMap, Option<HeaderMap>, usize), Option<&'static str>> {
    let app = Decompression::new(app.layer(MockConnectInfo(SocketAddr::from(([192, 0, 2, 1], 1)))));
    let request = Request::post(path).header("idempotency-key", new_id()).header("origin", "https://shop.example");
    let answered = tokio::spawn(app.oneshot(request.body(Body::from("order")).unwrap())).await;
    let Ok(response) = answered.map_err(|error| error.into_panic().downcast_ref().copied())?;
    let (mut head, body) = response.into_parts();
    for name in ["content-length", "ratelimit-limit", "ratelimit-remaining"] {
        head.headers.remove(name);
    }
    let body = body.collect().await.unwrap();
    let trailers = body.trailers().cloned();
    let digest = body.to_bytes().iter().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(*byte)));
    Ok((head.status, head.headers, trailers, digest))
}

macro_rules! table {
    ($($name:ident: $layer:expr,)*) => {$(
        #[tokio::test]
        async fn $name() {
            let cluster = FakeCluster::start().await.unwrap();
            let onceward = Onceward::new([&cluster.url]).unwrap().with_deadline(Duration::from_secs(100));
            let ours = ServiceBuilder::new()
                .layer(RateLimit::new(&onceward, "100/hour").timeout(Duration::from_secs(100)))
                .layer(Idempotency::new(&onceward, |_| Some("ann".to_owned())));
            let (outside, inside) = (handlers().layer(ours.clone().layer($layer)), handlers().layer(ours).layer($layer));
            for path in PATHS {
                let expected = outcome(handlers().layer($layer), path).await;
                assert_eq!(outcome(outside.clone(), path).await, expected, "outside, {path}");
                assert_eq!(outcome(inside.clone(), path).await, expected, "inside, {path}");
            }
        }
    )*};
}

table! {
    body_limit: RequestBodyLimitLayer::new(100),
    catch_panic: CatchPanicLayer::new(),
    compression: CompressionLayer::new(),
    cors: CorsLayer::permissive(),
    function: from_fn(async |request: Request, next: Next| next.run(request).await),
    set_header: SetResponseHeaderLayer::overriding(header::SERVER, HeaderValue::from_static("shop")),
    timeout: TimeoutLayer::with_status_code(StatusCode::GATEWAY_TIMEOUT, Duration::from_secs(100)),
    trace: TraceLayer::new_for_http(),
}
