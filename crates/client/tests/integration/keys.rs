//! Tests that the idempotency layer gives the right response or refuses, whatever its neighbours and the nodes do.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Extension, Json, Router,
    body::{Body, to_bytes},
    extract::Request,
    http::{HeaderValue, StatusCode, Version, request::Parts},
    middleware::{Next, from_fn},
    response::{AppendHeaders, Response},
    routing::post,
};
use onceward_client::{
    OnLeaseExpiry,
    middleware::{Attempt, Idempotency},
    new_id,
    testing::FakeCluster,
};
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::{client, log::CapturedLog, serve};

fn layer(url: &str, account: &'static str) -> Idempotency {
    Idempotency::new(&client(&[url]), move |_| Some(account.to_owned()))
}

async fn pay(app: &Router, key: &str) -> Response {
    app.clone().oneshot(Request::post("/").header("idempotency-key", key).body(Body::empty()).unwrap()).await.unwrap()
}

#[tokio::test]
async fn inner_layer_that_differs_frees_the_key_and_fails() {
    let cluster = FakeCluster::start().await.unwrap();
    let minute = Duration::from_secs(60);
    let (outer, bob) = (layer(&cluster.url, "ann").ttl(minute), layer(&cluster.url, "bob").ttl(minute));
    for (inner, differences) in [
        (bob.clone(), Some("account")),
        (layer(&cluster.url, "ann"), Some("ttl")),
        (outer.clone().scope("a").key_header("x-key"), Some("scope, key_header")),
        (outer.clone().fingerprint(|_, _| None), Some("fingerprint")),
        (outer.clone().lease(minute).wait(minute), Some("lease, wait")),
        (outer.clone().on_lease_expiry(OnLeaseExpiry::Takeover), Some("on_lease_expiry")),
        (outer.clone().frees([]).max_body_bytes(9), Some("frees, max_body_bytes")),
        (layer(&cluster.url, "ann").ttl(minute).frees([429, 401]).required(true), None),
        (bob.when(|_| false), None),
    ] {
        let (app, key) =
            (Router::new().route("/", post(async || ()).route_layer(inner)).layer(outer.clone()), new_id());
        let (log, _guard) = CapturedLog::for_this_thread();
        let (first, retry) = (pay(&app, &key).await, pay(&app, &key).await);
        let (status, lines) = (if differences.is_some() { 500 } else { 200 }, log.lines_with("`when`"));
        assert_eq!([first.status(), retry.status()], [status; 2], "{differences:?}");
        assert_eq!([retry.headers().contains_key("idempotent-replayed"), lines.is_empty()], [differences.is_none(); 2]);
        assert!(differences.is_none_or(|names| lines[0].ends_with(&format!("differences={names:?}"))), "{lines:?}");
    }
}

#[tokio::test]
async fn layers_that_differ_free_the_key_behind_a_prefix() {
    let cluster = FakeCluster::start().await.unwrap();
    let nested = Router::new().route("/", post(async || ())).route("/pay", post(async || ()));
    let app = Router::new().nest("/api", nested.layer(layer(&cluster.url, "bob"))).layer(layer(&cluster.url, "ann"));
    for path in ["/api", "/api/pay", "/api"] {
        let request = Request::post(path).header("idempotency-key", "k").body(Body::empty()).unwrap();
        assert_eq!(app.clone().oneshot(request).await.unwrap().status(), 500, "{path}");
    }
}

