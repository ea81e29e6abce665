//! Tests of what a process enforces by itself while no node responds.

use std::sync::{Arc, Mutex};

use axum::{
    Json, Router,
    body::{Body, to_bytes},
    extract::{Path, Request},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::get,
};
use futures::future::join_all;
use onceward_client::{Limit, Onceward, middleware::RateLimit, new_id};
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::{WAIT_MAX, client, header, log::CapturedLog, serve};

/// A node that is down, except while it gives a scripted result.
struct Node {
    url: String,
    result: Arc<Mutex<Option<Value>>>,
}

impl Node {
    async fn start() -> Node {
        let result = Arc::new(Mutex::new(None::<Value>));
        let scripted = result.clone();
        let handler = async move |Json(check): Json<Value>| {
            let result = scripted.lock().unwrap().clone().ok_or(StatusCode::BAD_GATEWAY)?;
            let policy = format!("{};q={};w=3600", check["checks"][0]["policy"], result["limit"]);
            Ok::<_, StatusCode>(([("ratelimit-policy", policy)], Json(json!({ "results": [result] }))))
        };
        let routes = Router::new().route("/livez", get(async || StatusCode::BAD_GATEWAY)).fallback(handler);
        Node { url: serve(routes).await, result }
    }

    async fn teach(&self, limit: Limit<'_>, result: Value) {
        *self.result.lock().unwrap() = Some(result);
        client(&[&self.url]).check_all(&[limit], None).await.unwrap();
        *self.result.lock().unwrap() = None;
    }
}

/// Returns a layer whose key is the header `x-user`. A port, and so a cluster's memory, may be used again by another
/// test, so each test has its own keys and policies.
fn layer(onceward: &Onceward, policy: &str) -> RateLimit {
    RateLimit::new(onceward, policy).key(|head| header(head, "x-user")).timeout(WAIT_MAX)
}

/// Sends a request whose handler responds with `status`.
async fn send(layer: &RateLimit, user: &str, status: u16) -> Response {
    let handler = async |Path(status): Path<u16>| StatusCode::from_u16(status).unwrap();
    let request = Request::get(format!("/{status}")).header("x-user", user).body(Body::empty()).unwrap();
    let app = Router::new().route("/{status}", get(handler)).layer(layer.clone());
    app.oneshot(request).await.unwrap().into_response()
}

/// Returns how many of ten concurrent requests pass, and asserts that the others get 429.
async fn passed(layer: &RateLimit, user: &str) -> usize {
    let statuses = join_all((0..10).map(async |_| send(layer, user, 200).await.status().as_u16())).await;
    assert!(statuses.iter().all(|status| [200, 429].contains(status)), "{statuses:?}");
    statuses.iter().filter(|status| **status == 200).count()
}

#[tokio::test]
async fn inline_rates_share_the_buckets_of_a_node_and_take_from_all_or_none() {
    let (node, user) = (Node::start().await, new_id());
    let layer = |rates| layer(&client(&[&node.url]), rates);
    assert_eq!(passed(&layer("5/15min; 3/hour"), &user).await, 3);
    assert_eq!(passed(&layer("5 per 900 seconds"), &user).await, 2);
    assert_eq!(passed(&layer("5/15min").scope("other").cost(|_| 2), &user).await, 2);
    assert_eq!(passed(&layer("6/hour; 6/60min"), &user).await, 3);
    assert_eq!(passed(&layer("5/15min").fail_open(true), &user).await, 10);

    let (log, _guard) = CapturedLog::for_this_thread();
    let refused = send(&layer("5/15min").and("unheard-of"), &user, 200).await;
    assert_eq!(log.lines_with("counted by this process alone, and pass unheard-of unchecked").len(), 1);
    let wait_s: u64 = refused.headers()["retry-after"].to_str().unwrap().parse().unwrap();
    let body: Value = serde_json::from_slice(&to_bytes(refused.into_body(), 999).await.unwrap()).unwrap();
    assert_eq!([&body["code"], &body["reason"]], ["rate_limited", "rate"]);
    assert_eq!(body["retry_after_ms"].as_u64().unwrap().div_ceil(1_000), wait_s);
    let own = layer("5/15min").refusal(|_, decision| decision.results[0].degraded.clone().unwrap());
    assert_eq!(to_bytes(send(&own, &user, 200).await.into_body(), 999).await.unwrap(), "local");
}

