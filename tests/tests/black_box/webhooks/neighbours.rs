//! Tests that misbehaving receivers delay no healthy one and use little memory. The same goes for an account that
//! causes as much work as it can.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use onceward_tests::{
    client::ApiClient,
    cluster::Cluster,
    is_long,
    ports::free_port,
    process_stats::resident_bytes,
    receiver::{Behaviour, Delivery, Receiver},
    webhooks::{AcceptedMessage, assert_deliveries, publish_until_accepted},
};
use serde_json::json;
use tokio::{sync::mpsc, task::JoinSet};

use super::{SOON, cluster, until};

const BAD: usize = 20;
const GOOD_PER_S: u32 = 100;
const BAD_PER_S: u32 = 2;
const P99_MAX: Duration = Duration::from_millis(100);
/// How much the memory of a node may grow meanwhile. This includes caches and tables that warm up.
const GROWTH_MAX: u64 = 160 << 20;

/// Publishes at a steady rate, however long the responses take. Returns the accepted messages, and when each publish
/// began.
async fn publish_steadily(
    apis: &[ApiClient],
    event_type: &'static str,
    rate: u32,
    length: Duration,
) -> Vec<(AcceptedMessage, Instant)> {
    let accepted = Arc::<Mutex<Vec<(AcceptedMessage, Instant)>>>::default();
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
    let (mut publishes, end) = (JoinSet::new(), Instant::now() + length);
    // Messages of two runs must differ.
    let run = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos();
    while Instant::now() < end {
        ticks.tick().await;
        let (apis, accepted, turn) = (apis.to_vec(), accepted.clone(), publishes.len());
        publishes.spawn(async move {
            let began = Instant::now();
            let id = format!("{event_type}-{run}-{turn}");
            let payload = json!({ "turn": turn });
            let (message, _) = publish_until_accepted(&apis, turn, "shop", event_type, &id, &payload).await;
            accepted.lock().unwrap().push((message, began));
        });
    }
    publishes.join_all().await;
    std::mem::take(&mut *accepted.lock().unwrap())
}

