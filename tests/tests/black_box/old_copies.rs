//! Tests that a node whose disk was rolled back to an earlier state can't make a majority forget acknowledged writes.

use std::{fs, path::PathBuf, process::Command};

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
};
use serde_json::json;

use crate::{WAIT_MAX, command, until};

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Repeats a call while the cluster has no leader for it.
pub async fn post(api: &ApiClient, path: &str, body: serde_json::Value) -> ApiResponse {
    let mut answer = None;
    until(path, WAIT_MAX, async || {
        answer = api.try_json("POST", path, &body).await.ok().filter(|answer| answer.status < 500);
        answer.is_some()
    })
    .await;
    answer.unwrap()
}

async fn begin(api: &ApiClient, key: &str) -> ApiResponse {
    post(api, "/v1/idempotency/begin", json!({ "account": key, "key": "k", "fingerprint": "f", "attempt_id": "one" }))
        .await
}

/// Copies the directory of node 3, and starts the node again.
async fn copy(cluster: &mut Cluster) -> PathBuf {
    cluster.node(3).stop().await;
    let copy = cluster.dir().join("copy");
    assert!(Command::new("cp").arg("-a").arg(&cluster.node(3).data_dir).arg(&copy).status().unwrap().success());
    cluster.start(3);
    until("all nodes reach node 3", WAIT_MAX, async || (1..=2).all(|node| command(cluster, node, &["status"]).0 == 0))
        .await;
    copy
}

fn put_back(cluster: &mut Cluster, copy: PathBuf) {
    cluster.node(3).wipe();
    fs::rename(copy, &cluster.node(3).data_dir).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolled_back_data_directory_is_refused_and_completed_keys_stay_completed() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    let copy = copy(&mut cluster).await;
    cluster.node(2).stop().await;
    for key in KEYS {
        let token = begin(&cluster.api(1), key).await.json()["token"].clone();
        let completion =
            json!({ "account": key, "key": "k", "token": token, "response": { "status": 200, "body": "paid" } });
        post(&cluster.api(1), "/v1/idempotency/complete", completion).await.expect_status(200);
    }
    cluster.kill_all();
    put_back(&mut cluster, copy);

    cluster.start(2);
    cluster.start(3);
    assert_eq!(cluster.node(3).wait_exit(WAIT_MAX).await.code(), Some(4));
    assert!(cluster.node(3).log().contains("is an old copy") && cluster.node(3).log().contains("onceward replace 3"));
    // The data directory remembers the refusal, even when no peer reports it.
    cluster.kill(2);
    cluster.start(3);
    assert_eq!(cluster.node(3).wait_exit(WAIT_MAX).await.code(), Some(3));

    cluster.start(1);
    cluster.start(2);
    // The replacement is refused until both other nodes have started and know of each other.
    until("node 3 may come back", WAIT_MAX, async || command(&cluster, 1, &["replace", "3"]).0 == 0).await;
    cluster.node(3).wipe();
    cluster.start(3);
    cluster.wait_all_ready().await;
    for key in KEYS {
        assert_eq!(begin(&cluster.api(3), key).await.json()["response"]["body"], "paid");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_may_accept_a_rolled_back_data_directory_for_one_start() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let copy = copy(&mut cluster).await;
    cluster.kill_all();
    put_back(&mut cluster, copy);
    cluster.set(3, "node.accept_old_copy", true);
    cluster.start_all();
    until("all nodes are ready", WAIT_MAX, async || (1..=2).all(|node| command(&cluster, node, &["status"]).0 == 0))
        .await;
    cluster.kill(3);
    cluster.set(3, "node.accept_old_copy", false);
    cluster.start(3);
    cluster.wait_all_ready().await;
}
