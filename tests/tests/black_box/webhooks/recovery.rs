//! Tests of redelivering messages over HTTP on three nodes: singly, and by jobs that survive the loss of their leader.

use std::collections::BTreeSet;

use onceward_tests::{
    client::ApiClient,
    receiver::{Behaviour, Receiver},
};
use serde_json::{Value, json};

use super::{SOON, cluster, schedule, until};

const MESSAGES: usize = 2_000;

async fn messages_of(api: &ApiClient, endpoint: &str, query: &str) -> Vec<Value> {
    let page = api.webhooks_get(&format!("/app/shop/endpoint/{endpoint}/msg?limit=250{query}")).await;
    page.expect_status(200).json()["data"].as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_message_can_be_listed_resent_and_expunged() {
    let cluster = cluster().set("webhooks.retry_schedule_ms", schedule(&[1])).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    receiver.behave("/", Behaviour::Answer(500));
    let endpoint = api.create_endpoint("shop", &receiver, "/", json!({})).await.id;
    let message = api.publish("shop", "t", &json!({"n": 1})).await.id;
    api.wait_attempts("shop", &message, 2, SOON).await;
    until("the message has failed", SOON, async || {
        messages_of(&cluster.api(2), &endpoint, "&status=2").await.len() == 1
    })
    .await;
    let stats = api.webhooks_get(&format!("/app/shop/endpoint/{endpoint}/stats")).await.expect_status(200).json();
    assert_eq!(stats, json!({"success": 0, "pending": 0, "fail": 1, "sending": 0, "canceled": 0}));

    receiver.behave("/", Behaviour::Answer(200));
    let again = format!("/app/shop/msg/{message}/endpoint/{endpoint}/resend");
    cluster.api(2).webhooks("POST", &again, &Value::Null).await.expect_status(202);
    let attempts = api.wait_attempts("shop", &message, 3, SOON).await;
    let triggers: BTreeSet<(u64, u64)> = attempts
        .iter()
        .map(|attempt| (attempt["triggerType"].as_u64().unwrap(), attempt["status"].as_u64().unwrap()))
        .collect();
    assert_eq!(triggers, BTreeSet::from([(0, 2), (1, 0)]));
    assert_eq!(messages_of(&api, &endpoint, "&status=0").await[0]["payload"], json!({"n": 1}));

    let attempt = attempts.iter().find(|attempt| attempt["status"] == 0).unwrap();
    let path = format!("/app/shop/msg/{message}/attempt/{}", attempt["id"].as_str().unwrap());
    api.webhooks("DELETE", &format!("{path}/content"), &Value::Null).await.expect_status(204);
    assert_eq!(cluster.api(3).webhooks_get(&path).await.json()["response"], "EXPUNGED");
    api.webhooks("DELETE", &format!("/app/shop/msg/{message}/content"), &Value::Null).await.expect_status(204);
    let read = cluster.api(3).webhooks_get(&format!("/app/shop/msg/{message}")).await.json();
    assert_eq!(read["payload"], json!({"expired": true}));
    let refused = api.webhooks("POST", &again, &Value::Null).await.expect_status(400).json();
    assert_eq!(refused["code"], "missing_payload");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_sends_all_messages_missed_by_a_disabled_endpoint_even_if_its_leader_dies() {
    let mut cluster = cluster().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let endpoint = api.create_endpoint("shop", &receiver, "/", json!({"disabled": true})).await.id;
    let since = api.webhooks_get("/app/shop").await.json()["createdAt"].clone();
    let mut published = BTreeSet::new();
    for n in 0..MESSAGES {
        published.insert(cluster.apis()[n % 3].publish("shop", "t", &json!({ "n": n })).await.id);
    }
    let stats = format!("/app/shop/endpoint/{endpoint}/stats");
    assert_eq!(api.webhooks_get(&stats).await.json()["canceled"], MESSAGES);
    api.webhooks("PATCH", &format!("/app/shop/endpoint/{endpoint}"), &json!({"disabled": false}))
        .await
        .expect_status(200);

    let recover = format!("/app/shop/endpoint/{endpoint}/recover");
    let job = api.webhooks("POST", &recover, &json!({ "since": since })).await.expect_status(202).json();
    assert_eq!((&job["status"], &job["task"]), (&json!("running"), &json!("endpoint.recover")));
    receiver.wait("/", 100, SOON).await;
    let shard = cluster.shard_of_account("shop");
    let leader = cluster.leader_of_shard(shard).await;
    cluster.node(leader).kill();
    let api = cluster.api(if leader == 1 { 2 } else { 1 });
    let path = format!("/background-task/{}", job["id"].as_str().unwrap());
    until("the job has finished", 3 * SOON, async || {
        let read = api.webhooks_get(&path).await;
        read.status == 200 && read.json()["status"] == "finished"
    })
    .await;
    until("all have arrived", 3 * SOON, async || receiver.distinct("/") == MESSAGES).await;
    let came: BTreeSet<String> = receiver.deliveries("/").iter().map(|delivery| delivery.id().to_owned()).collect();
    assert_eq!(came, published);
    let read = api.webhooks_get(&path).await.expect_status(200).json();
    assert_eq!(read["data"]["messagesSent"], MESSAGES);
    let tasks = api.webhooks_get("/background-task").await.expect_status(200).json();
    assert_eq!(tasks["data"], json!([read]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_message_does_not_wait_behind_a_redelivery_job_to_the_same_endpoint() {
    const MISSED: usize = 300;
    let cluster = cluster().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let since = api.webhooks_get("/app/shop").await.json()["createdAt"].clone();
    for _ in 0..MISSED {
        api.publish("shop", "t", &json!({})).await;
    }
    let endpoint = api.create_endpoint("shop", &receiver, "/", json!({"rateLimit": 5})).await.id;
    let replay = format!("/app/shop/endpoint/{endpoint}/replay-missing");
    let job = api.webhooks("POST", &replay, &json!({ "since": since })).await.expect_status(202).json();
    let job = format!("/background-task/{}", job["id"].as_str().unwrap());
    until("all are due", SOON, async || api.webhooks_get(&job).await.json()["status"] == "finished").await;

    let new = api.publish("shop", "t", &json!({})).await.id;
    let before = receiver.distinct("/");
    let came = receiver.wait("/", before + 10, SOON).await;
    assert!(came.iter().any(|delivery| delivery.id() == new), "it is not among the next ten after {before}");
}

/// Receivers that migrate from Svix may need Basic authentication, or have only a public key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deliveries_carry_basic_auth_from_the_url_and_an_asymmetric_signature() {
    let cluster = cluster().nodes(1).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let url = receiver.url("/").replace("http://", "http://ann:pa%3Ass@");
    let pair = "nWGxne/9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2DXWpgBgrEKt9VL/tPJZAc6DuFy89qmIyWvAhpo9wdRGg==";
    api.create_endpoint_at("shop", &url, "/", json!({"secret": format!("whsk_{pair}")})).await;
    let message = api.publish("shop", "t", &json!({})).await.id;
    let came = receiver.wait("/", 1, SOON).await;
    assert_eq!(came[0].header("authorization"), "Basic YW5uOnBhOnNz");
    assert!(came[0].header("webhook-signature").starts_with("v1a,"));
    let attempts = api.wait_attempts("shop", &message, 1, SOON).await;
    assert_eq!(attempts[0]["url"], receiver.url(""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_endpoint_can_get_an_example_and_a_replay_of_earlier_messages() {
    let cluster = cluster().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let since = api.webhooks_get("/app/shop").await.json()["createdAt"].clone();
    let early = api.publish("shop", "invoice.paid", &json!({"early": true})).await.id;
    let endpoint = api.create_endpoint("shop", &receiver, "/", json!({})).await.id;
    let example = format!("/app/shop/endpoint/{endpoint}/send-example");
    let ping = api.webhooks("POST", &example, &json!({"eventType": "svix.ping"})).await.expect_status(200).json();
    let came = receiver.wait("/", 1, SOON).await;
    assert_eq!((came[0].text(), came[0].id()), ("{\"success\":true}", ping["id"].as_str().unwrap()));
    for (svix, standard) in [("svix-id", "webhook-id"), ("svix-signature", "webhook-signature")] {
        assert_eq!(came[0].header(svix), came[0].header(standard));
    }

    let document = json!({"openapi": "3.1.0", "webhooks": {"invoice.paid": {"post": {
        "description": "An invoice is paid",
        "requestBody": {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Paid"}}}}
    }}}, "components": {"schemas": {"Paid": {"type": "object", "examples": [{"amount": 42}]}}}});
    let import = "/event-type/import/openapi";
    let dry = json!({"spec": document, "dryRun": true});
    let would = api.webhooks("POST", import, &dry).await.expect_status(200).json();
    assert_eq!(
        (&would["data"]["modified"], &would["data"]["to_modify"][0]["name"]),
        (&json!([]), &json!("invoice.paid"))
    );
    api.webhooks_get("/event-type/invoice.paid").await.expect_status(404);
    let done = api.webhooks("POST", import, &json!({"specRaw": document.to_string()})).await.expect_status(200).json();
    assert_eq!(done["data"]["modified"], json!(["invoice.paid"]));
    api.webhooks("POST", &example, &json!({"eventType": "invoice.paid"})).await.expect_status(200);
    assert_eq!(receiver.wait("/", 2, SOON).await[1].text(), "{\"amount\":42}");

    let replay = format!("/app/shop/endpoint/{endpoint}/replay-missing");
    api.webhooks("POST", &replay, &json!({ "since": since })).await.expect_status(202);
    assert_eq!(receiver.wait("/", 3, SOON).await[2].id(), early);
}
