//! Plans, reservations and slots with the client for Rust.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Json, Router,
    http::{StatusCode, Uri},
    response::IntoResponse,
    routing::get,
};
use onceward_client::{
    Assign, Cost, Credits, Error, InvalidCost, Limit, Onceward, ReserveError, middleware::RateLimit,
};
use onceward_tests::client::ApiClient;
use serde_json::{Value, json};

use super::{
    eventually, leases,
    rust::{DEADLINE, scripted_server, serve},
};

const HOUR: Duration = Duration::from_secs(3_600);

pub async fn run_all(onceward: &Onceward, node: ApiClient) {
    leases::put_policies(&node).await;
    readme_reservation_example_works(onceward).await.unwrap();
    plans_are_assigned_or_named(onceward).await;
    credits_and_overage_are_billed(onceward).await;
    a_lease_is_extended_and_settled_by_hand(onceward).await;
    a_reservation_is_settled_when_it_is_dropped(onceward).await;
    lost_responses_leak_no_slot(onceward, node).await;
}

/// Returns the slots in use, and the tokens consumed.
async fn state(onceward: &Onceward, key: &str) -> (u64, u64) {
    let usage = async |policy| onceward.usage(policy, key, None).await.unwrap();
    (usage("slots").await.used, 5_000 - usage("tokens").await.remaining)
}

async fn wait_for(onceward: &Onceward, key: &str, wanted: (u64, u64)) {
    eventually(&format!("{key} has {wanted:?}"), async || (state(onceward, key).await == wanted).then_some(())).await;
}

fn limits(key: &str) -> [Limit<'_>; 2] {
    [Limit::new("slots", key), Limit::new("tokens", key).cost(100)]
}

async fn readme_reservation_example_works(onceward: &Onceward) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    use std::error::Error;
    let generate = async || "1230".parse::<u64>();
    let limits = [Limit::new("slots", "alice"), Limit::new("tokens", "alice").cost(4_000)];
    let reservation = onceward.reserve(&limits, Duration::from_secs(30)).await?;
    let work = async |cost: Cost| Ok::<_, Box<dyn Error + Send + Sync>>(cost.set(generate().await?)?);
    reservation.run(work).await?;
    let failed = onceward.reserve(&[limits[0], limits[1].cost(100)], HOUR).await?.run(async |_| Err::<(), _>("down"));
    assert_eq!(failed.await, Err("down"));
    assert_eq!(state(onceward, "alice").await, (0, 1_230));
    Ok(())
}

async fn plans_are_assigned_or_named(onceward: &Onceward) {
    let plans = json!({ "pro": { "rate": "90/month" } });
    onceward
        .put_policy("monthly", &json!({ "algorithm": "calendar", "rate": "5/month", "plans": plans }))
        .await
        .unwrap();
    let key = "a/b ?";
    onceward.assign("monthly", &[Assign::key(key).plan("pro").anchor("2026-01-15")]).await.unwrap();
    let result = onceward.check("monthly", key).await.unwrap().results.remove(0);
    assert_eq!((result.plan.as_deref(), result.limit, result.used, result.debt), (Some("pro"), 90, Some(1), Some(0)));
    assert!(result.period.unwrap().start.contains("-15T00:00:00"));
    onceward.assign("monthly", &[Assign::key(key).plan(None)]).await.unwrap();
    let assignment = onceward.usage("monthly", key, None).await.unwrap().assignment.unwrap();
    assert!(assignment.plan.is_none() && assignment.anchor.is_some(), "{assignment:?}");
    assert_eq!(onceward.usage("monthly", "bob", Some("pro")).await.unwrap().limit, 90);
    assert_eq!(onceward.check_all(&[Limit::new("monthly", "bob").plan("pro")], None).await.unwrap().limit, 90);
    let error = onceward.assign("monthly", &[Assign::key(key).plan("gold")]).await.unwrap_err();
    assert!(error.to_string().contains("it has pro"), "{error}");
}

