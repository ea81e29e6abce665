//! Tests that concurrent checks share calls and connections, and that each gets its own response.

use std::{collections::HashSet, pin::Pin, task::Poll, thread, time::Duration};

use futures::{future::join_all, poll};
use onceward_client::{Decision, Error, Onceward};
use tokio::{runtime::Builder, time::timeout};

use crate::{
    WAIT_MAX, app, client, eventually, limit,
    mock::{MockMode, MockNode},
    status,
};

/// Polls each future once, so that its check is in the queue.
async fn begun<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<Pin<Box<F>>> {
    let mut begun = Vec::new();
    for future in futures {
        let mut future = Box::pin(future);
        assert!(poll!(&mut future).is_pending());
        begun.push(future);
    }
    begun
}

/// Checks the keys concurrently. The node is frozen until all checks are queued, and then switches to `mode`.
async fn check_concurrently(
    onceward: &Onceward,
    node: &MockNode,
    mode: MockMode,
    keys: &[String],
) -> Vec<Result<Decision, Error>> {
    node.set(MockMode::Frozen);
    let checks = begun(keys.iter().map(|key| onceward.check("api", key))).await;
    node.set(mode);
    join_all(checks).await
}

/// Returns keys of different lengths, which begin with each of the `kinds` in turn.
fn keys(count: usize, kinds: &[&str]) -> Vec<String> {
    (0..count).map(|n| format!("{}-{n}{}", kinds[n % kinds.len()], "x".repeat(n % 50))).collect()
}

fn assert_each_key_got_its_own_response(keys: &[String], answers: Vec<Result<Decision, Error>>) {
    for (key, answer) in keys.iter().zip(answers) {
        if key.starts_with("unknown") {
            assert!(matches!(answer, Err(Error::Refused { status: 404, .. })), "{answer:?}");
            continue;
        }
        let decision = answer.unwrap();
        assert_eq!((decision.allowed, decision.limit), (!key.starts_with("empty"), key.len() as u64), "{key}");
        assert_eq!(decision.headers["ratelimit-limit"], key.len().to_string());
    }
}

#[tokio::test]
async fn single_check_is_sent_alone_and_concurrent_checks_are_batched() {
    let node = MockNode::start(MockMode::Healthy);
    let onceward = client(&[&node.url]);
    assert!(onceward.check("api", "ann").await.unwrap().allowed);
    assert_eq!(node.calls()[0].path, "/v1/limits/check");
    let keys = keys(3_000, &["ann", "empty", "unknown"]);
    assert_each_key_got_its_own_response(&keys, check_concurrently(&onceward, &node, MockMode::Healthy, &keys).await);
    let calls = node.calls();
    assert!(calls.len() < 300 && calls.iter().all(|call| call.keys.len() <= 1_000), "{}", calls.len());
}

#[tokio::test]
async fn batch_is_at_most_one_mib_and_a_larger_check_is_sent_alone() {
    let node = MockNode::start(MockMode::Healthy);
    let mut keys: Vec<_> = keys(150, &["ann"]).into_iter().map(|key| key + &"x".repeat(30_000)).collect();
    keys[100] = "x".repeat(1_100_000);
    assert_each_key_got_its_own_response(
        &keys,
        check_concurrently(&client(&[&node.url]), &node, MockMode::Healthy, &keys).await,
    );
    let batches: Vec<_> = node.calls().into_iter().filter(|call| call.path.ends_with("batch")).collect();
    assert!(!batches.is_empty() && batches.iter().all(|call| call.bytes <= 1 << 20));
}

#[tokio::test]
async fn slow_or_cancelled_check_does_not_delay_other_checks() {
    let node = MockNode::start(MockMode::Frozen);
    let app = app(limit(&client(&[&node.url])).timeout(10 * WAIT_MAX));
    let keys = keys(300, &["slow", "ann", "gone"]);
    let mut requests = begun(keys.iter().map(|key| status(&app, key))).await.into_iter();
    let (mut slow, mut quick) = (Vec::new(), Vec::new());
    while let (Some(first), Some(second), Some(_gone)) = (requests.next(), requests.next(), requests.next()) {
        slow.push(first);
        quick.push(second);
    }
    node.set(MockMode::Healthy);
    assert_eq!(timeout(WAIT_MAX, join_all(quick)).await.unwrap(), [200; 100]);
    node.release();
    assert_eq!(join_all(slow).await, [200; 100]);
    assert!(node.calls().iter().any(|call| call.keys.len() > 1));
}

#[tokio::test]
async fn only_the_undecided_checks_of_a_batch_are_retried_on_the_next_node() {
    for mode in [MockMode::Flaky, MockMode::BreaksOff] {
        let (first, second) = (MockNode::start(MockMode::Frozen), MockNode::start(MockMode::Healthy));
        let app = app(limit(&client(&[&first.url, &second.url])).timeout(WAIT_MAX));
        let keys = keys(200, &["ann", "flaky"]);
        let requests = begun(keys.iter().map(|key| status(&app, key))).await;
        first.set(mode);
        assert_eq!(join_all(requests).await, [200; 200]);
        let batch = first.calls().into_iter().find(|call| call.keys.len() > 1).expect("a batch");
        for (index, key) in batch.keys.iter().enumerate() {
            let is_decided = if mode == MockMode::Flaky { key.starts_with("ann") } else { index == 0 };
            assert_eq!(second.checks_of(key), usize::from(!is_decided), "{mode:?}: {key}");
        }
    }
}

