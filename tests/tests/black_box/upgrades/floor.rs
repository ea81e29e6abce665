//! Tests that a cluster of a format below 9 upgrades itself once most of its nodes run this build, and not before.

use std::fs;

use serde_json::json;

use super::fixture::ReleaseFixture;
use crate::{WAIT_MAX, command, until};

/// Starts node 1 alone, then node 3, and node 2 only after the other two have served and have been killed.
async fn assert_two_nodes_upgrade_and_the_third_catches_up(format: u16) {
    let mut stored = ReleaseFixture::unpack(&format!("format-{format}-killed"));
    let version_file = stored.cluster.node(1).data_dir.join("VERSION");
    let version = || fs::read_to_string(&version_file).ok();
    let (version_before, cluster) = (version(), &mut stored.cluster);

    let waits = format!("the data directory has format {format}, and stays as it is until most nodes run this version");
    cluster.start(1);
    cluster.node(1).wait_log(0, &waits, WAIT_MAX).await;
    let api = cluster.api(1);
    until("the node answers", WAIT_MAX, async || api.send("GET", "/readyz", &[], Vec::new()).await.is_ok()).await;
    let begin = json!({ "account": "shop", "key": "meanwhile", "fingerprint": "f" });
    for refused in [api.get("/readyz").await, api.try_json("POST", "/v1/idempotency/begin", &begin).await.unwrap()] {
        assert!(refused.status == 503 && refused.body.contains(&waits), "{refused:?}");
    }
    let (code, said) = command(cluster, 1, &["status"]);
    assert!(code == 1 && said.contains(&waits) && said.contains("nodes 2, 3"), "{said}");
    cluster.kill(1);
    assert_eq!(version(), version_before);

    // Node 3 was killed earlier than the others, so it has the fewest entries.
    [1, 3].into_iter().for_each(|node| cluster.start(node));
    cluster.wait_ready(1).await;
    cluster.wait_ready(3).await;
    assert!(command(cluster, 1, &["status"]).1.contains("The cluster has format 9."));
    assert!(version().unwrap().ends_with(", format 9\n"));
    stored.assert_answers(&stored.cluster.api(3)).await;
    let token = api.try_json("POST", "/v1/idempotency/begin", &begin).await.unwrap().json()["token"].clone();
    assert!(token.as_u64().unwrap() > stored.expected.token);

    stored.cluster.kill_together(&[1, 3]);
    stored.start().await;
    stored.cluster.assert_equal_state().await;
    let complete = json!({ "account": "shop", "key": "meanwhile", "token": token, "response": { "status": 201 } });
    stored.cluster.api(2).try_json("POST", "/v1/idempotency/complete", &complete).await.unwrap().expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn formats_1_to_3_are_upgraded_by_two_nodes_but_not_by_one() {
    require!("faketime");
    for format in 1..=3 {
        assert_two_nodes_upgrade_and_the_third_catches_up(format).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn formats_4_to_8_are_upgraded_by_two_nodes_but_not_by_one() {
    require!("faketime");
    for format in 4..=8 {
        assert_two_nodes_upgrade_and_the_third_catches_up(format).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_is_held_at_the_floor_refuses_an_older_directory() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack_with("cases/format-8-events", |builder| builder.set("node.max_format", 9));
    stored.cluster.start(1);
    let node = stored.cluster.node(1);
    assert_eq!(node.wait_exit(WAIT_MAX).await.code(), Some(3));
    assert!(node.log().contains("the data directory has format 8: remove node.max_format"));
    assert!(fs::read_to_string(node.data_dir.join("VERSION")).unwrap().ends_with(", format 8\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conversion_of_format_1_needs_free_space_and_resumes_after_a_kill() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("format-1-killed");
    let cluster = &mut stored.cluster;
    cluster.set(1, "storage.min_free_bytes", 1_i64 << 44);
    cluster.start(1);
    assert_eq!(cluster.node(1).wait_exit(WAIT_MAX).await.code(), Some(3));
    assert!(cluster.node(1).log().contains("Make room"));
    assert!(!cluster.node(1).data_dir.join("VERSION").exists());
    cluster.set(1, "storage.min_free_bytes", 0);

    cluster.start_all();
    cluster.node(3).wait_log(0, "converting the data directory", WAIT_MAX).await;
    cluster.kill_all();
    stored.start().await;
    stored.assert_answers(&stored.cluster.api(3)).await;
    stored.cluster.assert_equal_state().await;
}

/// One directory has no majority, so it is never upgraded in place.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_recovered_from_one_old_directory() {
    require!("faketime");
    for format in [1, 4] {
        let mut stored = ReleaseFixture::unpack(&format!("format-{format}-stopped"));
        let old = stored.cluster.dir().join("old");
        fs::rename(&stored.cluster.node(1).data_dir, &old).unwrap();
        [2, 3].into_iter().for_each(|node| stored.cluster.node(node).wipe());
        let version = fs::read(old.join("VERSION")).ok();
        // The recovery runs before the node's own command, so that it has the node's settings and its wall clock.
        let script = r#"id=$("$1" recover --from "$0" "$3" "$4" 2>&1 | sed -n 's/.*--confirm //p') &&
            "$1" recover --doubt-unknown-keys=false --from "$0" --confirm "$id" "$3" "$4" && exec "$@""#;
        let prefix = ["sh", "-c", script, old.to_str().unwrap()];
        stored.cluster.node(1).set_command_prefix(prefix.map(str::to_owned).to_vec());
        stored.cluster.start_all();
        stored.cluster.wait_all_ready().await;
        stored.assert_answers(&stored.cluster.api(1)).await;
        assert_eq!(fs::read(old.join("VERSION")).ok(), version);
    }
}