async fn credits_and_overage_are_billed(onceward: &Onceward) {
    let policy = json!({ "algorithm": "calendar", "rate": "5/month", "overage": 4, "keep_periods": 2 });
    onceward.put_policy("billed", &policy).await.unwrap();
    let (key, credits) = ("a/b ?", Credits::new("pi_1", 10));
    for _ in 0..2 {
        assert_eq!(onceward.add_credits("billed", key, credits.expires_at("2999-01-01")).await.unwrap(), 10);
    }
    let error = onceward.add_credits("billed", key, credits).await.unwrap_err();
    assert!(error.to_string().contains("another amount or expiry"), "{error}");
    for (cost, allowed) in [(20, false), (17, true)] {
        assert_eq!(onceward.check_all(&[Limit::new("billed", key).cost(cost)], None).await.unwrap().allowed, allowed);
    }
    let billing = onceward.usage("billed", key, None).await.unwrap().billing.unwrap();
    assert_eq!((billing.allowance, billing.credits, billing.prepaid, billing.overage), (Some(5), 0, 10, 2));
    let periods = onceward.history("billed", key).await.unwrap();
    let counts: Vec<_> = periods.iter().map(|it| (it.limit, it.charged, it.prepaid, it.overage, it.is_final)).collect();
    assert_eq!(counts, [(5, 17, 10, 2, false)]);
}

async fn a_lease_is_extended_and_settled_by_hand(onceward: &Onceward) {
    let [slot, tokens] = limits("hand");
    let all = [slot, tokens, Limit::new("requests", "hand").reserve(false)];
    let checked = onceward.check_with_lease(&all, "r1", HOUR).await.unwrap();
    assert_eq!((checked.results[1].reserved, checked.results[2].reserved.unwrap_or(0)), (Some(100), 0));
    assert!(onceward.extend_lease(&all, "r1", 2 * HOUR).await.unwrap().results[0].reset_after > HOUR * 3 / 2);
    onceward.settle_lease(&[slot, Limit::new("tokens", "hand")], "r1").await.unwrap();
    assert_eq!(state(onceward, "hand").await, (0, 100));
    let other_cost = onceward.settle_lease(&[tokens.cost(1)], "r1").await;
    assert!(matches!(other_cost, Err(Error::Refused { status: 422, .. })), "{other_cost:?}");
}

async fn a_reservation_is_settled_when_it_is_dropped(onceward: &Onceward) {
    let [slot, tokens] = limits("drop");
    let reservation = onceward.reserve(&[slot, tokens, tokens], HOUR).await.unwrap();
    assert_eq!(state(onceward, "drop").await, (1, 200));
    let denied = onceward.reserve(&[tokens.cost(4_900)], HOUR).await.err().unwrap();
    let ReserveError::RateLimited(decision) = denied else { panic!("{denied}") };
    assert_eq!(decision.results[0].denied_by.as_deref(), Some("reservations"));
    assert!(matches!(onceward.reserve(&[slot.reserve(false)], HOUR).await, Err(ReserveError::NothingToReserve)));
    assert_eq!(reservation.cost().set(u64::MAX), Err(InvalidCost::TooLarge(u64::MAX)));
    assert_eq!(reservation.cost().set_for("token", 1), Err(InvalidCost::NotReserved("token".to_owned())));
    reservation.cost().set_for("tokens", 30).unwrap();
    drop(reservation);
    wait_for(onceward, "drop", (0, 30)).await;
}

/// The operation, the request id and the status of each call that a relay has seen.
type RelayedCalls = Arc<Mutex<Vec<(String, Value, u16)>>>;

