//! Tests of a route's timeouts. Where a timeout must expire, the other side stays silent forever. The timeout is
//! [`LONG_MS`] if something has to happen before it expires, so that a busy machine doesn't fail the test.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    site::{ANN, Case, GateCluster, cases, exempt, keyed, keyed_with, merged},
    streams::{EVENTS, begin, retry},
    upstream::{Upstream, unresponsive},
    wire::{LAST_CHUNK, RawConnection, chunk, response, stream_head},
};

const SHORT_MS: u64 = 200;
const LONG_MS: u64 = 4_000;

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        timeout_limits_idle_time_not_total_duration,
        response_body_may_pause_for_longer_than_the_header_timeout,
        idle_stream_is_cut_off,
        upstream_that_never_responds_causes_504,
        late_response_is_stored_wherever_the_upstream_stalls,
        late_refusal_frees_the_key,
        connect_timeout_counts_as_never_sent,
        timeouts_have_bounds_and_defaults,
    ]
}

fn with(route: Value, timeout: &str, ms: u64) -> Value {
    merged(route, json!({timeout: ms}))
}

/// Writes small chunks for longer than [`LONG_MS`], and ends the body.
async fn drip(wire: &mut RawConnection) {
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(LONG_MS + 500) {
        wire.write(&chunk("x")).await;
        sleep(Duration::from_millis(50)).await;
    }
    wire.write(LAST_CHUNK).await;
}

async fn timeout_limits_idle_time_not_total_duration(site: &GateCluster) {
    let routes = [
        keyed_with("/keyed", json!({"timeout_ms": LONG_MS})),
        with(exempt("/download"), "idle_timeout_ms", LONG_MS),
        with(exempt("/upload"), "timeout_ms", LONG_MS),
    ];
    let gate = site.gate("dripping", json!({"routes": routes})).await;
    let (mut keyed, mut keyed_call) = begin(&gate, "keyed", &stream_head(200, EVENTS, &[])).await;
    let (mut download, mut download_call) = begin(&gate, "download", &stream_head(200, EVENTS, &[])).await;
    let mut upload = gate.open(1, "POST /upload", &["transfer-encoding: chunked"], "").await;
    tokio::join!(drip(&mut keyed_call), drip(&mut download_call), drip(&mut upload));
    let rest = String::from_utf8(keyed.chunks().await.unwrap()).unwrap();
    retry(&gate, "keyed").await.expect_replay(&format!("first{rest}"));
    download.chunks().await.unwrap();
    upload.message().await.unwrap().expect_status(200);
}

async fn response_body_may_pause_for_longer_than_the_header_timeout(site: &GateCluster) {
    let gate = site.gate("quiet", json!({"routes": [with(exempt("/**"), "timeout_ms", LONG_MS)]})).await;
    let (mut client, mut call) = begin(&gate, "events", &stream_head(200, EVENTS, &[])).await;
    sleep(Duration::from_millis(LONG_MS + 500)).await;
    call.write(&(chunk("late") + LAST_CHUNK)).await;
    assert_eq!(client.chunks().await.unwrap(), b"late");
}

async fn idle_stream_is_cut_off(site: &GateCluster) {
    let routes = [
        with(exempt("/plain"), "idle_timeout_ms", LONG_MS),
        with(keyed_with("/idle", json!({"timeout_ms": 600_000})), "idle_timeout_ms", LONG_MS),
        keyed_with("/keyed", json!({"timeout_ms": LONG_MS})),
        keyed_with("/takeover", json!({"timeout_ms": LONG_MS, "on_lease_expiry": "takeover"})),
    ];
    let gate = site.gate("silent", json!({"routes": routes})).await;
    let mut streams = Vec::new();
    for key in ["plain", "takeover", "idle", "keyed"] {
        streams.push((key, begin(&gate, key, &stream_head(200, EVENTS, &[])).await));
    }
    for (key, (mut client, mut call)) in streams {
        assert!(client.chunks().await.is_err());
        if ["plain", "takeover"].contains(&key) {
            assert!(call.head().await.is_err(), "the gate closes its connection to the upstream");
        }
    }
    for key in ["idle", "keyed"] {
        retry(&gate, key).await.expect_problem(409, "indeterminate");
    }
}

