//! Tests that a node with a damaged file exits and names the file, and never makes a majority forget acknowledged
//! writes.

use std::{fs, ops::Range, path::PathBuf};

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
    damage::{Damage, files},
    node::Node,
    rng::SeededRng,
};
use serde_json::json;

use crate::{WAIT_MAX, old_copies::post, until};

/// The sizes of responses, in random numbers of about 20 digits. A short one stays in a table file, and a long one goes
/// to a blob file.
const SHORT: usize = 45;
const LONG: usize = 100;

async fn begin(api: &ApiClient, key: u32) -> ApiResponse {
    let body = json!({ "account": format!("a{key}"), "key": "k", "fingerprint": "f", "attempt_id": "one" });
    post(api, "/v1/idempotency/begin", body).await
}

pub async fn pay(api: &ApiClient, keys: Range<u32>) {
    pay_with(api, keys, 200, LONG).await;
}

async fn pay_with(api: &ApiClient, keys: Range<u32>, status: u16, size: usize) {
    for key in keys {
        let (token, mut draw) = (begin(api, key).await.json()["token"].take(), SeededRng::new(key.into(), "body"));
        let response =
            json!({ "status": status, "body": (0..size).map(|_| draw.next_u64().to_string()).collect::<String>() });
        let completion = json!({ "account": format!("a{key}"), "key": "k", "token": token, "response": response });
        post(api, "/v1/idempotency/complete", completion).await.expect_status(200);
    }
}

pub async fn assert_paid(api: &ApiClient, keys: Range<u32>) {
    for key in keys {
        assert_eq!(begin(api, key).await.json()["response"]["status"], 200, "key {key}");
    }
}

/// Returns a cluster that has the keys up to 40 in table files, and their responses in blob files.
async fn restarted(nodes: u16, data_shards: u16) -> Cluster {
    restarted_with(LONG, nodes, data_shards).await
}

