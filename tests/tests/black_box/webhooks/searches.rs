//! Tests that searches without a match terminate, and delay no other caller.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use onceward_tests::{
    client::ApiClient,
    receiver::Receiver,
    webhooks::{AcceptedMessage, Endpoint},
};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::{SOON, cluster, until};

/// The number of attempts to create. Each takes three rows to examine, so one query of the shard can't cover all of
/// them.
const ATTEMPTS: usize = 1_200;
const SEARCHERS: usize = 16;
const PUBLISHERS: usize = 16;

async fn publish_all(apis: &[ApiClient]) -> Vec<AcceptedMessage> {
    let mut publishing = JoinSet::new();
    for publisher in 0..PUBLISHERS {
        let api = apis[publisher % apis.len()].clone();
        publishing.spawn(async move {
            let mut accepted = Vec::new();
            for number in 0..ATTEMPTS / PUBLISHERS {
                accepted.push(api.publish("searched", "made", &json!({ "number": number })).await);
            }
            accepted
        });
    }
    publishing.join_all().await.into_iter().flatten().collect()
}

/// Reads all attempts of the endpoint. Returns how many there are.
async fn walk(api: &ApiClient, endpoint: &Endpoint, filter: &str) -> usize {
    let (mut found, mut iterator) = (0, String::new());
    loop {
        let path = format!("/app/searched/attempt/endpoint/{}?limit=250{filter}{iterator}", endpoint.id);
        let page = api.webhooks_get(&path).await.expect_status(200).json();
        found += page["data"].as_array().map_or(0, Vec::len);
        if page["done"] == Value::Bool(true) {
            return found;
        }
        let next = page["iterator"].as_str().unwrap_or_else(|| panic!("a page that leads nowhere: {page}"));
        let next = format!("&iterator={next}");
        assert_ne!(next, iterator, "the same page again");
        iterator = next;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn searches_without_matches_terminate_and_do_not_block_other_accounts() {
    let mut cluster = cluster().data_shards(1).start().await;
    let (receiver, apis) = (Receiver::start().await, cluster.apis());
    apis[0].create_app("searched").await;
    let endpoint = apis[0].create_endpoint("searched", &receiver, "/searched", json!({})).await;
    let published = publish_all(&apis).await.len();
    until("every attempt is recorded", SOON, async || walk(&apis[0], &endpoint, "").await >= published).await;

    let stop = Arc::new(AtomicBool::new(false));
    let mut searching = JoinSet::new();
    for searcher in 0..SEARCHERS {
        let (api, endpoint, stop) = (apis[searcher % apis.len()].clone(), endpoint.clone(), stop.clone());
        searching.spawn(async move {
            loop {
                assert_eq!(walk(&api, &endpoint, "&tag=none").await, 0);
                if stop.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
    }
    for number in 0..100 {
        let key = json!({ "account": "neighbour", "key": format!("k{number}"), "fingerprint": "f" });
        let begun = apis[number % apis.len()].try_json("POST", "/v1/idempotency/begin", &key).await;
        begun.expect("the neighbour is answered").expect_status(201);
    }
    stop.store(true, Ordering::Relaxed);
    searching.join_all().await;
    cluster.assert_equal_state().await;
}
