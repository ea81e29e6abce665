//! A node with a damaged file exits and names it. It never makes a majority forget acknowledged writes.

use std::{fs, ops::Range};

use onceward_tests::{
    client::{Answer, Api},
    cluster::Cluster,
    damage::{Damage, files},
    draw::Draw,
    node::Node,
};
use serde_json::json;

use crate::{WAIT_MAX, old_copies::post};

async fn begin(api: &Api, key: u32) -> Answer {
    let body = json!({ "account": format!("a{key}"), "key": "k", "fingerprint": "f", "attempt_id": "one" });
    post(api, "/v1/idempotency/begin", body).await
}

async fn pay(api: &Api, keys: Range<u32>) {
    for key in keys {
        let (token, mut draw) = (begin(api, key).await.json()["token"].take(), Draw::new(key.into(), "body"));
        let response = json!({ "status": 200, "body": (0..100).map(|_| draw.draw().to_string()).collect::<String>() });
        let completion = json!({ "account": format!("a{key}"), "key": "k", "token": token, "response": response });
        post(api, "/v1/idempotency/complete", completion).await.expect_status(200);
    }
}

async fn assert_paid(api: &Api, keys: Range<u32>) {
    for key in keys {
        assert_eq!(begin(api, key).await.json()["response"]["status"], 200, "key {key}");
    }
}

/// Returns a cluster that has the keys up to 40 in table files.
async fn restarted(nodes: u16, data_shards: u16) -> Cluster {
    let mut cluster = Cluster::builder().nodes(nodes).data_shards(data_shards).start().await;
    pay(&cluster.api(1), 0..40).await;
    cluster.stop_all().await;
    cluster.start_all();
    cluster.wait_all_ready().await;
    cluster
}

async fn assert_exit(node: &mut Node, status: i32, file: &str) {
    assert_eq!(node.wait_exit(WAIT_MAX).await.code(), Some(status));
    let log = node.log();
    let said = log.lines().rfind(|line| line.starts_with("onceward: ")).unwrap();
    assert!([file, "onceward replace", "onceward recover"].iter().all(|part| said.contains(part)), "{said}");
}

/// Flips a bit in the middle of the table file that has the rows, and returns its name.
fn damage_rows(node: &Node) -> String {
    let has_rows = |table: &_| fs::read(table).unwrap().windows(9).any(|bytes| bytes == b"namestate");
    let table = files(&node.data_dir, "sst").into_iter().find(has_rows).unwrap();
    let mut bytes = fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&table, bytes).unwrap();
    table.display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_log_forms_no_majority_with_one_that_was_away() {
    for damage in Damage::OF_LOGS {
        let mut cluster = restarted(3, 1).await;
        cluster.node(2).stop().await;
        pay(&cluster.api(1), 40..60).await;
        cluster.kill(1);
        cluster.node(3).stop().await;
        let hit = damage.inflict(&cluster.node(3).data_dir);
        cluster.start(2);
        for _ in 0..2 {
            cluster.start(3);
            assert_exit(cluster.node(3), 3, &hit[0]).await;
        }
        cluster.start(1);
        assert_paid(&cluster.api(2), 0..60).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_lacks_what_it_has_acknowledged_exits_and_its_leader_goes_on() {
    let mut cluster = restarted(3, 1).await;
    let leader = cluster.leader_of_shard(1).await;
    let (follower, api) = (leader % 3 + 1, cluster.api(leader));
    pay(&api, 40..60).await;
    cluster.assert_equal_state().await;
    cluster.kill(follower);
    let dir = cluster.node(follower).data_dir.clone();
    Damage::LogCutShort.inflict(&dir);
    // Without the mark, only the leader knows what is missing.
    drop(fs::remove_file(dir.join("SYNCED")));
    pay(&api, 60..62).await;
    for status in [4, 3] {
        cluster.start(follower);
        assert_exit(cluster.node(follower), status, "*.log").await;
    }
    assert_paid(&api, 0..62).await;

    cluster.set(follower, "node.accept_old_copy", true);
    cluster.start(follower);
    cluster.wait_all_ready().await;
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_meets_a_damaged_table_file_ends_the_node() {
    let mut cluster = restarted(1, 1).await;
    cluster.stop_all().await;
    let table = damage_rows(cluster.node(1));
    cluster.start(1);
    cluster.wait_ready(1).await;
    for key in 0..40 {
        drop(cluster.api(1).try_get(&format!("/v1/idempotency/a{key}/k")).await);
    }
    assert_exit(cluster.node(1), 4, &table).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_all_nodes_are_damaged_recover_takes_what_is_left_and_says_that_writes_are_lost() {
    let mut old = restarted(3, 2).await;
    pay(&old.api(1), 40..80).await;
    let id = old.api(1).get("/v1/cluster").await.json()["cluster_id"].take();
    old.stop_all().await;
    let mut new = Cluster::builder().nodes(1).prepare();
    let (config, mut named) = (new.node(1).config_file.display().to_string(), vec![damage_rows(old.node(3))]);
    let dirs: Vec<String> = (1..=3).map(|node| old.node(node).data_dir.display().to_string()).collect();
    let mut arguments = vec!["recover", "--config", &config, "--confirm", id.as_str().unwrap()];
    for (dir, damage) in dirs.iter().zip(Damage::OF_LOGS) {
        named.push(format!("{dir}/{}", damage.inflict(dir.as_ref())[0]));
        arguments.extend(["--from", dir]);
    }
    let output = Node::run(&arguments);
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && named.iter().all(|file| said.contains(file)), "{said}");
    assert!(said.contains("has lost acknowledged writes") && said.contains("may be missing"), "{said}");
    new.start(1);
    assert_paid(&new.api(1), 0..45).await;
}
