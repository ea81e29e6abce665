//! Tests of how a receiver's response decides what happens to a delivery, and that deliveries are signed, numbered and
//! throttled.

use std::time::{Duration, Instant};

use onceward_tests::{
    client::ApiClient,
    cluster::Cluster,
    receiver::{Behaviour, Delivery, Receiver},
    webhooks::{Endpoint, assert_deliveries},
};
use serde_json::{Value, json};

use super::{SOON, cluster, schedule, until};

const TIMEOUT_MS: i64 = 1_000;
/// The number of bytes of a receiver's response that are stored.
const ANSWER_BYTES_MAX: usize = 16 << 10;

fn answers(status: u16, headers: &[(&str, &str)], body: &[u8]) -> Behaviour {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Behaviour::AnswerWith { status, headers, body: body.to_vec() }
}

async fn app(api: &ApiClient, uid: &str, receiver: &Receiver, path: &str) -> Endpoint {
    api.create_app(uid).await;
    api.create_endpoint(uid, receiver, path, json!({ "uid": "ep" })).await
}

async fn endpoint(api: &ApiClient, app: &str) -> Value {
    api.webhooks_get(&format!("/app/{app}/endpoint/ep")).await.expect_status(200).json()
}

/// Creates an operational endpoint at a path of the receiver, and returns its secret.
async fn watch(api: &ApiClient, receiver: &Receiver, path: &str) -> String {
    let types = ["endpoint.disabled", "endpoint.enabled", "message.attempt.exhausted", "message.attempt.recovered"];
    let body = json!({ "url": receiver.url(path), "filterTypes": types });
    let made = api.webhooks("POST", "/operational-webhook/endpoint", &body).await.expect_status(201).json();
    let id = made["id"].as_str().unwrap().to_owned();
    let secret = api.webhooks_get(&format!("/operational-webhook/endpoint/{id}/secret")).await.expect_status(200);
    secret.json()["key"].as_str().unwrap().to_owned()
}

/// The operational messages about an application.
fn operational_events(receiver: &Receiver, path: &str, app: &str) -> Vec<(Delivery, Value)> {
    let all = receiver.deliveries(path).into_iter().map(|delivery| {
        let body: Value = serde_json::from_str(delivery.text()).unwrap();
        (delivery, body)
    });
    all.filter(|(_, body)| body["data"]["appUid"] == app).collect()
}

fn kinds(told: &[(Delivery, Value)]) -> Vec<&str> {
    told.iter().map(|(_, body)| body["type"].as_str().unwrap()).collect()
}

/// Checks that there was this operational message about an application, and no other.
async fn assert_only_event(receiver: &Receiver, path: &str, app: &str, secret: &str, kind: &str) {
    until(&format!("{kind} of {app} is told"), SOON, async || !operational_events(receiver, path, app).is_empty())
        .await;
    let told = operational_events(receiver, path, app);
    assert_eq!(kinds(&told), [kind], "{told:?}");
    let (delivery, body) = &told[0];
    assert!(delivery.is_signed_with(secret), "{delivery:?}");
    assert_eq!(delivery.headers.get("onceward-sequence"), None, "operational messages have no sequence");
    assert!(body["data"]["endpointId"].as_str().is_some_and(|id| id.starts_with("ep_")), "{body}");
}