#[tokio::test]
async fn sub_request_never_frees_the_key_of_its_caller() {
    let cluster = FakeCluster::start().await.unwrap();
    // Each sub-request is sent twice. The outcome has the second one's status, and whether it is a replay.
    for (differs, method, path, key, status, outcome) in [
        (true, "POST", "/refund", None, 500, "200 false"),
        (true, "POST", "/refund", Some("own"), 500, "200 true"),
        (true, "POST", "/batch", Some("own"), 500, "200 true"),
        (true, "POST", "/refund", Some("k"), 500, "500 false"),
        (true, "PUT", "/batch", Some("k"), 500, "500 false"),
        (true, "POST", "/", Some("k"), 500, "500 false"),
        (true, "POST", "/batch", Some("k"), 200, "500 false"),
        (false, "POST", "/refund", None, 200, "200 false"),
        (false, "POST", "/refund", Some("own"), 200, "200 true"),
    ] {
        cluster.reset();
        let outer = layer(&cluster.url, "ann");
        let inner = if differs { outer.clone().ttl(Duration::from_secs(60)) } else { outer.clone() };
        let inner = Router::new().fallback(async || ()).layer(inner);
        let batch = async move |head: Parts| {
            let mut outcome = String::new();
            for _ in 0..2 {
                let mut sub = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
                if let Some(key) = key {
                    sub.headers_mut().insert("idempotency-key", HeaderValue::from_static(key));
                }
                *sub.extensions_mut() = head.extensions.clone();
                let got = inner.clone().oneshot(sub).await.unwrap();
                outcome = format!("{} {}", got.status().as_u16(), got.headers().contains_key("idempotent-replayed"));
            }
            (StatusCode::from_u16(status).unwrap(), outcome)
        };
        let app = Router::new().fallback(batch).layer(outer);
        for is_retry in [false, true] {
            let request = Request::post("/batch").header("idempotency-key", "k").body(Body::empty()).unwrap();
            let (head, body) = app.clone().oneshot(request).await.unwrap().into_parts();
            assert_eq!(head.headers.contains_key("idempotent-replayed"), is_retry, "{method} {path} {key:?}");
            assert_eq!(to_bytes(body, 100).await.unwrap(), outcome, "{method} {path} {key:?}");
        }
    }
}

#[tokio::test]
async fn what_an_outer_layer_has_left_of_a_body_is_no_fingerprint() {
    let (cluster, http) = (FakeCluster::start().await.unwrap(), reqwest::Client::builder().no_proxy().build().unwrap());
    let (chunked, form) = (("transfer-encoding", "chunked"), ("content-type", "application/x-www-form-urlencoded"));
    // A request is refused if its body was certainly read. If it may have been, it runs and is never replayed.
    for (headers, body, bytes_left, statuses) in [
        (vec![form], "amount=5", 0, [503, 503]),
        (vec![form], "amount=5", 1, [200, 422]),
        (vec![form], "amount=5", 8, [200, 200]),
        (vec![form, ("content-encoding", "gzip")], "amount=5", 0, [200, 422]),
        (vec![form, ("content-encoding", "gzip")], "amount=5", 1, [200, 200]),
        (vec![chunked], "amount=5", 0, [200, 422]),
        (vec![form, chunked], "amount=5", 8, [200, 200]),
        (vec![form], "", 0, [200, 200]),
    ] {
        let read = move |request: Request, next: Next| async move {
            let (head, body) = request.into_parts();
            let bytes = to_bytes(body, 100).await.unwrap();
            next.run(Request::from_parts(head, bytes.slice(bytes.len() - bytes_left..).into())).await
        };
        let app = Router::new().fallback(async || ()).layer(layer(&cluster.url, "ann")).layer(from_fn(read));
        let request = http.post(serve(app).await).header("idempotency-key", new_id()).body(body);
        let request = headers.iter().fold(request, |request, &(name, value)| request.header(name, value));
        for status in statuses {
            let response = request.try_clone().unwrap().send().await.unwrap();
            assert_eq!(response.status(), status, "{headers:?}, {body}, {bytes_left}");
        }
    }
}

