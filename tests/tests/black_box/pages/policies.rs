//! A policy's form acts once, and asks before an edit takes something away.

use onceward_tests::cluster::Cluster;
use serde_json::json;
use tokio::process::Command;

use crate::{
    WAIT_MAX,
    scripts::{JAVASCRIPT, assert_script_passes, installed},
    until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_button_of_a_policys_form_acts_once_and_asks_before_it_takes_something_away() {
    require!(JAVASCRIPT, "chromium");
    let mut cluster = Cluster::builder().data_shards(1).with_gates().start().await;
    let mut script = Command::new("node");
    script.arg("sdk/policy_forms.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_notice_says_that_a_shard_lacks_the_saved_policy() {
    let mut cluster = Cluster::builder().nodes(5).data_shards(4).start().await;
    cluster.api(1).put_policy_until_in_force("api", json!({ "rate": "5/s" })).await;
    let system = cluster.voters(0);
    let pairs = (1..=4).map(|shard| cluster.voters(shard)).flat_map(|it| [[it[0], it[1]], [it[1], it[2]]]);
    let killed = pairs.into_iter().find(|pair| pair.iter().any(|node| !system.contains(node))).unwrap();
    let api = cluster.api(*system.iter().find(|node| !killed.contains(node)).unwrap());
    cluster.kill_together(&killed);

    let (form, mut page) = ([("content-type", "application/x-www-form-urlencoded")], String::new());
    until("the system shard takes the edit", WAIT_MAX, async || {
        let fields = "algorithm=token_bucket&rate=6/s".into();
        page = api.send("POST", "/console/policy/api", &form, fields).await.unwrap().body;
        page.contains("The policy is saved")
    })
    .await;
    assert!(page.contains("some shards were unavailable"), "{page}");
    assert_eq!(api.get("/v1/policies/api").await.json()["rate"], "6/s");
}
