//! Tests that invalid policies, assignments and leases are rejected.

use onceward_tests::{client::ApiClient, cluster::Cluster};
use serde_json::{Value, json};

use super::{call, item, usage};
use crate::attempts::strict;

const ENVOYS_MONTH: &str = "/v1/limits/=2%2Fcalendar-month/k";

async fn expect(api: &ApiClient, (method, path): (&str, &str), body: Value, status: u16, words: &str) {
    let answer = call(api, method, path, body.clone()).await;
    assert!(answer.status == status && answer.body.contains(words), "{path} {body}: {answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_plans_quotas_and_leases_are_rejected_with_a_hint_and_change_nothing() {
    let cluster = Cluster::builder().nodes(1).data_shards(2).start().await;
    let api = cluster.api(1);
    let (policy, check) = (("PUT", "/v1/policies/p"), ("POST", "/v1/limits/check"));
    let (extend, settle) = (("POST", "/v1/limits/extend"), ("POST", "/v1/limits/settle"));
    let planned = strict(json!({ "rate": "1/d", "burst": 5, "plans": { "pro": { "rate": "1/d", "burst": 9 } } }));
    let calendar = |more: Value| {
        let mut policy = json!({ "algorithm": "calendar", "rate": "9/month" });
        policy.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        policy
    };
    let slots = strict(json!({ "algorithm": "concurrency", "limit": 1 }));
    let leased = |lease_ms: Value, item: Value| json!({ "request_id": "r", "lease_ms": lease_ms, "checks": [item] });
    let settled =
        |cost: Value| json!({ "request_id": "r", "checks": [{ "policy": "rate", "key": "k", "cost": cost }] });

    api.put_policy_until_in_force("rate", crate::fixed(5)).await;
    super::check(&api, json!([item("rate", "k", 2)])).await.expect_status(200);
    assert_eq!(usage(&api, "rate", "k", &["used"]).await, json!([2]));
    for (name, policy) in [("rate", planned), ("quota", strict(calendar(json!({})))), ("slots", slots)] {
        api.put_policy_until_in_force(name, policy).await;
    }

    let window = json!({ "algorithm": "sliding_window", "rate": "9/min", "plans": { "pro": { "rate": "99/h" } } });
    let (assign, import) = (("PUT", "/v1/limits/rate/k"), ("POST", "/v1/policies/rate/assignments"));
    let pro = |key: &str| json!({ "key": key, "plan": "pro" });
    for (call, body, status, words) in [
        (policy, calendar(json!({ "time_zone": "+01:00" })), 400, "Europe/Berlin"),
        (policy, calendar(json!({ "rate": "9/30d" })), 400, "100000/month"),
        (policy, calendar(json!({ "notify_at": [0.8] })), 400, "from 1 to 100"),
        (policy, calendar(json!({ "escrow": "auto" })), 400, "not one of off"),
        (policy, calendar(json!({ "plans": { "pro": { "rate": "9/day" } } })), 400, "must be per month"),
        (policy, json!({ "rate": "9/s", "notify_at": [80] }), 400, "only for the algorithm calendar"),
        (policy, json!({ "rate": "9/s", "plans": { "Pro Plan": { "rate": "9/s" } } }), 400, "a-z"),
        (policy, json!({ "default": "deny" }), 400, "needs a plan"),
        (policy, json!({ "algorithm": "concurrency", "rate": "9/s" }), 400, "is required for concurrency"),
        (policy, json!({ "algorithm": "concurrency", "limit": 1, "on_unavailable": "local" }), 400, "deny, allow"),
        (policy, window, 400, "the same window as 9/min"),
        (assign, json!({ "plan": "gold" }), 400, "it has pro"),
        (assign, json!({}), 400, "give a plan or an anchor"),
        (assign, json!({ "anchor": "2026-01-31" }), 400, "algorithm calendar"),
        (("PUT", "/v1/limits/quota/k"), json!({ "anchor": "31.1.2026" }), 400, "2026-01-31"),
        (("PUT", "/v1/limits/none/k"), json!({ "plan": "pro" }), 404, "no policy"),
        (import, json!({ "assignments": [pro("k"), { "key": "l", "plan": "gold" }] }), 400, "assignments[1].plan"),
        (import, json!({ "assignments": [pro("k"), pro("k")] }), 400, "more than once"),
        (import, json!({ "assignments": vec![pro("k"); 1_001] }), 400, "not of 1001"),
        (("GET", ENVOYS_MONTH), Value::Null, 200, "calendar"),
        (("GET", "/v1/limits/rate/k?plan=gold"), Value::Null, 404, "it has pro"),
        (check, json!({ "checks": [{ "policy": "rate", "key": "k", "plan": "gold" }] }), 404, "no plan"),
        (check, json!({ "checks": [item("rate", "k", 1), item("slots", "k", 1)] }), 400, "lease_ms"),
        (check, json!({ "lease_ms": 1_000, "checks": [item("rate", "k", 1)] }), 400, "request_id"),
        (check, leased(json!(99), item("rate", "k", 1)), 400, "100 to 86400000"),
        (check, leased(json!(86_400_001), item("rate", "k", 1)), 400, "100 to 86400000"),
        (check, leased(json!(1_000), item("rate", "k", 6)), 429, "asking again does not help"),
        (extend, leased(json!(1_000), item("rate", "k", 1)), 400, "keeps the estimate"),
        (settle, settled(json!(-1)), 400, "0 to 1000000000000"),
        (settle, settled(json!(1_000_000_000_001_u64)), 400, "0 to 1000000000000"),
        (settle, settled(json!(1)), 404, "has no lease"),
    ] {
        expect(&api, call, body, status, words).await;
    }
    assert_eq!(usage(&api, "rate", "k", &["used", "assignment"]).await, json!([2, null]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_credit_and_period_requests_are_rejected_with_a_hint_and_change_nothing() {
    let cluster = Cluster::builder().nodes(1).data_shards(2).start().await;
    let api = cluster.api(1);
    let quota = |field: &str, value: Value| strict(json!({ "algorithm": "calendar", "rate": "9/month", field: value }));
    api.put_policy_until_in_force("kept", quota("keep_periods", json!(2))).await;
    api.put_policy_until_in_force("rate", crate::fixed(5)).await;
    let (policy, credits) = (("PUT", "/v1/policies/p"), ("POST", "/v1/limits/kept/k/credits"));
    let get = |path| ("GET", path);
    for (call, body, status, words) in [
        (policy, quota("keep_periods", json!(1_001)), 400, "0 to 1000"),
        (policy, quota("overage", json!("20%")), 400, "unlimited"),
        (policy, json!({ "rate": "9/s", "keep_periods": 1 }), 400, "only for the algorithm calendar"),
        (policy, json!({ "rate": "0/s" }), 400, "rate"),
        (policy, quota("overage", json!("unlimited")), 201, "\"keep_periods\":13"),
        (("PUT", "/v1/policies/kept"), json!({ "rate": "9/s" }), 409, "keeps periods"),
        (credits, json!({ "id": "a", "amount": 5 }), 201, "5"),
        (credits, json!({ "id": "a", "amount": 6 }), 422, "another amount"),
        (credits, json!({ "amount": 5 }), 400, "1 to 255 bytes"),
        (credits, json!({ "id": "b", "amount": -5 }), 400, "1 to 1000000000000"),
        (credits, json!({ "id": "b", "amount": 1_000_000_000_000_u64 }), 400, "at most 1000000000000"),
        (credits, json!({ "id": "b", "amount": 5, "expires_at": "31.1.2099" }), 400, "2027-01-31"),
        (credits, json!({ "id": "b", "amount": 5, "expires_at": "2020-01-31" }), 400, "in the future"),
        (credits, json!({ "id": "b", "amount": 5, "expires": "2099-01-31" }), 400, "expires_at"),
        (("POST", "/v1/limits/rate/k/credits"), json!({ "id": "b", "amount": 5 }), 409, "calendar"),
        (policy, quota("keep_periods", json!(0)), 200, "keep_periods"),
        (get("/v1/limits/p/k/periods"), Value::Null, 409, "keep_periods"),
        (get("/v1/policies/none/periods?period=2026-01"), Value::Null, 404, "no policy"),
        (get("/v1/policies/kept/periods"), Value::Null, 400, "a month like 2026-01"),
        (get("/v1/policies/kept/periods?period=2026-02-30"), Value::Null, 400, "a day like 2026-01-31"),
        (get("/v1/policies/kept/periods?period=2026-01&iterator=x"), Value::Null, 400, "iterator"),
    ] {
        expect(&api, call, body, status, words).await;
    }
    assert_eq!(usage(&api, "kept", "k", &["remaining"]).await, json!([14]));
}