/// The median and the 99th percentile of the time from the start of a publish until its first delivery was read.
fn latencies(deliveries: &[Delivery], accepted: &[(AcceptedMessage, Instant)]) -> (Duration, Duration) {
    let mut first = BTreeMap::new();
    for delivery in deliveries {
        first.entry(delivery.id()).or_insert(delivery.at);
    }
    let mut latencies: Vec<Duration> =
        accepted.iter().map(|(message, began)| first[message.id.as_str()].saturating_duration_since(*began)).collect();
    latencies.sort();
    (latencies[latencies.len() / 2], latencies[latencies.len() * 99 / 100])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn healthy_endpoint_is_not_delayed_by_twenty_that_hang_trickle_refuse_reset_or_fail() {
    let length = Duration::from_secs(if is_long() { 60 } else { 10 });
    let mut cluster = cluster().start().await;
    let (receiver, apis) = (Receiver::start().await, cluster.apis());
    apis[0].create_app("shop").await;
    let good = apis[0].create_endpoint("shop", &receiver, "/good", json!({ "filterTypes": ["good"] })).await;
    make_bad_endpoints(&apis[0], &receiver).await;
    let warm_up = publish_steadily(&apis, "good", GOOD_PER_S, Duration::from_secs(1)).await;
    let resident = |cluster: &Cluster| cluster.pids().into_iter().map(resident_bytes).collect::<Vec<u64>>();
    let before = resident(&cluster);

    let (measured, bad) = tokio::join!(
        publish_steadily(&apis, "good", GOOD_PER_S, length),
        publish_steadily(&apis, "bad", BAD_PER_S, length)
    );
    let total = warm_up.len() + measured.len();
    until("all arrive", SOON, async || receiver.distinct("/good") >= total).await;
    let (deliveries, after) = (receiver.deliveries("/good"), resident(&cluster));
    let (median, p99) = latencies(&deliveries, &measured);
    println!(
        "{} messages beside {} to each of {BAD} bad endpoints: publish to delivery p50 {median:?}, p99 {p99:?}; \
         resident MiB {:?}, then {:?}",
        measured.len(),
        bad.len(),
        before.iter().map(|bytes| bytes >> 20).collect::<Vec<u64>>(),
        after.iter().map(|bytes| bytes >> 20).collect::<Vec<u64>>()
    );
    // In a short run, the machine may be busy with something else.
    assert!(!is_long() || p99 < P99_MAX, "p99 is {p99:?}");
    for (before, after) in before.iter().zip(&after) {
        assert!(after.saturating_sub(*before) < GROWTH_MAX, "a node grew from {before} to {after} bytes");
    }
    let accepted: Vec<AcceptedMessage> = warm_up.into_iter().chain(measured).map(|(message, _)| message).collect();
    assert_deliveries("/good", &deliveries, &accepted, &good.secret);
    let tried = (0..BAD).filter(|n| n % KINDS == REFUSES || receiver.count(&bad_path(*n)) > 0).count();
    assert_eq!(tried, BAD, "the bad ones were tried");
    cluster.assert_equal_state().await;
}

/// The number of kinds of bad receivers. One kind refuses connections.
const KINDS: usize = 6;
const REFUSES: usize = 5;

fn bad_path(n: usize) -> String {
    format!("/bad/{n}")
}

async fn make_bad_endpoints(api: &ApiClient, receiver: &Receiver) {
    let behaviours =
        [Behaviour::Hang, Behaviour::DripHead, Behaviour::DripBody, Behaviour::Reset, Behaviour::Answer(500)];
    let refusing = format!("http://127.0.0.1:{}/", free_port());
    for n in 0..BAD {
        let path = bad_path(n);
        let url = match behaviours.get(n % KINDS) {
            Some(behaviour) => {
                receiver.behave(&path, behaviour.clone());
                receiver.url(&path)
            }
            None => refusing.clone(),
        };
        api.create_endpoint_at("shop", &url, &path, json!({ "filterTypes": ["bad"] })).await;
    }
}

/// Payloads of one account must not use up the budget that all attempts share.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_with_a_hundred_slow_receivers_and_large_messages_delays_no_other_account() {
    const ENDPOINTS: usize = 98;
    // Both accounts are on one shard, and no attempt of the hostile one ends before the test does.
    let cluster = cluster().data_shards(1).set("webhooks.timeout_ms", 120_000).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("hostile").await;
    api.create_app("normal").await;
    for n in 0..ENDPOINTS {
        let path = format!("/slow/{n}");
        receiver.behave(&path, Behaviour::Hang);
        api.create_endpoint("hostile", &receiver, &path, json!({})).await;
    }
    let normal = api.create_endpoint("normal", &receiver, "/normal", json!({})).await;
    for _ in 0..6 {
        api.publish("hostile", "t", &json!({ "text": "x".repeat(250 << 10) })).await;
    }
    let mut before = 0;
    until("it has as much in flight as it gets", 3 * SOON, async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let received = receiver.received();
        received >= 80 && std::mem::replace(&mut before, received) == received
    })
    .await;
    let mut accepted = Vec::new();
    for n in 0..20 {
        accepted.push(api.publish("normal", "t", &json!({ "n": n, "text": "x".repeat(100 << 10) })).await);
    }
    until("all arrive", SOON, async || receiver.distinct("/normal") == accepted.len()).await;
    assert_deliveries("/normal", &receiver.deliveries("/normal"), &accepted, &normal.secret);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receivers_that_begin_to_hang_together_leave_permits_for_a_quiet_one() {
    // No attempt that hangs ends before the test does.
    let cluster =
        cluster().nodes(1).data_shards(1).with_memory_limit().set("webhooks.timeout_ms", 120_000).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let apps = Vec::from_iter((0..250).map(|n| format!("app-{n}")));
    for app in apps.iter().map(String::as_str).chain(["quiet"]) {
        api.create_app(app).await;
        api.create_endpoint(app, &receiver, if app == "quiet" { "/quiet" } else { "/hangs" }, json!({})).await;
    }
    let publish = async |app: &str, count| {
        let messages = vec![json!({ "account": app, "eventType": "t", "payload": {} }); count];
        api.try_json("POST", "/v1/messages", &json!({ "messages": messages })).await.unwrap().expect_status(200);
    };
    // Half of them are known to be healthy.
    for app in &apps[..125] {
        publish(app, 2).await;
    }
    receiver.wait("/hangs", 250, SOON).await;
    receiver.behave("/hangs", Behaviour::Hang);
    // Their last successes are no longer recent.
    tokio::time::sleep(Duration::from_secs(2)).await;
    for app in apps.iter().rev() {
        publish(app, 8).await;
    }
    receiver.wait("/hangs", 250 + 600, SOON).await;
    publish("quiet", 1).await;
    receiver.wait("/quiet", 1, SOON).await;

    // After some successes it has many attempts at once, which stay open here so that they can be counted.
    receiver.script("/quiet", vec![Behaviour::Answer(200); 12].into_iter().chain([Behaviour::Hang]));
    publish("quiet", 40).await;
    receiver.wait("/quiet", 1 + 12 + 10, SOON).await;
}

