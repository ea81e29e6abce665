//! Tests of the spellings of rates, and of checks with an inline rate instead of a policy name.

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
};
use serde_json::{Value, json};

use crate::attempts::strict;

async fn post(api: &ApiClient, token: &str, path: &str, body: Value) -> ApiResponse {
    let authorization = format!("Bearer {token}");
    let headers = [("content-type", "application/json"), ("authorization", &authorization)];
    api.send("POST", path, &headers, body.to_string().into_bytes()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_spellings_of_an_inline_rate_share_a_bucket_that_survives_a_leader_change() {
    let mut cluster = Cluster::builder().start().await;
    let policy = strict(json!({ "rate": "100 per Minute", "overrides": { "big": { "rate": "10r/s" } } }));
    let stored = cluster.api(1).put_policy("api", policy).await.expect_status(201).json();
    assert_eq!((&stored["rate"], &stored["overrides"]["big"]["rate"]), (&json!("100/min"), &json!("10/s")));

    let check = |rate: &str| json!({ "checks": [{ "rate": rate, "key": "ann" }] });
    for (node, rate, remaining) in [(1, "3/h", 2), (2, "3 per hour", 1), (3, "3/HOUR", 0)] {
        let answer = cluster.api(node).try_check(&check(rate)).await.unwrap().expect_status(200);
        assert_eq!((answer.result().policy.as_str(), answer.result().remaining), ("=3/h", remaining));
        assert_eq!(answer.header("ratelimit-policy"), Some(r#""=3/h";q=3;w=3600"#));
    }
    let leader = cluster.leader_of("=3/h", "ann").await;
    cluster.kill(leader);
    let api = cluster.api(leader % 3 + 1);
    cluster.wait_serving_through(&[leader % 3 + 1], "api").await;
    assert_eq!(api.try_check(&check("3/hr")).await.unwrap().expect_status(429).result().degraded, None);

    api.send("DELETE", "/v1/limits/=3%2Fhour/ann", &[], Vec::new()).await.unwrap().expect_status(204);
    let both = json!([{ "rate": "3/h", "key": "ann", "cost": 3 }, { "policy": "api", "key": "ann" }]);
    api.try_check(&json!({ "checks": both, "request_id": "r" })).await.unwrap().expect_status(200);
    let refund = json!({ "rate": "3 per hour", "key": "ann", "cost": 2, "request_id": "r" });
    assert_eq!(api.try_json("POST", "/v1/limits/refund", &refund).await.unwrap().json()["remaining"], 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_bound_token_cannot_use_an_inline_rate() {
    const BOUND: &str = "secret-of-ann-0123456789";
    const UNBOUND: &str = "secret-of-all-0123456789";
    let tokens = json!([
        { "name": "ann", "secret": BOUND, "rights": ["limits"], "account": "ann" },
        { "name": "all", "secret": UNBOUND, "rights": ["limits"] },
    ]);
    let cluster = Cluster::builder().nodes(1).set("auth.tokens", toml::Value::try_from(tokens).unwrap()).start().await;
    let check = json!({ "checks": [{ "rate": "3/h", "key": "ann" }], "request_id": "r" });
    let refund = json!({ "rate": "3/h", "key": "ann", "cost": 1, "request_id": "r" });
    for (path, body) in [("/v1/limits/check", check), ("/v1/limits/refund", refund)] {
        let refused = post(&cluster.api(1), BOUND, path, body.clone()).await.expect_status(403);
        assert!(refused.body.contains("must name a stored policy"), "{refused:?}");
        post(&cluster.api(1), UNBOUND, path, body).await.expect_status(200);
    }
}
