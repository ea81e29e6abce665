//! Tests of writing, reading and changing policies on a cluster.

use onceward_tests::cluster::Cluster;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::{command, fixed, item};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_is_in_force_on_every_node_once_its_write_is_acknowledged() {
    let cluster = Cluster::builder().start().await;
    for round in 0..20u64 {
        let burst = 10 + round;
        let written = cluster.api((round % 3 + 1) as u16).put_policy("p", fixed(burst)).await;
        assert_eq!(written.status, if round == 0 { 201 } else { 200 }, "{written:?}");
        let mut checks = JoinSet::new();
        for n in 0..24 {
            let api = cluster.api(n % 3 + 1);
            checks.spawn(async move { api.check("p", &format!("{round}-{n}")).await });
        }
        for answer in checks.join_all().await {
            assert_eq!(answer.expect_status(200).result().limit, burst);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_policy_is_unknown_on_every_node_and_starts_full_when_recreated() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("p", fixed(1)).await.expect_status(201);
    cluster.api(1).check("p", "k").await.expect_status(200);
    cluster.api(2).send("DELETE", "/v1/policies/p", &[], Vec::new()).await.unwrap().expect_status(204);
    for api in cluster.apis() {
        assert_eq!(api.get("/v1/policies/p").await.expect_status(404).json()["code"], "not_found");
        api.check("p", "k").await.expect_status(404);
    }
    cluster.api(3).send("DELETE", "/v1/policies/p", &[], Vec::new()).await.unwrap().expect_status(404);
    cluster.api(3).put_policy("p", fixed(1)).await.expect_status(201);
    cluster.api(1).check("p", "k").await.expect_status(200);
    cluster.api(2).check("p", "k").await.expect_status(429);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_change_keeps_or_caps_the_remaining_tokens_but_never_refills() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    api.put_policy("p", fixed(10)).await.expect_status(201);
    for (key, cost) in [("nearly full", 2), ("nearly empty", 9), ("empty", 10)] {
        api.check_items(&[item("p", key, cost)], "enforce").await.expect_status(200);
    }
    let left = async |burst: u64| {
        api.put_policy("p", fixed(burst)).await.expect_status(200);
        let mut left = Vec::new();
        for key in ["full", "nearly full", "nearly empty", "empty"] {
            left.push(cluster.api(2).remaining("p", key).await);
        }
        left
    };
    assert_eq!(left(100).await, [100, 8, 1, 0], "raised");
    assert_eq!(left(5).await, [5, 5, 1, 0], "lowered below what was left");
    const MOST: u64 = 1_000_000_000_000;
    assert_eq!(left(MOST).await, [MOST, MOST, 1, 0], "raised to the most: what was full at five stays full");
}

/// A change of the limit must not make a customer who has used one of a thousand wait for a day.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sliding_window_keeps_its_count_through_limit_and_override_changes() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    // A node must not fall back to a local decision if the shard is slow.
    let window = |rate: &str| json!({ "algorithm": "sliding_window", "rate": rate, "on_unavailable": "deny", "timeout_ms": 2_000 });
    let overridden = |own: Value| {
        let mut policy = window("1000/d");
        policy["overrides"] = json!({ "k": own });
        policy
    };
    for (name, between) in [
        ("raised", window("2000/d")),
        ("lowered", window("10/d")),
        ("overridden", overridden(json!({ "rate": "2000/d" }))),
        ("denied", overridden(json!("deny"))),
    ] {
        api.put_policy(name, window("1000/d")).await.expect_status(201);
        api.check(name, "k").await.expect_status(200);
        for _ in 0..3 {
            api.put_policy(name, between.clone()).await.expect_status(200);
            let mut plain = window("1000/d");
            plain["overrides"] = json!({});
            api.put_policy(name, plain).await.expect_status(200);
        }
        assert_eq!(cluster.api(2).check(name, "k").await.expect_status(200).result().remaining, 998, "{name}");
    }
    api.put_policy("hourly", window("5/h")).await.expect_status(201);
    api.check_items(&[item("hourly", "k", 5)], "enforce").await.expect_status(200);
    api.put_policy("hourly", window("50/h")).await.expect_status(200);
    api.check_items(&[item("hourly", "k", 45)], "enforce").await.expect_status(200);
    api.check("hourly", "k").await.expect_status(429);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rates_from_one_a_year_to_a_billion_a_second_are_supported() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    for (rate, default_burst) in [
        ("1/365d", 1),
        ("1000000000/s", 1_000_000_000),
        ("1000000000/1s", 1_000_000_000),
        ("1000000/ms", 1_000_000),
        ("5000/15min", 5000),
        ("100/min", 100),
        ("3/h", 3),
        ("7/d", 7),
    ] {
        let stored = api.put_policy("p", json!({ "rate": rate })).await;
        assert!(matches!(stored.status, 200 | 201), "{stored:?}");
        assert_eq!(stored.json()["burst"], default_burst, "{rate}");
        assert_eq!(api.check("p", rate).await.expect_status(200).result().limit, default_burst);
    }
    // The response can state a wait of a year. At a billion a second, the next token is there at once.
    api.put_policy("p", json!({ "rate": "1/365d" })).await.expect_status(200);
    api.check("p", "a year").await.expect_status(200);
    let denied = api.check("p", "a year").await.expect_status(429).result();
    assert!(denied.retry_after_ms.unwrap() > 364 * 86_400_000, "{denied:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writing_back_a_policy_as_it_was_read_changes_nothing() {
    let cluster = Cluster::builder().start().await;
    let all = json!({
        "rate": "5000/15min", "burst": 7, "on_unavailable": "allow", "timeout_ms": 90, "escrow": "off",
        "exempt": ["health", "internal-*"],
        "overrides": { "big": { "rate": "1/s", "burst": 3 }, "banned": "deny", "\u{1}": { "rate": "2/h" } },
    });
    let window = json!({ "algorithm": "sliding_window", "rate": "9/min", "overrides": { "k": { "rate": "8/min" } } });
    for policy in [all, window, json!({ "rate": "1/365d" })] {
        cluster.api(1).put_policy("p", policy).await;
        let read = cluster.api(2).get("/v1/policies/p").await.expect_status(200).json();
        // Nothing changes, not even the revision.
        assert_eq!(cluster.api(3).put_policy("p", read.clone()).await.expect_status(200).json(), read);
    }
    let read = cluster.api(2).get("/v1/policies/p").await.json();
    let elsewhere = cluster.api(3).put_policy("other", read).await.expect_status(400);
    assert!(elsewhere.body.contains("name"), "{elsewhere:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_that_looks_like_an_unsupported_pattern_needs_force_or_gets_a_warning() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let policy = json!({
        "rate": "1/h", "exempt": ["internal:*", "*.example.com", "2001:db8::/64"],
        "overrides": { "10.0.0.0/8": "deny", "pro:*": { "rate": "9/h" }, "ann": "deny" },
    });
    cluster.api(1).put_policy("p", policy.clone()).await.expect_status(409);
    let stored = cluster.api(1).put_policy("p?force=true", policy).await.expect_status(201).json();
    let warnings = stored["warnings"].as_array().expect("warnings");
    let named: Vec<&str> = warnings.iter().map(|text| text.as_str().unwrap().split('"').nth(1).unwrap()).collect();
    assert_eq!(named, ["10.0.0.0/8", "pro:*", "*.example.com"]);
    assert_eq!(cluster.api(1).put_policy("p", stored.clone()).await.expect_status(200).json(), stored);

    let (status, printed) = command(&cluster, 1, &["policy", "set", "q", "1/h", "--override", "pro:*=9/h", "--force"]);
    assert!(status == 0 && printed.contains("\nwarning: the override \"pro:*\" holds only"), "{printed}");
    let (status, printed) = command(&cluster, 1, &["policy", "set", "q", "--remove-override", "pro:*"]);
    assert!(status == 0 && !printed.contains("warning"), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_is_capped_at_a_value_that_common_clients_can_handle() {
    const YEAR_S: u64 = 365 * 86_400;
    let cluster = Cluster::builder().start().await;
    let slow = json!({ "rate": "1/365d", "burst": 1_000_000_000_000_u64 });
    cluster.api(1).put_policy("p", slow).await.expect_status(201);
    cluster.api(1).check_items(&[item("p", "k", 1_000_000_000_000)], "enforce").await.expect_status(200);
    for (cost, wait_ms) in [(1, YEAR_S * 1_000), (2, 2 * YEAR_S * 1_000), (1_000_000_000_000, 999_999_999_999_999)] {
        let denied = cluster.api(2).check_items(&[item("p", "k", cost)], "enforce").await.expect_status(429);
        let told_ms = denied.result().retry_after_ms.unwrap();
        assert!(told_ms <= wait_ms && told_ms > wait_ms - 3_600_000, "{told_ms} for {cost}");
        let retry_after: u64 = denied.header("retry-after").unwrap().parse().unwrap();
        assert!((YEAR_S - 3_600..=YEAR_S).contains(&retry_after), "{retry_after}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeout_header_above_the_maximum_is_clamped() {
    let cluster = Cluster::builder().nodes(1).start().await;
    for timeout_ms in ["2000", "2001", "60000", "99999999999999999999"] {
        let headers = [("onceward-timeout-ms", timeout_ms)];
        cluster.api(1).send("GET", "/v1/policies", &headers, Vec::new()).await.unwrap().expect_status(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_serves_and_keeps_its_state_across_kill_and_stop() {
    let mut cluster = Cluster::builder().nodes(1).start().await;
    cluster.api(1).put_policy("p", fixed(3)).await.expect_status(201);
    for left in [2, 1] {
        assert_eq!(cluster.api(1).check("p", "k").await.expect_status(200).result().remaining, left);
        if left == 2 {
            cluster.node(1).kill();
        } else {
            cluster.node(1).stop().await;
        }
        cluster.node(1).start();
        cluster.wait_ready(1).await;
    }
    cluster.api(1).check("p", "k").await.expect_status(200);
    cluster.api(1).check("p", "k").await.expect_status(429);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_agree_and_serve_with_any_one_of_them_dead() {
    let mut cluster = Cluster::builder().nodes(5).start().await;
    cluster.api(1).put_policy("p", fixed(10)).await.expect_status(201);
    let keys = cluster.key_on_every_shard("p");
    for victim in 1..=5 {
        cluster.node(victim).kill();
        cluster.wait_serving("p").await;
        for key in &keys {
            cluster.api(victim % 5 + 1).check("p", key).await.expect_status(200);
        }
        cluster.node(victim).start();
        cluster.wait_ready(victim).await;
    }
    for key in &keys {
        assert_eq!(cluster.api(1).remaining("p", key).await, 5, "{key}");
    }
    cluster.assert_equal_state().await;
}
