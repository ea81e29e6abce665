//! Tests of log truncation, of nodes that must catch up by snapshot, and of kills during snapshots.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use onceward_tests::{
    client::{ApiClient, RequestOutcome},
    cluster::{Builder, Cluster},
    load::{Load, LoadCounts},
};

use crate::{fixed, plenty};

/// The number of entries after which the log no longer has the first ones that a node has missed. Each entry has at
/// least a hundred bytes.
const ENTRIES_MISSED: f64 = 2_000.0;
/// A busy machine makes a few hundred entries per second.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Returns a builder for a cluster with one data shard, which truncates its log every few entries and keeps few of
/// them.
fn with_short_log() -> Builder {
    Cluster::builder().data_shards(1).set("raft.snapshot_entries", 100).set("raft.snapshot_bytes", 16 << 10)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_purged_entries_catches_up_by_snapshot() {
    let mut cluster = with_short_log().start().await;
    cluster.api(1).put_policy("tight", fixed(5)).await.expect_status(201);
    cluster.api(1).put_policy("wide", plenty()).await.expect_status(201);
    let keys: Vec<String> = (0..200).map(|n| format!("k{n}")).collect();
    cluster.node(3).kill();
    let before = entries_proposed(&cluster).await;
    let load = Load::start(&[cluster.api(1), cluster.api(2)], "tight", &keys, 6);
    let deadline = Instant::now() + WAIT_MAX;
    while entries_proposed(&cluster).await < before + ENTRIES_MISSED {
        let proposed = entries_proposed(&cluster).await - before;
        assert!(Instant::now() < deadline, "{proposed} entries in {WAIT_MAX:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    load.stop().await.assert_only_expected_statuses();

    let committed = applied(&cluster.api(1)).await;
    cluster.node(3).start();
    cluster.wait_ready(3).await;
    assert!(cluster.api(3).metric("onceward_snapshots_installed_total").await >= 1.0);
    // If another node is taken down now, the cluster relies on this one.
    let caught_up = applied(&cluster.api(3)).await;
    assert!(committed.iter().all(|(shard, index)| caught_up[shard] >= *index), "{caught_up:?} of {committed:?}");
    cluster.assert_equal_state().await;
    cluster.node(1).kill();
    cluster.wait_serving("wide").await;
    for key in &keys {
        assert_eq!(cluster.api(3).remaining("tight", key).await, 0, "{key}");
    }
    // The installed snapshot survives a kill.
    cluster.node(1).start();
    cluster.node(3).kill();
    cluster.node(3).start();
    cluster.wait_all_ready().await;
    cluster.assert_equal_state().await;
}

/// The last applied index of each shard on a node.
async fn applied(api: &ApiClient) -> BTreeMap<u16, Option<u64>> {
    api.cluster().await.shards.into_iter().map(|shard| (shard.id, shard.applied_index)).collect()
}

/// The number of entries that the two living nodes have proposed.
async fn entries_proposed(cluster: &Cluster) -> f64 {
    let mut proposed = 0.0;
    for id in [1, 2] {
        proposed += cluster.api(id).metric("onceward_entries_proposed_total").await;
    }
    proposed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_during_snapshots_leaves_every_node_startable_with_equal_state() {
    let mut cluster = with_short_log().start().await;
    // Each check of this policy is logged, so the load triggers snapshots.
    cluster.api(1).put_policy("wide", fixed(1_000_000_000)).await.expect_status(201);
    let keys: Vec<String> = (0..500).map(|n| format!("k{n}")).collect();
    let mut total = LoadCounts::default();
    for round in 0..6u64 {
        // Node 3 is always some snapshots behind, and dies while it catches up.
        cluster.node(3).kill();
        let load = Load::start(&[cluster.api(1), cluster.api(2)], "wide", &keys, 16);
        tokio::time::sleep(Duration::from_millis(900)).await;
        cluster.node(3).start();
        tokio::time::sleep(Duration::from_millis(250 + 90 * round)).await;
        cluster.node(3).kill();
        cluster.kill_all();
        total.add(load.stop().await);
        cluster.start_all();
        cluster.wait_all_ready().await;
    }
    total.assert_only_expected_statuses();
    assert!(total.count(&RequestOutcome::Done) > 1000, "{:?}", total.outcomes);
    cluster.wait_serving("wide").await;
    cluster.assert_equal_state().await;
}
