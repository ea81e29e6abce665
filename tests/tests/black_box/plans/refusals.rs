//! Tests that a refusal names the limit that is exhausted.

use futures::future::join_all;
use onceward_tests::cluster::Cluster;
use serde_json::json;

use super::{check, item, reserve, strict};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_names_the_limit_with_the_longest_wait() {
    let cluster = Cluster::builder().data_shards(2).start().await;
    let api = cluster.api(1);
    for (name, mut policy) in [
        ("ample", json!({ "rate": "1000/s" })),
        ("hourly", json!({ "rate": "1/h" })),
        ("monthly", json!({ "algorithm": "calendar", "rate": "1/month" })),
        ("exports", json!({ "algorithm": "concurrency", "limit": 1 })),
        ("paid", json!({ "default": "deny", "plans": { "pro": { "rate": "5/s" } } })),
    ] {
        (policy["timeout_ms"], policy["on_unavailable"]) = (json!(2_000), json!("deny"));
        api.put_policy_until_in_force(name, policy).await;
    }
    let ask = async |policies: &[&str], id: &str| {
        let checks: Vec<_> = policies.iter().map(|policy| item(policy, "k", 1)).collect();
        reserve(&api, id, 600_000, checks.into()).await
    };
    ask(&["exports"], "first").await.expect_status(200);
    check(&api, json!([item("hourly", "k", 1), item("monthly", "k", 1)])).await.expect_status(200);
    for (policies, reason, words) in [
        (&["ample", "hourly"][..], "rate", "the rate limit \"hourly\" of 1 in 1 hour is used up; ask again in "),
        (&["ample", "monthly"], "quota", "the quota \"monthly\" of 1 is used up until 2"),
        (&["exports"], "slots", "all 1 slots of the policy \"exports\" are in use"),
        (
            &["hourly", "paid", "monthly"],
            "no_plan",
            "the key has no plan under the policy \"paid\", or is blocked; asking again",
        ),
    ] {
        let body = ask(policies, "second").await.expect_status(429).json();
        assert_eq!([&body["code"], &body["reason"]], ["rate_limited", reason]);
        assert!(body["detail"].as_str().unwrap().starts_with(words), "{body}");
        assert!(body["results"].as_array().unwrap().iter().any(|result| result["reason"] == reason), "{body}");
    }
    let three = json!({ "policy": "paid", "key": "k", "cost": 3, "plan": "pro" });
    let body = check(&api, json!([three, three])).await.expect_status(429).json();
    assert!(body["detail"].as_str().unwrap().starts_with("a cost of 6 never fits"), "{body}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_refusal_of_a_flood_names_the_quota_through_a_kill_and_an_edit() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    let api = cluster.api(1);
    let quota = |limit: u64| strict(json!({ "algorithm": "calendar", "rate": format!("{limit}/month") }));
    api.put_policy_until_in_force("ample", strict(json!({ "rate": "1000000/s" }))).await;
    let asked = |key| json!([item("ample", "all", 1), item("paid", key, 1)]);
    for limit in [50, 100] {
        api.put_policy_until_in_force("paid", quota(limit)).await;
        let flood = join_all((0..600).map(|_| check(&api, asked("ann"))));
        let beside = async {
            check(&api, asked("bob")).await.expect_status(200);
            cluster.kill(2);
            cluster.start(2);
        };
        let (answers, ()) = tokio::join!(flood, beside);
        let (admitted, refused): (Vec<_>, Vec<_>) = answers.into_iter().partition(|answer| answer.status == 200);
        assert_eq!(admitted.len(), 50);
        for body in refused.into_iter().map(|answer| answer.expect_status(429).json()) {
            let words = format!("the quota \"paid\" of {limit} is used up until ");
            assert!(body["reason"] == "quota" && body["detail"].as_str().unwrap().starts_with(&words), "{body}");
        }
    }
}
