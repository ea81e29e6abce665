//! Tests of the middleware layers: in combination with other layers, after a client disconnects, and with requests that
//! they reject.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    http::{HeaderValue, StatusCode, Uri, request::Parts},
    response::{IntoResponse, Response},
    routing::post,
};
use futures::{future::join_all, stream};
use onceward_client::{
    Decision, Limit,
    middleware::{Idempotency, RateLimit},
    testing::FakeCluster,
};
use serde_json::json;
use tokio::sync::Barrier;
use tower::{ServiceBuilder, ServiceExt};
use tower_http::{cors::CorsLayer, limit::RequestBodyLimitLayer};

use crate::{
    WAIT_MAX, app, client, eventually, limit,
    mock::{MockMode, MockNode},
    ping, status,
};

const SHOP: &str = "https://shop.example";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";

async fn pay(app: &Router, path: &str, key: &str, origin: &str) -> Response {
    let request = Request::post(path).header("idempotency-key", key).header("origin", origin);
    app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
}

fn idempotency_layer(cluster: &FakeCluster) -> Idempotency {
    Idempotency::new(&client(&[&cluster.url]), |_| Some("ann".to_owned()))
}

#[tokio::test]
async fn layers_work_behind_a_limit_on_the_body() {
    let cluster = FakeCluster::start().await.unwrap();
    let layers = ServiceBuilder::new()
        .layer(RequestBodyLimitLayer::new(4))
        .layer(RateLimit::new(&client(&[&cluster.url]), "9/hour").key(|_| Some("ann".to_owned())))
        .layer(idempotency_layer(&cluster));
    let app = Router::new().route("/", post(async |body: String| body)).layer(layers);
    for (body, expected) in [("12345", 413), ("1234", 200), ("4321", 422)] {
        let body = Body::from_stream(stream::iter([Ok::<_, Infallible>(body)]));
        let request = Request::post("/").header("idempotency-key", "k").body(body).unwrap();
        assert_eq!(app.clone().oneshot(request).await.unwrap().status(), expected);
    }
}

fn cors() -> CorsLayer {
    CorsLayer::new().allow_origin([HeaderValue::from_static(SHOP)]).allow_credentials(true)
}

#[tokio::test]
async fn status_in_resets_clears_the_key_and_other_statuses_count() {
    let cluster = FakeCluster::start().await.unwrap();
    cluster.limit("api", 2);
    let log_in = async |uri: Uri| uri.path()[1..].parse::<StatusCode>().unwrap();
    let app = Router::new().fallback(log_in).layer(limit(&client(&[&cluster.url])).resets([302]).timeout(WAIT_MAX));
    let client = axum::extract::ConnectInfo(std::net::SocketAddr::from(([192, 0, 2, 1], 1)));
    for (user, expected) in [("ann", [200, 302, 200, 200, 429]), ("", [200, 302, 429, 429, 429])] {
        for (asked, expected) in [200, 302, 200, 200, 302].into_iter().zip(expected) {
            let request = Request::post(format!("/{asked}")).header("x-user", user).extension(client);
            assert_eq!(app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().status(), expected);
        }
    }
}

#[tokio::test]
async fn decision_reports_a_shadow_denial_but_has_the_numbers_of_the_enforced_limit() {
    let cluster = FakeCluster::start().await.unwrap();
    let onceward = client(&[&cluster.url]);
    onceward.put_policy("new", &json!({ "rate": "1/year", "shadow": true })).await.unwrap();
    for would_refuse in [false, true] {
        let told = onceward.check_all(&[Limit::new("new", "ann"), Limit::new("3/year", "ann")], None).await.unwrap();
        assert_eq!((told.allowed, told.would_refuse(), told.limit), (true, Some(would_refuse), 3));
    }
}

#[tokio::test]
async fn outer_cors_layer_adds_its_headers_to_replays_and_429s() {
    let cluster = FakeCluster::start().await.unwrap();
    let limit = RateLimit::new(&client(&[&cluster.url]), "2/hour").key(|_| Some("ann".to_owned()));
    let app = Router::new().route("/", post(async || ())).layer(idempotency_layer(&cluster)).layer(limit).layer(cors());
    for status in [200, 200, 429] {
        let response = pay(&app, "/", "k", SHOP).await;
        assert_eq!(response.status(), status);
        assert_eq!(response.headers().get_all(ALLOW_ORIGIN).iter().collect::<Vec<_>>(), [SHOP]);
    }
}

