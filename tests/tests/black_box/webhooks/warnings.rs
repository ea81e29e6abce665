//! Tests that every field written to an endpoint takes effect or is refused, and that a probable mistake gets a warning.

use onceward_tests::{client::ApiClient, receiver::Receiver};
use serde_json::{Value, json};

use super::cluster;
use crate::{WAIT_MAX, command};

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
async fn a_value_without_effect_is_refused_and_a_probable_mistake_gets_a_warning() {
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
        (&sent, json!({ "events": ["order.paid"] }), "nearest is eventTypes"),
        (&sent, json!({ "polling": true }), "create another endpoint"),
        (&sent, json!({ "secret": SECRET }), "/secret/rotate"),
        (&sent, json!({ "headers": { "x-a": "b" } }), "/headers"),
        (&polled, json!({ "polling": false, "url": url }), "create another endpoint"),
        (&polled, json!({ "url": url }), "sends no requests"),
        (&polled, json!({ "headers": { "x-a": "b" } }), "/headers"),
        (&polled, json!({ "throttleRate": 1 }), "sends no requests"),
        (&polled, json!({ "retryScheduleSeconds": [1] }), "sends no requests"),
        (&ops, json!({ "channels": ["a"] }), "have no channel"),
        (&ops, json!({ "ordering": "fifo" }), "each shard"),
        (&ops, json!({ "eventTypes": ["order.paid"], "filterTypes": ["order.paid"] }), "don't exist: order.paid"),
        (&ops, json!({ "filter": { "$not": { "policy": "api" } } }), r#"write {\"data\": {\"policy\": …}}"#),
        (&ops, json!({ "template": { "text": "{payload.key} is low" } }), "write {payload.data.key}"),
    ] {
        let stored = api.webhooks_get(path).await.json();
        let mut whole = stored.clone();
        whole.as_object_mut().unwrap().extend(body.as_object().unwrap().clone());
        for (method, body) in [("PATCH", body), ("PUT", whole)] {
            let answer = api.webhooks(method, path, &body).await;
            assert!(answer.status == 422 && answer.body.contains(words), "{method} {path} {body}: {answer:?}");
        }
        assert_eq!(api.webhooks_get(path).await.json(), stored);
        write(&api, "PUT", path, stored, if path == &sent { &["\"any.type\""] } else { &[] }).await;
    }
    for (method, path, body) in [
        ("POST", OWN, json!({ "polling": true, "url": url })),
        ("POST", OWN, json!({ "polling": true, "headers": { "x-a": "b" } })),
        ("POST", OWN, json!({ "polling": true, "rateLimit": 1 })),
        ("PUT", &format!("{polled}/headers"), json!({ "headers": { "x-a": "b" } })),
    ] {
        assert!(api.webhooks(method, path, &body).await.expect_status(422).body.contains("sends no requests"));
    }
    for (body, words) in [
        (json!({ "filter": { "$or": [{ "order.id": 1 }] } }), r#"write {"order": {"id": …}}"#),
        (json!({ "filterTypes": ["limit.credits.low"] }), "only to operational endpoints"),
        (json!({ "eventTypes": ["order.paid", "order.payed"] }), "no event type \"order.payed\""),
        (json!({ "eventTypes": ["order.*", "orders.*"] }), "no event type \"orders.*\""),
    ] {
        write(&api, "PATCH", &sent, body, &[words]).await;
        write(&api, "PATCH", &sent, json!({ "description": "" }), &[]).await;
    }

    let (status, said) = command(&cluster, 1, &["endpoint", "add", "ann", &url, "--type", "order.payed"]);
    assert!(status == 0 && said.contains("warning: there is no event type"), "{said}");
    let (status, said) = command(&cluster, 1, &["endpoint", "set", "ann", "sent", "--filter", r#"{"a.b": 1}"#]);
    assert!(status == 0 && said.contains("warning: the filter takes"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn put_sets_a_new_endpoints_secret_and_headers_and_can_be_repeated() {
    let (mut cluster, receiver) = (cluster().data_shards(1).start().await, Receiver::start().await);
    let (api, path) = (cluster.api(1), format!("{OWN}/new"));
    api.create_app("ann").await;
    let body = json!({ "url": receiver.url("/"), "secret": SECRET, "headers": { "Authorization": "Bearer a" } });
    api.webhooks("PUT", &path, &body).await.expect_status(201);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    api.publish("ann", "paid", &json!({})).await;
    let delivery = &receiver.wait("/", 1, WAIT_MAX).await[0];
    assert!(delivery.is_signed_with(SECRET) && delivery.header("authorization") == "Bearer a");
    for method in ["PUT", "PATCH"] {
        api.webhooks(method, &path, &body).await.expect_status(200);
    }
    for other in [json!({ "Authorization": "Bearer b" }), json!({})] {
        api.webhooks("PATCH", &path, &json!({ "headers": other })).await.expect_status(422);
    }
    // A secret in its grace period is no longer the endpoint's.
    api.webhooks("POST", &format!("{path}/secret/rotate"), &json!({})).await.expect_status(200);
    api.webhooks("PUT", &path, &body).await.expect_status(422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_of_either_name_of_the_rate_takes_effect_or_is_refused() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.create_app("shop").await;
    api.webhooks("PUT", "/app/shop/endpoint/e", &json!({ "url": "http://127.0.0.1:1/" })).await.expect_status(201);
    for (path, method) in ["/app/shop", "/app/shop/endpoint/e"].into_iter().flat_map(|it| [(it, "PUT"), (it, "PATCH")])
    {
        for (name, rate, status) in [("rateLimit", 7, 422), ("throttleRate", 8, 200), ("throttleRate", 9, 200)] {
            let mut read = api.webhooks_get(path).await.json();
            read[name] = rate.into();
            api.webhooks(method, path, &read).await.expect_status(status);
            assert_eq!(api.webhooks_get(path).await.json()["throttleRate"] == rate, status == 200);
        }
    }
}
