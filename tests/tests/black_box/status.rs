//! Tests that `onceward status` shows the cluster's real state, even where it differs from the settings.

use onceward_tests::{cluster::Cluster, node::Node, ports::free_port};
use serde_json::json;

use crate::{WAIT_MAX, command, until};

fn nodes(http_addresses: &[String]) -> toml::Value {
    let node = |(id, http): (u16, &String)| json!({ "id": id, "http_address": http, "peer_address": format!("127.0.0.1:{}", free_port()) });
    toml::Value::try_from((1..).zip(http_addresses).map(node).collect::<Vec<_>>()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_configured_non_members_and_changed_addresses() {
    let mut cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    assert_eq!(command(&cluster, 1, &["status"]).0, 0);
    cluster.kill(1);
    cluster.set(1, "cluster.nodes", nodes(&["moved.example:4001", "two:4001", "three:4001"].map(str::to_owned)));
    cluster.start(1);
    cluster.wait_ready(1).await;
    let (code, said) = command(&cluster, 1, &["status"]);
    assert!(code == 1 && said.contains("moved.example:4001"), "{said}");
    let log = cluster.node(1).log();
    for text in [&said, &log] {
        assert!(text.contains("node 3 is in cluster.nodes, but the cluster was founded without it"), "{text}");
    }
    let checked = Node::run(&["config", "check", "--config", cluster.node(1).config_file.to_str().unwrap()]);
    let warned = String::from_utf8(checked.stderr).unwrap();
    assert!(checked.status.success() && warned.contains("can't reach this node at moved.example:4001"), "{warned}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_up_but_not_ready_fails_the_status() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    cluster.kill(2);
    cluster.set(2, "storage.min_free_bytes", 1_i64 << 44);
    cluster.start(2);
    until("node 2 says why it is not ready", WAIT_MAX, async || {
        let (code, said) = command(&cluster, 1, &["status"]);
        code == 1 && said.starts_with("3 of 3 nodes are up, all") && said.contains("Node 2 is not ready: the disk")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_bootstraps_a_cluster_after_a_first_start_and_is_idempotent() {
    let mut cluster = Cluster::builder().data_shards(1).prepare();
    cluster.start_all();
    cluster.node(1).wait_log(0, "standing by", WAIT_MAX).await;
    cluster.kill(1);
    cluster.node(1).init();
    cluster.node(1).init();
    cluster.start(1);
    cluster.wait_all_ready().await;
    let id = cluster.api(1).cluster().await.cluster_id;
    cluster.kill_all();
    (1..=3).for_each(|node| cluster.node(node).init());
    cluster.start_all();
    cluster.wait_all_ready().await;
    assert_eq!(cluster.api(2).cluster().await.cluster_id, id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_init_on_every_node_is_reported_as_an_error() {
    let mut cluster = Cluster::builder().data_shards(1).prepare();
    (1..=3).for_each(|node| cluster.node(node).init());
    cluster.start_all();
    for api in cluster.apis() {
        let says_so =
            async || api.try_get("/readyz").await.is_ok_and(|it| it.body.contains("must run on one node only"));
        until("the node names the cause", WAIT_MAX, says_so).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_stop_logs_no_error() {
    let mut cluster = Cluster::builder().start().await;
    for id in cluster.ids() {
        cluster.node(id).stop().await;
        cluster.start(id);
        cluster.wait_all_ready().await;
    }
    cluster.stop_all().await;
    for id in cluster.ids() {
        let log = cluster.node(id).log();
        assert_eq!(log.lines().find(|line| line.contains(" ERROR ")), None);
    }
}
