//! Expiry: due rows are removed, and metrics say how many and how late.

use std::time::{Duration, Instant};

use onceward_tests::{client::ApiClient, cluster::Cluster};
use serde_json::json;
use tokio::task::JoinSet;

const KEYS: usize = 600;
const CALLERS: usize = 20;

/// Begins keys that nobody completes. Their records expire soon afterwards.
async fn begin_keys(api: ApiClient, caller: usize) {
    for number in 0..KEYS / CALLERS {
        let key = format!("{caller}-{number}");
        let begin = json!({
            "account": "a", "key": key, "fingerprint": "f", "lease_ms": 100, "ttl_ms": 1_000, "on_lease_expiry": "takeover",
        });
        let begun = api.try_json("POST", "/v1/idempotency/begin", &begin).await;
        begun.expect("an answer").expect_status(201);
    }
}

async fn sum(apis: &[ApiClient], metric: &str) -> f64 {
    let mut sum = 0.0;
    for api in apis {
        sum += api.metric(metric).await;
    }
    sum
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_expire_together_are_removed_and_counted_until_there_is_no_lag() {
    let cluster = Cluster::builder().start().await;
    let apis = cluster.apis();
    let callers: JoinSet<()> = (0..CALLERS).map(|caller| begin_keys(apis[caller % 3].clone(), caller)).collect();
    callers.join_all().await;
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let removed = sum(&apis, "onceward_rows_expired_total").await;
        let late_s = sum(&apis, "onceward_expiry_late_seconds").await;
        if removed >= KEYS as f64 && late_s == 0.0 {
            break;
        }
        assert!(Instant::now() < deadline, "{removed} rows of {KEYS} keys are removed, the next is {late_s} s late");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(sum(&apis, "onceward_apply_seconds_total").await > 0.0);
}
