//! Tests with wall clocks that jump. libfaketime moves them and leaves the monotonic clocks alone. Each test first
//! proves that the node's clock has really moved.

use std::time::Duration;

use onceward_tests::{client::indexes_when_idle, cluster::Cluster, wall_clocks::WallClocks};
use serde_json::json;

use crate::{attempts::strict, item};

const HOUR_S: i64 = 3600;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wall_clock_jump_of_an_hour_changes_no_bucket_level_and_no_expiry() {
    require!("faketime");
    let clocks = WallClocks::new();
    let mut cluster = clocks.start_cluster().await;
    // An hour would refill the bucket. The minutes that the test takes refill at most one token each.
    let policy = json!({ "rate": "60/h", "burst": 60, "on_unavailable": "deny", "timeout_ms": 2000 });
    cluster.api(1).put_policy("hourly", policy).await.expect_status(201);
    let window = json!({ "algorithm": "sliding_window", "rate": "60/h", "on_unavailable": "deny", "timeout_ms": 2000 });
    cluster.api(1).put_policy("window", window).await.expect_status(201);
    let keys = cluster.key_on_every_shard("hourly");
    for key in &keys {
        cluster.api(1).check_items(&[item("hourly", key, 60)], "enforce").await.expect_status(200);
    }
    cluster.api(1).check_items(&[item("window", "k", 60)], "enforce").await.expect_status(200);
    cluster.api(1).put_policy("expiry", strict(json!({ "rate": "1/h", "burst": 10 }))).await.expect_status(201);
    let remembered = json!({ "checks": [{ "policy": "expiry", "key": "k", "cost": 3 }], "request_id": "once" });
    cluster.api(1).try_check(&remembered).await.unwrap().expect_status(200);
    let began = std::time::Instant::now();

    for node in cluster.ids() {
        for offset_s in [HOUR_S, -HOUR_S, 0] {
            clocks.move_clock(&cluster, node, offset_s).await;
            let refilled = began.elapsed().as_secs() / 60 + 1;
            for key in &keys {
                for api in cluster.apis() {
                    let left = api.remaining("hourly", key).await;
                    assert!(left <= refilled, "{left} left of {key}, node {node} {offset_s:+} s");
                }
            }
            assert_eq!(cluster.api(2).remaining("window", "k").await, 0, "node {node} {offset_s:+} s");
            if began.elapsed() < Duration::from_secs(50) {
                let again = cluster.api(3).try_check(&remembered).await.unwrap().expect_status(200);
                assert_eq!(again.result().remaining, 7, "still remembered, node {node} {offset_s:+} s");
            }
        }
    }
    // Buckets still refill.
    cluster.api(1).put_policy("fast", strict(json!({ "rate": "10/s", "burst": 2 }))).await.expect_status(201);
    cluster.api(1).check_items(&[item("fast", "k", 2)], "enforce").await.expect_status(200);
    tokio::time::sleep(Duration::from_millis(250)).await;
    assert_eq!(cluster.api(2).remaining("fast", "k").await, 2);
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reboot_with_one_wall_clock_an_hour_ahead_refills_nothing() {
    require!("faketime");
    let clocks = WallClocks::new();
    let mut cluster = clocks.start_cluster().await;
    let policy = json!({ "rate": "60/h", "burst": 60, "on_unavailable": "deny", "timeout_ms": 2000 });
    cluster.api(1).put_policy("hourly", policy).await.expect_status(201);
    let keys = cluster.key_on_every_shard("hourly");
    for key in &keys {
        cluster.api(1).check_items(&[item("hourly", key, 60)], "enforce").await.expect_status(200);
    }
    let began = std::time::Instant::now();
    for node in cluster.ids() {
        for offset_s in [HOUR_S, -HOUR_S] {
            if !clocks.power_off(&mut cluster) {
                return;
            }
            clocks.set(node, offset_s);
            cluster.start_all();
            cluster.wait_all_ready().await;
            clocks.move_clock(&cluster, node, offset_s).await;
            cluster.wait_serving("hourly").await;
            let refilled = began.elapsed().as_secs() / 60 + 1;
            for key in &keys {
                let left = cluster.api(1).remaining("hourly", key).await;
                assert!(left <= refilled, "{left} left of {key}, node {node} {offset_s:+} s");
            }
            clocks.set(node, 0);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reboot_of_a_bare_majority_with_skewed_wall_clocks_refills_nothing() {
    require!("faketime");
    let clocks = WallClocks::new();
    clocks.set(1, -HOUR_S);
    let mut cluster = clocks.builder().data_shards(2).start().await;
    clocks.move_clock(&cluster, 1, -HOUR_S).await;
    let policy = json!({ "rate": "60/h", "burst": 60, "on_unavailable": "deny", "timeout_ms": 2000 });
    cluster.api(1).put_policy("hourly", policy).await.expect_status(201);
    let began = std::time::Instant::now();
    cluster.api(1).check_items(&[item("hourly", "k", 60)], "enforce").await.expect_status(200);
    cluster.assert_equal_state().await;
    if !clocks.power_off(&mut cluster) {
        return;
    }
    clocks.set(1, 0);
    clocks.set(2, HOUR_S);
    cluster.start(1);
    cluster.start(2);
    cluster.wait_serving("hourly").await;
    let left = cluster.api(1).remaining("hourly", "k").await;
    assert!(left <= began.elapsed().as_secs() / 60 + 1, "{left} left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wall_clocks_measure_the_clusters_downtime_only_after_a_reboot() {
    require!("faketime");
    for nodes in [1, 3] {
        let clocks = WallClocks::new();
        let mut cluster = clocks.builder_of(nodes).data_shards(2).start().await;
        let policy = json!({ "rate": "60/h", "burst": 60, "on_unavailable": "deny", "timeout_ms": 2000 });
        cluster.api(1).put_policy("hourly", policy).await.expect_status(201);
        cluster.api(1).check_items(&[item("hourly", "k", 60)], "enforce").await.expect_status(200);
        let began = std::time::Instant::now();
        let left_after = async |cluster: &mut Cluster, hours: i64| {
            (1..=nodes).for_each(|node| clocks.set(node, hours * HOUR_S));
            cluster.start_all();
            cluster.wait_all_ready().await;
            cluster.wait_serving("hourly").await;
            let left = cluster.api(1).remaining("hourly", "k").await;
            cluster.assert_equal_state().await;
            left
        };

        cluster.assert_equal_state().await;
        cluster.kill_all();
        let left = left_after(&mut cluster, 1).await;
        assert!(left <= began.elapsed().as_secs() / 60 + 1, "{left} left on {nodes} nodes");

        if clocks.power_off(&mut cluster) {
            assert_eq!(left_after(&mut cluster, 3).await, 60);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wall_clock_jump_of_an_hour_expires_no_lease_and_no_completed_key() {
    require!("faketime");
    let clocks = WallClocks::new();
    let mut cluster = clocks.start_cluster().await;
    let post = async |cluster: &Cluster, node: u16, call: &str, body: serde_json::Value| {
        cluster.api(node).try_json("POST", &format!("/v1/idempotency/{call}"), &body).await.unwrap()
    };
    // Half an hour is less than the offset of the clocks, and far more than the test takes.
    let begin = |key: &str, on_lease_expiry: &str| {
        json!({
            "account": "a", "key": key, "fingerprint": "f", "on_lease_expiry": on_lease_expiry,
            "lease_ms": 1_800_000, "ttl_ms": 1_800_000,
        })
    };
    for (key, mode) in [("held", "hold"), ("leased", "takeover"), ("done", "takeover")] {
        let begun = post(&cluster, 1, "begin", begin(key, mode)).await.expect_status(201).json();
        if key == "done" {
            let done = json!({ "account": "a", "key": key, "token": begun["token"], "response": { "status": 200 } });
            post(&cluster, 2, "complete", done).await.expect_status(200);
        }
    }
    for node in cluster.ids() {
        for offset_s in [HOUR_S, -HOUR_S, 0] {
            clocks.move_clock(&cluster, node, offset_s).await;
            for asked in 1..=3 {
                for (key, mode) in [("held", "hold"), ("leased", "takeover")] {
                    let answer = post(&cluster, asked, "begin", begin(key, mode)).await.expect_status(409);
                    assert_eq!(answer.json()["code"], "in_progress", "node {node} {offset_s:+} s: {answer:?}");
                }
                post(&cluster, asked, "begin", begin("done", "takeover")).await.expect_status(200);
            }
        }
    }
    // Leases still expire.
    let short =
        json!({ "account": "a", "key": "short", "fingerprint": "f", "lease_ms": 100, "on_lease_expiry": "takeover" });
    let first = post(&cluster, 1, "begin", short.clone()).await.expect_status(201).json();
    tokio::time::sleep(Duration::from_millis(200)).await;
    let second = post(&cluster, 3, "begin", short).await.expect_status(201).json();
    assert!(second["token"].as_u64() > first["token"].as_u64(), "{second}");
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shard_clock_loses_no_time_when_a_replica_catches_up_from_old_entries() {
    const IDLE: Duration = Duration::from_secs(12);
    let scenario = async |catches_up_before_the_stop: bool| {
        let mut cluster = Cluster::builder().data_shards(1).start().await;
        let policy = strict(json!({ "rate": "1/s", "burst": 1_000, "escrow": "off" }));
        cluster.api(1).put_policy("seconds", policy).await.expect_status(201);
        cluster.node(3).stop().await;
        cluster.api(1).check_items(&[item("seconds", "k", 1_000)], "enforce").await.expect_status(200);
        if catches_up_before_the_stop {
            tokio::time::sleep(IDLE).await;
            cluster.start(3);
            cluster.wait_ready(3).await;
            indexes_when_idle(&cluster.apis()).await;
            cluster.kill_all();
        } else {
            cluster.kill_together(&[1, 2]);
            tokio::time::sleep(IDLE).await;
        }
        [1, 3].into_iter().for_each(|node| cluster.start(node));
        cluster.wait_serving_through(&[1], "seconds").await;
        cluster.api(1).remaining("seconds", "k").await
    };
    let refilled = tokio::join!(scenario(false), scenario(true));
    assert!(refilled.0.min(refilled.1) >= IDLE.as_secs() - 1, "{refilled:?}");
}
