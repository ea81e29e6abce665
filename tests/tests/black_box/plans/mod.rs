//! Plans, calendar quotas, reservations and slots through the HTTP API of real nodes.

mod bad_input;
pub mod billing;
mod crashes;
mod dates;
mod edits;
mod leases;
mod periods;
pub mod quotas;
mod refusals;

use std::sync::atomic::{AtomicU64, Ordering};

use onceward_tests::{
    client::{ApiClient, ApiResponse, applied_indexes, indexes_when_idle},
    cluster::Cluster,
};
use serde_json::{Value, json};

use crate::{
    WAIT_MAX,
    attempts::{attempt, same, strict, with_status},
    until,
};

/// Makes a call that is safe to repeat, until its outcome is known.
pub async fn call(api: &ApiClient, method: &str, path: &str, body: Value) -> ApiResponse {
    let mut known = None;
    until(&format!("{method} {path} is answered"), WAIT_MAX, async || {
        let answer = if method == "GET" { api.try_get(path).await } else { api.try_json(method, path, &body).await };
        known = answer.ok().filter(|answer| ![503, 504].contains(&answer.status));
        known.is_some()
    })
    .await;
    known.unwrap()
}

pub fn item(policy: &str, key: &str, cost: u64) -> Value {
    json!({ "policy": policy, "key": key, "cost": cost })
}

/// Sends a check with a new `request_id`.
pub async fn check(api: &ApiClient, checks: Value) -> ApiResponse {
    static IDS: AtomicU64 = AtomicU64::new(0);
    let id = IDS.fetch_add(1, Ordering::Relaxed).to_string();
    call(api, "POST", "/v1/limits/check", json!({ "request_id": id, "checks": checks })).await
}

pub async fn reserve(api: &ApiClient, id: &str, lease_ms: u64, checks: Value) -> ApiResponse {
    call(api, "POST", "/v1/limits/check", json!({ "request_id": id, "lease_ms": lease_ms, "checks": checks })).await
}

pub async fn settle(api: &ApiClient, id: &str, checks: Value) -> ApiResponse {
    call(api, "POST", "/v1/limits/settle", json!({ "request_id": id, "checks": checks })).await
}

pub async fn assign(api: &ApiClient, policy: &str, key: &str, body: Value) {
    call(api, "PUT", &format!("/v1/limits/{policy}/{key}"), body).await.expect_status(200);
}

/// Returns these fields of a key's usage.
pub async fn usage(api: &ApiClient, policy: &str, key: &str, fields: &[&str]) -> Value {
    let usage = call(api, "GET", &format!("/v1/limits/{policy}/{key}"), Value::Null).await.expect_status(200).json();
    fields.iter().map(|field| usage[field].clone()).collect()
}

pub async fn restart(cluster: &mut Cluster) {
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn assigned_plan_applies_immediately_keeps_earlier_usage_and_survives_a_crash() {
    let mut cluster = Cluster::builder().data_shards(3).start().await;
    let (api, other) = (cluster.api(1), cluster.api(2));
    let slow = |burst: u64| json!({ "rate": "1/d", "burst": burst });
    let policy = |plans: Value| strict(json!({ "rate": "1/d", "burst": 10, "plans": plans }));
    api.put_policy_until_in_force("api", policy(json!({ "pro": slow(100), "team": slow(50), "unpaid": "deny" }))).await;
    let state = async |key| usage(&other, "api", key, &["plan", "limit", "used", "remaining", "debt"]).await;

    check(&api, json!([item("api", "ann", 10)])).await.expect_status(200);
    check(&api, json!([item("api", "ann", 1)])).await.expect_status(429);
    assign(&api, "api", "ann", json!({ "plan": "pro" })).await;
    check(&other, json!([item("api", "ann", 50)])).await.expect_status(200);
    assign(&api, "api", "ann", json!({ "plan": "team" })).await;
    assert_eq!(state("ann").await, json!(["team", 50, 60, 0, 10]));
    assign(&api, "api", "ann", json!({ "plan": "unpaid" })).await;
    assert!(check(&api, json!([item("api", "ann", 1)])).await.expect_status(429).json()["retry_after_ms"].is_null());
    assign(&api, "api", "ann", json!({ "plan": "pro" })).await;
    assert_eq!(state("ann").await, json!(["pro", 100, 60, 40, 0]));

    // Alternating between two plans gives no more than the better plan has.
    let mut admitted = 0;
    for plan in ["team", "pro"].repeat(8) {
        let answer = check(&api, json!([{ "policy": "api", "key": "bob", "cost": 10, "plan": plan }])).await;
        admitted += u64::from(answer.status == 200);
    }
    assert_eq!((admitted, state("bob").await), (10, json!(["pro", 100, 100, 0, 0])));

    let keys: Vec<String> = (0..1_000).map(|n| format!("kunde/{n:04}-ü")).collect();
    let batch: Vec<Value> = keys.iter().map(|key| json!({ "key": key, "plan": "team" })).collect();
    call(&api, "POST", "/v1/policies/api/assignments", json!({ "assignments": batch })).await.expect_status(200);
    restart(&mut cluster).await;
    assert_eq!(state("ann").await, json!(["pro", 100, 60, 40, 0]));
    let (mut listed, mut query) = (Vec::new(), String::new());
    loop {
        let page =
            call(&other, "GET", &format!("/v1/policies/api/assignments?limit=400{query}"), Value::Null).await.json();
        listed.extend(page["data"].as_array().unwrap().iter().map(|it| it["key"].as_str().unwrap().to_owned()));
        let Some(iterator) = page["iterator"].as_str() else { break };
        query = format!("&iterator={iterator}");
    }
    assert_eq!(listed, [vec!["ann".to_owned()], keys].concat());

    call(&api, "DELETE", "/v1/limits/api/ann", json!({})).await.expect_status(204);
    assert_eq!(state("ann").await, json!(["pro", 100, 0, 100, 0]));
    api.put_policy_until_in_force("api?force=true", policy(json!({ "team": slow(50) }))).await;
    assert_eq!(state("ann").await, json!([null, 10, 0, 10, 0]));
    let named = check(&api, json!([{ "policy": "api", "key": "cy", "plan": "pro" }])).await;
    assert_eq!(named.expect_status(200).result().limit, 10, "a deleted plan means the default");

    keys_with_plans_are_answered_from_memory(&cluster).await;
    cluster.assert_equal_data().await;
}

async fn keys_with_plans_are_answered_from_memory(cluster: &Cluster) {
    let api = cluster.api(1);
    let plans = json!({ "pro": { "rate": "1000/s", "burst": 8_000 } });
    api.put_policy_until_in_force("fast", strict(json!({ "default": "deny", "plans": plans }))).await;
    assign(&api, "fast", "ann", json!({ "plan": "pro" })).await;
    check(&api, json!([item("fast", "stranger", 1)])).await.expect_status(429);
    for checked in [item("fast", "ann", 1), json!({ "policy": "fast", "key": "bob", "plan": "pro" })] {
        attempt("checks without an entry", &cluster.apis(), async |_| {
            let before = indexes_when_idle(&cluster.apis()).await;
            for _ in 0..20 {
                let answer = with_status(api.try_check(&json!({ "checks": [checked] })).await.unwrap(), 200)?;
                assert_eq!(answer.json()["results"][0]["plan"], "pro");
            }
            same(applied_indexes(&cluster.apis()).await, before)
        })
        .await;
    }
}
