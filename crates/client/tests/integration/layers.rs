//! What the layers do beside other layers, and with requests that are refused again and again.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{HeaderValue, StatusCode, Uri},
    response::Response,
    routing::post,
};
use onceward_client::{
    middleware::{Idempotency, RateLimit},
    testing::FakeCluster,
};
use tower::ServiceExt;
use tower_http::cors::CorsLayer;

use crate::{
    WAIT_MAX, app, client, eventually, limit,
    mock::{Mode, Node},
    status,
};

const SHOP: &str = "https://shop.example";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";

async fn pay(app: &Router, path: &str, key: &str, origin: &str) -> Response {
    let request = Request::post(path).header("idempotency-key", key).header("origin", origin);
    app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
}

fn keys(cluster: &FakeCluster) -> Idempotency {
    Idempotency::new(&client(&[&cluster.url]), |_| Some("ann".to_owned()))
}

fn cors() -> CorsLayer {
    CorsLayer::new().allow_origin([HeaderValue::from_static(SHOP)]).allow_credentials(true)
}

#[tokio::test]
async fn a_redirect_that_keeps_the_method_frees_its_key_whatever_frees_says() {
    let (cluster, runs) = (FakeCluster::start().await.unwrap(), Arc::new(AtomicUsize::new(0)));
    let counted = runs.clone();
    let handler = async move |uri: Uri| {
        counted.fetch_add(1, Relaxed);
        uri.path()[1..].parse::<StatusCode>().unwrap()
    };
    let app = Router::new().fallback(handler).layer(keys(&cluster).frees([]));
    for (redirect, then) in [("/307", 201), ("/308", 201), ("/303", 422)] {
        pay(&app, redirect, redirect, SHOP).await;
        assert_eq!(pay(&app, "/201", redirect, SHOP).await.status(), then, "{redirect}");
    }
    assert_eq!(runs.load(Relaxed), 5);
}

#[tokio::test]
async fn a_replay_keeps_the_headers_of_an_inner_cors_layer_for_the_same_origin() {
    let cluster = FakeCluster::start().await.unwrap();
    let app = Router::new().route("/", post(async || ())).layer(cors()).layer(keys(&cluster));
    pay(&app, "/", "k", SHOP).await;
    let (same, other) = (pay(&app, "/", "k", SHOP).await, pay(&app, "/", "k", "https://other.example").await);
    assert!(same.headers().contains_key("idempotent-replayed") && other.headers().contains_key("idempotent-replayed"));
    assert_eq!(same.headers().get(ALLOW_ORIGIN).unwrap(), SHOP);
    assert_eq!(same.headers()["access-control-allow-credentials"], "true");
    assert!(other.headers().keys().all(|name| !name.as_str().starts_with("access-control-")), "{other:?}");
}

#[tokio::test]
async fn an_outer_cors_layer_makes_replays_and_refusals_readable() {
    let cluster = FakeCluster::start().await.unwrap();
    let limit = RateLimit::new(&client(&[&cluster.url]), "2/hour").key(|_| Some("ann".to_owned()));
    let app = Router::new().route("/", post(async || ())).layer(keys(&cluster)).layer(limit).layer(cors());
    for status in [200, 200, 429] {
        let response = pay(&app, "/", "k", SHOP).await;
        assert_eq!(response.status(), status);
        assert_eq!(response.headers().get_all(ALLOW_ORIGIN).iter().collect::<Vec<_>>(), [SHOP]);
    }
}

#[tokio::test]
async fn a_check_that_was_just_refused_ten_times_is_refused_without_a_call_for_a_moment() {
    let node = Node::start(Mode::Healthy);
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
async fn admissions_degraded_refusals_leases_and_waits_that_are_over_always_go_to_a_node() {
    let node = Node::start(Mode::Healthy);
    let plain = limit(&client(&[&node.url])).timeout(WAIT_MAX);
    let (leased, plain) = (app(plain.clone().slots("slots")), app(plain));
    for (app, key) in [(&plain, "ann"), (&plain, "empty-degraded"), (&plain, "empty-no-wait"), (&leased, "empty")] {
        for _ in 0..30 {
            status(app, key).await;
        }
        assert_eq!(node.checks_of(key), 30, "{key}");
    }
}
