//! Callers that never finish their requests shut out nobody, and fit into the memory of the sizing guide.

use std::{net::SocketAddr, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use onceward_tests::{ports::free_port, process_stats::peak_resident_bytes};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::{sleep, timeout},
};

use super::{
    WAIT_MAX, cluster,
    site::{ANN, GateCluster, TestGate, keyed},
};
use crate::certificates::{issue, test_ca};

/// More than the default of `http.max_connections`.
const CROWD: usize = 4_200;
const MEMORY_MAX: u64 = 768 << 20;
const HTTP2_START: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn address_of(url: &str) -> SocketAddr {
    url.trim_start_matches("http://").parse().unwrap()
}

async fn send_from(host: u8, to: SocketAddr, bytes: &[u8]) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    let mut stream = socket.connect(to).await.unwrap();
    // The node may have closed the connection already.
    let _ = stream.write_all(bytes).await;
    stream
}

/// Opens connections from two addresses that send these bytes and no more. Another caller calls meanwhile, and last.
async fn crowd(count: usize, to: SocketAddr, bytes: &[u8], other_caller: impl AsyncFn()) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for number in 1..=count {
        streams.push(send_from(2 + (number % 2) as u8, to, bytes).await);
        if number % 100 == 0 {
            other_caller().await;
        }
    }
    streams
}

/// Returns a request that lacks the last `missing` of its body's `length` bytes.
fn unfinished(host: &str, length: usize, missing: usize) -> Vec<u8> {
    let headers = format!("host: {host}\r\n{ANN}\r\nidempotency-key: k\r\ncontent-type: application/json");
    let body = " ".repeat(length - missing);
    format!("POST /v1/idempotency/complete HTTP/1.1\r\n{headers}\r\ncontent-length: {length}\r\n\r\n{body}").into()
}

async fn one_node() -> (GateCluster, TestGate, [SocketAddr; 2]) {
    let site = GateCluster::start(cluster().nodes(1).data_shards(1).with_memory_limit()).await;
    let gate = site.gate("shop", json!({"routes": [keyed("/**")]})).await;
    let ports = [&site.cluster.gates()[0].url, &gate.api.url].map(|url| address_of(url));
    (site, gate, ports)
}

