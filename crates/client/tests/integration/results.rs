//! Tests that a known result is stored, or else logged.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Extension, Json, Router,
    body::Body,
    extract::Request,
    http::{StatusCode, Uri},
};
use futures::future::join_all;
use onceward_client::{
    Cost, Onceward,
    middleware::{Attempt, Idempotency, RateLimit},
    new_id,
};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

use crate::{WAIT_MAX, client, eventually, log::CapturedLog, serve};

/// What a node that admits everything has seen of the calls that store something.
#[derive(Default)]
struct Node {
    is_up: bool,
    refused: BTreeSet<String>,
    stored: BTreeSet<String>,
}

/// Starts a node that stores nothing until it is up, and then refuses the first of two events.
async fn start() -> (Arc<Mutex<Node>>, Onceward) {
    let node = Arc::<Mutex<Node>>::default();
    let state = node.clone();
    let handler = async move |uri: Uri, Json(body): Json<Value>| {
        let mut node = state.lock().unwrap();
        let (status, body) = match uri.path().rsplit('/').next().unwrap() {
            "begin" => (201, json!({ "token": 1 })),
            "check" => {
                let result = json!({ "allowed": true, "period": { "start": "", "end": "" } });
                (200, json!({ "results": [result, result] }))
            }
            "batch" | "idempotency-batch" | "extend" => (404, json!({})),
            operation if !node.is_up => {
                node.refused.insert(operation.to_owned());
                (503, json!({}))
            }
            _ if body["messages"][1].is_object() => (422, json!({ "errors": [{ "field": "messages[0].payload" }] })),
            operation => {
                node.stored.insert(operation.to_owned());
                (200, json!({}))
            }
        };
        (StatusCode::from_u16(status).unwrap(), [("onceward-node", "1")], Json(body))
    };
    (node, client(&[&serve(Router::new().fallback(handler)).await]))
}

/// Sends a request whose key is its status, and whose handler publishes two events and sets a cost.
async fn send(onceward: &Onceward, user: &str, status: &'static str) -> StatusCode {
    let handler = async move |Extension(attempt): Extension<Attempt>, Extension(cost): Extension<Cost>| {
        for event_type in ["order.paid", "order.shipped"] {
            attempt.publish(event_type, &json!({ "order": 17 })).unwrap();
        }
        cost.set(7).unwrap();
        status.parse::<StatusCode>().unwrap()
    };
    let user = Some(user.to_owned());
    let user = move |_: &_| user.clone();
    let limit = RateLimit::new(onceward, "calls").reserve("tokens", |_| 40).key(user.clone()).timeout(WAIT_MAX);
    let app = Router::new().fallback(handler).layer(Idempotency::new(onceward, user)).layer(limit);
    let request = Request::post("/").header("idempotency-key", status).body(Body::empty()).unwrap();
    app.oneshot(request).await.unwrap().status()
}

#[tokio::test]
async fn shutdown_logs_what_is_not_stored_by_its_deadline_and_the_client_stays_usable() {
    let (log, user, (node, onceward)) = (CapturedLog::for_the_process(), new_id(), start().await);
    // A shutdown waits for these requests, and so for the deadline of their completion and their abandon.
    let onceward = onceward.with_deadline(Duration::from_secs(5));
    let requests = join_all(["201", "401"].map(|status| send(&onceward, &user, status)));
    let shutdown = async {
        eventually("each step has failed", async || node.lock().unwrap().refused.len() == 4).await;
        onceward.clone().with_deadline(Duration::from_millis(1)).shutdown().await;
    };
    timeout(WAIT_MAX / 2, async { tokio::join!(requests, shutdown) }).await.unwrap();
    for line in [
        format!(r#"account="{user}" key="201" status=201 events=["order.paid","order.shipped"]"#),
        format!(r#"may stay open account="{user}" key="401""#),
        format!(r#"not settled policy="tokens" key="{user}" cost=7"#),
        format!(r#"not refunded policy="calls" key="{user}" cost=1"#),
    ] {
        assert!(!log.lines_with(&line).is_empty(), "{line} is not in {:#?}", log.lines_with(&user));
    }
    // A try that the shutdown has cancelled may still be on its way to the node.
    sleep(Duration::from_secs(1)).await;
    node.lock().unwrap().is_up = true;
    assert_eq!(send(&onceward.with_deadline(WAIT_MAX), &user, "200").await, 200);
    assert_eq!(Vec::from_iter(&node.lock().unwrap().stored), ["complete", "settle"]);
}

#[tokio::test]
async fn refused_event_is_logged_with_its_key_and_payload() {
    let (log, user, (node, onceward)) = (CapturedLog::for_the_process(), new_id(), start().await);
    node.lock().unwrap().is_up = true;
    assert_eq!(send(&onceward, &user, "201").await, 201);
    let line = format!(r#"account="{user}" key="201" event_type="order.paid" payload={{"order":17}}"#);
    assert_eq!(log.lines_with(&line).len(), 1, "{:#?}", log.lines_with(&user));
}

#[tokio::test]
async fn work_is_charged_although_its_response_is_not_stored_yet() {
    let (user, (node, onceward)) = (new_id(), start().await);
    let recovery = async {
        eventually("the request is settled", async || node.lock().unwrap().refused.contains("settle")).await;
        node.lock().unwrap().is_up = true;
    };
    let impatient = onceward.clone().with_deadline(Duration::from_secs(2));
    assert_eq!(tokio::join!(send(&impatient, &user, "201"), recovery).0, 504);
    onceward.with_deadline(WAIT_MAX).shutdown().await;
    assert_eq!(Vec::from_iter(&node.lock().unwrap().stored), ["complete", "settle"]);
}