async fn restarted_with(size: usize, nodes: u16, data_shards: u16) -> Cluster {
    let mut cluster = Cluster::builder().nodes(nodes).data_shards(data_shards).start().await;
    pay_with(&cluster.api(1), 0..40, 200, size).await;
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

/// Returns the newest table file of a column family.
fn table_of(node: &Node, family: &str) -> PathBuf {
    let name = format!("name{family}");
    let has_rows = |table: &_| fs::read(table).unwrap().windows(name.len()).any(|bytes| bytes == name.as_bytes());
    files(&node.data_dir, "sst").into_iter().rfind(has_rows).unwrap()
}

/// Flips a bit `percent` of the way into the newest file that has responses, and returns the file's name.
pub fn damage_rows(node: &Node, percent: usize) -> String {
    flip_bit(values_of(node, "state"), percent)
}

/// Returns the newest file with the large values of a column family. A blob file has the number of its column family in
/// its header.
fn values_of(node: &Node, family: &str) -> PathBuf {
    files(&node.data_dir, "blob")
        .into_iter()
        .rfind(|file| fs::read(file).unwrap()[8] == if family == "state" { 3 } else { 1 })
        .unwrap_or_else(|| table_of(node, family))
}

fn flip_bit(table: PathBuf, percent: usize) -> String {
    let mut bytes = fs::read(&table).unwrap();
    let at = bytes.len() * percent / 100;
    bytes[at] ^= 1;
    fs::write(&table, bytes).unwrap();
    table.display().to_string()
}

/// Deletes RocksDB's manifests, which makes the whole directory unreadable.
fn lose_manifests(node: &Node) {
    let files = fs::read_dir(&node.data_dir).unwrap().flatten();
    files
        .filter(|file| file.file_name().to_string_lossy().starts_with("MANIFEST-"))
        .for_each(|file| fs::remove_file(file.path()).unwrap());
}

/// Stops a cluster, damages it, runs `recover`, and starts a node on the result. Also returns the output of `recover`.
async fn recovered(mut old: Cluster, options: &[&str], damage: impl FnOnce(&mut Cluster)) -> (Cluster, String) {
    let id = old.api(1).get("/v1/cluster").await.json()["cluster_id"].take();
    old.stop_all().await;
    damage(&mut old);
    recover(old, id.as_str().unwrap(), options)
}

fn recover(mut old: Cluster, id: &str, options: &[&str]) -> (Cluster, String) {
    let mut new = Cluster::builder().nodes(1).prepare();
    let config = new.node(1).config_file.display().to_string();
    let dirs: Vec<String> = old.ids().map(|node| old.node(node).data_dir.display().to_string()).collect();
    let mut arguments =
        [&["recover", "--config", &config, "--confirm", id, "--doubt-unknown-keys=false"], options].concat();
    arguments.extend(dirs.iter().flat_map(|dir| ["--from", dir]));
    let output = Node::run(&arguments);
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{said}");
    new.start(1);
    (new, said)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_damaged_log_forms_no_majority_with_a_stale_node() {
    for damage in Damage::WAL_KINDS {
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
async fn follower_missing_acknowledged_entries_exits_and_its_leader_keeps_serving() {
    let mut cluster = restarted(3, 1).await;
    let leader = cluster.leader_of_shard(1).await;
    let (follower, api) = (leader % 3 + 1, cluster.api(leader));
    pay(&api, 40..60).await;
    cluster.assert_equal_state().await;
    cluster.kill(follower);
    let dir = cluster.node(follower).data_dir.clone();
    Damage::LogCutShort.inflict(&dir);
    // Without the `SYNCED` marker, only the leader knows what is missing.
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
async fn node_exits_when_a_read_hits_a_damaged_table_file() {
    for size in [SHORT, LONG] {
        let mut cluster = restarted_with(size, 1, 1).await;
        cluster.stop_all().await;
        let table = damage_rows(cluster.node(1), 50);
        cluster.start(1);
        cluster.wait_ready(1).await;
        for key in 0..40 {
            drop(cluster.api(1).try_get(&format!("/v1/idempotency/a{key}/k")).await);
        }
        assert_exit(cluster.node(1), 4, &table).await;
        cluster.start(1);
        cluster.wait_ready(1).await;
        until("the status names it", WAIT_MAX, async || cluster.api(1).get("/v1/cluster").await.body.contains(&table))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_salvages_what_is_left_and_reports_lost_writes_if_all_nodes_are_damaged() {
    let (old, mut named) = (restarted(3, 2).await, Vec::new());
    pay(&old.api(1), 40..80).await;
    let (new, said) = recovered(old, &[], |old| {
        named.push(damage_rows(old.node(3), 50));
        for (node, damage) in old.ids().zip(Damage::WAL_KINDS) {
            let dir = &old.node(node).data_dir;
            named.push(format!("{}/{}", dir.display(), damage.inflict(dir)[0]));
        }
    })
    .await;
    assert!(named.iter().all(|file| said.contains(file)), "{said}");
    assert!(said.contains("has lost acknowledged writes") && said.contains("may be missing"), "{said}");
    assert_paid(&new.api(1), 0..45).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_takes_each_row_from_a_replica_that_can_read_it() {
    for size in [SHORT, LONG] {
        let in_other_blocks = |old: &mut Cluster| {
            old.ids().for_each(|node| drop(damage_rows(old.node(node), 10 + 20 * usize::from(node))));
        };
        let in_other_files = |old: &mut Cluster| {
            fs::remove_file(table_of(old.node(1), "state")).unwrap();
            lose_manifests(old.node(2));
            fs::remove_file(old.node(3).data_dir.join("CURRENT")).unwrap();
        };
        for damage in [in_other_blocks, in_other_files] {
            assert_paid(&recovered(restarted_with(size, 3, 1).await, &[], damage).await.0.api(1), 0..40).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_bit_in_the_only_replica_loses_only_the_keys_in_its_block() {
    for size in [SHORT, LONG] {
        for percent in [30, 48, 52, 56, 70, 90] {
            let damage = |old: &mut Cluster| drop(damage_rows(old.node(1), percent));
            let (new, said) = recovered(restarted_with(size, 1, 2).await, &["--accept-lost-shards"], damage).await;
            let mut statuses = Vec::new();
            for key in 0..40 {
                statuses.push(begin(&new.api(1), key).await.status);
            }
            let count = |status| statuses.iter().filter(|it| **it == status).count();
            // One block can have both rows of a few keys.
            assert!(count(200) >= 34 && count(200) + count(409) >= 37, "{percent}: {statuses:?}\n{said}");
            assert!(said.contains("some idempotency keys") && said.contains("at any time"), "{said}");
            pay(&new.api(1), 40..44).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_skips_a_bootstrap_node_that_has_lost_its_logs() {
    let mut old = Cluster::builder().data_shards(1).start().await;
    pay(&old.api(1), 0..10).await;
    old.assert_equal_state().await;
    let (new, _) = recovered(old, &[], |old| drop(Damage::LogsDeleted.inflict(&old.node(1).data_dir))).await;
    assert_paid(&new.api(1), 0..10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_table_file_loses_no_key_stored_in_another_file() {
    for size in [SHORT, LONG] {
        for (family, percent) in [("state", 50), ("raft_log", 1), ("raft_log", 50), ("expiry", 1)] {
            let mut old = restarted_with(size, 1, 4).await;
            // The table files need several blocks.
            pay_with(&old.api(1), 40..if size == SHORT { 48 } else { 300 }, 200, size).await;
            old.stop_all().await;
            old.start(1);
            old.wait_ready(1).await;
            let damage = |old: &mut Cluster| drop(flip_bit(table_of(old.node(1), family), percent));
            let options: &[&str] = if family == "state" { &["--accept-lost-shards"] } else { &[] };
            assert_paid(&recovered(old, options, damage).await.0.api(1), 0..40).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_never_lets_a_stale_replica_hide_newer_keys_or_supply_their_responses() {
    for size in [SHORT, LONG] {
        let mut old = restarted_with(size, 3, 1).await;
        old.node(3).stop().await;
        pay_with(&old.api(1), 40..41, 200, size).await;
        for key in 0..41 {
            old.api(1)
                .send("DELETE", &format!("/v1/idempotency/a{key}/k"), &[], Vec::new())
                .await
                .unwrap()
                .expect_status(204);
        }
        pay_with(&old.api(1), 0..60, 202, size).await;
        old.node(1).stop().await;
        old.start(1);
        old.wait_ready(1).await;
        let damage = |old: &mut Cluster| {
            damage_rows(old.node(1), 40);
            lose_manifests(old.node(2));
        };
        let (new, _) = recovered(old, &[], damage).await;
        for key in 0..60 {
            let said = begin(&new.api(1), key).await.json();
            assert!(said["response"]["status"] == 202 || said["code"] == "indeterminate", "{key}: {said}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_with_a_message_is_still_replayed_after_its_shard_lost_rows() {
    for size in [SHORT, LONG] {
        let mut old = restarted_with(size, 1, 1).await;
        let (api, table) = (old.api(1), values_of(old.node(1), "state"));
        post(&api, "/api/v1/app", json!({ "name": "a99", "uid": "a99" })).await.expect_status(201);
        let completion = json!({
            "account": "a99", "key": "k", "token": begin(&api, 99).await.json()["token"],
            "response": { "status": 200 }, "messages": [{ "eventType": "paid", "payload": {} }],
        });
        post(&api, "/v1/idempotency/complete", completion).await.expect_status(200);
        assert_paid(&recovered(old, &[], |_| drop(flip_bit(table, 40))).await.0.api(1), 99..100).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_uses_the_newest_replica_for_keys_and_a_stale_one_for_lost_webhook_rows() {
    let mut old = restarted(3, 1).await;
    let id = old.api(1).get("/v1/cluster").await.json()["cluster_id"].take();
    post(&old.api(1), "/api/v1/app", json!({ "name": "shop", "uid": "shop" })).await.expect_status(201);
    old.assert_equal_state().await;
    old.node(3).stop().await;
    pay(&old.api(1), 40..50).await;
    old.kill(1);
    old.kill(2);
    fs::remove_file(table_of(old.node(1), "state")).unwrap();
    lose_manifests(old.node(2));
    let (new, _) = recover(old, id.as_str().unwrap(), &[]);
    assert_paid(&new.api(1), 0..50).await;
    new.api(1).get("/api/v1/app/shop").await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_to_old_log_entries_loses_no_newer_entries() {
    for size in [SHORT, LONG] {
        let mut old = restarted_with(size, 1, 1).await;
        let id = old.api(1).get("/v1/cluster").await.json()["cluster_id"].take();
        pay_with(&old.api(1), 40..50, 200, size).await;
        old.kill(1);
        flip_bit(values_of(old.node(1), "raft_log"), 1);
        assert_paid(&recover(old, id.as_str().unwrap(), &[]).0.api(1), 0..50).await;
    }
}