async fn call_both(gate: &TestGate) {
    gate.send("GET /", &[ANN], "").await.expect_status(200);
    let once = [("connection", "close")];
    gate.api.send("GET", "/v1/policies", &once, Vec::new()).await.unwrap().expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_caller_replaces_one_that_has_sent_nothing_or_half_a_head_or_body() {
    let (_site, gate, ports) = one_node().await;
    for (port, host) in ports.into_iter().zip([&gate.host(), "localhost"]) {
        for bytes in [&b""[..], b"GET / HTTP/1.1\r\nhost:", &unfinished(host, 100, 50)] {
            crowd(CROWD, port, bytes, async || call_both(&gate).await).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_bodies_share_a_budget_and_a_modest_caller_keeps_its_own() {
    let (site, gate, ports) = one_node().await;
    let [of_gate, of_api] = [&gate.host(), "localhost"].map(|host| unfinished(host, 65_000, 100));
    let call = async || {
        let mut modest = send_from(4, ports[0], &of_gate).await;
        call_both(&gate).await;
        modest.write_all(&[b' '; 100]).await.unwrap();
        assert_eq!(&first_bytes(modest).await, b"HTTP/1.1 200");
    };
    let _held = tokio::join!(crowd(3_200, ports[0], &of_gate, &call), crowd(3_200, ports[1], &of_api, &call));
    let peak = peak_resident_bytes(site.cluster.pids()[0]);
    println!("the node took {} MiB", peak >> 20);
    assert!(gate.api.metric("onceward_http_evicted_connections_total").await > 0.0);
    assert!(peak < MEMORY_MAX, "{} MiB", peak >> 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_large_bodies_on_both_ports_yield_to_a_modest_caller_with_503() {
    let (_site, gate, ports) = one_node().await;
    let hosts = [&gate.host(), "localhost"];
    let mut answers = FuturesUnordered::new();
    // The budget has room for 66 of them.
    for (port, host) in ports.into_iter().zip(hosts) {
        let crowd = crowd(34, port, &unfinished(host, 1_014_000, 100), async || ()).await;
        answers.extend(crowd.into_iter().map(first_bytes));
    }
    for _ in 0..2 {
        assert_eq!(&answers.next().await.unwrap(), b"HTTP/1.1 503");
    }
    // Blanks aren't JSON, which the API says only once it has read them all.
    for ((port, host), status) in ports.into_iter().zip(hosts).zip([b"HTTP/1.1 200", b"HTTP/1.1 400"]) {
        assert_eq!(&first_bytes(send_from(4, port, &unfinished(host, 1_000_000, 0)).await).await, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_bodies_that_pause_may_use_the_whole_budget() {
    let (_site, gate, ports) = one_node().await;
    let mut uploads = Vec::new();
    for key in 0..60 {
        let head = String::from_utf8(unfinished(&gate.host(), 1_000_000, 1_000_000)).unwrap();
        uploads.push(send_from(2, ports[0], head.replace("key: k", &format!("key: k{key}")).as_bytes()).await);
    }
    for pause_ms in [0, 0, 2_200, 0] {
        for upload in &mut uploads {
            upload.write_all(&vec![b' '; 250_000]).await.unwrap();
        }
        sleep(Duration::from_millis(pause_ms)).await;
    }
    for upload in uploads {
        assert_eq!(&first_bytes(upload).await, b"HTTP/1.1 200");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_an_overload_the_oldest_upload_finishes() {
    let builder = cluster().nodes(1).data_shards(1).with_memory_limit().set("http.max_buffered_bytes", 4 << 20);
    let site = GateCluster::start(builder).await;
    let gate = site.gate("shop", json!({"routes": [keyed("/**")]})).await;
    let port = address_of(&site.cluster.gates()[0].url);
    let mut oldest = send_from(2, port, &unfinished(&gate.host(), 1_000_000, 900_000)).await;
    call_both(&gate).await;
    // The budget has room for four of these, and then for less than the oldest still needs.
    let mut younger = FuturesUnordered::new();
    for host in 3..8 {
        younger.push(first_bytes(send_from(host, port, &unfinished(&gate.host(), 1_000_000, 50_000)).await));
    }
    assert_eq!(&younger.next().await.unwrap(), b"HTTP/1.1 503");
    oldest.write_all(&vec![b' '; 900_000]).await.unwrap();
    assert_eq!(&first_bytes(oldest).await, b"HTTP/1.1 200");
    assert_eq!(&younger.next().await.unwrap(), b"HTTP/1.1 503");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_that_a_slow_upstream_has_got_use_up_no_budget() {
    let builder = cluster().nodes(1).data_shards(1).with_memory_limit().set("http.max_buffered_bytes", 4 << 20);
    let site = GateCluster::start(builder).await;
    site.policy("tokens", json!({"algorithm": "calendar", "rate": "1000000/month"})).await;
    let estimate = json!({"from": ["{body.max_tokens}"], "max": 100});
    let limit = json!({"policy": "tokens", "key": "ann", "settle": "openai", "estimate": estimate});
    let gate = site.gate("model", json!({"routes": [{"path": "/**", "limits": [limit]}]})).await;
    let body = json!({"stream": true, "input": "a".repeat(1_000_000), "max_tokens": 7}).to_string();
    let mut calls = Vec::new();
    for path in ["/v1/responses", "/v1/chat/completions"].repeat(6) {
        gate.upstream.hold(path);
        let mut client = gate.open(1, &format!("POST {path}"), &["content-type: application/json"], &body).await;
        tokio::select! {
            upstream = gate.upstream.held() => calls.push((client, upstream)),
            _ = client.has_more() => panic!("{:?}", client.message().await),
        }
    }
    let other = send_from(4, address_of(&gate.api.url), &unfinished("localhost", 1_000_000, 0)).await;
    // Blanks aren't JSON, which the API says only once it has read them all.
    assert_eq!(&first_bytes(other).await, b"HTTP/1.1 400");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_uploads_that_a_gate_forwards_use_up_no_budget() {
    let builder = cluster().nodes(1).data_shards(1).with_memory_limit().set("http.max_buffered_bytes", 4 << 20);
    let site = GateCluster::start(builder).await;
    let gate = site.gate("files", json!({})).await;
    let (port, upload) = (address_of(&site.cluster.gates()[0].url), unfinished(&gate.host(), 65_000, 100));
    for mut stream in crowd(300, port, &upload, async || call_both(&gate).await).await {
        stream.write_all(&[b' '; 100]).await.unwrap();
        assert_eq!(&first_bytes(stream).await, b"HTTP/1.1 200");
    }
}

async fn first_bytes<const COUNT: usize>(mut stream: TcpStream) -> [u8; COUNT] {
    let mut bytes = [0; COUNT];
    timeout(WAIT_MAX, stream.read_exact(&mut bytes)).await.expect("the node responds").unwrap();
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_head_is_refused_when_it_passes_the_limit_and_not_before() {
    let (_site, gate, ports) = one_node().await;
    for (port, host) in ports.into_iter().zip([&gate.host(), "localhost"]) {
        let start = format!("GET /livez HTTP/1.1\r\nhost: {host}\r\n{ANN}\r\ncookie: ");
        let head = |bytes: usize, end: &str| format!("{start}{}{end}", "a".repeat(bytes - start.len() - end.len()));
        for bytes in [16_385, 120_000] {
            let mut answer = String::new();
            let mut stream = send_from(1, port, head(bytes, "").as_bytes()).await;
            timeout(WAIT_MAX, stream.read_to_string(&mut answer)).await.expect("the node responds").unwrap();
            assert!(answer.starts_with("HTTP/1.1 431") && answer.contains("16384 bytes"), "{answer}");
        }
        let (mut answers, last) = (String::new(), head(16_384, "\r\nconnection: close\r\n\r\n"));
        let mut stream = send_from(1, port, (head(16_384, "\r\n\r\n").repeat(2) + &last).as_bytes()).await;
        timeout(WAIT_MAX, stream.read_to_string(&mut answers)).await.expect("the node responds").unwrap();
        assert_eq!(answers.matches("HTTP/1.1 200").count(), 3, "{answers}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn envoy_connects_beside_silent_callers_and_heads_and_handshakes_are_bounded() {
    let [envoy, tls] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
    let mut node = onceward_tests::cluster::Cluster::builder().nodes(1).data_shards(1).with_memory_limit().prepare();
    issue(node.dir(), 1, &test_ca(), 2_100);
    let pair = json!([{"cert": node.dir().join("1.cert"), "key": node.dir().join("1.key")}]);
    node.set(1, "gates.tls", toml::Value::try_from(pair).unwrap());
    node.set(1, "gates.listen", tls.to_string());
    node.set(1, "envoy.listen", envoy.to_string());
    node.set(1, "log.level", "debug");
    node.node(1).init();
    node.start(1);
    node.wait_ready(1).await;
    for bytes in [&b""[..], HTTP2_START] {
        // The node's first frame has its settings.
        let connect = async || assert_eq!(first_bytes::<4>(send_from(1, envoy, HTTP2_START).await).await[3], 4);
        crowd(CROWD, envoy, bytes, connect).await;
    }
    // Each stream has the header `a` 3000 times, in a byte each, and no body yet.
    let path = b"/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit";
    let head = [&[0x83, 0x86, 4, path.len() as u8][..], path, b"\x40\x01a\0", &[0xbe; 3_000]].concat();
    let frame =
        |id: u32| [&(head.len() as u32).to_be_bytes()[1..], &[1, 4], &(2 * id + 1).to_be_bytes(), &head].concat();
    let streams = Vec::from_iter(HTTP2_START.iter().copied().chain((0..400).flat_map(frame)));
    let mut hoarder = send_from(4, envoy, &streams).await;
    let _ = timeout(WAIT_MAX, hoarder.read_to_end(&mut Vec::new())).await.expect("it is evicted");
    // These records have most of a hello of 65 000 bytes.
    let mut hello = [[22, 3, 1, 0x3e, 0x80].as_slice(), &[0; 16_000]].concat().repeat(4);
    hello[5..9].copy_from_slice(&[1, 0, 0xfd, 0xe8]);
    let _slow = send_from(1, tls, &hello).await;
    node.node(1).wait_log(0, "the TLS handshake failed", WAIT_MAX).await;
}
