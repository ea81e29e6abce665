//! Tests that a quota is charged for the requests that reach their handler, and for no others.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
};

use axum::{
    Extension, Router,
    body::{Body, Bytes},
    extract::Request,
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
    routing::post,
};
use futures::{StreamExt, future::join_all, stream};
use onceward_client::{Cost, Limit, Onceward, middleware::RateLimit, testing::FakeCluster};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tower::ServiceExt;

use crate::{WAIT_MAX, client, eventually, serve};

/// Starts a fake cluster with the quota `monthly` and the rate `api`.
async fn start() -> (FakeCluster, Onceward) {
    let cluster = FakeCluster::start().await.unwrap();
    let onceward = client(&[&cluster.url]);
    onceward.put_policy("monthly", &json!({ "algorithm": "calendar", "rate": "10000/month" })).await.unwrap();
    onceward.put_policy("api", &json!({ "rate": "10000/day" })).await.unwrap();
    (cluster, onceward)
}

fn of_ann(layer: RateLimit) -> RateLimit {
    layer.key(|_| Some("ann".to_owned())).timeout(WAIT_MAX)
}

async fn spent(onceward: &Onceward, policy: &str) -> u64 {
    10_000 - onceward.usage(policy, "ann", None).await.unwrap().remaining
}

async fn send(app: &Router, path: &str, key: Option<&str>) -> Response {
    let request = key.iter().fold(Request::post(path), |request, key| request.header("idempotency-key", *key));
    app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
}

/// Returns a client whose first checks reach the cluster but get 504 with this `Retry-After`, and the checks' bodies.
async fn lossy(cluster: &FakeCluster, lost: usize, retry_after: &'static str) -> (Onceward, Arc<Mutex<Vec<Value>>>) {
    let (node, seen) = (client(&[&cluster.url]), Arc::new(Mutex::new(Vec::new())));
    let checks = seen.clone();
    let relay = async move |uri: Uri, body: Bytes| {
        let body = serde_json::from_slice::<Value>(&body).unwrap_or_default();
        let answer = node.request(reqwest::Method::POST, uri.path(), Some(&body)).await.unwrap();
        let mut checks = checks.lock().unwrap();
        if uri.path() == "/v1/limits/check" {
            checks.push(body);
            if checks.len() <= lost {
                let headers = [("onceward-node", "1"), ("retry-after", retry_after)];
                return (StatusCode::GATEWAY_TIMEOUT, headers).into_response();
            }
        }
        (StatusCode::from_u16(answer.status).unwrap(), answer.body).into_response()
    };
    (client(&[&serve(Router::new().fallback(relay)).await]), seen)
}

#[tokio::test]
async fn check_whose_response_is_lost_is_charged_once() {
    let (cluster, onceward) = start().await;
    let (lossy, checks) = lossy(&cluster, 1, "0").await;
    for _ in 0..2 {
        lossy.check_all(&[Limit::new("monthly", "ann").cost(100)], None).await.unwrap();
    }
    lossy.shutdown().await;
    assert_eq!(spent(&onceward, "monthly").await, 200);
    lossy.check("5/s", "ann").await.unwrap();
    lossy.check_request("monthly", "ann", "own").await.unwrap();
    assert!(checks.lock().unwrap()[3..].iter().all(|check| check.get("retry_id").is_none()));
}

#[tokio::test]
async fn checks_whose_outcome_stays_unknown_are_refunded() {
    let (cluster, onceward) = start().await;
    let (lossy, _) = lossy(&cluster, usize::MAX, "3600").await;
    let is_refunded = async || spent(&onceward, "monthly").await == 0;
    let twice = [Limit::new("monthly", "ann").cost(3); 2];
    assert!(join_all((0..300).map(|_| lossy.check_all(&twice, None))).await.iter().all(Result::is_err));
    eventually("the checks are refunded", is_refunded).await;
    for layer in [RateLimit::new(&lossy, "monthly"), RateLimit::new(&lossy, "monthly").reserve("api", |_| 5)] {
        assert_eq!(send(&Router::new().layer(of_ann(layer)), "/", None).await.status(), 503);
        eventually("the request is refunded", is_refunded).await;
    }
}

