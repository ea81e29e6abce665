//! Reservations and slots: alone, with other limits, over two shards, and without a majority.

use futures::future::join_all;
use onceward_tests::{client::ApiClient, cluster::Cluster};
use serde_json::{Value, json};

use super::{call, check, item, reserve, restart, settle, usage};
use crate::{WAIT_MAX, attempts::strict, fixed, until};

const LONG_MS: u64 = 600_000;

fn lease(policy: &str, key: &str) -> Value {
    json!({ "policy": policy, "key": key })
}

async fn extend(api: &ApiClient, id: &str, key: &str) -> u16 {
    let body = json!({ "request_id": id, "lease_ms": LONG_MS, "checks": [lease("slots", key)] });
    call(api, "POST", "/v1/limits/extend", body).await.status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_and_estimates_never_exceed_their_limits_and_never_leak() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    let (apis, api) = (cluster.apis(), cluster.api(1));
    api.put_policy_until_in_force("slots", strict(json!({ "algorithm": "concurrency", "limit": 5 }))).await;
    let stored = call(&api, "GET", "/v1/policies/slots", Value::Null).await.json();
    assert_eq!(stored["rate"], "none", "programs of earlier releases expect a rate");
    assert_eq!(call(&api, "PUT", "/v1/policies/slots", stored.clone()).await.json()["revision"], stored["revision"]);
    api.put_policy_until_in_force("tokens", fixed(10_000)).await;
    let state = async |key: &str| usage(&api, "tokens", key, &["used", "reserved", "debt", "remaining"]).await;

    // The slots are on the shard that takes the hold in one check, and on the shard that decides in the other.
    for (n, (slots, tokens)) in [(1, 1), (1, 2), (2, 1)].into_iter().enumerate() {
        let (slots, tokens) = (cluster.key_on(slots, "slots", n), cluster.key_on(tokens, "tokens", n));
        let checks = json!([item("slots", &slots, 1), item("tokens", &tokens, 1_000)]);
        let ids: Vec<String> = (0..12).map(|id| format!("{n}-{id}")).collect();
        let calls = ids.iter().zip(apis.iter().cycle()).map(|(id, api)| reserve(api, id, LONG_MS, checks.clone()));
        let answers = join_all(calls).await;
        let admitted: Vec<&String> =
            ids.iter().zip(&answers).filter(|(_, it)| it.status == 200).map(|(id, _)| id).collect();
        assert_eq!(admitted.len(), 5, "{answers:?}");
        assert_eq!(state(&tokens).await, json!([0, 5_000, 0, 5_000]), "a refusal for slots takes no tokens");
        for id in admitted {
            settle(&api, id, json!([lease("slots", &slots), item("tokens", &tokens, 100)])).await.expect_status(200);
        }
        assert_eq!(state(&tokens).await, json!([500, 0, 0, 9_500]));
        assert_eq!(usage(&api, "slots", &slots, &["used"]).await, json!([0]));
    }

    reserve(&api, "short", 100, json!([item("slots", "ann", 5), item("tokens", "ann", 4_000)]))
        .await
        .expect_status(200);
    until("the lease expires", WAIT_MAX, async || usage(&api, "slots", "ann", &["used"]).await[0] == 0).await;
    assert_eq!(state("ann").await, json!([4_000, 0, 0, 6_000]), "an expired reservation counts as spent");
    let long = reserve(&api, "long", LONG_MS, json!([item("slots", "ann", 5)])).await.expect_status(200);
    assert_eq!(long.header("ratelimit-policy"), Some(r#""slots";q=5;qu="concurrent-requests""#));
    assert_eq!((extend(&api, "short", "ann").await, extend(&api, "long", "ann").await), (409, 200));
    reserve(&api, "short", LONG_MS, json!([item("slots", "ann", 5)])).await.expect_status(409);

    restart(&mut cluster).await;
    let late = json!([lease("slots", "ann"), item("tokens", "ann", 12_000)]);
    let first = settle(&api, "short", late.clone()).await.expect_status(200);
    assert_eq!(settle(&apis[1], "short", late).await.body, first.body);
    settle(&api, "short", json!([item("tokens", "ann", 1)])).await.expect_status(422);
    settle(&api, "never", json!([item("tokens", "ann", 1)])).await.expect_status(404);
    assert_eq!(state("ann").await, json!([12_000, 0, 2_000, 0]));
    let refused = check(&api, json!([item("tokens", "ann", 1)])).await.expect_status(429);
    assert_eq!(refused.result().retry_after_ms.unwrap() / 3_600_000, 2_000, "the wait includes the debt");
    reserve(&api, "more", LONG_MS, json!([item("slots", "ann", 1)])).await.expect_status(429);

    api.put_policy_until_in_force("slots", strict(json!({ "algorithm": "concurrency", "limit": 2 }))).await;
    assert_eq!(extend(&api, "long", "ann").await, 200, "a lowered limit evicts nobody");

    without_a_majority(&mut cluster).await;
}

async fn without_a_majority(cluster: &mut Cluster) {
    let api = cluster.api(1);
    let kinds = [
        ("a", json!({ "algorithm": "concurrency", "limit": 1 }), 503, "denied"),
        ("b", json!({ "algorithm": "concurrency", "limit": 1, "on_unavailable": "allow" }), 200, "allowed"),
        ("c", json!({ "algorithm": "calendar", "rate": "9/day" }), 503, "denied"),
        ("d", json!({ "algorithm": "calendar", "rate": "9/day", "on_unavailable": "local" }), 429, "local"),
        (
            "e",
            json!({ "default": "deny", "plans": { "pro": { "rate": "9/s" } }, "on_unavailable": "allow" }),
            200,
            "allowed",
        ),
    ];
    for (name, policy, ..) in &kinds {
        api.put_policy_until_in_force(name, policy.clone()).await;
    }
    cluster.assert_equal_state_of(&[1, 2, 3]).await;
    cluster.kill_together(&[2, 3]);
    for (name, _, status, degraded) in kinds {
        let body = json!({ "request_id": "r", "lease_ms": 1_000, "checks": [item(name, "ann", 1)] });
        until(&format!("{name} is decided as {degraded}"), WAIT_MAX, async || {
            let answer = api.try_check(&body).await.unwrap();
            answer.status == status && answer.json()["results"][0]["degraded"] == degraded
        })
        .await;
    }
    api.get("/v1/limits/b/ann").await.expect_status(503);
}
