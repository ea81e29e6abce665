//! Tests of `POST /v1/idempotency/complete` with the raw response body after the JSON, which must be equivalent to a
//! completion in JSON.

use base64::{Engine, engine::general_purpose::STANDARD};
use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
};
use serde_json::{Value, json};

const PATH: &str = "/v1/idempotency/complete";

async fn begin(api: &ApiClient, key: &str) -> Value {
    let body = json!({ "account": "ann", "key": key, "fingerprint": "f", "lease_ms": 600_000 });
    api.try_json("POST", "/v1/idempotency/begin", &body).await.unwrap().json()
}

/// Begins the key, and returns a completion without a body.
async fn completion(api: &ApiClient, key: &str) -> Value {
    json!({ "account": "ann", "key": key, "token": begin(api, key).await["token"], "response": { "status": 201 } })
}

async fn send(api: &ApiClient, start: String, rest: &[u8]) -> ApiResponse {
    let body = [start.as_bytes(), rest].concat();
    api.send("POST", PATH, &[("content-type", "application/octet-stream")], body).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_body_is_stored_byte_for_byte_and_survives_a_kill() {
    let mut cluster = Cluster::builder().start().await;
    let large = r#"{"event_type":"€"}"#.repeat(13_000);
    let bodies: [&[u8]; 5] = [b"", b"\n\r\n\"\\\0\n", "\u{feff}a".as_bytes(), large.as_bytes(), &[0xff; 256 << 10]];
    let mut responses = Vec::new();
    for (key, body) in bodies.into_iter().enumerate() {
        let (api, line_end) = (&cluster.api(1), ["\n", "\r\n"][key % 2]);
        let mut completion = completion(api, &key.to_string()).await;
        let raw = send(api, format!("{completion}{line_end}"), body).await.expect_status(200).json();
        completion["response"] = match str::from_utf8(body) {
            Ok(text) => json!({ "status": 201, "headers": {}, "body": text }),
            Err(_) => json!({ "status": 201, "headers": {}, "body": STANDARD.encode(body), "body_encoding": "base64" }),
        };
        assert_eq!(api.try_json("POST", PATH, &completion).await.unwrap().expect_status(200).json(), raw);
        responses.push(completion["response"].take());
    }
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    cluster.wait_leaders_balanced().await;
    for (key, response) in responses.iter().enumerate() {
        assert!(begin(&cluster.api(2), &key.to_string()).await["response"] == *response, "key {key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_raw_completion_leaves_the_key_held_and_messages_may_use_snake_case() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let api = &cluster.api(1);
    api.create_app("ann").await;
    let mut completion = completion(api, "k").await;
    let with = |name: &str, value: &str| {
        let mut completion = completion.clone();
        completion["response"][name] = value.into();
        format!("{completion}\n")
    };
    for (start, rest, status, advice) in [
        (completion.to_string(), &[][..], 400, "in one line and a line break"),
        (format!("{completion:#}\n"), b"paid", 400, "in one line and a line break"),
        (with("body", "paid"), b"", 400, "must be left out"),
        (with("body_encoding", "base64"), b"cGFpZA==", 400, "must be left out"),
        (format!("{completion}\n"), &[b'x'; (256 << 10) + 1], 413, "response.body"),
    ] {
        let answer = send(api, start, rest).await;
        assert!(answer.status == status && answer.body.contains(advice), "{}", answer.body);
    }
    completion["messages"] =
        json!([{ "eventType": "paid", "event_id": "e1", "payload": {}, "payload_retention_period": "x" }]);
    let body = r#"{"event_type":"kept"}"#;
    send(api, format!("{completion}\n"), body.as_bytes()).await.expect_status(400);
    completion["messages"][0]["payload_retention_period"] = 1.into();
    send(api, format!("{completion}\n"), body.as_bytes()).await.expect_status(200);
    api.webhooks_get("/app/ann/msg/e1").await.expect_status(200);
    assert_eq!(begin(api, "k").await["response"]["body"], body);
}