#[tokio::test]
async fn without_a_cost_only_a_success_or_a_counted_status_costs_the_estimate() {
    let handler = async |Extension(cost): Extension<Cost>, uri: Uri| {
        uri.query().inspect(|amount| cost.set(amount.parse().unwrap()).unwrap());
        uri.path()[1..].parse::<StatusCode>().unwrap_or_else(|_| std::panic::resume_unwind(Box::new(())))
    };
    let (cluster, onceward) = start().await;
    for (path, counts, charged) in [
        ("/200", None, 4_000),
        ("/101", None, 4_000),
        ("/302", None, 0),
        ("/400", None, 0),
        ("/503", None, 0),
        ("/panic", None, 0),
        ("/503?10", None, 10),
        ("/panic?10", None, 10),
        ("/400", Some(400), 4_000),
    ] {
        cluster.reset();
        let layer = of_ann(RateLimit::empty(&onceward).reserve("monthly", |_| 4_000));
        let app = Router::new().fallback(handler).layer(counts.iter().fold(layer, |layer, it| layer.counts([*it])));
        let _ = tokio::spawn(async move { send(&app, path, None).await }).await;
        assert_eq!(spent(&onceward, "monthly").await, charged, "{path}");
    }
}

#[tokio::test]
async fn without_a_cost_a_stream_that_fails_before_its_first_byte_costs_nothing() {
    let (cluster, onceward) = start().await;
    for (chunks, cost, counts, charged) in [
        (&["error"][..], None, &[][..], 0),
        (&["panic"], None, &[], 0),
        (&["", "error"], None, &[], 0),
        (&["error"], None, &[200], 0),
        (&["error"], None, &[200, 500], 4_000),
        (&["error"], Some(10), &[], 10),
        (&["error"], Some(10), &[200], 10),
        (&["data", "error"], None, &[], 4_000),
        (&["data", "panic"], None, &[], 4_000),
        (&[], None, &[], 4_000),
    ] {
        cluster.reset();
        let handler = async move |Extension(handle): Extension<Cost>| {
            cost.inspect(|cost| handle.set(*cost).unwrap());
            Body::from_stream(stream::iter(chunks).map(|chunk| match *chunk {
                "error" => Err("the model is down"),
                "panic" => std::panic::resume_unwind(Box::new(())),
                data => Ok(data),
            }))
        };
        let layer = of_ann(RateLimit::empty(&onceward).reserve("monthly", |_| 4_000));
        let layer = if counts.is_empty() { layer } else { layer.counts(counts.to_vec()) };
        let response = send(&Router::new().fallback(handler).layer(layer), "/", None).await;
        let read = tokio::spawn(axum::body::to_bytes(response.into_body(), 1_000)).await;
        assert_eq!(read.is_err(), chunks.contains(&"panic"));
        onceward.shutdown().await;
        assert_eq!(spent(&onceward, "monthly").await, charged, "{chunks:?} {cost:?} {counts:?}");
    }
}

#[tokio::test]
async fn after_a_hang_up_the_cost_stands_even_if_a_task_sets_it_late() {
    let (cluster, onceward) = start().await;
    for (path, charged) in [("/early", 10), ("/late", 10), ("/never", 4_000)] {
        cluster.reset();
        let has_left = Arc::new(Notify::new());
        let left = has_left.clone();
        let handler = async move |Extension(cost): Extension<Cost>| {
            if path == "/early" {
                cost.set(10).unwrap();
            }
            tokio::spawn(async move {
                left.notified().await;
                (path == "/late").then(|| cost.set(10))
            });
            Body::from_stream(stream::iter([Ok::<_, Infallible>("[DONE]")]).chain(stream::pending()))
        };
        let layer = of_ann(RateLimit::empty(&onceward).reserve("monthly", |_| 4_000));
        let response = send(&Router::new().route(path, post(handler)).layer(layer), path, None).await;
        assert_eq!(response.into_body().into_data_stream().next().await.unwrap().unwrap(), "[DONE]");
        has_left.notify_one();
        onceward.shutdown().await;
        assert_eq!(spent(&onceward, "monthly").await, charged, "{path}");
    }
}