#[tokio::test]
async fn repeatedly_denied_check_is_briefly_denied_without_calling_a_node() {
    let node = MockNode::start(MockMode::Healthy);
    let (app, mut requests) = (app(limit(&client(&[&node.url])).timeout(WAIT_MAX)), 0);
    let is_refused_locally = async || {
        assert_eq!(status(&app, "empty").await, 429);
        requests += 1;
        requests > node.checks_of("empty")
    };
    eventually("a request is refused locally", is_refused_locally).await;
    let asked = node.checks_of("empty");
    assert!(asked >= 10, "{asked}");
    assert_eq!(status(&app, "ann").await, 200);
    tokio::time::sleep(Duration::from_millis(110)).await;
    assert_eq!((status(&app, "empty").await, node.checks_of("empty")), (429, asked + 1));
}

#[tokio::test]
async fn allowed_degraded_leased_and_zero_wait_checks_are_never_cached() {
    let node = MockNode::start(MockMode::Healthy);
    let plain = limit(&client(&[&node.url])).timeout(WAIT_MAX);
    let (leased, plain) = (app(plain.clone().slots("slots")), app(plain));
    for (app, key) in [(&plain, "ann"), (&plain, "empty-degraded"), (&plain, "empty-no-wait"), (&leased, "empty")] {
        for _ in 0..30 {
            status(app, key).await;
        }
        assert_eq!(node.checks_of(key), 30, "{key}");
    }
}

#[tokio::test]
async fn custom_denial_response_keeps_status_429_and_the_rate_limit_headers() {
    let cluster = FakeCluster::start().await.unwrap();
    cluster.limit("api", 0);
    let own = |head: &Parts, decision: &Decision| {
        let headers = [("retry-after", "99"), ("ratelimit-limit", "99"), ("x-own", "yes")];
        (StatusCode::OK, headers, format!("{} has {} left", head.uri, decision.remaining))
    };
    let refused = ping(&app(limit(&client(&[&cluster.url])).refusal(own)), "ann").await;
    assert_eq!(refused.status(), 429);
    for (name, value) in [("retry-after", "1"), ("ratelimit-limit", "0"), ("x-own", "yes")] {
        assert_eq!(refused.headers().get_all(name).iter().collect::<Vec<_>>(), [value]);
    }
    assert_eq!(to_bytes(refused.into_body(), 100).await.unwrap(), "/ has 0 left");
}

#[tokio::test]
async fn fake_cluster_reset_takes_effect_at_once_and_keeps_its_limits() {
    let cluster = FakeCluster::start().await.unwrap();
    cluster.limit("api", 1);
    let onceward = client(&[&cluster.url]);
    let app = app(limit(&onceward).timeout(WAIT_MAX));
    for round in [1, 2] {
        assert_eq!(onceward.once("ann", "k", async || Ok::<_, &str>(round)).await.unwrap(), round);
        onceward.publish("ann", "order.paid", &format!("order-{round}"), &Default::default()).await.unwrap();
        assert_eq!((status(&app, "ann").await, cluster.messages().len()), (200, 1));
        assert_eq!(join_all((0..30).map(|_| status(&app, "ann"))).await, [429; 30]);
        cluster.reset();
    }
}

#[tokio::test]
async fn response_is_stored_and_slot_is_freed_after_the_client_disconnects() {
    let cluster = FakeCluster::start().await.unwrap();
    let onceward = client(&[&cluster.url]);
    onceward.put_policy("slots", &json!({ "algorithm": "concurrency", "limit": 1 })).await.unwrap();
    let gate = Arc::new(Barrier::new(2));
    let inner_gate = gate.clone();
    let handler = async move |uri: Uri| {
        inner_gate.wait().await;
        inner_gate.wait().await;
        let chunks = Body::from_stream(stream::iter(["a", "b"].map(Ok::<_, Infallible>)));
        if uri == "/empty" { StatusCode::NO_CONTENT.into_response() } else { chunks.into_response() }
    };
    let slots = RateLimit::empty(&onceward).slots("slots").key(|_| Some("ann".to_owned())).timeout(WAIT_MAX);
    let app = Router::new().fallback(handler).layer(slots).layer(idempotency_layer(&cluster).wait(WAIT_MAX));
    for (path, status, body) in [("/empty", 204, ""), ("/stream", 200, "ab")] {
        tokio::select! {
            response = pay(&app, path, path, SHOP) => panic!("{response:?}"),
            _ = gate.wait() => {}
        }
        gate.wait().await;
        let retry = pay(&app, path, path, SHOP).await;
        assert!(retry.status() == status && retry.headers().contains_key("idempotent-replayed"), "{retry:?}");
        assert_eq!(to_bytes(retry.into_body(), 100).await.unwrap(), body);
    }
}
