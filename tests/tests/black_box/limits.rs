//! Tests of single buckets: admission, responses and refunds.

use std::{collections::BTreeMap, time::Duration};

use onceward_tests::{client::ApiResponse, cluster::Cluster};
use serde_json::json;
use tokio::task::JoinSet;

use crate::{attempts::strict, fixed, item};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_concurrent_checks_of_a_bucket_through_all_nodes_admit_exactly_its_limit() {
    let cluster = Cluster::builder().start().await;
    let window = |rate: &str| strict(json!({ "algorithm": "sliding_window", "rate": rate }));
    // Only the last policy is fast enough to have an advance.
    for (policy, definition, limit) in
        [("bucket", fixed(100), 100), ("window", window("100/h"), 100), ("ahead", window("720/h"), 720)]
    {
        cluster.api(1).put_policy(policy, definition).await.expect_status(201);
        let mut tasks = JoinSet::new();
        for n in 0..1000 {
            let api = cluster.api(n % 3 + 1);
            tasks.spawn(async move { api.check(policy, "one").await.status });
        }
        let mut statuses = BTreeMap::new();
        while let Some(status) = tasks.join_next().await {
            *statuses.entry(status.unwrap()).or_insert(0) += 1;
        }
        assert_eq!(statuses, BTreeMap::from([(200, limit), (429, 1000 - limit)]), "{policy}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_response_and_headers_report_the_buckets_state() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("api", json!({ "rate": "2/s", "burst": 20 })).await.expect_status(201);

    let first = cluster.api(2).check("api", "a").await.expect_status(200);
    let result = first.result();
    assert_eq!((result.limit, result.remaining), (20, 19));
    assert_eq!((result.retry_after_ms, result.reset_after_ms), (Some(0), 500));
    assert_eq!(first.header("ratelimit-limit"), Some("20"));
    assert_eq!(first.header("ratelimit-remaining"), Some("19"));
    assert_eq!(first.header("ratelimit-policy"), Some(r#""api";q=20;w=10"#));
    assert_eq!(first.header("ratelimit"), Some(r#""api";r=19;t=1;a=19;w=1"#));
    assert_eq!(first.header("retry-after"), None);
    assert!(first.header("x-request-id").is_some());

    let denied = deny(&cluster, "api", "a", 20).await;
    let result = denied.result();
    assert!(!result.allowed);
    let wait_ms = result.retry_after_ms.expect("it will be admitted some day");
    let retry_after_s: u64 = denied.header("retry-after").unwrap().parse().unwrap();
    assert_eq!(retry_after_s, wait_ms.div_ceil(1000).max(1));
    assert_eq!(denied.header("content-type"), Some("application/problem+json"));
    assert_eq!(denied.json()["code"], "rate_limited");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ratelimit_header_t_is_the_time_until_the_next_token() {
    let cluster = Cluster::builder().data_shards(1).start().await;
    let t = |answer: &ApiResponse| -> u64 {
        answer.header("ratelimit").unwrap().split(';').find_map(|it| it.strip_prefix("t=")).unwrap().parse().unwrap()
    };
    let bucket = json!({ "rate": "1/d", "burst": 100, "on_unavailable": "deny", "timeout_ms": 2000 });
    let window =
        json!({ "algorithm": "sliding_window", "rate": "5/min", "on_unavailable": "deny", "timeout_ms": 2000 });
    cluster.api(1).put_policy("bucket", bucket).await.expect_status(201);
    cluster.api(1).put_policy("window", window).await.expect_status(201);
    assert_eq!(t(&cluster.api(1).check_items(&[item("bucket", "k", 1)], "peek").await), 0);
    cluster.api(1).check("window", "k").await.expect_status(200);

    // The log answers some of these, and the leader's memory others. One token comes back in a day.
    for (mode, cost, status) in [("enforce", 10, 200), ("enforce", 1, 200), ("peek", 1, 200), ("enforce", 100, 429)] {
        for api in cluster.apis() {
            let answer = api.check_items(&[item("bucket", "k", cost)], mode).await.expect_status(status);
            assert!((80_000..=86_400).contains(&t(&answer)), "{answer:?}");
        }
    }

    // The first token leaves the window at least a sixteenth of it before the second.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let second = cluster.api(2).check("window", "k").await.expect_status(200);
    assert!(t(&second) * 1_000 < second.result().reset_after_ms, "{second:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_out_retry_after_always_admits() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("bucket", json!({ "rate": "7/s", "burst": 3 })).await.expect_status(201);
    let window = json!({ "algorithm": "sliding_window", "rate": "3/400ms" });
    cluster.api(1).put_policy("window", window).await.expect_status(201);
    for policy in ["bucket", "window"] {
        for round in 0..5 {
            let denied = deny(&cluster, policy, "k", 2).await;
            let wait_ms = denied.result().retry_after_ms.expect("cost 2 is admitted some day");
            assert!(wait_ms > 0, "{denied:?}");
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            let again = cluster.api(round % 3 + 1).check_items(&[item(policy, "k", 2)], "enforce").await;
            assert_eq!(again.status, 200, "{policy} after {wait_ms} ms, round {round}: {again:?}");
        }
    }
}

/// Sends checks with this cost until one is denied, and returns that response.
async fn deny(cluster: &Cluster, policy: &str, key: &str, cost: u64) -> ApiResponse {
    for _ in 0..100 {
        let answer = cluster.api(3).check_items(&[item(policy, key, cost)], "enforce").await;
        if answer.status == 429 {
            return answer;
        }
        answer.expect_status(200);
    }
    panic!("{policy} never denies");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_and_key_pairs_with_the_same_concatenation_use_separate_buckets() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    for policy in ["a", "a_b", "a.b", "a-b"] {
        api.put_policy(policy, fixed(1)).await.expect_status(201);
    }
    let long = "ü".repeat(256);
    let buckets = [
        ("a", "b_c"),
        ("a_b", "c"),
        ("a", "_b_c"),
        ("a.b", "c"),
        ("a-b", "c"),
        ("a", "c"),
        ("a", "c "),
        ("a", "C"),
        ("a", "/c"),
        ("a", "c*"),
        ("a", "e\u{301}"),
        ("a", "\u{e9}"),
        ("a", "🦀\n\t\"\\"),
        ("a", long.as_str()),
        ("a", &long[..510]),
    ];
    for (policy, key) in buckets {
        assert_eq!(cluster.api(2).check(policy, key).await.status, 200, "{policy}, {key:?} is new");
    }
    for (policy, key) in buckets {
        assert_eq!(cluster.api(3).check(policy, key).await.status, 429, "{policy}, {key:?} is spent");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_check_consumes_none_of_the_remaining_tokens() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("p", fixed(10)).await.expect_status(201);
    cluster.api(1).check_items(&[item("p", "k", 8)], "enforce").await.expect_status(200);
    cluster.api(2).check_items(&[item("p", "k", 5)], "enforce").await.expect_status(429);
    assert_eq!(cluster.api(3).remaining("p", "k").await, 2);
    cluster.api(2).check_items(&[item("p", "k", 2)], "enforce").await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_of_a_429_describe_the_refusing_limit_and_a_denied_key_has_no_reset_time() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    let hourly = json!({ "rate": "100/h", "burst": 2, "overrides": { "banned": "deny" } });
    api.put_policy("hourly", hourly).await.expect_status(201);
    api.put_policy("fast", json!({ "rate": "1/s", "burst": 1000 })).await.expect_status(201);
    api.check_items(&[item("hourly", "k", 1)], "enforce").await.expect_status(200);
    api.check_items(&[item("fast", "k", 999)], "enforce").await.expect_status(200);
    // The policy that allows has one of a thousand left, and the one that refuses has one of two.
    let denied = api.check_items(&[item("fast", "k", 1), item("hourly", "k", 2)], "enforce").await.expect_status(429);
    assert_eq!((denied.header("ratelimit-limit"), denied.header("ratelimit-remaining")), (Some("2"), Some("1")));
    assert!(denied.header("ratelimit-reset").is_some());
    let banned = api.check("hourly", "banned").await.expect_status(429);
    assert_eq!((banned.header("ratelimit-limit"), banned.header("ratelimit-reset")), (Some("0"), None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peek_mode_consumes_nothing_and_shadow_mode_counts_but_never_denies() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    api.put_policy("p", fixed(2)).await.expect_status(201);
    for cost in [0, 1, 2] {
        let there = api.check_items(&[item("p", "k", cost)], "peek").await.expect_status(200).result();
        assert_eq!((there.allowed, there.remaining), (true, 2), "for a cost of {cost}");
    }
    // The same holds if another bucket refuses.
    let elsewhere = cluster.key_on_every_shard("p");
    api.check("p", &elsewhere[0]).await.expect_status(200);
    let items: Vec<_> = elsewhere.iter().map(|key| item("p", key, 2)).collect();
    let peeked = api.check_items(&items, "peek").await.expect_status(429);
    let there: Vec<_> = peeked.results().iter().map(|result| (result.allowed, result.remaining)).collect();
    assert_eq!((there[0], &there[1..]), ((false, 1), vec![(true, 2); items.len() - 1].as_slice()));
    let admitted = api.check_items(&[item("p", "k", 2)], "shadow").await.expect_status(200);
    assert_eq!(admitted.json()["allowed"], true);
    let over = api.check_items(&[item("p", "k", 1)], "shadow").await.expect_status(200);
    assert_eq!(over.json()["allowed"], false);
    api.check_items(&[item("p", "k", 1)], "peek").await.expect_status(429);
    assert_eq!(api.remaining("p", "k").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_id_counts_once_on_any_node_and_is_refunded_once() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("p", fixed(10)).await.expect_status(201);
    let check = json!({ "checks": [{ "policy": "p", "key": "k", "cost": 4 }], "request_id": "r-1" });
    for n in [1, 2, 3, 1, 2, 3] {
        let answer = cluster.api(n).try_check(&check).await.unwrap().expect_status(200);
        assert_eq!(answer.result().remaining, 6, "answered alike");
    }
    let other = json!({ "checks": [{ "policy": "p", "key": "k", "cost": 5 }], "request_id": "r-1" });
    assert_eq!(
        cluster.api(1).try_check(&other).await.unwrap().expect_status(422).json()["code"],
        "fingerprint_mismatch"
    );

    let refund = json!({ "policy": "p", "key": "k", "cost": 4, "request_id": "r-1" });
    for n in 1..=3 {
        cluster.api(n).try_json("POST", "/v1/limits/refund", &refund).await.unwrap().expect_status(200);
        assert_eq!(cluster.api(n).remaining("p", "k").await, 10, "given back once, never above the capacity");
    }
    let unknown = json!({ "policy": "p", "key": "k", "cost": 4, "request_id": "never" });
    cluster.api(2).try_json("POST", "/v1/limits/refund", &unknown).await.unwrap().expect_status(404);
}

/// Refunded ids must not pass again for free.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refunded_request_id_is_charged_again() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("p", fixed(1)).await.expect_status(201);
    let check = |id: &u32| json!({ "checks": [{ "policy": "p", "key": "k" }], "request_id": format!("r-{id}") });
    let ids = [1, 2, 3, 4, 5];
    for id in &ids {
        cluster.api(1).try_check(&check(id)).await.unwrap().expect_status(200);
        let refund = json!({ "policy": "p", "key": "k", "cost": 1, "request_id": format!("r-{id}") });
        cluster.api(2).try_json("POST", "/v1/limits/refund", &refund).await.unwrap().expect_status(200);
    }
    let mut statuses = Vec::new();
    for id in &ids {
        statuses.push(cluster.api(3).try_check(&check(id)).await.unwrap().status);
    }
    assert_eq!(statuses, [200, 429, 429, 429, 429]);
}

/// A refund must not overtake the commits on the other shards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_shard_check_can_be_refunded_on_every_shard_right_after_its_response() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("p", fixed(10)).await.expect_status(201);
    let keys = cluster.key_on_every_shard("p");
    let items: Vec<_> = keys.iter().map(|key| item("p", key, 4)).collect();
    let check = json!({ "checks": items, "request_id": "r" });
    for node in cluster.ids() {
        cluster.api(node).try_check(&check).await.unwrap().expect_status(200);
        for key in &keys {
            let refund = json!({ "policy": "p", "key": key, "cost": 4, "request_id": "r" });
            cluster.api(node % 3 + 1).try_json("POST", "/v1/limits/refund", &refund).await.unwrap().expect_status(200);
        }
    }
    cluster.api(1).try_check(&check).await.unwrap().expect_status(200);
    for key in &keys {
        assert_eq!(cluster.api(2).remaining("p", key).await, 6, "charged again, once");
    }
}

/// The reset must not lose the tokens that denied checks were holding at that moment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_reset_during_denied_multi_shard_checks_ends_up_full() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("all", fixed(1000)).await.expect_status(201);
    cluster.api(1).put_policy("own", fixed(1)).await.expect_status(201);
    let keys = cluster.key_on_every_shard("own");
    for key in &keys {
        cluster.api(1).check("own", key).await.expect_status(200);
    }
    let mut checks = JoinSet::new();
    for (node, key) in cluster.ids().cycle().zip(keys) {
        let api = cluster.api(node);
        checks.spawn(async move {
            let items = [item("all", "k", 200), item("own", &key, 1)];
            for _ in 0..50 {
                api.check_items(&items, "enforce").await.expect_status(429);
            }
        });
    }
    while !checks.is_empty() {
        cluster.api(1).send("DELETE", "/v1/limits/all/k", &[], Vec::new()).await.unwrap().expect_status(204);
        while checks.try_join_next().transpose().unwrap().is_some() {}
    }
    assert_eq!(cluster.api(2).remaining("all", "k").await, 1000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_fills_one_bucket_and_no_other() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    api.put_policy("p", fixed(3)).await.expect_status(201);
    for key in ["a/b ü", "other"] {
        api.check_items(&[item("p", key, 3)], "enforce").await.expect_status(200);
    }
    api.send("DELETE", "/v1/limits/p/a%2Fb%20%C3%BC", &[], Vec::new()).await.unwrap().expect_status(204);
    assert_eq!(cluster.api(2).remaining("p", "a/b ü").await, 3);
    assert_eq!(cluster.api(2).remaining("p", "other").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exempt_keys_are_never_counted_and_overrides_apply_only_to_their_key() {
    let cluster = Cluster::builder().start().await;
    let policy = json!({
        "rate": "1/h", "burst": 1,
        "exempt": ["health", "internal-*"],
        "overrides": { "big": { "rate": "1/h", "burst": 3 }, "banned": "deny", "internal-rogue": "deny" },
    });
    cluster.api(1).put_policy("p", policy).await.expect_status(201);
    for n in 0..10 {
        let api = cluster.api(n % 3 + 1);
        api.check("p", "health").await.expect_status(200);
        api.check("p", &format!("internal-{}", n % 2)).await.expect_status(200);
        let status = api.check("p", "big").await.status;
        assert_eq!(status, if n < 3 { 200 } else { 429 }, "check {n} of big");
    }
    for key in ["banned", "internal-rogue"] {
        let banned = cluster.api(2).check("p", key).await.expect_status(429);
        assert_eq!(banned.result().retry_after_ms, None, "{key}");
    }
    cluster.api(1).check("p", "somebody").await.expect_status(200);
    cluster.api(2).check("p", "somebody").await.expect_status(429);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_other_keys_do_not_evict_a_keys_usage() {
    /// More keys than a shard keeps in memory. One shard is enough for all of them.
    const SPRAYED: usize = 20_000;
    let cluster = Cluster::builder().data_shards(1).start().await;
    cluster.api(1).put_policy("p", fixed(1)).await.expect_status(201);
    cluster.api(1).check("p", "mine").await.expect_status(200);
    let keys: Vec<String> = (0..SPRAYED).map(|n| format!("spray-{n}")).collect();
    let mut tasks = JoinSet::new();
    for (node, keys) in cluster.ids().zip(keys.chunks(SPRAYED.div_ceil(3))) {
        let (api, keys) = (cluster.api(node), keys.to_vec());
        tasks.spawn(async move {
            for keys in keys.chunks(16) {
                let items: Vec<_> = keys.iter().map(|key| item("p", key, 1)).collect();
                api.check_items(&items, "enforce").await.expect_status(200);
            }
        });
    }
    tasks.join_all().await;
    cluster.api(2).check("p", "mine").await.expect_status(429);
    cluster.api(3).check("p", "spray-0").await.expect_status(429);
}