#[tokio::test]
async fn empty_body_of_unknown_length_runs_and_is_replayed_unless_it_may_have_been_read() {
    let cluster = FakeCluster::start().await.unwrap();
    let app = Router::new().fallback(async || ()).layer(layer(&cluster.url, "ann"));
    let (chunked, json) = (("transfer-encoding", "chunked"), ("content-type", "application/json"));
    for (version, headers, retry) in [
        (Version::HTTP_11, vec![], 200),
        (Version::HTTP_11, vec![chunked], 422),
        (Version::HTTP_11, vec![chunked, json], 422),
        (Version::HTTP_2, vec![], 200),
        (Version::HTTP_2, vec![json, ("content-length", "0")], 200),
        (Version::HTTP_2, vec![json], 422),
    ] {
        let ((log, _guard), key) = (CapturedLog::for_this_thread(), new_id());
        for status in [200, retry] {
            let request = Request::post("/").version(version).header("idempotency-key", &key);
            let request = headers.iter().fold(request, |request, &(name, value)| request.header(name, value));
            let response = app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(response.status(), status, "{version:?}, {headers:?}");
        }
        assert_eq!(log.lines_with("its retries get 422").is_empty(), retry == 200);
    }
}

#[tokio::test]
async fn replay_has_the_same_header_bytes() {
    let cluster = FakeCluster::start().await.unwrap();
    for values in [[b"caf\xe9".as_slice(), "café".as_bytes()], ["café".as_bytes(), "€".as_bytes()]] {
        let headers = AppendHeaders(values.map(|value| ("x-name", HeaderValue::from_bytes(value).unwrap())));
        let (app, key) = (Router::new().fallback(async move || headers).layer(layer(&cluster.url, "ann")), new_id());
        let (first, mut retry) = (pay(&app, &key).await, pay(&app, &key).await);
        assert!(
            ["idempotent-replayed", "cache-control"].iter().all(|name| retry.headers_mut().remove(*name).is_some())
        );
        assert_eq!(first.headers(), retry.headers());
    }
}

#[tokio::test]
async fn request_with_an_invalid_event_never_succeeds() {
    let cluster = FakeCluster::start().await.unwrap();
    for (own, status) in [(StatusCode::CREATED, 500), (StatusCode::BAD_REQUEST, 400)] {
        let careless = async move |Extension(attempt): Extension<Attempt>| {
            let _ = attempt.publish("paid", &json!([]));
            own
        };
        let (app, key) = (Router::new().fallback(careless).layer(layer(&cluster.url, "ann")), new_id());
        assert_eq!([pay(&app, &key).await.status(), pay(&app, &key).await.status()], [status; 2]);
    }
    assert_eq!(cluster.messages(), []);
}

#[tokio::test]
async fn completion_loses_only_the_event_that_a_node_names() {
    let blaming = |field: &str| json!({ "errors": [{ "field": field }] });
    for (refusal, body, status, published) in [
        (408, json!({}), 200, "abc"),
        (429, json!({}), 200, "abc"),
        (400, blaming("messages[1].payload"), 200, "ac"),
        (409, blaming("messages[0]"), 200, "bc"),
        (413, blaming("response.headers"), 200, "abc"),
        (400, blaming("messages"), 504, ""),
        (403, json!({ "code": "forbidden" }), 504, ""),
        (413, json!({}), 504, ""),
    ] {
        let (first, types) = (Arc::new(Mutex::new(Some((refusal, body)))), Arc::new(Mutex::new(String::new())));
        let seen = types.clone();
        let complete = async move |Json(completion): Json<Value>| {
            let (status, body) = first.lock().unwrap().take().unwrap_or((200, json!({})));
            for message in completion["messages"].as_array().unwrap().iter().filter(|_| status == 200) {
                assert_eq!(message["application"], json!({ "name": "ann", "uid": "ann" }));
                seen.lock().unwrap().push_str(message["eventType"].as_str().unwrap());
            }
            (StatusCode::from_u16(status).unwrap(), [("retry-after", "600")], Json(body))
        };
        let node = Router::new().route("/v1/idempotency/complete", post(complete));
        let node = serve(node.fallback(async || (StatusCode::CREATED, r#"{"token": 1}"#))).await;
        let handler = async |Extension(attempt): Extension<Attempt>| {
            ["a", "b", "c"].iter().for_each(|event_type| attempt.publish(event_type, &json!({})).unwrap());
        };
        let response = pay(&Router::new().fallback(handler).layer(layer(&node, "ann")), "k").await;
        assert_eq!((response.status().as_u16(), types.lock().unwrap().as_str()), (status, published), "{refusal}");
    }
}
