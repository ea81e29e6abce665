//! Tests that a quota is charged for the requests that reach their handler, and for no others.

use std::{
    convert::Infallible,
    panic::resume_unwind,
    sync::{Arc, Mutex},
    time::Duration,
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
use onceward_client::{
    Cost, Limit, Onceward,
    middleware::{Idempotency, RateLimit},
    testing::FakeCluster,
};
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
        uri.path()[1..].parse::<StatusCode>().unwrap_or_else(|_| resume_unwind(Box::new(())))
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
async fn quota_charges_no_stranger_refusal_or_failure_but_a_rate_does() {
    let handler = async |cost: Option<Extension<Cost>>, uri: Uri| {
        cost.inspect(|cost| cost.set(10).unwrap());
        uri.path()[1..].parse::<StatusCode>().unwrap_or_else(|_| resume_unwind(Box::new(())))
    };
    let (cluster, onceward) = start().await;
    onceward.put_policy("tokens", &json!({ "algorithm": "calendar", "rate": "10000/month" })).await.unwrap();
    let free = ["/401", "/429", "/500", "/503", "/panic"].map(|path| (path, None, 0));
    let paid =
        [("/200", None, 1), ("/302", None, 1), ("/403", None, 1), ("/401", Some(401), 1), ("/panic", Some(500), 1)];
    for (path, counts, charged) in free.into_iter().chain(paid) {
        for cost in [0, 10] {
            cluster.reset();
            let layer = of_ann(RateLimit::new(&onceward, "monthly").and("api"));
            let layer = if cost > 0 { layer.reserve("tokens", |_| 4_000) } else { layer };
            let app = Router::new().fallback(handler).layer(counts.iter().fold(layer, |layer, it| layer.counts([*it])));
            let _ = tokio::spawn(async move { send(&app, path, None).await }).await;
            let all = join_all(["monthly", "api", "tokens"].map(|policy| spent(&onceward, policy))).await;
            assert_eq!(all, [charged, 1, cost], "{path} {counts:?}");
        }
    }
}

#[tokio::test]
async fn quota_charges_a_client_that_hangs_up_before_the_status() {
    let ((_cluster, onceward), arrived) = (start().await, Arc::new(Notify::new()));
    let inside = arrived.clone();
    let handler = async move || {
        inside.notify_one();
        std::future::pending::<()>().await;
    };
    let app = Router::new().fallback(handler).layer(of_ann(RateLimit::new(&onceward, "monthly")));
    tokio::select! { _ = send(&app, "/", None) => panic!("it ends"), () = arrived.notified() => {} }
    onceward.shutdown().await;
    assert_eq!(spent(&onceward, "monthly").await, 1);
}

#[tokio::test]
async fn reserved_work_that_fails_without_a_cost_pays_nothing() {
    let (cluster, onceward) = start().await;
    onceward.put_policy("calls", &json!({ "algorithm": "calendar", "rate": "10000/month" })).await.unwrap();
    let [calls, api] = ["calls", "api"].map(|policy| Limit::new(policy, "ann").reserve(false));
    let limits = [Limit::new("monthly", "ann").cost(4_000), calls, api];
    for (end, cost, charged) in [
        ("success", None, [4_000, 1, 1]),
        ("drop", None, [4_000, 1, 1]),
        ("error", None, [0, 0, 1]),
        ("panic", None, [0, 0, 1]),
        ("panic in run", None, [0, 0, 1]),
        ("error", Some(10), [10, 1, 1]),
        ("panic", Some(10), [10, 1, 1]),
    ] {
        cluster.reset();
        let reservation = onceward.reserve(&limits, Duration::from_secs(3_600)).await.unwrap();
        let task = tokio::spawn(async move {
            cost.inspect(|cost| reservation.cost().set(*cost).unwrap());
            match end {
                "success" => reservation.run(async |_| Ok(())).await,
                "error" => reservation.run(async |_| Err("the model is down")).await,
                "panic in run" => reservation.run(async |_| resume_unwind(Box::new(()))).await,
                "panic" => resume_unwind(Box::new(())),
                _ => Ok(()),
            }
        });
        assert_eq!(task.await.is_ok_and(|result| result.is_err()), end == "error");
        onceward.shutdown().await;
        let all = join_all(["monthly", "calls", "api"].map(|policy| spent(&onceward, policy))).await;
        assert_eq!(all, charged, "{end} {cost:?}");
    }
}

#[tokio::test]
async fn call_that_took_the_last_unit_is_replayed_and_a_refusal_frees_its_key() {
    let (cluster, onceward) = start().await;
    let app = Router::new().fallback(async || ()).layer(of_ann(RateLimit::new(&onceward, "monthly")));
    let app = app.layer(Idempotency::new(&onceward, |_| Some("ann".to_owned())));
    for (limit, key, status) in [(1, "a", 200), (1, "a", 200), (1, "b", 429), (2, "b", 200), (2, "b", 200)] {
        cluster.limit("monthly", limit);
        assert_eq!(send(&app, "/", Some(key)).await.status(), status, "{limit} {key}");
    }
}

#[tokio::test]
async fn cost_above_the_limit_is_a_refusal_that_no_waiting_ends() {
    let ((_cluster, onceward), in_outage) = (start().await, client(&[crate::mock::DEAD_URL]));
    for (onceward, policy) in [(&onceward, "monthly"), (&onceward, "api"), (&in_outage, "10000/min")] {
        for cost in [16_000, u64::MAX] {
            let layer = of_ann(RateLimit::new(onceward, policy).scope("large").cost(move |_| cost));
            let response = send(&Router::new().layer(layer), "/", None).await;
            assert_eq!((response.status().as_u16(), response.headers().get("retry-after")), (429, None), "{policy}");
            let body = axum::body::to_bytes(response.into_body(), 1_000).await.unwrap();
            assert!(String::from_utf8_lossy(&body).contains("does not help"), "{body:?}");
        }
    }
}

#[tokio::test]
async fn fake_keeps_a_block_until_a_write_has_overrides() {
    let (_cluster, onceward) = start().await;
    for (policy, limits) in [
        (json!({ "rate": "5/day", "overrides": { "ann": "deny", "bob": { "rate": "9/day" } } }), [0, 9]),
        (json!({ "rate": "5/day" }), [0, 5]),
        (json!({ "rate": "5/day", "overrides": {} }), [5, 5]),
    ] {
        onceward.put_policy("api", &policy).await.unwrap();
        let decisions = join_all(["ann", "bob"].map(|key| onceward.check("api", key))).await;
        assert_eq!(Vec::from_iter(decisions.into_iter().map(|it| it.unwrap().limit)), limits, "{policy}");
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
                "panic" => resume_unwind(Box::new(())),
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
