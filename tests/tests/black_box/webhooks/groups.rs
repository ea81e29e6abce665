//! Tests that a group of event types, like `user.*`, means the same to publishing, recovery and filters.

use std::collections::BTreeSet;

use onceward_tests::receiver::Receiver;
use serde_json::{Value, json};

use super::cluster;
use crate::{WAIT_MAX, command};

const TYPES: [&str; 5] = ["user", "users.created", "order.user.created", "user.created", "user.profile.updated"];

fn types_of(page: &Value) -> BTreeSet<&str> {
    page["data"].as_array().unwrap().iter().map(|it| it["eventType"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publishing_recovery_and_filters_agree_on_a_group_after_a_crash() {
    let (mut cluster, receiver) = (cluster().data_shards(1).start().await, Receiver::start().await);
    let (api, wanted) = (cluster.api(1), BTreeSet::from_iter(TYPES[3..].iter().copied()));
    let since = (jiff::Timestamp::now() - jiff::SignedDuration::from_hours(1)).to_string();
    let add = ["endpoint", "add", "shop", &receiver.url("/live"), "--type", "user.*", "--type", "user.created"];
    assert_eq!(command(&cluster, 1, &add).0, 0);
    let live = api.webhooks_get("/app/shop/endpoint").await.json()["data"][0]["id"].as_str().unwrap().to_owned();
    api.create_endpoint("shop", &receiver, "/all", json!({ "uid": "all" })).await;
    api.webhooks("PUT", "/app/shop/endpoint/feed", &json!({ "polling": true })).await.expect_status(201);
    let operational = json!({ "url": receiver.url("/ops"), "eventTypes": ["endpoint.*"] });
    api.webhooks("POST", "/operational-webhook/endpoint", &operational).await.expect_status(201);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;

    for event_type in TYPES {
        let message = api.publish("shop", event_type, &json!({ "type": event_type })).await;
        api.wait_attempts("shop", &message.id, 1 + usize::from(wanted.contains(event_type)), WAIT_MAX).await;
    }
    for list in [
        &format!("endpoint/{live}/msg"),
        "msg?event_types=user.*",
        "endpoint/all/msg?event_types=user.*",
        "poller/feed?event_type=user.*",
    ] {
        assert_eq!(types_of(&api.webhooks_get(&format!("/app/shop/{list}")).await.json()), wanted, "{list}");
    }
    let attempts = api.webhooks_get("/app/shop/attempt/endpoint/all?event_types=user.*").await.json();
    assert_eq!(attempts["data"].as_array().unwrap().len(), wanted.len());

    let late = json!({ "url": receiver.url("/late"), "eventTypes": ["user.*"] });
    api.webhooks("PUT", "/app/shop/endpoint/late", &late).await.expect_status(201);
    assert!(receiver.wait("/ops", 1, WAIT_MAX).await[0].text().contains("endpoint.created"));
    for (job, body, path, before) in [
        ("late/replay-missing", json!({ "since": since }), "/late", 0),
        ("all/bulk-replay", json!({ "since": since, "eventTypes": ["user.*"] }), "/all", TYPES.len()),
    ] {
        api.webhooks("POST", &format!("/app/shop/endpoint/{job}"), &body).await.expect_status(202);
        // A job sends the oldest messages first, so one of another type would be among these.
        let sent = receiver.wait(path, before + wanted.len(), WAIT_MAX).await;
        let sent = BTreeSet::from_iter(sent[before..].iter().map(|it| it.text().to_owned()));
        assert_eq!(sent, wanted.iter().map(|it| json!({ "type": it }).to_string()).collect(), "{job}");
    }
    let message = json!({ "eventType": "user.*", "payload": {} });
    api.webhooks("POST", "/app/shop/msg", &message).await.expect_status(422);
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_event_types_need_a_type_in_the_group_when_it_is_added() {
    let cluster = cluster().nodes(1).data_shards(1).set("webhooks.strict_event_types", true).start().await;
    let api = cluster.api(1);
    api.create_app("shop").await;
    api.create_event_type("user.created").await;
    let put = async |path: &str, group: &str| {
        api.webhooks("PUT", path, &json!({ "url": "http://127.0.0.1:9/", "eventTypes": [group] })).await.status
    };
    let (own, operational) = ("/app/shop/endpoint/e", "/operational-webhook/endpoint/e");
    assert_eq!([put(own, "use.*").await, put(own, "user.created.*").await, put(own, "user.*").await], [422, 422, 201]);
    assert_eq!([put(operational, "user.*").await, put(operational, "limit.credits.*").await], [422, 201]);
    api.webhooks("DELETE", "/event-type/user.created?expunge=true", &Value::Null).await.expect_status(204);
    assert_eq!(put(own, "user.*").await, 200);
}
