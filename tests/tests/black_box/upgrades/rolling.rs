//! Follows `docs/upgrading.md` under load. With `node.max_format`, nodes of this build stand in for the release of
//! format 2. `scripts/upgrade-test` runs the real one.

use std::{env, fs, process::Command};

use onceward_tests::{client::Outcome, cluster::Cluster, load::Load, node::binary};
use serde_json::json;

use crate::{WAIT_MAX, command, fixed};

const BURST: u64 = 1_000_000;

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
async fn nodes_are_upgraded_and_step_back_under_load_until_a_person_finishes() {
    let key =
        toml::Value::try_from(json!({ "id": 1, "secret": "a key of this test, with more than 32 bytes" })).unwrap();
    let builder = Cluster::builder().data_shards(2).set("node.max_format", 2).set("webhooks.keys", vec![key]);
    let mut cluster = builder.start().await;
    cluster.api(1).put_policy("api", fixed(BURST)).await.expect_status(201);
    let keys = cluster.key_on_every_shard("api");
    let load = Load::start(&cluster.apis(), "api", &keys, 3);

    restart(&mut cluster, 1, 4).await;
    restart(&mut cluster, 2, 4).await;
    restart(&mut cluster, 2, 2).await;
    restart(&mut cluster, 3, 4).await;
    let refused = follow_page(&cluster, "finish").unwrap_err();
    assert!(refused.contains("node 2 (version") && refused.contains("formats up to 2"), "{refused}");
    assert!(restart(&mut cluster, 2, 4).await.contains("`onceward upgrade finish` raises it"));
    assert!(command(&cluster, 1, &["reencrypt"]).1.contains("run `onceward upgrade finish`"));
    assert_eq!(cluster.api(2).metric("onceward_cluster_format").await, 2.0);

    cluster.kill(3);
    assert!(follow_page(&cluster, "finish").unwrap_err().contains("node 3 can't be reached"));
    assert_eq!(fs::read_to_string(cluster.node(1).data_dir.join("VERSION")).unwrap(), "0.1.0\n");
    cluster.start(3);
    follow_page(&cluster, "until").unwrap();
    assert!(follow_page(&cluster, "finish").unwrap().contains("from format 2 to format 4"));
    assert!(follow_page(&cluster, "finish").unwrap().contains("format 4 already"));
    assert_eq!(command(&cluster, 1, &["reencrypt"]).0, 0);

    let tally = load.stop().await;
    tally.assert_only_expected_statuses();
    cluster.kill_all();
    cluster.set(3, "node.max_format", 2);
    cluster.start_all();
    assert_eq!(cluster.node(3).wait_exit(WAIT_MAX).await.code(), Some(3));
    assert!(cluster.node(3).log().contains("the data directory has format 4"));
    cluster.wait_serving_through(&[1, 2], "api").await;
    let mut taken = 0;
    for key in &keys {
        taken += BURST - cluster.api(2).remaining("api", key).await;
    }
    assert!(tally.count(&Outcome::Done) > 0 && taken >= tally.count(&Outcome::Done), "{taken}");
    assert_eq!(cluster.api(2).metric("onceward_cluster_format").await, 4.0);
    let console = cluster.api(1).get("/console/cluster").await.body;
    assert!(console.contains("The cluster has format 4.") && console.contains(env!("CARGO_PKG_VERSION")));

    // An older build can't come in as a replacement either.
    cluster.api(1).try_json("POST", "/v1/cluster/nodes/3/replace", &json!({})).await.unwrap().expect_status(200);
    cluster.node(3).wipe();
    cluster.start(3);
    cluster.node(3).wait_log(0, "supports formats up to 2: upgrade it", WAIT_MAX).await;
    restart(&mut cluster, 3, 4).await;
    assert!(fs::read_to_string(cluster.node(3).data_dir.join("VERSION")).unwrap().contains("format 4"));
    cluster.assert_equal_state().await;
}
