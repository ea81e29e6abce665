//! Tests that the policies, credits and reservations of older formats work with the billing of this one.

use serde_json::json;

use super::fixture::ReleaseFixture;
use crate::{
    attempts::strict,
    plans::{
        assign,
        billing::{run, tokens},
        call, check, item, reserve, restart, settle, usage,
    },
};

/// In the archive, Ann has bought 1000 once and Bob twice. The reservation `r` has 640 of Ann's and 1 of Bob's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_4_reservation_survives_a_credit_revocation_and_kills() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("cases/format-4-reservation");
    stored.start().await;
    let api = stored.cluster.api(1);
    for (line, words) in
        [("limit revoke tokens bob --id a", "is a guess"), ("limit revoke tokens ann --id a", "took back 360")]
    {
        let (succeeds, said) = run(&api, line);
        assert!(succeeds && said.contains(words), "{line}: {said}");
    }
    check(&api, json!([item("tokens", "ann", 80)])).await.expect_status(200);
    restart(&mut stored.cluster).await;
    settle(&api, "r", json!([item("tokens", "ann", 5)])).await.expect_status(200);
    let billing = json!({ "allowance": 0, "credits": 0, "prepaid": 5, "overage": 80 });
    assert_eq!(usage(&api, "tokens", "ann", &["billing"]).await, json!([billing]));
    assert_eq!(api.get("/v1/limits/tokens/ann/credits").await.json()["data"][0]["revoked"], 995);
    stored.cluster.assert_equal_data().await;
}

/// A policy of format 2 places its buckets by policy and key, and its replacement by key alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_policys_reservations_settle_even_if_its_replacement_is_sharded_differently() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("cases/format-2-policies");
    stored.start().await;
    let (api, keys) = (stored.cluster.api(1), ["a", "b", "c", "d", "e", "f"]);
    api.put_policy_until_in_force("tokens", tokens(100)).await;
    for key in keys {
        reserve(&api, key, 600_000, json!([item("tokens", key, 6)])).await.expect_status(200);
    }
    restart(&mut stored.cluster).await;
    for key in keys {
        let check = json!({ "checks": [item("tokens", key, 3)], "request_id": "refunded" });
        call(&api, "POST", "/v1/limits/check", check).await.expect_status(200);
    }
    assert!(run(&api, "policy delete tokens").0);
    api.put_policy_until_in_force("tokens?force=true", tokens(100)).await;
    for key in keys {
        let refund = json!({ "policy": "tokens", "key": key, "cost": 3, "request_id": "refunded" });
        call(&api, "POST", "/v1/limits/refund", refund).await.expect_status(200);
        settle(&api, key, json!([item("tokens", key, 2), item("tokens", "no-lease", 1)])).await.expect_status(404);
    }
    assert!(run(&api, "policy restore tokens").0);
    for key in keys {
        assert_eq!(usage(&api, "tokens", key, &["used", "reserved"]).await, json!([2, 0]), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_2_bucket_keeps_its_usage_when_its_key_gets_a_plan() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("cases/format-2-policies");
    stored.start().await;
    let api = stored.cluster.api(1);
    let planned = strict(json!({ "rate": "1/d", "burst": 5, "plans": { "pro": { "rate": "1/d", "burst": 9 } } }));
    api.put_policy_until_in_force("rate", planned).await;
    assert_eq!(usage(&api, "rate", "k", &["used", "assignment"]).await, json!([2, null]));
    assign(&api, "rate", "k", json!({ "plan": "pro" })).await;
    assert_eq!(usage(&api, "rate", "k", &["used", "limit"]).await, json!([2, 9]));
}