async fn upstream_that_never_responds_causes_504(site: &GateCluster) {
    let routes = [with(keyed("/keyed"), "timeout_ms", LONG_MS), with(exempt("/plain"), "timeout_ms", LONG_MS)];
    let gate = site.gate("slow", json!({"routes": routes})).await;
    gate.upstream.hold("/keyed");
    gate.upstream.hold("/plain");
    let headers = [ANN, &gate.key("keyed")];
    let (keyed, plain) = tokio::join!(gate.send("POST /keyed", &headers, ""), gate.send("GET /plain", &[], ""));
    keyed.expect_problem(504, "outcome_unknown");
    plain.expect_problem(504, "outcome_unknown");
    gate.send_to(2, "POST /keyed", &headers, "").await.expect_problem(409, "in_progress");
    drop((gate.upstream.held().await, gate.upstream.held().await));
    retry(&gate, "keyed").await.expect_problem(409, "indeterminate");
    let stuck = site.cluster.api(2).get("/v1/idempotency").await;
    assert!(stuck.body.contains(r#""request":"POST /keyed""#), "{stuck:?}");
}

async fn late_response_is_stored_wherever_the_upstream_stalls(site: &GateCluster) {
    let gate = site.gate("overdue", json!({"routes": [with(keyed("/**"), "timeout_ms", SHORT_MS)]})).await;
    let whole = response(201, &[], "paid");
    let stream = stream_head(200, EVENTS, &[]) + &chunk("pa");
    for (key, (early, late)) in [
        ("head", whole.split_at(0)),
        ("body", whole.split_at(whole.len() - 2)),
        ("stream", (&stream, &(chunk("id") + LAST_CHUNK))),
    ] {
        gate.upstream.hold(&format!("/{key}"));
        let mut client = gate.open(1, &format!("POST /{key}"), &[ANN, &gate.key(key)], "").await;
        let mut call = gate.upstream.held().await;
        call.write(early).await;
        // A stream that has begun can only break off.
        if let Ok(timed_out) = client.message().await {
            timed_out.expect_problem(504, "outcome_unknown");
        }
        call.write(late).await;
        retry(&gate, key).await.expect_replay("paid");
        assert_eq!(gate.upstream.count(&format!("/{key}")), 1);
    }
}

async fn late_refusal_frees_the_key(site: &GateCluster) {
    let gate = site.gate("belated", json!({"routes": [with(keyed("/**"), "timeout_ms", LONG_MS)]})).await;
    gate.upstream.hold("/k");
    gate.send("POST /k", &[ANN, &gate.key("k")], "").await.expect_problem(504, "outcome_unknown");
    gate.upstream.answer("/k", response(201, &[], "paid"));
    gate.upstream.held().await.write(&response(429, &[], "")).await;
    retry(&gate, "k").await.expect_status(201).expect_header("idempotent-replayed", "");
}

async fn connect_timeout_counts_as_never_sent(site: &GateCluster) {
    let routes =
        [with(keyed("/keyed"), "connect_timeout_ms", SHORT_MS), with(exempt("/**"), "connect_timeout_ms", SHORT_MS)];
    let (gone, _port) = unresponsive().await;
    // The default timeout would be long enough for this handshake.
    let mut tls = site.ca.certify("127.0.0.1");
    tls.delay = Duration::from_millis(LONG_MS);
    let late = Upstream::with_tls(tls).await;
    for (name, url) in [("gone", &gone), ("late", &late.url)] {
        let gate = site.gate(name, json!({"upstream": url, "routes": routes})).await;
        gate.send("GET /", &[], "").await.expect_problem(503, "unavailable");
        gate.send("POST /keyed", &[ANN, &gate.key("keyed")], "").await.expect_problem(503, "unavailable");
        gate.put(json!({"routes": [keyed("/keyed")]})).await.expect_status(200);
        retry(&gate, "keyed").await.expect_status(200);
    }

    // Here the response timeout ends before the connect timeout. Nothing was sent, so the key must be free.
    let routes = [with(keyed("/keyed"), "timeout_ms", SHORT_MS)];
    let gate = site.gate("hasty", json!({"upstream": gone, "routes": routes})).await;
    gate.send("POST /keyed", &[ANN, &gate.key("keyed")], "").await.expect_problem(503, "unavailable");
    gate.put(json!({"routes": [keyed("/keyed")]})).await.expect_status(200);
    retry(&gate, "keyed").await.expect_status(200);
}

async fn timeouts_have_bounds_and_defaults(site: &GateCluster) {
    let routes = [
        with(keyed("/a"), "timeout_ms", 100),
        with(keyed("/b"), "timeout_ms", 3_600_000),
        with(keyed_with("/c", json!({"timeout_ms": 700})), "timeout_ms", 90_000),
        merged(exempt("/d"), json!({"connect_timeout_ms": 300, "idle_timeout_ms": 400})),
    ];
    let gate = site.gate("bounds", json!({"routes": routes})).await;
    let stored = &gate.stored().await["routes"];
    for (at, own, keyed) in [(0, 100, 100), (1, 3_600_000, 600_000), (2, 90_000, 700)] {
        assert!(stored[at]["timeout_ms"] == own && stored[at]["idempotency"]["timeout_ms"] == keyed, "{stored}");
    }
    assert!(stored[3]["connect_timeout_ms"] == 300 && stored[3]["idle_timeout_ms"] == 400, "{stored}");
    for (timeout, ms) in [
        ("timeout_ms", 99),
        ("timeout_ms", 3_600_001),
        ("connect_timeout_ms", 0),
        ("connect_timeout_ms", u64::MAX),
        ("idle_timeout_ms", 0),
        ("idle_timeout_ms", u64::MAX),
    ] {
        gate.refuses(json!({"routes": [with(exempt("/"), timeout, ms)]}), &[&format!("routes[0].{timeout}")]).await;
    }
}
