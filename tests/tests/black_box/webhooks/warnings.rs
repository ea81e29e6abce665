//! Tests that every field written to an endpoint takes effect, or gets a warning.

use onceward_tests::{client::ApiClient, receiver::Receiver};
use serde_json::{Value, json};

use super::cluster;
use crate::command;

const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const OWN: &str = "/app/ann/endpoint";
const OPERATIONAL: &str = "/operational-webhook/endpoint";

/// Expects one warning for each of `words`, and returns the endpoint.
async fn write(api: &ApiClient, method: &str, path: &str, body: Value, words: &[&str]) -> Value {
    let answer = api.webhooks(method, path, &body).await;
    let endpoint = answer.json();
    let warnings: Vec<String> = serde_json::from_value(endpoint["warnings"].clone()).unwrap_or_default();
    let is_told = warnings.len() == words.len() && warnings.iter().zip(words).all(|(text, it)| text.contains(it));
    assert!(answer.status < 300 && is_told, "{method} {path} {body}: {answer:?}");
    endpoint
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_field_without_effect_is_accepted_with_a_warning() {
    let (cluster, receiver) = (cluster().nodes(1).data_shards(1).start().await, Receiver::start().await);
    let (api, url) = (cluster.api(1), receiver.url("/"));
    api.create_app("ann").await;
    let [sent, polled, ops] = [format!("{OWN}/sent"), format!("{OWN}/polled"), format!("{OPERATIONAL}/ops")];
    write(&api, "PUT", &sent, json!({ "url": url, "eventTypes": ["any.type"], "version": 1 }), &[]).await;
    write(&api, "PUT", &polled, json!({ "polling": true, "ordering": "fifo" }), &[]).await;
    let nested = json!({ "url": url, "filter": { "data": { "key": "a.b" } }, "template": ["{payload.data.key}"] });
    write(&api, "PUT", &ops, nested, &[]).await;
    api.create_event_type("order.paid").await;

    for (path, body, words) in [
        (&sent, json!({ "events": ["order.paid"] }), "\"events\" is ignored"),
        (&sent, json!({ "polling": true }), "create another endpoint"),
        (&sent, json!({ "secret": SECRET }), "/secret/rotate"),
        (&sent, json!({ "headers": { "x-a": "b" } }), "/headers"),
        (&sent, json!({ "filter": { "$or": [{ "order.id": 1 }] } }), r#"write {"order": {"id": …}}"#),
        (&sent, json!({ "filterTypes": ["limit.credits.low"] }), "only to operational endpoints"),
        (&sent, json!({ "eventTypes": ["order.paid", "order.payed"] }), "no event type \"order.payed\""),
        (&polled, json!({ "polling": false }), "create another endpoint"),
        (&polled, json!({ "url": url }), "url is ignored"),
        (&polled, json!({ "headers": { "x-a": "b" } }), "sends no requests"),
        (&polled, json!({ "rateLimit": 1 }), "throttleRate is ignored"),
        (&polled, json!({ "retryScheduleSeconds": [1] }), "retryScheduleSeconds is ignored"),
        (&ops, json!({ "channels": ["a"] }), "channels is ignored"),
        (&ops, json!({ "ordering": "fifo" }), "ordering is ignored"),
        (&ops, json!({ "eventTypes": ["order.paid"] }), "no operational event \"order.paid\""),
        (&ops, json!({ "filter": { "$not": { "policy": "api" } } }), r#"write {"data": {"policy": …}}"#),
        (&ops, json!({ "template": { "text": "{payload.key} is low" } }), "write {payload.data.key}"),
    ] {
        // What a read returns can be written back.
        let stored = api.webhooks_get(path).await.json();
        write(&api, "PATCH", path, body, &[words]).await;
        write(&api, "PATCH", path, json!({ "description": "" }), &[]).await;
        write(&api, "PUT", path, stored, if path == &sent { &["\"any.type\""] } else { &[] }).await;
    }
    write(&api, "POST", OWN, json!({ "url": url, "secret": SECRET, "headers": { "x-a": "b" } }), &[]).await;
    write(&api, "POST", OWN, json!({ "url": url, "polling": true }), &["url is ignored"]).await;

    let (status, said) = command(&cluster, 1, &["endpoint", "add", "ann", &url, "--type", "order.payed"]);
    assert!(status == 0 && said.contains("warning: there is no event type"), "{said}");
    let (status, said) = command(&cluster, 1, &["endpoint", "set", "ann", "sent", "--filter", r#"{"a.b": 1}"#]);
    assert!(status == 0 && said.contains("warning: the filter takes"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn put_sets_a_new_endpoints_secret_and_never_leaves_an_endpoint_without_a_url() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let (api, path) = (cluster.api(1), format!("{OWN}/new"));
    api.create_app("ann").await;
    let new = write(&api, "PUT", &path, json!({ "url": "http://ann:pass@127.0.0.1:9/", "secret": SECRET }), &[]).await;
    let changed = api.webhooks("PUT", &path, &json!({ "polling": true })).await.expect_status(200).json();
    assert_eq!(
        json!([api.secret("ann", "new").await, changed["url"], changed["polling"]]),
        json!([SECRET, new["url"], false])
    );
}
