//! Tests that a check over several shards is atomic, whichever node dies and whenever its caller retries.

use std::{cell::Cell, time::Duration};

use futures::future::join_all;
use tokio::time::sleep;

use super::*;

const CALLERS: usize = 36;
/// The pauses before a retry, or `None` for no retry. The longest exceeds an election.
const RETRIES: [Option<Duration>; 3] = [Some(Duration::from_millis(20)), Some(Duration::from_secs(7)), None];
/// Each check has a key of its own under each of these policies, with this cost. The last two are reserved.
const ITEMS: [(&str, u64); 5] = [("monthly", 3), ("monthly", 3), ("slow", 2), ("tokens", 40), ("slots", 1)];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallerOutcome {
    Admitted,
    NotApplied,
    Nothing,
}

struct SentCheck {
    id: String,
    outcome: CallerOutcome,
    is_retried: bool,
    /// Whether the rate limit may have been decided without its shard.
    may_be_degraded: bool,
}

fn body(id: &str) -> Value {
    let one = |(place, (policy, cost))| json!({ "policy": policy, "key": format!("{id}-{place}"), "cost": cost, "reserve": place > 2 });
    let mut checks: Vec<Value> = ITEMS.into_iter().enumerate().map(one).collect();
    checks.push(json!({ "policy": "monthly", "key": "team", "reserve": false }));
    json!({ "request_id": id, "lease_ms": 600_000, "checks": checks })
}

/// Sends a check, and retries it once after the pause if it gets no response.
async fn send(apis: &[ApiClient], first: usize, id: String, retry: Option<Duration>) -> SentCheck {
    let mut check = SentCheck { id, outcome: CallerOutcome::NotApplied, is_retried: false, may_be_degraded: false };
    for api in [&apis[first], &apis[(first + 1) % 3]] {
        match api.try_json("POST", "/v1/limits/check", &body(&check.id)).await {
            Ok(answer) if answer.status == 200 => {
                check.may_be_degraded |= answer.body.contains("\"degraded\":\"");
                return SentCheck { outcome: CallerOutcome::Admitted, ..check };
            }
            Ok(answer) if answer.status == 503 => {}
            Ok(answer) if answer.status != 504 => panic!("{answer:?}"),
            _ => (check.outcome, check.may_be_degraded) = (CallerOutcome::Nothing, true),
        }
        let Some(pause) = retry.filter(|_| !check.is_retried) else { break };
        sleep(pause).await;
        check.is_retried = true;
    }
    check
}

/// Returns whether the check was charged, or an error if its counts contradict the response that its caller got.
async fn is_taken(api: &ApiClient, check: &SentCheck) -> Result<bool, String> {
    let mut counts = Vec::new();
    for (place, (policy, cost)) in ITEMS.into_iter().enumerate() {
        let count = usage(api, policy, &format!("{}-{place}", check.id), &["used", "reserved"]).await;
        let taken = if policy == "tokens" { json!([0, cost]) } else { json!([cost, 0]) };
        counts.push((policy, count == taken, count == json!([0, 0]), count));
    }
    let is_taken = counts[0].1;
    let fits = |(policy, has_all, has_none, _): &(&str, bool, bool, Value)| match is_taken {
        true => *has_all || *policy == "slow" && check.may_be_degraded && *has_none,
        false => *has_none,
    };
    let is_explained =
        check.outcome == CallerOutcome::Nothing || is_taken == (check.outcome == CallerOutcome::Admitted);
    (counts.iter().all(fits) && is_explained)
        .then_some(is_taken)
        .ok_or(format!("{} {:?} {counts:?}", check.id, check.outcome))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_count_is_what_was_acknowledged_and_unanswered_checks_are_all_or_nothing() {
    let mut cluster = Cluster::builder().start().await;
    let apis = cluster.apis();
    for (policy, spec) in [
        ("monthly", json!({ "algorithm": "calendar", "rate": "1000000/month" })),
        ("tokens", json!({ "algorithm": "calendar", "rate": "1000/month" })),
        ("slow", json!({ "rate": "1/day", "burst": 100 })),
        ("slots", json!({ "algorithm": "concurrency", "limit": 1 })),
    ] {
        apis[0].put_policy(policy, spec).await.expect_status(201);
    }
    let mut checks = Vec::new();
    for victim in 1..=3 {
        cluster.wait_serving("slow").await;
        let (admitted, is_killed) = (Cell::new(0), Cell::new(false));
        let caller = async |number: usize| {
            let mut own = Vec::new();
            while !is_killed.get() {
                let id = format!("{victim}-{number}-{}", own.len());
                let check = send(&apis, number % 3, id, RETRIES[number / 3 % 3]).await;
                admitted.set(admitted.get() + usize::from(check.outcome == CallerOutcome::Admitted));
                own.push(check);
            }
            own
        };
        let killer = async {
            until("checks are admitted", WAIT_MAX, async || admitted.get() >= CALLERS).await;
            cluster.kill(victim);
            is_killed.set(true);
        };
        checks.extend(tokio::join!(join_all((0..CALLERS).map(caller)), killer).0.into_iter().flatten());
        cluster.start(victim);
        cluster.wait_ready(victim).await;
    }
    assert!(
        checks.iter().any(|it| it.outcome == CallerOutcome::Nothing)
            && checks.iter().any(|it| it.is_retried && it.outcome == CallerOutcome::Admitted)
    );

    // The shards themselves finish the checks that the dead nodes have left undecided.
    let began = std::time::Instant::now();
    let mut taken = 0;
    for check in &checks {
        taken += loop {
            match is_taken(&apis[0], check).await {
                Ok(is_taken) => break u64::from(is_taken),
                Err(wrong) => assert!(began.elapsed() < WAIT_MAX, "{wrong}"),
            }
            sleep(Duration::from_millis(100)).await;
        };
    }
    let team = async || usage(&apis[1], "monthly", "team", &["used", "reserved"]).await == json!([taken, 0]);
    until("the shared key has one for each check that is taken", WAIT_MAX, team).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refund_right_after_the_response_finds_every_part_of_a_multi_shard_check() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    api.put_policy("monthly", json!({ "algorithm": "calendar", "rate": "10/month" })).await.expect_status(201);
    let one = async |id: u32| {
        let keys = [0, 1, 2].map(|place| format!("{id}-{place}"));
        let checks = keys.each_ref().map(|key| item("monthly", key, 4));
        call(&api, "POST", "/v1/limits/check", json!({ "request_id": id.to_string(), "checks": checks }))
            .await
            .expect_status(200);
        for key in keys {
            let refund = json!({ "request_id": id.to_string(), "policy": "monthly", "key": key, "cost": 4 });
            assert_eq!(
                call(&api, "POST", "/v1/limits/refund", refund).await.expect_status(200).json()["remaining"],
                10
            );
        }
    };
    join_all((0..30).map(one)).await;
}
