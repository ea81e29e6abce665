//! Event types: their schemas, their examples, and importing them from OpenAPI documents.

mod documents;
mod examples;
mod importing_again;
mod schemas;

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::{
    WAIT_MAX,
    scripts::{PYTHON, assert_script_passes, installed},
    until,
};

const IMPORT: &str = "/event-type/import/openapi";

/// Starts one node with the application `acme`. It may deliver to receivers on loopback.
async fn node() -> (Cluster, ApiClient) {
    let loopback = toml::Value::Array(vec!["127.0.0.0/8".into()]);
    let cluster = Cluster::builder().nodes(1).data_shards(1).set("webhooks.allow_private", loopback).start().await;
    let api = ApiClient::with_long_timeout(cluster.api(1).url);
    api.create_app("acme").await;
    (cluster, api)
}

/// Returns an OpenAPI webhook whose request body has this media type object.
fn webhook(media_type: Value) -> Value {
    json!({"post": {"requestBody": {"content": {"application/json": media_type}}}})
}

/// Imports a document, and returns the response's `data`.
async fn import(api: &ApiClient, document: &Value) -> Value {
    api.webhooks("POST", IMPORT, &json!({ "spec": document })).await.expect_status(200).json()["data"].take()
}

async fn stored(api: &ApiClient, name: &str) -> Value {
    api.webhooks_get(&format!("/event-type/{name}")).await.expect_status(200).json()
}

async fn patch(api: &ApiClient, name: &str, body: Value) {
    api.webhooks("PATCH", &format!("/event-type/{name}"), &body).await.expect_status(200);
}

async fn publish(api: &ApiClient, event_type: &str, payload: &Value) -> ApiResponse {
    api.webhooks("POST", "/app/acme/msg", &json!({ "eventType": event_type, "payload": payload })).await
}

/// Turns `validatePayloads` on, and waits until the node refuses this payload.
async fn validate(api: &ApiClient, event_type: &str, wrong: &Value) {
    patch(api, event_type, json!({"validatePayloads": true})).await;
    let is_refused = async || publish(api, event_type, wrong).await.status == 422;
    until(&format!("{event_type} refuses {wrong}"), WAIT_MAX, is_refused).await;
}

#[track_caller]
fn assert_refused(answer: ApiResponse, says: &str) {
    assert!(answer.status == 422 && answer.body.contains(says), "expected 422 with {says:?}: {answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_parameter_of_the_svix_sdk_works_or_is_refused_by_name() {
    require!(PYTHON);
    let (mut cluster, _) = node().await;
    let mut script = Command::new(installed(PYTHON));
    script.arg("tests/black_box/event_types/sdk.py");
    assert_script_passes(script, &mut cluster).await;
}
