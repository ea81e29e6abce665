//! Tests that a damaged node is detected and leads no shard. With `cluster.self_healing`, a node that is damaged or has
//! lost its disk recovers without an operator, unless that could destroy the last good copy.

use std::{collections::BTreeSet, ffi::OsString, fs, process::Command, time::Duration};

use onceward_tests::{
    cluster::{Builder, Cluster},
    config::{LAST_RELEASED_FORMAT, SECRET},
    damage::Damage,
};

use crate::{
    WAIT_MAX, command,
    damage::{assert_paid, damage_rows, pay},
    until,
};

/// The shell filters with which the scripts of released charts extract the members, and count the nodes that are up,
/// from `status`.
const MEMBERS: &str = r"sed -n 's/^\([0-9][0-9]*\)  .*/\1/p'";
const COUNT_UP: &str = "grep -Ec '^[123]  +[^ ]+  +up  '";

fn healing() -> Builder {
    Cluster::builder().set("cluster.self_healing", true)
}

/// Returns a stopped cluster that has the keys up to 40 in table files, and their responses in blob files. A new replica
/// needs a snapshot.
async fn stopped(builder: Builder) -> Cluster {
    let builder = builder.data_shards(2).set("raft.snapshot_entries", 100).set("raft.snapshot_bytes", 16 << 10);
    let mut cluster = builder.start().await;
    pay(&cluster.api(1), 0..40).await;
    cluster.assert_equal_state().await;
    cluster.stop_all().await;
    cluster.start_all();
    cluster.wait_all_ready().await;
    cluster.stop_all().await;
    cluster
}

/// Like `stopped`, but the nodes have just verified their files, so they won't do so again for a week.
async fn stopped_after_verifying(builder: Builder) -> Cluster {
    let mut cluster = stopped(builder).await;
    cluster.start_all();
    for node in cluster.ids() {
        let position = cluster.node(node).data_dir.join("VERIFIED");
        // A finished round stores MessagePack's nil as its position, followed by a checksum.
        let has_ended = async || fs::read(&position).is_ok_and(|bytes| bytes.iter().rev().nth(4) == Some(&0xc0));
        until("the weekly round has ended", WAIT_MAX, has_ended).await;
    }
    cluster.wait_all_ready().await;
    cluster.stop_all().await;
    cluster
}

/// Damages a response on a stopped node, and makes the node verify its files as soon as it starts. Returns the file.
fn corrupt_response(cluster: &mut Cluster, node: u16) -> String {
    cluster.set(node, "storage.verify_every_s", 1);
    damage_rows(cluster.node(node), 50)
}

/// Waits until a node's `status` output contains `text`, and returns the exit status and the whole output.
async fn wait_for_status(cluster: &Cluster, node: u16, text: &str) -> (i32, String) {
    let mut status = (0, String::new());
    until(text, WAIT_MAX, async || {
        status = command(cluster, node, &["status"]);
        status.1.contains(text)
    })
    .await;
    assert_eq!(as_charts_read(&status.1, MEMBERS), "1\n2\n3\n", "{}", status.1);
    status
}