/// Starts a single node with a short retry schedule.
async fn node() -> Cluster {
    let waits = schedule(&[200, 400]);
    let node = cluster().nodes(1).set("webhooks.retry_schedule_ms", waits).set("webhooks.timeout_ms", TIMEOUT_MS);
    node.with_memory_limit().start().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn response_410_disables_the_endpoint_and_later_messages_are_kept_and_numbered() {
    let mut cluster = cluster().set("webhooks.retry_schedule_ms", schedule(&[200, 400])).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let secret = watch(&api, &receiver, "/ops").await;
    app(&api, "gone", &receiver, "/gone").await;
    receiver.behave("/gone", Behaviour::Answer(410));
    let first = api.publish("gone", "t", &json!({ "n": 1 })).await;
    let attempts = api.wait_attempts("gone", &first.id, 1, SOON).await;
    assert_eq!((&attempts[0]["status"], &attempts[0]["responseStatusCode"]), (&json!(2), &json!(410)), "{attempts:?}");
    assert_eq!(endpoint(&api, "gone").await["disabled"], true);
    let withheld = api.publish("gone", "t", &json!({ "n": 2 })).await;
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    assert_eq!(receiver.count("/gone"), 1, "it said that it wants no more");
    let kept = api.webhooks_get(&format!("/app/gone/msg/{}", withheld.id)).await.expect_status(200).json();
    assert_eq!(kept["payload"], json!({ "n": 2 }));

    assert_only_event(&receiver, "/ops", "gone", &secret, "endpoint.disabled").await;

    receiver.behave("/gone", Behaviour::Answer(200));
    api.webhooks("PATCH", "/app/gone/endpoint/ep", &json!({ "disabled": false })).await.expect_status(200);
    api.publish("gone", "t", &json!({ "n": 3 })).await;
    let deliveries = receiver.wait("/gone", 2, SOON).await;
    let seen: Vec<(u64, &str)> = deliveries.iter().map(|delivery| (delivery.sequence(), delivery.text())).collect();
    assert_eq!(seen, [(1, r#"{"n":1}"#), (3, r#"{"n":3}"#)], "the hole tells of the second");
    let told = receiver.wait("/ops", 2, SOON).await;
    assert!(told[1].text().starts_with(r#"{"type":"endpoint.enabled""#), "{told:?}");
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_can_abort_a_message_or_disable_its_endpoint_with_a_header() {
    let cluster = cluster().set("webhooks.retry_schedule_ms", schedule(&[600_000])).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    for (wish, is_retried, is_disabled) in
        [("other", true, false), ("abort-message", false, false), ("disable", false, true)]
    {
        let path = format!("/{wish}");
        app(&api, wish, &receiver, &path).await;
        receiver.behave(&path, answers(500, &[("webhook-delivery", wish)], b""));
        let message = api.publish(wish, "t", &json!({})).await;
        api.wait_attempts(wish, &message.id, 1, SOON).await;
        let destinations = api.webhooks_get(&format!("/app/{wish}/msg/{}/endpoint", message.id)).await.json();
        assert_eq!(destinations["data"][0]["nextAttempt"].is_string(), is_retried, "{wish}: {destinations}");
        assert_eq!(endpoint(&api, wish).await["disabled"], is_disabled, "{wish}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deliveries_carry_signature_headers_for_each_configured_prefix() {
    let cluster = cluster().set("webhooks.header_prefixes", vec!["webhook", "acme"]).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let endpoint = app(&api, "prefixes", &receiver, "/prefixes").await;
    api.publish("prefixes", "t", &json!({})).await;
    let delivery = &receiver.wait("/prefixes", 1, SOON).await[0];
    assert!(delivery.is_signed_with(&endpoint.secret), "{delivery:?}");
    for name in ["id", "timestamp", "signature"] {
        assert_eq!(delivery.header(&format!("acme-{name}")), delivery.header(&format!("webhook-{name}")));
        assert_eq!(delivery.headers.get(format!("svix-{name}")), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redirect_is_a_failure_and_is_never_followed() {
    let cluster = node().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    app(&api, "redirected", &receiver, "/redirected").await;
    let elsewhere = receiver.url("/elsewhere");
    receiver.behave("/redirected", answers(307, &[("location", &elsewhere)], b""));
    let message = api.publish("redirected", "t", &json!({})).await;
    let attempts = api.wait_attempts("redirected", &message.id, 3, SOON).await;
    assert!(attempts.iter().all(|attempt| attempt["responseStatusCode"] == 307), "{attempts:?}");
    assert_eq!(receiver.count("/elsewhere"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_delivery_is_marked_exhausted_with_an_event_when_its_schedule_ends() {
    let mut cluster = cluster().set("webhooks.retry_schedule_ms", schedule(&[200, 400])).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let secret = watch(&api, &receiver, "/ops").await;
    app(&api, "exhausted", &receiver, "/exhausted").await;
    receiver.behave("/exhausted", answers(500, &[], b"down for maintenance"));
    let message = api.publish("exhausted", "t", &json!({})).await;
    let attempts = api.wait_attempts("exhausted", &message.id, 3, SOON).await;
    let failed = |attempt: &Value| attempt["status"] == 2 && attempt["response"] == "down for maintenance";
    assert!(attempts.iter().all(failed), "{attempts:?}");
    for (status, count) in [(0, 0), (2, 3)] {
        let path = format!("/app/exhausted/attempt/msg/{}?status={status}", message.id);
        let listed = api.webhooks_get(&path).await.expect_status(200).json();
        assert_eq!(listed["data"].as_array().unwrap().len(), count, "status {status}: {listed}");
    }
    let path = format!("/app/exhausted/msg/{}/endpoint", message.id);
    let standing = api.webhooks_get(&path).await.expect_status(200).json()["data"][0].clone();
    assert_eq!((&standing["status"], &standing["nextAttempt"]), (&json!(2), &json!(null)), "{standing}");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(receiver.count("/exhausted"), 3);
    assert_eq!(endpoint(&api, "exhausted").await["disabled"], false);
    assert_only_event(&receiver, "/ops", "exhausted", &secret, "message.attempt.exhausted").await;
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_is_respected_when_it_is_longer_than_the_scheduled_wait() {
    let cluster = node().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    app(&api, "retry-after", &receiver, "/retry-after").await;
    receiver.script("/retry-after", [answers(503, &[("retry-after", "2")], b""), Behaviour::Answer(200)]);
    let message = api.publish("retry-after", "t", &json!({})).await;
    let deliveries = receiver.wait("/retry-after", 2, SOON).await;
    let waited = deliveries[1].at - deliveries[0].at;
    assert!(waited >= Duration::from_secs(2), "asked to wait 2 s, came after {waited:?}");
    assert!(deliveries.iter().all(|delivery| delivery.id() == message.id && delivery.sequence() == 1));
    let stamps: Vec<u64> =
        deliveries.iter().map(|delivery| delivery.header("webhook-timestamp").parse().unwrap()).collect();
    assert!(stamps[1] > stamps[0], "the time is that of the attempt: {stamps:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_receiver_response_is_truncated_at_a_character_boundary() {
    let cluster = node().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    app(&api, "cut", &receiver, "/cut").await;
    let body = format!("a{}", "ü".repeat(ANSWER_BYTES_MAX));
    receiver.script("/cut", [answers(500, &[], body.as_bytes()), answers(200, &[], b"\xff\xfe ok")]);
    let message = api.publish("cut", "t", &json!({})).await;
    let attempts = api.wait_attempts("cut", &message.id, 2, SOON).await;
    let kept = attempts[1]["response"].as_str().unwrap();
    assert!(body.starts_with(kept), "{kept:?}");
    assert!((ANSWER_BYTES_MAX - 2..=ANSWER_BYTES_MAX).contains(&kept.len()), "{} bytes are kept", kept.len());
    assert!(attempts[0]["response"].as_str().unwrap().ends_with(" ok"), "{attempts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_has_one_total_deadline_even_if_the_receiver_hangs_or_trickles_bytes() {
    let cluster = node().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let ways = [("hang", Behaviour::Hang), ("drip-head", Behaviour::DripHead), ("drip-body", Behaviour::DripBody)];
    for (name, behaviour) in &ways {
        let path = format!("/{name}");
        app(&api, name, &receiver, &path).await;
        receiver.script(&path, [behaviour.clone(), Behaviour::Answer(200)]);
    }
    for (name, _) in ways {
        let message = api.publish(name, "t", &json!({})).await;
        // The status decides, so a 200 whose body stalls is not sent again.
        let statuses: &[u64] = if name == "drip-body" { &[0] } else { &[0, 2] };
        let attempts = api.wait_attempts(name, &message.id, statuses.len(), SOON).await;
        assert!(attempts.iter().map(|attempt| &attempt["status"]).eq(statuses), "{attempts:?}");
        assert_eq!(attempts[0]["responseStatusCode"], 200);
        let first = attempts.last().unwrap();
        let took_ms = first["responseDurationMs"].as_i64().unwrap();
        assert!((TIMEOUT_MS - 50..TIMEOUT_MS + 2_000).contains(&took_ms), "{name}: {first}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_200_whose_body_breaks_off_is_a_success() {
    let cluster = node().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    app(&api, "cut", &receiver, "/cut").await;
    receiver.behave("/cut", Behaviour::CutBody);
    let message = api.publish("cut", "t", &json!({})).await;
    let attempts = api.wait_attempts("cut", &message.id, 1, SOON).await;
    assert!(
        attempts.iter().all(|attempt| attempt["status"] == 0 && attempt["responseStatusCode"] == 200),
        "{attempts:?}"
    );
}

/// A single failed attempt after a quiet time must not disable an endpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exhausted_messages_over_the_whole_period_disable_an_endpoint_but_failed_attempts_do_not() {
    const PERIOD: Duration = Duration::from_secs(3);
    let mut cluster = cluster()
        .set("webhooks.retry_schedule_ms", schedule(&[200]))
        .set("webhooks.disable_after_ms", PERIOD.as_millis() as i64)
        .start()
        .await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    watch(&api, &receiver, "/ops").await;
    app(&api, "failing", &receiver, "/failing").await;
    app(&api, "mending", &receiver, "/mending").await;
    receiver.behave("/failing", Behaviour::Answer(500));
    // The first message is exhausted. The second one fails once, when the period is over, and then arrives.
    receiver.script("/mending", [500, 500, 500, 200].map(Behaviour::Answer));
    let first = api.publish("mending", "t", &json!({ "n": 1 })).await;
    api.wait_attempts("mending", &first.id, 2, SOON).await;
    let began = Instant::now();
    until("it is disabled", 2 * SOON, async || {
        // It doesn't matter if a busy node refuses one of them.
        let _ = api.try_publish("failing", r#"{"eventType": "t", "payload": {}}"#).await;
        tokio::time::sleep(Duration::from_millis(250)).await;
        endpoint(&api, "failing").await["disabled"] == true
    })
    .await;
    assert!(began.elapsed() >= PERIOD, "after {:?}", began.elapsed());
    let second = api.publish("mending", "t", &json!({ "n": 2 })).await;
    let attempts = api.wait_attempts("mending", &second.id, 2, SOON).await;
    assert_eq!((&attempts[0]["status"], &attempts[1]["status"]), (&json!(0), &json!(2)), "{attempts:?}");
    assert_eq!(endpoint(&api, "mending").await["disabled"], false);
    let disabled = || {
        let told = operational_events(&receiver, "/ops", "failing").into_iter().map(|(_, body)| body);
        told.filter(|body| body["type"] == "endpoint.disabled").collect::<Vec<Value>>()
    };
    until("the owner is told", SOON, async || !disabled().is_empty()).await;
    let told = disabled();
    assert!(told.len() == 1 && told[0]["data"]["failSince"].is_string(), "{told:?}");
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_attempt_is_logged_with_its_message_endpoint_and_outcome() {
    let node = cluster().nodes(1).set("log.level", "debug").set("webhooks.retry_schedule_ms", schedule(&[200]));
    let mut node = node.start().await;
    let (receiver, api) = (Receiver::start().await, node.api(1));
    let (good, bad) = (app(&api, "good", &receiver, "/good").await, app(&api, "bad", &receiver, "/bad").await);
    receiver.behave("/bad", Behaviour::Answer(500));
    let arrives = api.publish("good", "t", &json!({})).await;
    let fails = api.publish("bad", "t", &json!({})).await;
    api.wait_attempts("bad", &fails.id, 2, SOON).await;
    for (message, endpoint, outcome, level) in [
        (&arrives, &good, "succeeded", "DEBUG"),
        (&fails, &bad, "will be tried again", "DEBUG"),
        (&fails, &bad, "given up", "INFO"),
    ] {
        let says = |line: &str| [&message.id, &endpoint.id, outcome, level].iter().all(|part| line.contains(*part));
        until(outcome, SOON, async || node.node(1).log().lines().any(says)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotated_secret_and_new_url_apply_from_the_next_attempt_even_with_warm_caches() {
    const MESSAGES: usize = 60;
    const GRACE: Duration = Duration::from_secs(2);
    let cluster = cluster().set("webhooks.retry_schedule_ms", schedule(&[300; 10])).start().await;
    let (receiver, apis) = (Receiver::start().await, cluster.apis());
    let old = app(&apis[0], "shop", &receiver, "/old").await.secret;
    let mut accepted = Vec::new();
    let (mut rotated_at, mut rotation) = (0, Instant::now());
    let mut new = old.clone();
    for n in 0..MESSAGES {
        if n == MESSAGES / 3 {
            let rotate = json!({ "gracePeriodSeconds": GRACE.as_secs() });
            let path = "/app/shop/endpoint/ep/secret/rotate";
            rotation = Instant::now();
            let rotated = apis[1].webhooks("POST", path, &rotate).await.expect_status(200);
            rotated_at = n;
            new = apis[2].secret("shop", "ep").await;
            assert_eq!(rotated.json()["key"], json!(new));
        }
        accepted.push(apis[n % 3].publish("shop", "t", &json!({ "n": n })).await);
    }
    assert_ne!(old, new);
    until("all arrive", SOON, async || receiver.distinct("/old") >= MESSAGES).await;
    for delivery in receiver.deliveries("/old") {
        let n = accepted.iter().position(|message| message.id == delivery.id()).unwrap();
        let within_grace = delivery.at < rotation + GRACE;
        assert!(delivery.is_signed_with(&old) || !within_grace, "within the grace time: {delivery:?}");
        if n >= rotated_at {
            assert!(delivery.is_signed_with(&new), "message {n} was published after the rotation: {delivery:?}");
        }
    }
    tokio::time::sleep(GRACE + Duration::from_millis(200)).await;
    // A failed delivery is retried with the URL and the secret that the endpoint has at that moment.
    receiver.behave("/old", Behaviour::Answer(500));
    let last = apis[0].publish("shop", "t", &json!({ "n": "last" })).await;
    apis[0].wait_attempts("shop", &last.id, 1, SOON).await;
    let moved = json!({ "url": receiver.url("/new") });
    apis[1].webhooks("PATCH", "/app/shop/endpoint/ep", &moved).await.expect_status(200);
    let delivery = receiver.wait("/new", 1, SOON).await.remove(0);
    assert_eq!((delivery.id(), delivery.sequence()), (last.id.as_str(), MESSAGES as u64 + 1));
    assert!(delivery.is_signed_with(&new) && !delivery.is_signed_with(&old), "the grace time is over: {delivery:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_rate_limit_holds_in_every_interval_and_custom_headers_cannot_replace_ours() {
    const RATE: u64 = 10;
    const MESSAGES: u64 = 35;
    let cluster = cluster().start().await;
    let (receiver, apis) = (Receiver::start().await, cluster.apis());
    apis[0].create_app("shop").await;
    let more = json!({ "rateLimit": RATE, "headers": { "X-Tenant": "acme", "Authorization": "Basic eDp5" } });
    let throttled = apis[0].create_endpoint("shop", &receiver, "/throttled", more).await;
    apis[0].create_endpoint("shop", &receiver, "/free", json!({})).await;
    let (mut accepted, began) = (Vec::new(), Instant::now());
    for n in 0..MESSAGES as usize {
        accepted.push(apis[n % 3].publish("shop", "t", &json!({ "n": n })).await);
    }
    receiver.wait("/free", accepted.len(), SOON).await;
    let free = began.elapsed();
    until("all arrive", SOON, async || receiver.distinct("/throttled") >= accepted.len()).await;
    let deliveries = receiver.deliveries("/throttled");
    println!("{MESSAGES} messages: {free:?} without a throttle, {:?} at {RATE}/s", began.elapsed());
    for (n, from) in deliveries.iter().enumerate() {
        for (count, to) in deliveries[n..].iter().enumerate() {
            // This is what one second admits at once, plus the rate over the interval. Reading the deliveries takes a
            // moment, too.
            let admitted = RATE as f64 * (1.0 + (to.at - from.at).as_secs_f64() + 0.1);
            assert!((count + 1) as f64 <= admitted + 1.0, "{} within {:?}", count + 1, to.at - from.at);
        }
    }
    assert_deliveries("/throttled", &deliveries, &accepted, &throttled.secret);
    for delivery in &deliveries {
        assert_eq!((delivery.header("x-tenant"), delivery.header("authorization")), ("acme", "Basic eDp5"));
        assert_eq!(delivery.header("content-type"), "application/json");
        assert!(delivery.header("user-agent").starts_with("Onceward/"), "{delivery:?}");
    }
}
