//! A period that ends by the real clock, because its key's anchor is a few seconds ahead.

use std::time::Duration;

use jiff::Timestamp;
use onceward_tests::cluster::Cluster;
use serde_json::{Value, json};

use super::{assign, call, check, item};
use crate::{WAIT_MAX, attempts::strict, until};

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