/// Passes the output of `status` through a filter, and returns what that prints.
fn as_charts_read(status: &str, filter: &str) -> String {
    let output = Command::new("sh").args(["-c", &format!("echo \"$1\" | {filter}"), "sh", status]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn names(cluster: &mut Cluster, node: u16) -> BTreeSet<OsString> {
    fs::read_dir(&cluster.node(node).data_dir).unwrap().map(|entry| entry.unwrap().file_name()).collect()
}

fn has_moved_files(cluster: &mut Cluster, node: u16) -> bool {
    names(cluster, node).iter().any(|name| name.to_string_lossy().starts_with("damaged"))
}

/// Restarts the node whenever it exits, as a supervisor does, until it has healed. Then kills another node, so that
/// every majority needs this one.
async fn assert_heals(cluster: &mut Cluster, node: u16) {
    let (other, healed) = (node % 3 + 1, format!("Node {node} had to heal itself"));
    until(&healed, WAIT_MAX, async || {
        if !cluster.node(node).is_running() {
            cluster.start(node);
        }
        let (status, said) = command(cluster, other, &["status"]);
        status == 0 && said.contains(&healed) && !said.contains("being replaced") && !has_moved_files(cluster, node)
    })
    .await;
    assert!(cluster.api(other).metric("onceward_nodes_healed").await >= 1.0);
    cluster.assert_equal_state().await;
    cluster.kill(other);
    assert_paid(&cluster.api(node), 0..40).await;
    cluster.start(other);
    cluster.wait_all_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_node_reports_its_damage_and_lets_the_healthy_node_rebuild_a_third() {
    let mut cluster = stopped(Cluster::builder()).await;
    let file = corrupt_response(&mut cluster, 1);
    cluster.start_all();
    cluster.wait_all_ready().await;
    let (status, said) = wait_for_status(&cluster, 2, &file).await;
    assert!(status == 1 && said.starts_with("3 of 3 nodes are up"), "{said}");
    assert_eq!(as_charts_read(&said, COUNT_UP), "3\n", "{said}");
    assert!(cluster.api(1).is_ready().await);
    assert_eq!(
        [cluster.api(1).metric("onceward_disk_damaged").await, cluster.api(2).metric("onceward_disk_damaged").await],
        [1.0, 0.0]
    );

    // The damaged node alone has the newest log.
    cluster.kill(2);
    pay(&cluster.api(3), 40..44).await;
    cluster.kill(3);
    cluster.node(3).wipe();
    cluster.start(2);
    until("node 3 may come back", WAIT_MAX, async || command(&cluster, 2, &["replace", "3"]).0 == 0).await;
    cluster.start(3);
    cluster.wait_ready(3).await;
    until("node 1 leads nothing", WAIT_MAX, async || cluster.api(1).metric("onceward_shards_led").await == 0.0).await;
    assert_paid(&cluster.api(3), 0..44).await;
    assert!(cluster.node(1).is_running() && !has_moved_files(&mut cluster, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_detect_their_damage_while_rebuilding_a_third_keep_serving() {
    let mut cluster = stopped_after_verifying(healing()).await;
    let files = [1, 2].map(|node| damage_rows(cluster.node(node), 50));
    cluster.node(3).wipe();
    cluster.start_all();
    for file in files {
        wait_for_status(&cluster, 1, &file).await;
    }
    pay(&cluster.api(1), 40..60).await;
    // Admitting an empty node destroys nothing, however damaged the others are.
    cluster.kill(3);
    cluster.node(3).wipe();
    until("node 3 may come back", WAIT_MAX, async || command(&cluster, 1, &["replace", "3"]).0 == 0).await;
    assert!([1, 2].into_iter().all(|node| cluster.node(node).is_running()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_replacement_must_leave_a_majority_and_can_be_cancelled_until_the_new_node_joins() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    pay(&cluster.api(1), 0..4).await;
    cluster.kill(3);
    let (status, said) = command(&cluster, 1, &["replace", "2"]);
    assert!(status != 0 && said.contains("no majority without node 2; node 3 is down"), "{said}");
    cluster.start(3);
    cluster.wait_all_ready().await;

    until("the wrong node is named", WAIT_MAX, async || command(&cluster, 1, &["replace", "2"]).0 == 0).await;
    wait_for_status(&cluster, 3, "The replacement of node 2 is pending").await;
    assert_ne!(command(&cluster, 3, &["replace", "1"]).0, 0);
    for _ in 0..2 {
        let (status, said) = command(&cluster, 3, &["replace", "2", "--cancel"]);
        assert!(status == 0 && said.contains("in_service"), "{said}");
    }
    cluster.kill(2);
    cluster.node(2).wipe();
    let logged = cluster.node(2).log().len();
    cluster.start(2);
    cluster.node(2).wait_log(logged, "onceward replace 2", WAIT_MAX).await;
    until("node 2 may come back", WAIT_MAX, async || command(&cluster, 1, &["replace", "2"]).0 == 0).await;
    cluster.wait_ready(2).await;
    assert_paid(&cluster.api(2), 0..4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_heals_itself_at_most_once_a_day() {
    let mut cluster = stopped(healing()).await;
    cluster.node(1).wipe();
    // The chart does this before each start of the first node.
    cluster.node(1).init();
    cluster.start_all();
    assert_heals(&mut cluster, 1).await;
    let (_, audited) = command(&cluster, 2, &["audit"]);
    assert_eq!(audited.matches("HEAL").count(), 1, "{audited}");

    cluster.kill(1);
    cluster.node(1).wipe();
    cluster.start(1);
    wait_for_status(&cluster, 2, "Node 1 can't heal itself yet: it has just done so").await;
    assert_eq!(command(&cluster, 2, &["replace", "1"]).0, 0);
    cluster.wait_ready(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_whose_old_volume_is_mounted_after_healing_explains_the_fix() {
    let mut cluster = stopped(healing()).await;
    let (data, volume) = (cluster.node(2).data_dir.clone(), cluster.dir().join("volume"));
    fs::rename(&data, &volume).unwrap();
    cluster.start_all();
    assert_heals(&mut cluster, 2).await;
    cluster.kill(2);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&volume, &data).unwrap();
    cluster.start(2);

    let (status, said) = wait_for_status(&cluster, 1, "Node 2 is refused: node 2 was replaced").await;
    assert!(status == 1 && said.contains("`onceward replace 2`") && said.contains("  refused  "), "{said}");
    let api = cluster.api(2);
    until("it says why", WAIT_MAX, async || api.get("/readyz").await.body.contains("`onceward replace 2`")).await;
    assert_eq!(api.metric("onceward_ready").await, 0.0);

    cluster.kill(2);
    wait_for_status(&cluster, 1, "  unreachable  ").await;
    assert_eq!(command(&cluster, 1, &["replace", "2"]).0, 0);
    cluster.node(2).wipe();
    cluster.start(2);
    until("it is ready", WAIT_MAX, async || api.is_ready().await && api.metric("onceward_ready").await == 1.0).await;
    assert_paid(&api, 0..40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_heals_only_with_the_right_address_secret_and_version_and_no_live_twin() {
    let mut cluster = healing().data_shards(2).start().await;
    pay(&cluster.api(1), 0..4).await;
    cluster.node(3).stop().await;
    // This process claims to be node 3, but listens at another address.
    let twin = cluster.add_node();
    let settings: toml::Table = fs::read_to_string(&cluster.node(3).config_file).unwrap().parse().unwrap();
    cluster.set(twin, "cluster", settings["cluster"].clone());
    cluster.set(twin, "node.id", 3);
    let former = cluster.dir().join("former");
    fs::rename(&cluster.node(3).data_dir, &former).unwrap();

    // The empty twin has the secret, and the empty node at the right address has another one.
    cluster.set(3, "peers.secret", "the secret of another cluster, long enough");
    let logged = cluster.node(3).log().len();
    for (node, skip) in [(twin, 0), (3, logged)] {
        cluster.start(node);
        cluster.node(node).wait_log(skip, "the node has started", WAIT_MAX).await;
    }
    // Permits are granted once a second.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let (status, audited) = command(&cluster, 1, &["audit"]);
    assert!(status == 0 && !audited.contains("HEAL"), "{audited}");
    cluster.kill_together(&[3, twin]);

    cluster.node(twin).wipe();
    fs::rename(former, &cluster.node(twin).data_dir).unwrap();
    cluster.start(twin);
    // Node 1 says this only once it hears the twin.
    wait_for_status(&cluster, 1, "Node 1 can't reach node 3, which is up").await;
    cluster.set(3, "peers.secret", SECRET);
    cluster.start(3);
    wait_for_status(
        &cluster,
        1,
        "Node 3 can't heal itself yet: another process still runs with its former data directory",
    )
    .await;
    cluster.kill_together(&[3, twin]);

    cluster.set(3, "node.max_format", i64::from(LAST_RELEASED_FORMAT));
    cluster.start(3);
    wait_for_status(&cluster, 1, "Node 3 can't heal itself yet: the nodes run different versions").await;
    cluster.kill(3);

    cluster.set(3, "node.max_format", i64::from(LAST_RELEASED_FORMAT + 1));
    cluster.start(3);
    wait_for_status(&cluster, 1, "Node 3 had to heal itself").await;
    cluster.wait_ready(3).await;
    assert_paid(&cluster.api(3), 0..4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_heals_itself_whether_it_can_run_with_its_damage_or_not() {
    let mut cluster = stopped(healing()).await;
    corrupt_response(&mut cluster, 2);
    cluster.start_all();
    let process = cluster.node(2).pid();
    assert_heals(&mut cluster, 2).await;
    assert_eq!(cluster.node(2).pid(), process, "it needs no supervisor");
    let (_, audited) = command(&cluster, 2, &["audit"]);
    assert!(audited.matches("HEAL").count() == 1 && audited.contains("damage in"), "{audited}");
    // Node 1's storage doesn't open, and node 3 exits at each start.
    for (node, damage) in [(1, Damage::LogPageZeroed), (3, Damage::TableBitsFlipped)] {
        pay(&cluster.api(2), 100 * u32::from(node)..100 * u32::from(node) + 10).await;
        cluster.assert_equal_state().await;
        cluster.node(node).stop().await;
        damage.inflict(&cluster.node(node).data_dir);
        cluster.node(node).init();
        assert_heals(&mut cluster, node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_two_of_three_nodes_are_damaged_neither_quarantines_its_files() {
    let mut cluster = stopped_after_verifying(healing()).await;
    // Node 2 finds its damage only because it is asked to verify its files.
    let files = [corrupt_response(&mut cluster, 1), damage_rows(cluster.node(2), 50)];
    cluster.start_all();
    for node in [1, 2] {
        wait_for_status(
            &cluster,
            3,
            &format!("Node {node} can't heal itself yet: too many of the other nodes are damaged"),
        )
        .await;
    }
    let (status, said) = command(&cluster, 3, &["replace", "3"]);
    assert!(status != 0 && said.contains("are damaged or down"), "{said}");
    pay(&cluster.api(3), 40..50).await;
    assert!(files.iter().all(|file| fs::exists(file).unwrap()));

    // A node that can no longer run doesn't move its files either.
    cluster.node(1).stop().await;
    Damage::LogsDeleted.inflict(&cluster.node(1).data_dir);
    let before = names(&mut cluster, 1);
    cluster.start(1);
    wait_for_status(&cluster, 3, "Node 2 can't heal itself yet: shards 0, 1, 2 have no majority").await;
    wait_for_status(&cluster, 3, "Node 1 can't heal itself yet: too many of the other nodes are damaged").await;
    assert!(names(&mut cluster, 1) == before && !has_moved_files(&mut cluster, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn self_healing_waits_for_free_disk_space() {
    let mut cluster = stopped(healing()).await;
    corrupt_response(&mut cluster, 2);
    // The free disk space is above this watermark, but below twice it.
    let disk = rustix::fs::statvfs(cluster.dir()).unwrap();
    cluster.set(2, "storage.min_free_bytes", (disk.f_bavail * disk.f_frsize / 4 * 3) as i64);
    cluster.start_all();
    wait_for_status(&cluster, 1, "no room for a second copy").await;
    assert!(cluster.node(2).is_running() && !has_moved_files(&mut cluster, 2));

    cluster.node(2).stop().await;
    Damage::LogsDeleted.inflict(&cluster.node(2).data_dir);
    let logged = cluster.node(2).log().len();
    cluster.start(2);
    cluster.node(2).wait_log(logged, "no room for a second copy", WAIT_MAX).await;
    cluster.kill(2);
    assert!(!has_moved_files(&mut cluster, 2));
    cluster.set(2, "storage.min_free_bytes", 1 << 20);
    assert_heals(&mut cluster, 2).await;
}
