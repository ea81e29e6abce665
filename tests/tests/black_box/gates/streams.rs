//! Tests of streamed responses to requests with an idempotency key. The upstream writes its next chunk only after the
//! client has read the last one, so a gate that buffers a stream fails these tests.

use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use super::{
    WAIT_MAX, cluster,
    site::{ANN, Case, GateCluster, TestGate, cases, keyed, keyed_with},
    wire::{HttpMessage, LAST_CHUNK, RawConnection, chunk, head, response, stream_head},
};
use crate::until;

pub const EVENTS: &str = "text/event-stream";

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        stream_is_forwarded_chunk_by_chunk_and_replayed_in_one_piece,
        stream_terminated_by_connection_close_is_replayed,
        gate_keeps_reading_the_upstream_after_the_client_disconnects,
        oversized_stream_is_delivered_but_not_stored,
        broken_upstream_stream_is_also_broken_for_the_client,
        streams_status_decides_whether_its_key_is_completed_or_freed,
        streamed_response_publishes_its_event,
    ]
}

/// Posts to `/{key}` at node 1, and returns the client's and the upstream's connection once the chunk "first" has
/// passed.
pub async fn begin(gate: &TestGate, key: &str, head: &str) -> (RawConnection, RawConnection) {
    gate.upstream.hold(&format!("/{key}"));
    let headers = [ANN, &gate.key(key), "accept: text/event-stream"];
    let mut client = gate.open(1, &format!("POST /{key}"), &headers, "").await;
    let mut call = gate.upstream.held().await;
    call.write(&format!("{head}{}", chunk("first"))).await;
    client.head().await.unwrap().expect_status(200);
    assert_eq!(client.chunk().await.unwrap(), b"first");
    (client, call)
}

/// Retries the request of [`begin`] at node 2.
pub async fn retry(gate: &TestGate, key: &str) -> HttpMessage {
    gate.retry(&format!("POST /{key}"), &[ANN, &gate.key(key)], "").await
}

async fn stream_is_forwarded_chunk_by_chunk_and_replayed_in_one_piece(site: &GateCluster) {
    let gate = site.gate("streams", json!({"routes": [keyed("/**")]})).await;
    for (key, kind) in [("a", "text/event-stream; charset=utf-8"), ("b", "application/x-ndjson"), ("c", "text/plain")] {
        let (mut client, mut call) = begin(&gate, key, &stream_head(200, kind, &["x-own: 1"])).await;
        call.write(&chunk(" second")).await;
        assert_eq!(client.chunk().await.unwrap(), b" second");
        call.write(LAST_CHUNK).await;
        assert_eq!(client.chunks().await.unwrap(), b"");
        let replay = retry(&gate, key).await.expect_status(200).expect_replay("first second");
        replay.expect_header("content-type", kind).expect_header("x-own", "1").expect_header("content-length", "12");
        assert_eq!(gate.upstream.count(&format!("/{key}")), 1);
    }
}

async fn stream_terminated_by_connection_close_is_replayed(site: &GateCluster) {
    let gate = site.gate("unframed", json!({"routes": [keyed("/**")]})).await;
    gate.upstream.hold("/k");
    let mut client = gate.open(1, "POST /k", &[ANN, &gate.key("k")], "").await;
    let mut call = gate.upstream.held().await;
    call.write(&(head("HTTP/1.0 200 OK", &["content-type: text/event-stream"]) + "first")).await;
    client.head().await.unwrap().expect_status(200);
    assert_eq!(client.chunk().await.unwrap(), b"first");
    drop(call);
    assert_eq!(client.chunks().await.unwrap(), b"");
    retry(&gate, "k").await.expect_replay("first");
}

async fn gate_keeps_reading_the_upstream_after_the_client_disconnects(site: &GateCluster) {
    let gate = site.gate("left", json!({"routes": [keyed("/**")]})).await;
    for (key, chunks) in [("small", 100), ("large", 1_000)] {
        let (client, mut call) = begin(&gate, key, &stream_head(200, EVENTS, &[])).await;
        drop(client);
        for _ in 0..chunks {
            call.write(&chunk(&"x".repeat(1_000))).await;
        }
        call.write(LAST_CHUNK).await;
        match key {
            "small" => retry(&gate, key).await.expect_replay(&format!("first{}", "x".repeat(100_000))),
            _ => retry(&gate, key).await.expect_problem(409, "answer_not_kept"),
        };
        assert_eq!(gate.upstream.count(&format!("/{key}")), 1);
    }
}

async fn oversized_stream_is_delivered_but_not_stored(site: &GateCluster) {
    const KEPT_MAX: usize = 256 * 1024;
    let gate = site.gate("lengthy", json!({"routes": [keyed("/**")]})).await;
    for (key, bytes) in [("fits", KEPT_MAX), ("over", KEPT_MAX + 1), ("far", 4 << 20)] {
        let (mut client, mut call) = begin(&gate, key, &stream_head(200, EVENTS, &[])).await;
        let rest = "x".repeat(bytes - "first".len());
        let written = chunk(&rest) + LAST_CHUNK;
        let ((), read) = tokio::join!(call.write(&written), client.chunks());
        assert!(read.unwrap() == rest.as_bytes(), "{key}");
        match key {
            "fits" => retry(&gate, key).await.expect_replay(&format!("first{rest}")),
            _ => retry(&gate, key).await.expect_problem(409, "answer_not_kept"),
        };
    }
}

