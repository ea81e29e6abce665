//! Edits of a quota while it is in use, and what its usage shows afterwards.

use onceward_tests::{cluster::Cluster, wall_clocks::WallClocks};
use serde_json::{Value, json};

use super::{
    assign, call, check, item,
    quotas::{await_period, offset_s, period},
    restart, usage,
};
use crate::attempts::strict;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_edit_keeps_the_count_of_a_key_that_stays_idle_through_a_crash_and_midnight() {
    require!("faketime");
    let clocks = WallClocks::new();
    let set_day = |days| (1..=3).for_each(|node| clocks.set(node, offset_s(days) + 3_600));
    set_day(0);
    let mut cluster = clocks.builder().data_shards(2).start().await;
    let api = cluster.api(1);
    let edit = async |rate: &str, zone: &str| {
        api.put_policy_until_in_force(
            "monthly",
            strict(json!({ "algorithm": "calendar", "rate": rate, "time_zone": zone })),
        )
        .await;
    };
    edit("100/day", "UTC").await;
    check(&api, json!([item("monthly", "ann", 100)])).await.expect_status(200);
    edit("100/month", "UTC").await;

    set_day(2);
    // After a leader change, each shard reads the clocks again.
    restart(&mut cluster).await;
    await_period(&api, "ann", period("2032-01-01T00", "2032-02-01T00")).await;
    check(&api, json!([item("monthly", "ann", 1)])).await.expect_status(429);

    // It is one o'clock on 1 February, and still January in Honolulu.
    set_day(12);
    await_period(&api, "bob", period("2032-02-01T00", "2032-03-01T00")).await;
    check(&api, json!([item("monthly", "bob", 100)])).await.expect_status(200);
    edit("100/month", "Pacific/Honolulu").await;
    restart(&mut cluster).await;
    let february = period("2032-02-01T10", "2032-03-01T10");
    assert_eq!(usage(&api, "monthly", "bob", &["used", "period"]).await, json!([100, february]));

    edit("10/day", "Pacific/Honolulu").await;
    set_day(14);
    await_period(&api, "bob", period("2032-02-02T10", "2032-02-03T10")).await;
    assert_eq!(usage(&api, "monthly", "bob", &["used", "remaining"]).await, json!([0, 10]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_shows_a_denied_keys_count_and_never_a_plan_that_the_key_lacks() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    let plans = |rate: &str| json!({ "pro": { "rate": rate }, "unpaid": "deny" });
    api.put_policy_until_in_force(
        "monthly",
        json!({ "algorithm": "calendar", "rate": "100/month", "plans": plans("900/month") }),
    )
    .await;
    api.put_policy_until_in_force("api", json!({ "rate": "600/min", "plans": plans("6000/min") })).await;
    api.put_policy_until_in_force("closed", json!({ "default": "deny", "plans": plans("60/day") })).await;

    check(&api, json!([item("monthly", "ann", 42)])).await.expect_status(200);
    assign(&api, "monthly", "ann", json!({ "plan": "unpaid" })).await;
    assert_eq!(usage(&api, "monthly", "ann", &["plan", "limit", "used"]).await, json!(["unpaid", 0, 42]));

    let as_pro = call(&api, "GET", "/v1/limits/api/bob?plan=pro", Value::Null).await.expect_status(200).json();
    assert_eq!((&as_pro["plan"], &as_pro["limit"]), (&json!("pro"), &json!(6000)));
    assert_eq!(usage(&api, "api", "bob", &["plan", "limit"]).await, json!([null, 600]));

    assign(&api, "closed", "cy", json!({ "plan": "pro" })).await;
    check(&api, json!([item("closed", "cy", 5)])).await.expect_status(200);
    assign(&api, "closed", "cy", json!({ "plan": null })).await;
    assert_eq!(usage(&api, "closed", "cy", &["plan", "limit", "used"]).await, json!([null, 0, 5]));
}
