//! Tests that no body of the webhooks API has a field that is accepted and ignored.

use serde_json::{Value, json};

use super::cluster;

const ENDPOINT: &str = "/app/ann/endpoint/e";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_body_refuses_an_unknown_field_unless_it_is_null() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.create_app("ann").await;
    let mut count = 0;
    for (path, operations) in api.get("/openapi.json").await.json()["paths"].as_object().unwrap() {
        let Some(path) = path.strip_prefix("/api/v1") else { continue };
        let path = path.replace("{app_id}", "ann").replace(['{', '}'], "");
        for (method, _) in operations.as_object().unwrap().iter().filter(|(_, it)| it.get("requestBody").is_some()) {
            for value in [json!(false), json!([]), Value::Null] {
                let answer = api.webhooks(&method.to_uppercase(), &path, &json!({ "colour": value })).await;
                let is_refused = answer.status == 422 && answer.body.contains("colour");
                assert_eq!(is_refused, !value.is_null(), "{method} {path} {value}: {answer:?}");
            }
            count += 1;
        }
    }
    assert!(count >= 25, "{count} operations");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_names_the_nearest_field_and_what_was_read_can_be_written_back() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.create_app("ann").await;
    api.create_event_type("paid").await;
    let endpoint = json!({ "url": "http://127.0.0.1:9/", "uid": "e", "headers": { "Authorization": "a", "x-b": "b" } });
    api.webhooks("POST", "/app/ann/endpoint", &endpoint).await.expect_status(201);
    let headers = format!("{ENDPOINT}/headers");
    let mut crowded = Value::from_iter((0..200).map(|n| (format!("a{n}"), Value::Null)));
    crowded["events"] = json!(["paid"]);
    for (method, path, body, words) in [
        ("PATCH", ENDPOINT, crowded, "nearest is eventTypes"),
        ("PATCH", ENDPOINT, json!({ "enabled": false }), "nearest is disabled"),
        ("PATCH", ENDPOINT, json!({ "retrySchedule": [1] }), "nearest is retryScheduleSeconds"),
        ("PATCH", ENDPOINT, json!({ "oauth": { "scope": "a" } }), "nearest is scopes"),
        ("PATCH", ENDPOINT, json!({ "secondSignature": { "secrets": "a" } }), "nearest is secret"),
        ("PATCH", ENDPOINT, json!({ "event_types": ["no name"] }), "eventTypes"),
        ("PATCH", ENDPOINT, json!({ "event_types": ["a"], "eventTypes": ["b"] }), "appears twice"),
        ("POST", "/app/ann/msg", json!({ "type": "paid", "payload": {} }), "nearest is eventType"),
        ("POST", "/app/ann/msg", json!({ "application": { "meta": {} } }), "nearest is metadata"),
        ("POST", "/app/ann/msg", json!({ "eventType": "paid", "payload": {}, "data": {} }), "only one of them"),
        ("PATCH", "/event-type/paid", json!({ "name": "settled" }), "can't be changed"),
        ("PUT", &headers, json!({ "headers": {}, "sensitive": ["Cookie"] }), "give its value"),
        ("PUT", &headers, json!({ "headers": { "x-b": "b" }, "deleteHeaders": ["x-b"] }), "only for PATCH"),
        ("POST", "/app", json!({ "name": "Bo", "id": "app_42" }), "as uid"),
        ("PUT", "/app/ann", json!({ "name": "Bo", "id": "app_42" }), "as uid"),
        ("PATCH", ENDPOINT, json!({ "id": "ep_main" }), "as uid"),
        ("POST", "/app/ann/msg", json!({ "application": { "name": "Bo", "id": "app_42" } }), "as uid"),
        ("PUT", "/app/ann/endpoint/f", json!({ "url": "http://127.0.0.1:9/", "uid": "g" }), "uid in the path"),
        ("DELETE", "/event-type/paid", json!({ "expunge": true }), "takes no fields"),
        ("POST", "/app/ann/endpoint/e/wake?eventTypes=paid", json!({}), "takes no query"),
        ("POST", "/app/ann/endpoint", json!({ "url": "http://127.0.0.1:9/", "id": "main" }), "as uid"),
        ("POST", "/app/ann/endpoint/e/wake", json!({ "eventTypes": ["paid"] }), "takes no fields"),
        ("POST", "/app/ann/msg/m/endpoint/e/resend", json!({ "url": "http://127.0.0.1:9/" }), "takes no fields"),
        ("POST", "/app/ann/msg/m/endpoint/e/skip", json!({ "all": true }), "takes no fields"),
    ] {
        let answer = api.webhooks(method, path, &body).await;
        assert!(answer.status == 422 && answer.body.contains(words), "{body}: {answer:?}");
    }
    for path in ["/app/ann", "/event-type/paid", ENDPOINT, &headers] {
        let mut before = api.webhooks_get(path).await.json();
        let answer = api.webhooks("PUT", path, &before).await;
        assert!(answer.status < 300, "{answer:?}");
        let mut after = api.webhooks_get(path).await.json();
        (before["updatedAt"], after["updatedAt"]) = (Value::Null, Value::Null);
        assert_eq!(before, after);
    }
    api.webhooks("POST", "/app/ann/endpoint/e/wake", &json!({ "since": null })).await.expect_status(202);
    let replaced = json!({ "headers": { "x-c": "c" }, "sensitive": ["Authorization"] });
    api.webhooks("PUT", &headers, &replaced).await.expect_status(204);
    assert_eq!(api.webhooks_get(&headers).await.json(), replaced);
}