#[tokio::test]
async fn stored_policy_is_enforced_as_its_results_stated_it() {
    let (node, policy) = (Node::start().await, new_id());
    let counted = |limit: u64| json!({ "allowed": true, "limit": limit, "remaining": limit - 1 });
    let banned = |ms: u64| json!({ "limit": 2, "reason": "banned", "retry_after_ms": ms });
    let limit = |key| Limit::new(&policy, key);
    for (limit, result) in [
        (limit("banned"), banned(3_600_000)),
        (limit("pardoned"), banned(0)),
        (limit("usual"), counted(3)),
        (limit("paying"), json!({ "allowed": true, "limit": 5, "remaining": 4, "plan": "pro" })),
        (limit("overridden"), json!({ "allowed": true, "limit": 7, "remaining": 6, "overridden": true })),
        (limit("exempt"), json!({ "allowed": true, "limit": 4, "remaining": 4 })),
        (limit("exempt").cost(0), json!({ "allowed": true, "limit": 4, "remaining": 4 })),
        (limit("peeking").cost(0), json!({ "allowed": true, "limit": 4, "remaining": 4 })),
        (limit("blocked"), json!({ "reason": "no_plan", "limit": 0 })),
        (limit("usual"), json!({ "allowed": true, "limit": 1, "degraded": "local" })),
    ] {
        node.teach(limit, result).await;
    }
    let layer = layer(&client(&[&node.url]), &policy);
    let remembered = [("overridden", 7), ("banned", 0), ("pardoned", 2), ("usual", 3), ("exempt", 10), ("peeking", 4)];
    for (user, expected) in remembered.into_iter().chain([("blocked", 0), ("new", 3)]) {
        assert_eq!(passed(&layer, user).await, expected, "{user}");
    }
    assert_eq!(passed(&layer.clone().plan(|_| Some("pro".to_owned())), "newly paying").await, 5);

    for (field, value, expected) in
        [("on_unavailable", json!("allow"), 10), ("shadow", json!(true), 10), ("plan", json!(null), 0)]
    {
        let mut result = counted(3);
        result[field] = value;
        node.teach(limit("usual"), result).await;
        assert_eq!(passed(&layer, "usual").await, expected, "with {field}, after a short recovery");
    }
}

#[tokio::test]
async fn slots_and_reserve_are_closed_before_their_first_result() {
    let (node, policy) = (Node::start().await, new_id());
    let empty = || RateLimit::empty(&client(&[&node.url])).key(|head| header(head, "x-user")).timeout(WAIT_MAX);
    for closed in [empty().slots(&policy), empty().reserve(&policy, |_| 1)] {
        assert_eq!(send(&closed, "ann", 200).await.status(), 503);
        assert_eq!(send(&closed.fail_open(true), "ann", 200).await.status(), 200);
    }
    assert_eq!(passed(&empty().and(&policy).counts([200]), "ann").await, 10);
    assert_eq!(passed(&empty().reserve("9/hour", |_| 4), &new_id()).await, 2);
}

#[tokio::test]
async fn correct_logins_lock_nobody_out() {
    let node = Node::start().await;
    let login = || layer(&client(&[&node.url]), "2/hour").scope(new_id());
    for (layer, statuses) in [
        (login().counts([401]), &[200, 200, 200, 401, 200, 401, 429][..]),
        (login().resets([200]), &[401, 200, 401, 200, 401, 401, 429]),
    ] {
        for &status in statuses {
            let asked = if status == 429 { 200 } else { status };
            assert_eq!(send(&layer, "ann", asked).await.status(), status, "{statuses:?}");
        }
    }
}
