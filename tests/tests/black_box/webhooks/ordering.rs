//! Ordered delivery and polling, over HTTP and on three nodes whose leaders die.

use std::time::Duration;

use onceward_tests::{
    client::ApiClient,
    receiver::{Behaviour, Receiver},
    webhooks::assert_deliveries,
};
use serde_json::{Value, json};

use super::{SOON, cluster, schedule, until};

const MESSAGES: usize = 120;

async fn publish(api: &ApiClient, key: &str, n: usize) -> String {
    let message = json!({ "eventType": "t", "payload": { "n": n }, "orderingKey": key }).to_string();
    let answer = api.try_publish("shop", &message).await.unwrap().expect_status(202).json();
    answer["id"].as_str().unwrap().to_owned()
}

/// Returns the ids of the messages in the order of their first requests.
fn first_requests(receiver: &Receiver, path: &str) -> Vec<String> {
    let mut ids: Vec<String> = Vec::new();
    for delivery in receiver.deliveries(path) {
        if !ids.iter().any(|id| id == delivery.id()) {
            ids.push(delivery.id().to_owned());
        }
    }
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_keep_their_order_although_the_receiver_fails_and_the_leader_dies() {
    let mut cluster = cluster().set("webhooks.retry_schedule_ms", schedule(&[20; 30])).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    // The receiver fails now and then.
    receiver.script("/", (0..MESSAGES).map(|n| Behaviour::Answer(if n % 7 == 3 { 500 } else { 200 })));
    api.create_endpoint("shop", &receiver, "/", json!({ "ordering": "fifo" })).await;
    let mut published = Vec::new();
    for n in 0..MESSAGES {
        published.push(publish(&cluster.apis()[n % 3], "one", n).await);
    }
    receiver.wait("/", 10, SOON).await;
    let leader = cluster.leader_of_shard(cluster.shard_of_account("shop")).await;
    cluster.node(leader).kill();
    until("all have arrived", 3 * SOON, async || receiver.distinct("/") == MESSAGES).await;
    assert_eq!(first_requests(&receiver, "/"), published);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_message_blocks_only_its_own_ordering_key_until_it_is_skipped() {
    let cluster = cluster().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let operations = json!({ "url": receiver.url("/operations"), "filterTypes": ["endpoint.blocked"] });
    api.webhooks("POST", "/operational-webhook/endpoint", &operations).await.expect_status(201);
    api.create_app("shop").await;
    receiver.script("/", [Behaviour::Answer(500)]);
    // With an empty schedule, each message gets one attempt.
    let more = json!({ "ordering": "fifo_by_key", "retryScheduleSeconds": [] });
    let endpoint = api.create_endpoint("shop", &receiver, "/", more).await.id;
    let failed = publish(&api, "a", 1).await;
    let behind = publish(&cluster.api(2), "a", 2).await;
    let other = publish(&cluster.api(3), "b", 3).await;
    let told = receiver.wait("/operations", 1, SOON).await;
    let told: Value = serde_json::from_str(told[0].text()).unwrap();
    assert_eq!((&told["type"], &told["data"]["msgId"]), (&json!("endpoint.blocked"), &json!(failed)));
    until("the other key has arrived", SOON, async || first_requests(&receiver, "/").contains(&other)).await;
    let list = format!("/app/shop/endpoint/{endpoint}/msg?status=2");
    assert_eq!(cluster.api(2).webhooks_get(&list).await.json()["data"][0]["blocking"], true);
    assert!(!first_requests(&receiver, "/").contains(&behind));
    let skip = format!("/app/shop/msg/{failed}/endpoint/{endpoint}/skip");
    cluster.api(3).webhooks("POST", &skip, &Value::Null).await.expect_status(204);
    until("the next one has arrived", SOON, async || first_requests(&receiver, "/").contains(&behind)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polling_consumer_can_wait_for_messages_and_loses_none_if_it_crashes() {
    let mut cluster = cluster().start().await;
    let api = cluster.api(1);
    api.create_app("shop").await;
    let inbox = json!({ "uid": "inbox", "polling": true });
    api.webhooks("POST", "/app/shop/endpoint", &inbox).await.expect_status(201);
    let secret = api.secret("shop", "inbox").await;
    let consumer = "/app/shop/poller/inbox/consumer/billing";

    let waiting = {
        let api = cluster.api(2);
        tokio::spawn(async move { api.webhooks_get(&format!("{consumer}?wait_ms=30000")).await })
    };
    tokio::time::sleep(Duration::from_millis(300)).await;
    let began = tokio::time::Instant::now();
    let mut accepted = vec![api.publish("shop", "t", &json!({ "n": 0 })).await];
    let page = waiting.await.unwrap().expect_status(200).json();
    assert!(began.elapsed() < Duration::from_secs(5), "it was woken after {:?}", began.elapsed());
    assert_eq!(page["data"][0]["id"], accepted[0].id);

    for n in 1..MESSAGES {
        accepted.push(cluster.apis()[n % 3].publish("shop", "t", &json!({ "n": n })).await);
    }
    let leader = cluster.leader_of_shard(cluster.shard_of_account("shop")).await;
    cluster.node(leader).kill();
    let api = cluster.api(if leader == 1 { 2 } else { 1 });
    let mut read = Vec::new();
    until("everything is read", 3 * SOON, async || {
        let page = api.webhooks_get(&format!("{consumer}?limit=50")).await;
        if page.status != 200 {
            return false;
        }
        let page = page.json();
        let commit = json!({ "offset": page["iterator"].as_str().unwrap().parse::<u64>().unwrap() });
        // Without a commit, the same messages come again.
        if api.webhooks("POST", &format!("{consumer}/commit"), &commit).await.status == 204 {
            read.extend(page["data"].as_array().unwrap().iter().map(delivery));
        }
        read.len() >= accepted.len()
    })
    .await;
    assert_deliveries("inbox", &read, &accepted, &secret);
}

/// Converts a polled message into the delivery that a push would have made.
fn delivery(message: &Value) -> onceward_tests::receiver::Delivery {
    let mut headers = reqwest::header::HeaderMap::new();
    for (name, value) in message["headers"].as_object().unwrap() {
        let name: reqwest::header::HeaderName = name.parse().unwrap();
        headers.insert(name, value.as_str().unwrap().parse().unwrap());
    }
    let body = message["body"].as_str().unwrap().into();
    onceward_tests::receiver::Delivery { at: std::time::Instant::now(), path: "/".into(), headers, body, status: 200 }
}
