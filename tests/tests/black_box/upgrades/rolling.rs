//! Follows `docs/upgrading.md` under load. With `node.max_format`, nodes of this build stand in for a release.
//! `scripts/upgrade-test` runs the real one.

use std::{env, fs, process::Command};

use onceward_core::format::Format;
use onceward_tests::{
    client::RequestOutcome, cluster::Cluster, config::LAST_RELEASED_FORMAT, load::Load, node::binary,
};
use serde_json::json;

use crate::{WAIT_MAX, command, fixed};

const BURST: u64 = 1_000_000;
const NEWEST: i64 = Format::NEWEST.0 as i64;

/// Runs the block of the page that contains `words`, and returns what it printed if it succeeded.
fn follow_page(cluster: &Cluster, words: &str) -> Result<String, String> {
    let page = include_str!("../../../../docs/upgrading.md");
    let mut blocks = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let block = blocks.find(|block| block.contains(words)).unwrap();
    let path = format!("{}:{}", binary().parent().unwrap().display(), env::var("PATH").unwrap());
    let mut shell = Command::new("timeout");
    shell.args(["120", "bash", "-ec", block]).env("PATH", path).env("ONCEWARD_URL", cluster.api(1).url);
    let output = shell.output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(said) } else { Err(said) }
}

async fn restart(cluster: &mut Cluster, node: u16, max_format: i64) -> String {
    cluster.node(node).stop().await;
    cluster.set(node, "node.max_format", max_format);
    cluster.start(node);
    follow_page(cluster, "until").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_the_last_release_upgrade_and_roll_back_under_load_until_the_upgrade_is_final() {
    let old = i64::from(LAST_RELEASED_FORMAT);
    let key =
        toml::Value::try_from(json!({ "id": 1, "secret": "a key of this test, with more than 32 bytes" })).unwrap();
    let builder = Cluster::builder().data_shards(2).set("node.max_format", old).set("webhooks.keys", vec![key]);
    let mut cluster = builder.start().await;
    cluster.api(1).put_policy("api", fixed(BURST)).await.expect_status(201);
    let keys = cluster.key_on_every_shard("api");
    let load = Load::start(&cluster.apis(), "api", &keys, 3);

    restart(&mut cluster, 1, NEWEST).await;
    restart(&mut cluster, 2, NEWEST).await;
    restart(&mut cluster, 2, old).await;
    restart(&mut cluster, 3, NEWEST).await;
    let refused = follow_page(&cluster, "finish").unwrap_err();
    assert!(refused.contains("node 2 (version") && refused.contains(&format!("formats up to {old}")), "{refused}");
    assert!(restart(&mut cluster, 2, NEWEST).await.contains("`onceward upgrade finish` upgrades to it"));
    assert_eq!(cluster.api(2).metric("onceward_cluster_format").await, old as f64);

    cluster.kill(3);
    assert!(follow_page(&cluster, "finish").unwrap_err().contains("node 3 can't be reached"));
    let version = fs::read_to_string(cluster.node(1).data_dir.join("VERSION")).unwrap();
    assert!(version.ends_with(&format!("format {old}\n")), "{version}");
    cluster.start(3);
    follow_page(&cluster, "until").unwrap();
    assert!(follow_page(&cluster, "finish").unwrap().contains(&format!("from format {old} to format {NEWEST}")));
    assert!(follow_page(&cluster, "finish").unwrap().contains(&format!("format {NEWEST} already")));
    assert_eq!(command(&cluster, 1, &["reencrypt"]).0, 0);

    let tally = load.stop().await;
    tally.assert_only_expected_statuses();
    cluster.kill_all();
    cluster.set(3, "node.max_format", old);
    cluster.start_all();
    assert_eq!(cluster.node(3).wait_exit(WAIT_MAX).await.code(), Some(3));
    assert!(cluster.node(3).log().contains(&format!("the data directory has format {NEWEST}")));
    cluster.wait_serving_through(&[1, 2], "api").await;
    let mut taken = 0;
    for key in &keys {
        taken += BURST - cluster.api(2).remaining("api", key).await;
    }
    assert!(tally.count(&RequestOutcome::Done) > 0 && taken >= tally.count(&RequestOutcome::Done), "{taken}");
    assert_eq!(cluster.api(2).metric("onceward_cluster_format").await, NEWEST as f64);
    let console = cluster.api(1).get("/console/cluster").await.body;
    assert!(
        console.contains(&format!("The cluster has format {NEWEST}.")) && console.contains(env!("CARGO_PKG_VERSION"))
    );

    // An older build can't come in as a replacement either.
    cluster.api(1).try_json("POST", "/v1/cluster/nodes/3/replace", &json!({})).await.unwrap().expect_status(200);
    cluster.node(3).wipe();
    cluster.start(3);
    cluster.node(3).wait_log(0, &format!("supports formats up to {old}: upgrade it"), WAIT_MAX).await;
    restart(&mut cluster, 3, NEWEST).await;
    assert!(
        fs::read_to_string(cluster.node(3).data_dir.join("VERSION")).unwrap().contains(&format!("format {NEWEST}"))
    );
    cluster.assert_equal_state().await;
}
