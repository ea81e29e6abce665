//! The contract of `/api/v1`, tested with in-memory shards: the requests, responses and errors that Svix's clients rely
//! on.

mod applications;
mod attempts;
mod endpoints;
mod errors;
mod event_types;
mod messages;

#[cfg(test)]
use axum::http::Request;
use bytes::Bytes;
use onceward_core::{
    idempotency::{CompleteReply, PublishedMessage},
    webhooks::{
        AppId, DeliveryOutcome, DeliveryVerdict, EndpointId, MessageId, ReceiverResponse, RecordOutcomes,
        WebhookRefusal, bounds::PAYLOAD_BYTES_MAX,
    },
};
use onceward_services::bounds::PAYLOAD_DEPTH_MAX;
use onceward_settings::Settings;
use onceward_shard::ServiceError;
use serde_json::{Value, json};

use crate::support::{TestApi, TestResponse, WALL_MS, api, api_with_slow_dns};
#[cfg(test)]
use crate::support::{api_with, call_as, with_tokens};

const WHSEC: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

async fn call(api: &TestApi, method: &str, path: &str, body: Value) -> TestResponse {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    api.call(method, &format!("/api/v1{path}"), body).await
}

async fn get(api: &TestApi, path: &str) -> TestResponse {
    call(api, "GET", path, Value::Null).await
}

/// Asserts the status of a response, and returns its JSON body.
#[track_caller]
fn expect_json(answer: TestResponse, status: u16) -> Value {
    assert_eq!(answer.status, status, "{:?}", answer.body);
    if answer.body.is_empty() { Value::Null } else { answer.json() }
}

fn id(answer: &Value) -> &str {
    answer["id"].as_str().unwrap()
}

fn ids(page: &Value) -> Vec<&str> {
    page["data"].as_array().unwrap().iter().map(id).collect()
}

/// Returns an API with the application `acme` and its endpoint `one`.
async fn with_endpoint() -> TestApi {
    let api = api();
    expect_json(call(&api, "POST", "/app", json!({"name": "Acme", "uid": "acme"})).await, 201);
    let endpoint = json!({"url": "https://example.com/hook", "uid": "one"});
    expect_json(call(&api, "POST", "/app/acme/endpoint", endpoint).await, 201);
    api
}

async fn publish(api: &TestApi, body: Value) -> Value {
    expect_json(call(api, "POST", "/app/acme/msg", body).await, 202)
}

#[tokio::test]
async fn post_retried_with_its_idempotency_key_gets_the_same_response_and_runs_once() {
    let api = with_endpoint().await;
    let send = async |path: &str, key: &str, body: &Value| {
        let request = Request::post(format!("/api/v1{path}")).header("content-type", "application/json");
        api.send(request.header("idempotency-key", key).body(body.to_string()).unwrap()).await
    };
    let (url, other_url) = (json!({"url": "https://example.com"}), json!({"url": "https://example.com/x"}));
    for (path, body, other) in [
        ("/app", json!({"name": "x"}), json!({"name": "another"})),
        ("/app/acme/endpoint", url.clone(), other_url.clone()),
        ("/app/acme/msg", json!({"eventType": "a", "payload": {"n": 1}}), json!({"eventType": "x", "payload": {}})),
        ("/app/acme/endpoint/one/secret/rotate", json!({}), json!({"gracePeriodSeconds": 7})),
        ("/event-type", json!({"name": "a", "description": "b"}), json!({"name": "another", "description": "x"})),
        ("/operational-webhook/endpoint", url, other_url),
    ] {
        let key = format!("auto_{}", path.len());
        let first = send(path, &key, &body).await;
        assert!(matches!(first.status, 200 | 201 | 202 | 204), "{path}: {:?}", first.body);
        let again = send(path, &key, &body).await;
        assert_eq!((again.status, &again.body), (first.status, &first.body), "{path}");
        let mismatch = send(path, &key, &other).await;
        mismatch.assert_error(422, "fingerprint_mismatch");
        assert!(mismatch.detail().starts_with("header.idempotency-key"), "{}", mismatch.detail());
    }
    assert_eq!(ids(&expect_json(get(&api, "/app/acme/msg").await, 200)).len(), 1);
    assert_eq!(ids(&expect_json(get(&api, "/app/acme/endpoint").await, 200)).len(), 2);
    // The same key under another application is a different key.
    expect_json(call(&api, "POST", "/app", json!({"name": "Two", "uid": "two"})).await, 201);
    assert_eq!(send("/app/two/msg", "auto_13", &json!({"eventType": "b", "payload": {}})).await.status, 202);
    for key in ["", &"k".repeat(256), "\"a"] {
        let answer = send("/app/acme/msg", key, &json!({"eventType": "a", "payload": {}})).await;
        answer.assert_error(422, "invalid_request");
        assert!(answer.detail().starts_with("header.idempotency-key"), "{}", answer.detail());
    }
}

#[tokio::test]
async fn account_bound_token_accesses_its_own_application_and_learns_of_no_other() {
    let mut settings = with_tokens();
    let api = api_with(&settings);
    let send = async |name: &str, method: &str, path: &str, body: &str| {
        call_as(&api, name, method, &format!("/api/v1{path}"), body).await
    };
    for (name, body, status) in [
        ("acme", r#"{"name": "Acme", "uid": "acme"}"#, 201),
        ("acme", r#"{"name": "Other", "uid": "other"}"#, 403),
        ("acme", r#"{"name": "Nobody's"}"#, 403),
        ("admin", r#"{"name": "Other", "uid": "other"}"#, 201),
    ] {
        assert_eq!(send(name, "POST", "/app", body).await.status, status, "{body}");
    }
    let id_of =
        async |uid: &str| id(&expect_json(send("admin", "GET", &format!("/app/{uid}"), "").await, 200)).to_owned();
    let (own, others) = (id_of("acme").await, id_of("other").await);
    for name in ["acme", &own] {
        assert_eq!(send("acme", "GET", &format!("/app/{name}"), "").await.status, 200, "{name}");
    }
    // The token can't find out whether another application exists.
    let nobodys = own.replace(&own[10..12], "00");
    for name in [others.as_str(), &nobodys, "nobody", "%20", "a%00"] {
        for (method, path) in [("GET", ""), ("DELETE", ""), ("GET", "/endpoint"), ("GET", "/msg/x")] {
            send("acme", method, &format!("/app/{name}{path}"), "").await.assert_error(403, "forbidden");
        }
    }
    // An application with a uid belongs to the account named by its uid, not to the one named by its id.
    settings.auth.tokens[3].account = Some(others.clone());
    assert!(api.frontends.frontend.authenticator.reload(&settings.auth));
    send("acme", "GET", &format!("/app/{others}"), "").await.assert_error(403, "forbidden");
}
