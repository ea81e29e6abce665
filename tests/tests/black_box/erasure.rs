//! Tests that erased and expired payloads leave the files of every node within a week, although nothing else is written.

use std::{collections::BTreeSet, fs};

use onceward_tests::{cluster::Cluster, rng::SeededRng, wall_clocks::WallClocks};
use serde_json::json;

use crate::{WAIT_MAX, until};

const DAY_S: i64 = 86_400;
/// A payload of the first size is stored in table files, and one of the second in blob files.
const SIZES: [usize; 2] = [64, 20_000];
/// Payloads are random letters, which compression leaves as they are, apart from chance matches of a few bytes. So a
/// file has a payload if it has any of its first four pieces of this length.
const PIECE_BYTES: usize = 16;

/// Returns the names of a node's files that have any of these payloads.
fn files_with(cluster: &mut Cluster, node: u16, payloads: &[String]) -> Vec<String> {
    let pieces = BTreeSet::from_iter(payloads.iter().flat_map(|it| it.as_bytes().chunks(PIECE_BYTES).take(4)));
    let mut found = Vec::new();
    for file in fs::read_dir(&cluster.node(node).data_dir).unwrap().flatten() {
        assert!(!file.path().is_dir(), "{file:?}");
        // RocksDB may delete a file meanwhile. The reserve is large, and has only zeros.
        let is_reserve = file.file_name().eq_ignore_ascii_case("reserve");
        let bytes = if is_reserve { Vec::new() } else { fs::read(file.path()).unwrap_or_default() };
        if bytes.windows(PIECE_BYTES).any(|window| window[0].is_ascii_alphanumeric() && pieces.contains(window)) {
            found.push(file.file_name().into_string().unwrap());
        }
    }
    found
}

/// Publishes a payload of each size, and returns the paths of the messages and the payloads.
async fn publish(cluster: &Cluster, draw: &mut SeededRng, retention_days: u32) -> (Vec<String>, Vec<String>) {
    let (mut paths, payloads) = (Vec::new(), SIZES.map(|size| draw.letters(size)));
    for text in &payloads {
        let message =
            json!({ "eventType": "a.b", "payload": { "text": text }, "payloadRetentionPeriod": retention_days });
        let stored = cluster.api(1).webhooks("POST", "/app/shop/msg", &message).await.expect_status(202).json();
        paths.push(format!("/api/v1/app/shop/msg/{}", stored["id"].as_str().unwrap()));
    }
    (paths, payloads.into())
}

async fn wait_until_logs_are_purged(cluster: &Cluster) {
    for api in cluster.apis() {
        let is_purged = async || api.metric("onceward_log_kept_bytes").await < SIZES[1] as f64;
        until("the logs are purged", WAIT_MAX, is_purged).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_and_expired_payloads_leave_every_file_of_a_quiet_cluster_within_a_week() {
    require!("faketime");
    let (clocks, mut draw) = (WallClocks::new(), SeededRng::new(1, "payloads"));
    let mut cluster = clocks.builder().data_shards(1).start().await;
    let set_clocks = |offset_s| (1..=3).for_each(|node| clocks.set(node, offset_s));
    cluster.api(1).webhooks("POST", "/app", &json!({ "name": "Shop", "uid": "shop" })).await.expect_status(201);
    let (kept_paths, kept) = publish(&cluster, &mut draw, 90).await;
    let (mut erased_paths, mut gone) = publish(&cluster, &mut draw, 90).await;
    gone.extend(publish(&cluster, &mut draw, 1).await.1);
    // A restart moves these payloads from the write-ahead log into files that they share with the kept ones.
    cluster.stop_all().await;
    cluster.start_all();
    cluster.wait_all_ready().await;
    let (paths, payloads) = publish(&cluster, &mut draw, 90).await;
    erased_paths.extend(paths);
    gone.extend(payloads);
    for path in erased_paths {
        let answer = cluster.api(1).send("DELETE", &format!("{path}/content"), &[], Vec::new()).await;
        answer.unwrap().expect_status(204);
    }
    cluster.assert_equal_state().await;
    for node in 1..=3 {
        for payload in gone.chunks(1) {
            until("the search finds it", WAIT_MAX, async || !files_with(&mut cluster, node, payload).is_empty()).await;
        }
    }

    // The clocks of shards can jump only while all machines are off. On this day an erasure comes just before the logs
    // are purged, which is the worst order.
    if !clocks.power_off(&mut cluster) {
        return;
    }
    set_clocks(3 * DAY_S + 3_600);
    cluster.start_all();
    cluster.wait_all_ready().await;
    wait_until_logs_are_purged(&cluster).await;
    cluster.kill(2);
    cluster.start(2);
    cluster.wait_all_ready().await;
    // A crash may undo a purge, and the node repeats it within a minute. The clocks must not skip that minute.
    wait_until_logs_are_purged(&cluster).await;
    set_clocks(7 * DAY_S - 3_600);
    for node in 1..=3 {
        let what = format!("the payloads leave {:?} of node {node}", files_with(&mut cluster, node, &gone));
        until(&what, WAIT_MAX, async || files_with(&mut cluster, node, &gone).is_empty()).await;
    }

    cluster.kill_all();
    for node in 1..=3 {
        assert_eq!(files_with(&mut cluster, node, &gone), [""; 0]);
        assert!(kept.chunks(1).all(|payload| !files_with(&mut cluster, node, payload).is_empty()));
    }
    cluster.start_all();
    cluster.wait_all_ready().await;
    for (path, text) in kept_paths.iter().zip(&kept) {
        assert_eq!(cluster.api(3).get(path).await.expect_status(200).json()["payload"]["text"], *text);
    }
    publish(&cluster, &mut draw, 1).await;
    cluster.assert_equal_state().await;
}