async fn broken_upstream_stream_is_also_broken_for_the_client(site: &GateCluster) {
    let routes = [keyed("/hold"), keyed_with("/takeover", json!({"on_lease_expiry": "takeover"}))];
    let gate = site.gate("broken", json!({"routes": routes})).await;
    for key in ["hold", "takeover"] {
        let (mut client, call) = begin(&gate, key, &stream_head(200, EVENTS, &[])).await;
        drop(call);
        assert!(client.chunks().await.is_err(), "the client must not take a part for the whole");
        gate.upstream.answer(&format!("/{key}"), response(201, &[], "again"));
    }
    retry(&gate, "hold").await.expect_problem(409, "indeterminate");
    retry(&gate, "takeover").await.expect_status(201);
    assert_eq!((gate.upstream.count("/hold"), gate.upstream.count("/takeover")), (1, 2));
}

async fn streams_status_decides_whether_its_key_is_completed_or_freed(site: &GateCluster) {
    let gate = site.gate("statuses", json!({"routes": [keyed("/**")]})).await;
    for (status, first, second) in [(429, 429, 201), (502, 504, 409), (500, 500, 500)] {
        let (key, path) = (status.to_string(), format!("/{status}"));
        gate.upstream.answer(&path, stream_head(status, EVENTS, &[]) + &chunk("no") + LAST_CHUNK);
        gate.send(&format!("POST {path}"), &[ANN, &gate.key(&key)], "").await.expect_status(first);
        gate.upstream.answer(&path, response(201, &[], ""));
        retry(&gate, &key).await.expect_status(second);
    }
}

async fn streamed_response_publishes_its_event(site: &GateCluster) {
    let gate = site
        .gate("announcing", json!({"routes": [keyed_with("/**", json!({"required": true, "events": ["paid"]}))]}))
        .await;
    let headers = ["x-api-key: announcing", &gate.key("k")];
    let said = gate.explain(json!({"method": "POST", "path": "/k", "headers": {"x-api-key": "announcing"}})).await;
    let account = said["account"].as_str().unwrap();
    gate.api.create_app(account).await;
    gate.upstream.hold("/k");
    let mut client = gate.open(1, "POST /k", &headers, "").await;
    let mut call = gate.upstream.held().await;
    call.write(&(stream_head(200, "application/json", &["onceward-event: paid"]) + &chunk("{\"id\":"))).await;
    client.head().await.unwrap().expect_status(200).expect_header("onceward-event", "");
    call.write(&(chunk("7}") + LAST_CHUNK)).await;
    assert_eq!(client.chunks().await.unwrap(), b"{\"id\":7}");
    let messages = gate.api.webhooks_get(&format!("/app/{account}/msg")).await.expect_status(200).json();
    assert_eq!(messages["data"][0]["payload"], json!({"id": 7}), "{messages}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_only_when_it_is_stored_and_a_killed_node_causes_no_second_call() {
    let mut site = GateCluster::start(cluster()).await;
    let routes = [keyed_with("/takeover", json!({"on_lease_expiry": "takeover"})), keyed("/**")];
    let gate = site.gate("killed", json!({"routes": routes})).await;
    let head = stream_head(200, EVENTS, &[]);

    // Without a majority, nothing can be stored.
    let (mut client, mut call) = begin(&gate, "ended", &head).await;
    [2, 3].into_iter().for_each(|node| site.cluster.node(node).pause());
    call.write(LAST_CHUNK).await;
    let early = timeout(Duration::from_millis(200), client.has_more()).await;
    [2, 3].into_iter().for_each(|node| site.cluster.node(node).resume());
    assert!(early.is_err(), "the stream has ended before it was stored");
    assert_eq!(client.chunks().await.unwrap(), b"");
    site.cluster.wait_serving("many").await;

    let open = [begin(&gate, "hold", &head).await, begin(&gate, "takeover", &head).await];
    site.cluster.kill(1);
    for (mut client, _call) in open {
        assert!(client.chunks().await.is_err());
    }
    gate.upstream.answer("/takeover", response(201, &[], "again"));
    let settled = async |key: &str| {
        let mut last = None;
        until("the shard has a leader", WAIT_MAX, async || last.insert(retry(&gate, key).await).status() != 503).await;
        last.unwrap()
    };
    settled("ended").await.expect_replay("first");
    settled("hold").await.expect_problem(409, "indeterminate");
    settled("takeover").await.expect_status(201);
    assert_eq!(["/ended", "/hold", "/takeover"].map(|path| gate.upstream.count(path)), [1, 1, 2]);
}