/// Returns a client whose first call of each `lost` operation gets a 504 with this `Retry-After`. Of those calls, only
/// a check reaches the node. Each lease lasts for an hour there, so none expires on a slow machine.
async fn lossy(node: ApiClient, lost: &'static [&str], retry_after: &'static str) -> (Onceward, RelayedCalls) {
    let seen = RelayedCalls::default();
    let calls = seen.clone();
    let relay = async move |uri: Uri, Json(mut body): Json<Value>| {
        let operation = uri.path().rsplit('/').next().unwrap().to_owned();
        let is_lost =
            lost.contains(&operation.as_str()) && calls.lock().unwrap().iter().all(|call| call.0 != operation);
        if let Some(lease_ms) = body.get_mut("lease_ms") {
            *lease_ms = json!(3_600_000);
        }
        let mut response = (StatusCode::GATEWAY_TIMEOUT, [("retry-after", retry_after)]).into_response();
        if !is_lost || operation == "check" {
            let headers = [("content-type", "application/json")];
            let answer = loop {
                let answer = node.send("POST", uri.path(), &headers, body.to_string().into_bytes()).await.unwrap();
                if answer.status < 500 {
                    break answer;
                }
            };
            if !is_lost {
                response = (StatusCode::from_u16(answer.status).unwrap(), answer.body).into_response();
            }
        }
        calls.lock().unwrap().push((operation, body["request_id"].take(), response.status().as_u16()));
        response
    };
    (Onceward::new([serve(Router::new().fallback(relay)).await]).unwrap().with_deadline(DEADLINE), seen)
}

async fn lost_responses_leak_no_slot(onceward: &Onceward, node: ApiClient) {
    let (client, seen) = lossy(node.clone(), &["check", "settle"], "0").await;
    client.reserve(&limits("retried"), HOUR).await.unwrap().settle().await.unwrap();
    assert_eq!(state(onceward, "retried").await, (0, 100));
    let calls = seen.lock().unwrap().clone();
    assert!(calls.len() >= 4 && calls.iter().all(|call| call.1 == calls[0].1), "{calls:?}");

    let (client, seen) = lossy(node.clone(), &["extend"], "3600").await;
    let reservation = client.reserve(&limits("renewed"), Duration::from_millis(150)).await.unwrap();
    let is_renewed = async || seen.lock().unwrap().iter().any(|call| call.0 == "extend" && call.2 == 200).then_some(());
    eventually("a renewal follows the one that failed", is_renewed).await;
    reservation.settle().await.unwrap();

    let (client, seen) = lossy(node, &["check"], "3600").await;
    let unknown = client.reserve(&limits("unknown"), HOUR).await.err().unwrap();
    assert!(matches!(unknown, ReserveError::Onceward(Error::Unavailable(_))), "{unknown}");
    let is_settled = async || seen.lock().unwrap().iter().any(|call| call.0 == "settle").then_some(());
    eventually("the lease is given back", is_settled).await;
    wait_for(onceward, "unknown", (0, 0)).await;
}

#[tokio::test]
async fn settling_a_degraded_reservation_does_not_wait_for_the_cluster() {
    const DEGRADED: &str = r#"{"results": [{"allowed": true, "degraded": "allowed"}]}"#;
    let (url, _) = scripted_server(vec![(200, &[], DEGRADED), (503, &[("retry-after", "3600")], "")]).await;
    let reservation = Onceward::new([url]).unwrap().reserve(&[Limit::new("slots", "ann")], HOUR).await.unwrap();
    reservation.settle().await.unwrap();
}

#[test]
fn invalid_rate_limit_options_are_reported_immediately() {
    let onceward = Onceward::new(["http://127.0.0.1:1"]).unwrap();
    let (empty, rate) = (|| RateLimit::empty(&onceward), || RateLimit::new(&onceward, "1/s"));
    for (limit, message) in [
        (empty(), "1 to 16 policies"),
        (rate().slots("a").reserve("a", |_| 1), "each of them once"),
        (empty().slots("5/s"), "concurrency"),
        (rate().plan(|_| None), "stored policy"),
        (empty().slots("a").cost(|_| 2), "cost needs"),
        (rate().counts([4]), "list of statuses"),
        (empty().slots("a").counts([401]), "counts needs"),
        (empty().slots("a").lease(Duration::ZERO), "100 ms"),
        (rate().lease(HOUR), "lease needs"),
    ] {
        let layered = || Router::<()>::new().route("/", get(async || ())).layer(limit);
        let panic = catch_unwind(AssertUnwindSafe(layered)).unwrap_err();
        let told = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        assert!(told.unwrap().contains(message), "{told:?}");
    }
}
