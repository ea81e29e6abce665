//! Calendar quotas across the end of a month, with a wrong clock and crashes.

use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use onceward_tests::{client::ApiClient, cluster::Cluster, receiver::Receiver, wall_clocks::WallClocks};
use serde_json::{Value, json};

use super::{assign, call, check, item, reserve, restart, settle, usage};
use crate::{WAIT_MAX, attempts::strict, until};

/// 2032-01-20T00:00:00Z. The year has a 29 February.
const JANUARY_20_S: i64 = 1_958_169_600;
const DAY_S: i64 = 86_400;

/// Returns the offset that puts a clock this many days after 20 January.
pub fn offset_s(days: i64) -> i64 {
    JANUARY_20_S + days * DAY_S - SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64
}

pub(super) fn period(start: &str, end: &str) -> Value {
    json!({ "start": format!("{start}:00:00.000Z"), "end": format!("{end}:00:00.000Z") })
}

/// Returns each message once, as its key, its threshold and the month in which its period ends.
fn threshold_events(receiver: &Receiver) -> Vec<String> {
    let by_id: BTreeMap<String, Value> = receiver
        .deliveries("/ops")
        .iter()
        .map(|it| (it.id().to_owned(), serde_json::from_str(it.text()).unwrap()))
        .collect();
    let line = |data: &Value| {
        format!(
            "{} {} {}",
            data["key"].as_str().unwrap(),
            data["threshold"],
            &data["periodEnd"].as_str().unwrap()[5..7]
        )
    };
    let mut lines: Vec<String> = by_id.values().map(|message| line(&message["data"])).collect();
    lines.sort();
    lines
}

pub(super) async fn await_period(api: &ApiClient, key: &str, expected: Value) {
    until("the next period", WAIT_MAX, async || usage(api, "monthly", key, &["period"]).await[0] == expected).await;
}

/// Returns check items for the quota and for a rate on another shard. The rate never refuses, but makes the check span
/// two shards.
fn with_other_shard(cluster: &Cluster, key: &str, cost: u64) -> Value {
    let other = cluster.key_on(cluster.shard_of("monthly", key) % 2 + 1, "plenty", 0);
    json!([item("monthly", key, cost), item("plenty", &other, 1)])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_renews_when_a_majority_of_clocks_agrees_and_fires_each_threshold_once() {
    require!("faketime");
    let (clocks, receiver) = (WallClocks::new(), Receiver::start().await);
    (1..=3).for_each(|node| clocks.set(node, offset_s(if node == 3 { 31 } else { 0 })));
    let loopback = toml::Value::Array(vec!["127.0.0.0/8".into()]);
    let mut cluster = clocks.builder().data_shards(2).set("webhooks.allow_private", loopback).start().await;
    // All calls go through the node whose clock is a month ahead.
    let api = cluster.api(3);
    let watch = json!({ "url": receiver.url("/ops"), "filterTypes": ["limit.threshold.reached"] });
    api.webhooks("POST", "/operational-webhook/endpoint", &watch).await.expect_status(201);
    let monthly = json!({ "algorithm": "calendar", "rate": "100 per month", "time_zone": "europe/berlin", "notify_at": [100, 80] });
    api.put_policy_until_in_force("monthly", strict(monthly)).await;
    api.put_policy_until_in_force("plenty", crate::plenty()).await;
    let stored = call(&api, "GET", "/v1/policies/monthly", Value::Null).await.json();
    assert_eq!((&stored["rate"], &stored["time_zone"]), (&json!("100/month"), &json!("Europe/Berlin")));
    assert_eq!(call(&api, "PUT", "/v1/policies/monthly", stored.clone()).await.json()["revision"], stored["revision"]);
    let state = async |key| usage(&api, "monthly", key, &["used", "reserved", "debt", "period"]).await;
    let january = period("2031-12-31T23", "2032-01-31T23");

    check(&api, json!([item("monthly", "ann", 100)])).await.expect_status(200);
    let refused = check(&api, json!([item("monthly", "ann", 1)])).await.expect_status(429);
    assert_eq!(refused.header("retry-after").unwrap().parse::<i64>().unwrap() / DAY_S, 11);

    assign(&api, "monthly", "bob", json!({ "anchor": "2030-08-31" })).await;
    check(&api, with_other_shard(&cluster, "bob", 70)).await.expect_status(200);
    for _ in 0..2 {
        check(&api, with_other_shard(&cluster, "bob", 31)).await.expect_status(429);
    }
    assert_eq!(state("bob").await, json!([70, 0, 0, period("2031-12-30T23", "2032-01-30T23")]));

    reserve(&api, "over", 600_000, json!([item("monthly", "cy", 90)])).await.expect_status(200);
    reserve(&api, "late", 600_000, json!([item("monthly", "dee", 90)])).await.expect_status(200);
    let refused = check(&api, json!([item("monthly", "dee", 20)])).await.expect_status(429);
    assert_eq!(refused.json()["results"][0]["denied_by"], "reservations");
    settle(&api, "over", json!([item("monthly", "cy", 130)])).await.expect_status(200);

    restart(&mut cluster).await;
    assert_eq!(state("ann").await, json!([100, 0, 0, january]));
    assert_eq!(state("cy").await, json!([130, 0, 30, january]));
    assert_eq!(state("dee").await, json!([0, 90, 0, january]));

    // Now two of three clocks are in February.
    clocks.set(1, offset_s(13));
    let february = period("2032-01-31T23", "2032-02-29T23");
    for key in ["ann", "cy", "dee"] {
        await_period(&api, key, february.clone()).await;
    }
    await_period(&api, "bob", period("2032-01-30T23", "2032-02-28T23")).await;
    assert_eq!(state("cy").await, json!([30, 0, 0, february]), "the debt is paid first");
    check(&api, json!([item("monthly", "dee", 50)])).await.expect_status(200);
    settle(&api, "late", json!([item("monthly", "dee", 10)])).await.expect_status(200);
    check(&api, json!([item("monthly", "ann", 80)])).await.expect_status(200);

    (1..=3).for_each(|node| clocks.set(node, offset_s(0)));
    restart(&mut cluster).await;
    assert_eq!(state("dee").await, json!([50, 0, 0, february]), "nothing comes back to another period");
    assert_eq!(state("new").await, json!([0, 0, 0, february]), "the date never goes back");

    let expected = ["ann 100 01", "ann 80 01", "ann 80 02", "bob 100 01", "cy 100 01", "cy 80 01"];
    until("all thresholds are told", WAIT_MAX, async || threshold_events(&receiver).len() >= expected.len()).await;
    assert_eq!(threshold_events(&receiver), expected);
}