#[tokio::test]
async fn rejected_batch_is_resent_singly_or_in_smaller_batches_over_few_connections() {
    for (most, refusal) in [(0, 404), (0, 405), (0, 403), (5, 413)] {
        let node = MockNode::start(MockMode::Frozen);
        let app = app(limit(&client(&[&node.url])).timeout(WAIT_MAX));
        let keys = keys(300, &["empty"]);
        let requests = begun(keys.iter().map(|key| status(&app, key))).await;
        node.set(MockMode::RefusesBatches(most, refusal));
        assert_eq!(join_all(requests).await, [429; 300], "{refusal}");
        let calls = node.calls();
        // The pool may open a connection just before another one is free again.
        let connections = calls.iter().map(|call| call.peer).collect::<HashSet<_>>().len();
        assert!(connections <= 100, "{refusal}: {connections}");
        assert_eq!(join_all(keys.iter().map(|key| status(&app, key))).await, [429; 300], "{refusal}");
        if matches!(refusal, 404 | 405) {
            assert!(node.calls()[calls.len()..].iter().all(|call| call.path.ends_with("check")));
        }
    }
}

#[tokio::test]
async fn a_check_is_sent_with_the_token_of_its_own_caller() {
    let node = MockNode::start(MockMode::Frozen);
    let onceward = client(&[&node.url]);
    let tenants = ["ann", "bob"].map(|name| onceward.clone().with_token(Some(name.to_owned())));
    let keys = keys(200, &["ann", "bob"]);
    let checks = begun(keys.iter().enumerate().map(|(n, key)| tenants[n % 2].check("api", key))).await;
    node.set(MockMode::Healthy);
    assert_each_key_got_its_own_response(&keys, join_all(checks).await);
    let calls = node.calls();
    assert!(calls.iter().any(|call| call.keys.len() > 1));
    for call in calls {
        assert!(call.keys.iter().all(|key| call.token == Some(format!("Bearer {}", &key[..3]))), "{call:?}");
    }
    let broken = onceward.with_token(Some("a\nb".to_owned())).check("api", "ann").await;
    assert!(matches!(broken, Err(Error::Client(_))), "{broken:?}");
}

#[tokio::test]
async fn checks_are_rejected_when_the_queue_is_full() {
    let node = MockNode::start(MockMode::Frozen);
    let app = app(limit(&client(&[&node.url])).timeout(10 * WAIT_MAX));
    // Each of these checks holds one of the connections.
    let mut waiting = Vec::new();
    for calls in 1..=32 {
        waiting.extend(begun([status(&app, "ann")]).await);
        eventually("the check is sent", async || node.calls().len() == calls).await;
    }
    waiting.extend(begun((0..10_000).map(|_| status(&app, "ann"))).await);
    assert_eq!(poll!(Box::pin(status(&app, "ann"))), Poll::Ready(503));
    drop(waiting);
    node.set(MockMode::Healthy);
    eventually("there is room again", async || status(&app, "bob").await == 200).await;
    assert_eq!(node.checks_of("ann"), 32, "the checks of callers that have left are not sent");
}

#[tokio::test]
async fn flood_of_begins_does_not_delay_checks_or_abandon_calls() {
    let node = MockNode::start(MockMode::Frozen);
    let onceward = client(&[&node.url]);
    let _begins = begun((0..1_000).map(|_| onceward.once("ann", "k", async || Ok::<_, &str>(1)))).await;
    let _others = (begun([onceward.check("api", "ann")]).await, begun([onceward.abandon("ann", "k", 1)]).await);
    let position_of = |end: &str| node.calls().iter().position(|call| call.path.ends_with(end));
    eventually("both arrive", async || position_of("check").and(position_of("abandon")).is_some()).await;
    assert!(position_of("check").max(position_of("abandon")) < Some(500));
}

#[test]
fn client_keeps_working_after_a_callers_runtime_stalls_or_shuts_down() {
    let node = MockNode::start(MockMode::Healthy);
    let onceward = client(&[&node.url]);
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let app = app(limit(&onceward));
    // This runtime stays alive, but is no longer driven.
    let idle = runtime();
    assert_eq!(idle.block_on(status(&app, "empty")), 429);
    assert_eq!(runtime().block_on(status(&app, "empty")), 429);
    // These runtimes shut down while one of their checks is in flight.
    let unfinished = || runtime().block_on(async { drop(begun([status(&app, "slow")]).await) });
    thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(unfinished))));
    assert_eq!(runtime().block_on(status(&app, "empty")), 429);
}

#[test]
fn reservation_is_settled_after_its_runtime_has_shut_down() {
    let node = MockNode::start(MockMode::Healthy);
    let (onceward, limits) = (client(&[&node.url]), [onceward_client::Limit::new("slots", "ann")]);
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let reservation = runtime().block_on(onceward.reserve(&limits, Duration::from_secs(3_600))).unwrap();
    drop(reservation);
    let is_settled = async || node.calls().iter().any(|call| call.path.ends_with("settle"));
    runtime().block_on(eventually("the slot is freed", is_settled));
}
