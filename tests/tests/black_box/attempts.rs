//! Retries for test steps that a busy machine can disturb. Such a step returns an error for a result that a disturbance
//! could explain, and is retried with new keys only if the nodes show a disturbance. It panics on a result that nothing
//! explains, such as a limit that admits too much or a wrong bill.

use std::{fmt::Debug, time::Duration};

use onceward_tests::{
    client::{ApiClient, ApiResponse, Item},
    prerequisites::note,
};
use serde_json::{Value, json};

use crate::disturbances::{Disturbed, Watch};

pub const ATTEMPTS: u32 = 4;
/// The time after which an election is over and its debit is charged.
const RECOVERY: Duration = Duration::from_secs(4);
/// The limit of [`window`].
pub const LIMIT: u64 = 2_880;

/// Returns a policy with an advance of 12 that refills nothing while a test runs. A debit stays on all its keys, so
/// each attempt needs its own policy.
pub fn window() -> Value {
    strict(json!({ "algorithm": "sliding_window", "rate": format!("{LIMIT}/h") }))
}

/// Makes a policy wait long for its shard, and deny checks if the shard is unavailable.
pub fn strict(mut policy: Value) -> Value {
    (policy["on_unavailable"], policy["timeout_ms"]) = (json!("deny"), json!(2_000));
    policy
}

/// Runs `step` with the number of the attempt, and retries it if it fails while these nodes show a disturbance.
pub async fn attempt<T>(what: &str, apis: &[ApiClient], mut step: impl AsyncFnMut(u32) -> Result<T, String>) -> T {
    until_undisturbed(what, async |number| {
        let watch = Watch::begin(apis).await;
        watch.judge(step(number).await.map_err(|failure| format!("{what}: {failure}"))).await
    })
    .await
}

/// Works like [`attempt`] for a step that has its own [`Watch`], because it starts or stops nodes.
pub async fn until_undisturbed<T>(what: &str, mut step: impl AsyncFnMut(u32) -> Result<T, Disturbed>) -> T {
    for number in 0..ATTEMPTS {
        match Box::pin(step(number)).await {
            Ok(done) => return done,
            Err(Disturbed(why)) => note(&format!("a step is repeated, because {why:.300}")),
        }
        tokio::time::sleep(RECOVERY).await;
    }
    panic!("all attempts were disturbed: {what}");
}

#[track_caller]
pub fn same<T: PartialEq + Debug>(found: T, expected: T) -> Result<(), String> {
    let place = std::panic::Location::caller();
    if found == expected { Ok(()) } else { Err(format!("{place}: {found:?} instead of {expected:?}")) }
}

/// Compares the remaining tokens of buckets. Fewer than expected is an error that a disturbance may explain, and more
/// is a panic.
#[track_caller]
pub fn same_left(found: impl AsRef<[u64]>, expected: impl AsRef<[u64]>) -> Result<(), String> {
    let (found, expected) = (found.as_ref(), expected.as_ref());
    assert!(found.iter().zip(expected).all(|(found, most)| found <= most), "{found:?} are left, not {expected:?}");
    same(found, expected)
}

/// Expects the 429 of a [`strict`] policy. A disturbance may turn it into an error, but never into an admission.
#[track_caller]
pub fn is_limited(status: u16) -> Result<(), String> {
    assert!(status >= 400, "a request over the limit got {status}");
    same(status, 429)
}

pub fn with_status(answer: ApiResponse, status: u16) -> Result<ApiResponse, String> {
    if answer.status == status { Ok(answer) } else { Err(format!("not {status}: {answer:?}")) }
}

/// Sends a check that must be admitted, and returns what each item has left.
pub async fn admit(api: &ApiClient, items: &[Item<'_>], mode: &str) -> Result<Vec<u64>, String> {
    let answer = with_status(api.check_items(items, mode).await, 200)?;
    Ok(answer.results().iter().map(|result| result.remaining).collect())
}

pub async fn left(api: &ApiClient, policy: &str, key: &str) -> Result<u64, String> {
    Ok(admit(api, &[Item { policy, key, cost: 0 }], "peek").await?[0])
}

#[tokio::test]
#[should_panic(expected = "no disturbance explains this")]
async fn failed_step_is_not_retried_without_evidence_of_a_disturbance() {
    attempt("a step", &[], async |number| same(number, 1)).await;
}
