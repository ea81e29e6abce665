//! A period that ends by the real clock, because its key's anchor is a few seconds ahead.

use std::time::Duration;

use jiff::Timestamp;
use onceward_tests::cluster::Cluster;
use serde_json::{Value, json};

use super::{assign, call, check, item};
use crate::{WAIT_MAX, attempts::strict, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_policy_is_closed_before_a_large_one_whose_lag_has_a_metric() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).with_memory_limit().start().await;
    let api = cluster.api(1);
    let end = Timestamp::now() + Duration::from_secs(25);
    let anchor = format!("{:.0}", end - Duration::from_secs(86_400));
    for (policy, keys) in [("large", 3_000), ("small", 3)] {
        api.put_policy_until_in_force(policy, strict(json!({ "algorithm": "calendar", "rate": "9/day" }))).await;
        for keys in Vec::from_iter((0..keys).map(|key| format!("{key:04}"))).chunks(100) {
            let anchors = Value::from_iter(keys.iter().map(|key| json!({ "key": key, "anchor": anchor })));
            let checks = Value::from_iter(keys.iter().map(|key| json!({ "checks": [item(policy, key, 1)] })));
            call(&api, "POST", &format!("/v1/policies/{policy}/assignments"), json!({ "assignments": anchors })).await;
            call(&api, "POST", "/v1/limits/batch", json!({ "requests": checks })).await.expect_status(200);
        }
    }
    let is_final =
        async |key: &str| api.get(&format!("/v1/limits/{key}/periods")).await.json()["data"][0]["final"] == true;
    until("the small one is closed", WAIT_MAX, async || is_final("small/0002").await).await;
    assert!(api.metric("onceward_quota_closing_late_seconds").await > 0.0);
    until("all are closed", WAIT_MAX, async || api.metric("onceward_quota_closing_late_seconds").await == 0.0).await;
    assert!(is_final("large/0000").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn periods_that_a_lower_keep_periods_has_dropped_do_not_come_back() {
    let mut cluster = Cluster::builder().data_shards(1).with_memory_limit().start().await;
    let api = cluster.api(1);
    let keep = async |policy, periods: u32| {
        let quota = json!({ "algorithm": "calendar", "rate": "9/day", "keep_periods": periods });
        api.put_policy_until_in_force(policy, strict(quota)).await;
    };
    let finals = async |policy| {
        let periods = api.get(&format!("/v1/limits/{policy}/ann/periods")).await.json();
        periods["data"].as_array().into_iter().flatten().filter(|period| period["final"] == true).count()
    };
    let close_a_period = async |policy| {
        keep(policy, 400).await;
        let anchor = Timestamp::now() + Duration::from_secs(8) - Duration::from_secs(86_400);
        assign(&api, policy, "ann", json!({ "anchor": format!("{anchor:.0}") })).await;
        api.check_items(&[crate::item(policy, "ann", 1)], "enforce").await.expect_status(200);
        until("the period is final", WAIT_MAX, async || finals(policy).await == 1).await;
    };
    close_a_period("lowered").await;
    keep("lowered", 0).await;
    // This shows that the shard has had its turn to delete.
    close_a_period("other").await;
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    keep("lowered", 400).await;
    assert_eq!((finals("lowered").await, finals("other").await), (0, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn period_totals_match_the_charges_and_a_final_period_survives_a_kill_of_all_nodes() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force(
        "daily",
        strict(json!({ "algorithm": "calendar", "rate": "0/day", "keep_periods": 3 })),
    )
    .await;
    let buy = async || call(&api, "POST", "/v1/limits/daily/ann/credits", json!({ "id": "pi_1", "amount": 30 })).await;
    let periods = async || call(&api, "GET", "/v1/limits/daily/ann/periods", Value::Null).await.json()["data"].take();
    let anchor = Timestamp::now() + Duration::from_secs(15) - Duration::from_secs(86_400);
    assign(&api, "daily", "ann", json!({ "anchor": format!("{anchor:.0}") })).await;
    buy().await;
    // With a request_id, the period would stay open for a refund.
    api.check_items(&[crate::item("daily", "ann", 12)], "enforce").await.expect_status(200);
    until("the period is final", WAIT_MAX, async || periods().await[0]["final"] == true).await;
    let closed = periods().await[0].take();

    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    buy().await.expect_status(200);
    check(&api, json!([item("daily", "ann", 18)])).await.expect_status(200);
    check(&api, json!([item("daily", "ann", 1)])).await.expect_status(429);
    let both = periods().await;
    assert_eq!(both[1], closed);
    assert_eq!(json!([0, 1].map(|at| [&both[at]["charged"], &both[at]["prepaid"]])), json!([[18, 18], [12, 12]]));
    cluster.assert_equal_data().await;
}
