//! A ban is listed and can be lifted whatever else decides its key's checks, and the notices about it are true.

use onceward_tests::cluster::Cluster;
use serde_json::json;

use super::{
    figures::{console_text, spend, wait_for_words},
    post_form,
};
use crate::{WAIT_MAX, fixed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ban_that_a_plan_an_exemption_or_a_shadow_hides_is_listed_and_lifted() {
    let cluster = Cluster::builder().data_shards(2).start().await;
    let api = cluster.api(1);
    let hidden_by = [
        ("plan", json!({ "plans": { "free": { "rate": "9/h" } }, "default": "deny" }), true),
        ("exemption", json!({ "rate": "9/h", "exempt": ["ann"] }), false),
        ("shadow", json!({ "rate": "9/h", "shadow": true }), false),
    ];
    for (name, edited, is_enforced) in hidden_by {
        api.put_policy_until_in_force(name, fixed(9)).await;
        for key in ["an", "ann", "anna"] {
            assert!(
                post_form(&api, "bans", &format!("policy={name}&key={key}&for=1h")).await.contains("The key is banned")
            );
        }
        api.put_policy_until_in_force(name, edited).await;
        let bans = async || api.get(&format!("/v1/bans?policy={name}")).await.expect_status(200).json()["data"].clone();
        assert_eq!(
            [&bans().await[1]["key"], &bans().await[1]["enforced"]],
            [&json!("ann"), &json!(is_enforced)],
            "{name}"
        );
        let listed = console_text(&api, &format!("bans?policy={name}")).await;
        assert!(listed.contains(if is_enforced { " ann Banned" } else { " ann Ban not enforced" }), "{listed}");
        assert!(console_text(&api, &format!("policy/{name}?key=ann")).await.contains("Lift"), "{name}");
        for said in ["The ban is lifted", "isn't banned now"] {
            let page = post_form(&api, &format!("policy/{name}/fill"), "key=ann&ban=lift").await;
            assert!(page.contains(said), "{name}: {page}");
        }
        assert!(bans().await.as_array().unwrap().iter().map(|it| it["key"].as_str().unwrap()).eq(["an", "anna"]));
        api.put_policy_until_in_force(name, fixed(9)).await;
        api.check(name, "ann").await.expect_status(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refilled_key_gets_no_warning_and_only_a_reset_of_a_banned_key_is_audited_as_lifting() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("api", json!({ "rate": "1000/s", "timeout_ms": 2_000 })).await;
    spend(&api, json!({ "policy": "api", "key": "ann" })).await;
    until("the bucket is full", WAIT_MAX, async || api.get("/v1/limits/api/ann").await.json()["used"] == 0).await;
    for (key, warns) in [("ann", false), ("typo", true)] {
        let page = post_form(&api, "bans", &format!("policy=api&key={key}&for=1h")).await;
        assert_eq!(page.contains("The key is banned, but"), warns, "{page}");
    }
    for key in ["ann", "bob"] {
        post_form(&api, "policy/api/fill", &format!("key={key}")).await;
    }
    wait_for_words(&api, "audit", "Resets the usage of a key. Policy api Key bob").await;
    wait_for_words(&api, "audit?q=ann", "Ban lifted").await;
    assert!(!console_text(&api, "audit?q=bob").await.contains("lift"));
}
