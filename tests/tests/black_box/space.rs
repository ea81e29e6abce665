//! Tests that large values are returned unchanged, and that their disk space is reclaimed when they expire.

use std::time::Duration;

use onceward_tests::{client::ApiClient, cluster::Cluster, rng::SeededRng};
use serde_json::{Value, json};

use crate::{WAIT_MAX, old_copies::post, until};

const MB: u64 = 1_000_000;

async fn begin(api: &ApiClient, key: u64, ttl_ms: u64) -> Value {
    let body =
        json!({ "account": format!("a{key}"), "key": "k", "fingerprint": "f", "attempt_id": "1", "ttl_ms": ttl_ms });
    post(api, "/v1/idempotency/begin", body).await.json()
}

fn response(key: u64) -> String {
    SeededRng::new(key, "body").letters(200_000)
}

pub async fn store(api: &ApiClient, key: u64, ttl_ms: u64) {
    let (token, response) =
        (begin(api, key, ttl_ms).await["token"].take(), json!({ "status": 200, "body": response(key) }));
    let body = json!({ "account": format!("a{key}"), "key": "k", "token": token, "response": response });
    post(api, "/v1/idempotency/complete", body).await.expect_status(200);
}

pub async fn assert_stored(api: &ApiClient, key: u64) {
    assert!(begin(api, key, 1_000).await["response"]["body"] == response(key), "key {key}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_space_of_expired_keys_is_reclaimed_even_if_all_nodes_are_killed() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    for key in 0..200 {
        store(&cluster.api(1), key, if key % 20 == 0 { 3_600_000 } else { 15_000 }).await;
    }
    assert!(cluster.data_bytes(1) > 20 * MB);
    let has_expired = async || cluster.api(1).get("/v1/idempotency/a199/k").await.status == 404;
    until("the keys expire", WAIT_MAX, has_expired).await;
    cluster.kill_all();
    cluster.start_all();
    let are_small = async || cluster.ids().all(|id| cluster.data_bytes(id) < 14 * MB);
    until("the directories shrink", Duration::from_secs(180), are_small).await;
    for key in (0..200).step_by(20) {
        assert_stored(&cluster.api(2), key).await;
    }
    cluster.assert_equal_state().await;
}
