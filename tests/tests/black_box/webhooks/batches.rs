//! Calls that publish many messages: each has its own result, and an account's messages keep their order.

use std::{collections::BTreeMap, net::Ipv4Addr};

use onceward_tests::{
    client::ApiClient,
    config::{LAST_RELEASED_FORMAT, TOKEN},
    receiver::Receiver,
};
use serde_json::{Value, json};

use super::{cluster, until};
use crate::WAIT_MAX;

fn message(account: &str, number: u64) -> Value {
    let payload = json!({"n": number, "text": "a".repeat(if number % 200 == 7 { 300_000 } else { 0 })});
    json!({"account": account, "eventType": format!("type.{number}"), "eventId": number.to_string(), "payload": payload})
}

/// Returns the status of each message, or nothing if the call has failed.
async fn statuses(api: &ApiClient, messages: &[Value]) -> Vec<u64> {
    let answer = api.try_json("POST", "/v1/messages", &json!({"messages": messages})).await;
    let Some(answer) = answer.ok().filter(|answer| answer.status == 200) else { return Vec::new() };
    answer.json()["results"].as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()).collect()
}

/// Asserts that the endpoint gets this many messages, numbered in their order, and each with its type.
async fn assert_in_order(receiver: &Receiver, path: &str, count: u64) {
    until("all have arrived", WAIT_MAX, async || receiver.distinct(path) as u64 >= count).await;
    let mut numbers = BTreeMap::new();
    for delivery in receiver.deliveries(path) {
        let number = serde_json::from_slice::<Value>(&delivery.body).unwrap()["n"].as_u64().unwrap();
        assert_eq!(delivery.header("onceward-event-type"), format!("type.{number}"));
        numbers.insert(delivery.sequence(), number);
    }
    assert_eq!(numbers, (1..=count).zip(0..).collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn racing_batches_keep_each_accounts_order_while_nodes_are_killed() {
    let (mut cluster, receiver) = (cluster().start().await, Receiver::start().await);
    // With seven endpoints, one command publishes only a part of its messages.
    for (account, endpoints) in [("ann", 1), ("bob", 7)] {
        cluster.api(1).create_app(account).await;
        for number in 0..endpoints {
            cluster.api(1).create_endpoint(account, &receiver, &format!("/{account}{number}"), json!({})).await;
        }
    }
    for (victim, first) in (1..=3).zip((0..).step_by(250)) {
        let messages: Vec<_> = (first..first + 250).flat_map(|n| [message("ann", n), message("bob", n)]).collect();
        let send = async |api: ApiClient| {
            until("all are stored", WAIT_MAX, async || statuses(&api, &messages).await == [202; 500]).await;
        };
        let survivors = cluster.ids().filter(|node| *node != victim).map(|node| send(cluster.api(node)));
        let sending = futures::future::join_all(survivors.collect::<Vec<_>>());
        let received = receiver.received();
        tokio::join!(sending, async {
            until("some have arrived", WAIT_MAX, async || receiver.received() > received).await;
            cluster.kill(victim);
        });
        cluster.start(victim);
        cluster.wait_all_ready().await;
    }
    for path in ["/ann0", "/bob0", "/bob6"] {
        assert_in_order(&receiver, path, 750).await;
    }
    cluster.assert_equal_state().await;
}

#[tokio::test]
async fn each_message_has_its_own_result_also_before_an_upgrade_is_finished() {
    let (secret, receiver) = ("a-token-of-this-test-for-the-account-ann", Receiver::start().await);
    let tokens = json!([
        {"name": "admin", "secret": TOKEN, "role": "admin"},
        {"name": "ann", "secret": secret, "rights": ["publish"], "account": "ann"},
    ]);
    for format in [LAST_RELEASED_FORMAT, LAST_RELEASED_FORMAT + 1] {
        let builder = cluster().nodes(1).set("node.max_format", i64::from(format));
        let cluster = builder.set("auth.tokens", toml::Value::try_from(&tokens).unwrap()).start().await;
        let with_token = |token| ApiClient::with_token(cluster.api(1).url, token, Ipv4Addr::LOCALHOST.into());
        let (api, of_ann, path) = (with_token(TOKEN), with_token(secret), format!("/{format}"));
        api.create_app("ann").await;
        api.create_endpoint("ann", &receiver, &path, json!({})).await;
        let changed = |name: &str, value: Value| {
            let mut message = message("ann", 0);
            message[name] = value;
            message
        };
        let messages = [
            message("ann", 0),
            message("ann", 0),
            changed("payload", json!({"other": 1})),
            changed("eventType", json!("no type")),
            changed("account", Value::Null),
            changed("application", json!({"name": "ann", "uid": "ann"})),
            json!(7),
            message("a new/account", 0),
            message("ann", 1),
        ];
        assert_eq!(statuses(&api, &messages).await, [202, 202, 409, 400, 400, 400, 400, 202, 202]);
        api.webhooks_get("/app/a%20new%2Faccount/msg/0").await.expect_status(200);
        assert_eq!(statuses(&of_ann, &[message("bob", 0), message("ann", 2)]).await, [403, 202]);
        for count in [0, 1_001] {
            let refused =
                api.try_json("POST", "/v1/messages", &json!({"messages": vec![message("ann", 9); count]})).await;
            assert!(refused.unwrap().expect_status(400).body.contains("1 to 1000 messages"));
        }
        api.webhooks("POST", "/app/ann/msg", &message("bob", 9)).await.expect_status(422);

        let plain = |n: u64| json!({"eventType": format!("type.{n}"), "payload": {"n": n}});
        let of_svix = async |key: &str, messages: Vec<Value>| {
            let (headers, body) =
                ([("idempotency-key", key), ("content-type", "application/json")], json!({"messages": messages}));
            api.send("POST", "/api/v1/app/ann/msg/batch", &headers, body.to_string().into()).await.unwrap()
        };
        assert!(
            of_svix("a", vec![plain(9), json!({"payload": {}})]).await.expect_status(422).body.contains("eventType")
        );
        if format == LAST_RELEASED_FORMAT {
            assert!(of_svix("a", vec![plain(3)]).await.expect_status(409).body.contains("upgrade finish"));
            assert_in_order(&receiver, &path, 3).await;
            continue;
        }
        for _ in 0..2 {
            assert_eq!(of_svix("a", (3..230).map(plain).collect()).await.expect_status(202).json(), json!({}));
        }
        of_svix("a", vec![plain(9)]).await.expect_status(422);
        let taken = json!({"eventType": "other", "eventId": "0", "payload": {}});
        assert!(of_svix("b", vec![taken, plain(230)]).await.expect_status(409).body.contains("[0]"));
        assert_in_order(&receiver, &path, 231).await;
    }
}
