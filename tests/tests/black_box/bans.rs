//! Tests that a key stays refused once a policy with `ban_ms` has refused it, or an operator has banned it.

use onceward_tests::{
    client::{ApiResponse, applied_indexes, indexes_when_idle},
    cluster::Cluster,
};
use serde_json::{Value, json};

use crate::{WAIT_MAX, command, item, plenty, until};

const DAY_MS: u64 = 86_400_000;

fn login() -> Value {
    json!({ "rate": "1/h", "burst": 2, "ban_ms": DAY_MS, "on_unavailable": "deny", "timeout_ms": 2000 })
}

/// Asserts that a response refuses a banned key, and returns its wait in milliseconds.
#[track_caller]
fn banned(answer: ApiResponse) -> u64 {
    let answer = answer.expect_status(429);
    let wait_ms = answer.json()["retry_after_ms"].as_u64().unwrap();
    assert_eq!(answer.json()["reason"], "banned", "{answer:?}");
    assert_eq!(answer.header("retry-after"), Some(wait_ms.div_ceil(1_000).to_string().as_str()));
    wait_ms
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ban_is_durable_before_its_429_and_further_requests_write_no_log_entry() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("login", login()).await;
    api.put_policy_until_in_force("other", plenty()).await;
    api.check_items(&[item("login", "eve", 2)], "enforce").await.expect_status(200);
    let first = banned(api.check("login", "eve").await);
    assert!((DAY_MS - 60_000..=DAY_MS).contains(&first), "{first}");
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    cluster.wait_leaders_balanced().await;
    cluster.wait_serving("other").await;

    let (before, mut wait_ms) = (indexes_when_idle(&cluster.apis()).await, first);
    let elsewhere = cluster.key_on(3 - cluster.shard_of("login", "eve"), "other", 0);
    for (round, api) in cluster.apis().into_iter().cycle().take(30).enumerate() {
        for other in ["eve", &elsewhere] {
            let checks = [item("login", "eve", 1), item("other", other, 1)];
            let next = banned(api.try_check(&json!({ "checks": checks, "request_id": round })).await.unwrap());
            assert!(next <= wait_ms);
            wait_ms = next;
        }
        let batch = json!({ "requests": [{ "checks": [item("login", "eve", 1)] }] });
        assert_eq!(api.try_json("POST", "/v1/limits/batch", &batch).await.unwrap().json()["reason"], "banned");
    }
    // A shard may write a few entries of its own. Without the read, 60 of these checks would make one each.
    let entries = applied_indexes(&cluster.apis()).await.values().sum::<u64>() - before.values().sum::<u64>();
    assert!(entries < 30, "{entries}");

    let reset = json!({ "policy": "login", "key": "eve" });
    api.try_json("POST", "/v1/limits/reset", &reset).await.unwrap().expect_status(204);
    api.check("login", "eve").await.expect_status(200);
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_enforced_refusal_by_the_policy_itself_begins_a_ban() {
    let cluster = Cluster::builder().nodes(1).data_shards(2).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("login", login()).await;
    api.put_policy_until_in_force("closed", json!({ "rate": "1/h", "overrides": { "ann": "deny" } })).await;
    let is_banned =
        async |key: &str| api.get(&format!("/v1/limits/login/{key}")).await.json()["banned_for_ms"].is_u64();

    api.check_items(&[item("login", "ann", 1), item("closed", "ann", 1)], "enforce").await.expect_status(429);
    api.check_items(&[item("login", "ann", 3)], "enforce").await.expect_status(429);
    let reservation = json!({ "checks": [item("login", "ann", 2)], "request_id": "r", "lease_ms": 600_000 });
    api.try_check(&reservation).await.unwrap().expect_status(200);
    api.check("login", "ann").await.expect_status(429);
    let settlement = json!({ "checks": [item("login", "ann", 2)], "request_id": "r" });
    api.try_json("POST", "/v1/limits/settle", &settlement).await.unwrap().expect_status(200);
    api.check_items(&[item("login", "ann", 1)], "peek").await.expect_status(429);
    api.check_items(&[item("login", "ann", 1)], "shadow").await.expect_status(200);
    assert!(!is_banned("ann").await);
    banned(api.check_items(&[item("login", "ann", 1), item("login", "bob", 1)], "enforce").await);
    assert_eq!([is_banned("ann").await, is_banned("bob").await], [true, false]);

    for (policy, field) in [
        (json!({ "rate": "1/s", "ban_ms": 900 }), "ban_ms"),
        (json!({ "algorithm": "calendar", "rate": "1/day", "ban_ms": 1000 }), "ban_ms"),
        (json!({ "algorithm": "concurrency", "limit": 1, "shadow": true }), "shadow"),
    ] {
        assert!(api.put_policy("wrong", policy).await.expect_status(400).body.contains(field));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manual_ban_overrides_the_leader_cache_and_survives_crash_edit_and_service_reset() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    cluster.api(1).put_policy_until_in_force("api", plenty()).await;
    for api in cluster.apis() {
        api.check("api", "eve").await.expect_status(200);
    }
    let ban = ["limit", "ban", "api", "eve", "--for", "1d"];
    until("the ban is acknowledged", WAIT_MAX, async || command(&cluster, 1, &ban).0 == 0).await;
    for api in cluster.apis() {
        banned(api.check("api", "eve").await);
    }
    let leader = cluster.leader_of("api", "eve").await;
    cluster.kill(leader);
    cluster.start(leader);
    cluster.wait_serving("api").await;
    let api = cluster.api(leader);
    api.put_policy_until_in_force("api", json!({ "rate": "5/s", "exempt": ["ops"], "timeout_ms": 2000 })).await;
    let reset = json!({ "policy": "api", "key": "eve" });
    api.try_json("POST", "/v1/limits/reset", &reset).await.unwrap().expect_status(204);
    banned(api.check("api", "eve").await);

    assert!(command(&cluster, 2, &["limit", "usage", "eve"]).1.contains("api: banned for another 1 day"));
    assert!(command(&cluster, 2, &["limit", "reset", "api", "eve"]).1.contains("is lifted"));
    api.check("api", "eve").await.expect_status(200);
    let (status, said) = command(&cluster, 2, &["limit", "ban", "api", "ops", "--for", "1h"]);
    assert!(status != 0 && said.contains("exempt"), "{said}");
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn active_bans_are_listed_with_their_origin_after_a_crash() {
    let mut cluster = Cluster::builder().data_shards(3).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("login", login()).await;
    let mut expected = Vec::new();
    for key in (10..30).map(|number| format!("bot-{number}")) {
        api.check_items(&[item("login", &key, 2)], "enforce").await.expect_status(200);
        banned(api.check("login", &key).await);
        expected.push(json!(["login", key, "policy"]));
    }
    let ban = ["limit", "ban", "10/min", "2001:db8::/64", "--for", "1h"];
    until("the ban is acknowledged", WAIT_MAX, async || command(&cluster, 1, &ban).0 == 0).await;
    expected.push(json!(["=10/min", "2001:db8::/64", "person"]));
    assert_eq!(command(&cluster, 2, &["limit", "reset", "login", "bot-10"]).0, 0);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    cluster.wait_serving("login").await;

    let (mut found, mut next) = (Vec::new(), Some(String::new()));
    while let Some(iterator) = next {
        let page = cluster.api(3).get(&format!("/v1/bans?limit=3{iterator}")).await.expect_status(200).json();
        found.extend(page["data"].as_array().unwrap().iter().map(|it| json!([it["policy"], it["key"], it["by"]])));
        next = page["iterator"].as_str().map(|iterator| format!("&iterator={iterator}"));
    }
    assert_eq!(found, expected[1..]);
    for (options, lines, words) in [
        (&["--policy", "login"][..], 20, "bot-29"),
        (&["--policy", "10 per minute"], 2, "person"),
        (&["--policy", "=10/min"], 2, "person"),
        (&["2001:db8::7"], 2, "10/min"),
        (&["BOT-1"], 10, "policy"),
        (&["bot-10"], 1, "no such key is banned"),
    ] {
        let said = command(&cluster, 2, &[&["limit", "bans"], options].concat()).1;
        assert!(said.lines().count() == lines && said.contains(words), "{options:?}: {said}");
    }
    api.get("/v1/bans?policy=lgoin").await.expect_status(404);
    api.get("/v1/bans?iterator=AQ").await.expect_status(400);
    cluster.assert_equal_state().await;
}
