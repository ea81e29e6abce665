//! Steps that a busy machine can disturb, because a leader changes or loses its lease. Such a step returns an error,
//! and is repeated with new keys. It panics on what must never happen.

use std::{fmt::Debug, time::Duration};

use onceward_tests::client::{Answer, Api, Item};
use serde_json::{Value, json};

pub const ATTEMPTS: u32 = 8;
/// The limit of [`window`].
pub const LIMIT: u64 = 2_880;

/// A policy with an advance of 12 that gets nothing back while a test runs. A debit stays on all its keys, so each
/// attempt needs its own policy.
pub fn window() -> Value {
    strict(json!({ "algorithm": "sliding_window", "rate": format!("{LIMIT}/h") }))
}

/// Makes a policy wait long for its shard, and refuse without it.
pub fn strict(mut policy: Value) -> Value {
    (policy["on_unavailable"], policy["timeout_ms"]) = (json!("deny"), json!(2_000));
    policy
}

/// Runs the step with the number of the attempt, until it succeeds.
pub async fn attempt<T>(what: &str, mut step: impl AsyncFnMut(u32) -> Result<T, String>) -> T {
    for number in 0..ATTEMPTS {
        tokio::time::sleep(Duration::from_millis(500) * number).await;
        match step(number).await {
            Ok(done) => return done,
            Err(error) => eprintln!("{what}, attempt {number}: {error}"),
        }
    }
    panic!("all attempts have failed: {what}");
}

#[track_caller]
pub fn same<T: PartialEq + Debug>(found: T, expected: T) -> Result<(), String> {
    let place = std::panic::Location::caller();
    if found == expected { Ok(()) } else { Err(format!("{place}: {found:?} instead of {expected:?}")) }
}

pub fn with_status(answer: Answer, status: u16) -> Result<Answer, String> {
    if answer.status == status { Ok(answer) } else { Err(format!("not {status}: {answer:?}")) }
}

/// Sends a check that must be admitted, and returns what each item has left.
pub async fn admit(api: &Api, items: &[Item<'_>], mode: &str) -> Result<Vec<u64>, String> {
    let answer = with_status(api.check_items(items, mode).await, 200)?;
    Ok(answer.results().iter().map(|result| result.remaining).collect())
}

pub async fn left(api: &Api, policy: &str, key: &str) -> Result<u64, String> {
    Ok(admit(api, &[Item { policy, key, cost: 0 }], "peek").await?[0])
}