/// A log entry must also be limited by its work: sixteen messages to a hundred endpoints have few bytes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_with_large_fan_out_does_not_starve_other_accounts_commands() {
    const CALLS: usize = 24;
    // With sixteen messages, this is almost as much work as fits in one log entry, even with a slow build.
    const ENDPOINTS: usize = 30;
    let mut cluster = cluster().data_shards(1).start().await;
    let leader = cluster.leader_of_shard(1).await;
    let api = cluster.api(leader);
    api.create_app("hostile").await;
    for n in 0..ENDPOINTS {
        // Nothing is sent, but withheld deliveries are written, too.
        let body = json!({ "url": "http://127.0.0.1:9/", "uid": format!("e{n}"), "disabled": true });
        api.webhooks("POST", "/app/hostile/endpoint", &body).await.expect_status(201);
    }
    let begin = async |account: &str, key: &str| {
        let body = json!({ "account": account, "key": key, "fingerprint": "f", "lease_ms": 3_600_000 });
        api.try_json("POST", "/v1/idempotency/begin", &body).await.unwrap().expect_status(201).json()
    };
    let (answered, mut answers) = mpsc::unbounded_channel();
    let mut calls = JoinSet::new();
    let mut bodies = Vec::new();
    for n in 0..CALLS {
        let key = format!("k{n}");
        let token = &begin("hostile", &key).await["token"];
        let messages = vec![json!({ "eventType": "t", "payload": {} }); 16];
        let response = json!({ "status": 200, "body": "" });
        bodies.push(
            json!({ "account": "hostile", "key": key, "token": token, "response": response, "messages": messages }),
        );
    }
    for body in bodies {
        let (api, answered) = (api.clone(), answered.clone());
        calls.spawn(async move {
            // The response doesn't matter: an account that causes this much work may time out.
            let answer = api.try_json("POST", "/v1/idempotency/complete", &body).await;
            let _ = answered.send(answer.is_ok_and(|answer| answer.status == 200));
        });
    }
    // One entry is done, and all others are waiting.
    answers.recv().await;
    tokio::join!(begin("normal", "k0"), begin("normal", "k1"), begin("normal", "k2"));
    let meanwhile = std::iter::from_fn(|| answers.try_recv().ok()).filter(|is_done| *is_done).count();
    assert!(meanwhile < CALLS / 2, "{meanwhile} calls of {CALLS} went before three of somebody else");
    calls.join_all().await;
}
