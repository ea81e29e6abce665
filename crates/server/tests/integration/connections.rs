//! Tests over real connections: limits on headers and connections, keep-alive and pipelining, TLS, and graceful
//! shutdown.

use std::{fs, time::Duration};

use onceward_http::Listener;
use onceward_settings::{Role, Secret, Settings, TlsSettings, TokenSettings};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    task::JoinHandle,
    time::timeout,
};
use tokio_rustls::rustls::{RootCertStore, pki_types::ServerName};
use tokio_util::sync::CancellationToken;

use crate::support::{TestApi, api_with, large_replay, tls_client_trusting};

/// A generous timeout, which only a real failure reaches.
const WAIT_MAX: Duration = Duration::from_secs(20);

struct Server {
    api: TestApi,
    address: std::net::SocketAddr,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

async fn serve(change: impl FnOnce(&mut Settings)) -> Server {
    let mut settings = Settings::default();
    settings.http.listen = "127.0.0.1:0".parse().unwrap();
    change(&mut settings);
    let api = api_with(&settings);
    let listener = Listener::bind(&settings.http).await.unwrap();
    let address = listener.address().unwrap();
    let stop = CancellationToken::new();
    let serving = api.edge.clone().serve(listener, stop.clone());
    Server { api, address, stop, serving }
}

impl Server {
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// Connects from 127.0.0.`host`.
    async fn connect_from(&self, host: u8) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        socket.connect(self.address).await.unwrap()
    }

    /// Opens a connection from 127.0.0.`host` with a request that the node works on for a long time.
    async fn occupy_from(&self, host: u8) -> TcpStream {
        self.api.fake.set(|script| script.waits = true);
        let mut stream = self.connect_from(host).await;
        self.api.fake.calls();
        stream.write_all(begin(30_000, "").as_bytes()).await.unwrap();
        let begun = async {
            while self.api.fake.calls().is_empty() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(WAIT_MAX, begun).await.expect("the request has begun");
        stream
    }

    /// Sends bytes on a new connection, and reads until the server closes it.
    async fn exchange(&self, bytes: &[u8]) -> String {
        exchange(self.connect().await, bytes).await
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> String {
    // The server may respond and close before it has read everything.
    let _ = stream.write_all(bytes).await;
    read_to_end(&mut stream).await
}

async fn read_to_end(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut answer = Vec::new();
    timeout(WAIT_MAX, stream.read_to_end(&mut answer)).await.expect("the server closes the connection").ok();
    String::from_utf8(answer).unwrap()
}

/// Reads one response that has a `content-length` header.
async fn read_response(stream: &mut TcpStream) -> String {
    let mut answer = String::new();
    loop {
        let mut buffer = [0; 1024];
        let count = timeout(WAIT_MAX, stream.read(&mut buffer)).await.expect("an answer").unwrap();
        assert_ne!(count, 0, "closed after {answer:?}");
        answer.push_str(std::str::from_utf8(&buffer[..count]).unwrap());
        let Some((head, body)) = answer.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        if body.len() >= length.parse().unwrap() {
            return answer;
        }
    }
}

const CHECK_BODY: &str = r#"{"checks": [{"policy": "api", "key": "k"}]}"#;

fn check(more_headers: &str) -> String {
    format!(
        "POST /v1/limits/check HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n{more_headers}\r\n{CHECK_BODY}",
        CHECK_BODY.len()
    )
}

#[tokio::test]
async fn pipelined_requests_get_their_responses_in_order() {
    let server = serve(|_| {}).await;
    let requests = [
        check("x-request-id: one\r\n"),
        check("x-request-id: two\r\n"),
        check("x-request-id: three\r\nconnection: close\r\n"),
    ];
    let answers = server.exchange(requests.concat().as_bytes()).await;
    assert_eq!(answers.matches("HTTP/1.1 200 OK").count(), 3);
    let at = |id: &str| answers.find(&format!("x-request-id: {id}")).unwrap();
    assert!(at("one") < at("two") && at("two") < at("three"));
    assert_eq!(server.api.fake.calls().len(), 3);
}

#[tokio::test]
async fn chunked_body_is_accepted_and_an_oversized_one_gets_413_while_still_being_sent() {
    let server = serve(|_| {}).await;
    let head = "POST /v1/limits/check HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
    let (first, second) = CHECK_BODY.split_at(20);
    let chunked = format!("{head}{:x}\r\n{first}\r\n{:x}\r\n{second}\r\n0\r\n\r\n", first.len(), second.len());
    assert!(server.exchange(chunked.as_bytes()).await.starts_with("HTTP/1.1 200"));
    let chunk = format!("100000\r\n{}\r\n", " ".repeat(0x100000));
    let large = format!("{head}{}0\r\n\r\n", chunk.repeat(4));
    let answer = server.exchange(large.as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 413") && answer.contains("too_large"), "{answer}");
}

#[tokio::test]
async fn malformed_http_gets_a_4xx_and_the_server_keeps_working() {
    let server = serve(|_| {}).await;
    let huge = |size: usize| {
        format!("GET /livez HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nx-big: {}\r\n\r\n", "a".repeat(size))
    };
    for (bytes, statuses) in [
        ("\0\u{1}\u{2}garbage\r\n\r\n".to_owned(), &["400"][..]),
        ("GET /livez HTTP/1.1\r\nbad header\r\n\r\n".to_owned(), &["400"]),
        ("GET /livez HTTP/1.1\r\nhost: localhost\r\ncontent-length: -1\r\n\r\n".to_owned(), &["400"]),
        ("GET /\u{1}livez HTTP/1.1\r\nhost: localhost\r\n\r\n".to_owned(), &["400"]),
        (huge(20_000), &["431"]),
        (huge(1_000_000), &["431"]),
    ] {
        let answer = server.exchange(bytes.as_bytes()).await;
        let status = answer.split(' ').nth(1).unwrap_or_default();
        assert!(statuses.contains(&status), "{:?}: {answer}", bytes.chars().take(40).collect::<String>());
    }
    let answer = server.exchange(huge(20_000).as_bytes()).await;
    assert!(answer.contains("\"code\":\"invalid_request\""), "{answer}");
    assert!(server.exchange(check("connection: close\r\n").as_bytes()).await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn connection_over_the_limit_gets_503_until_another_one_closes() {
    let server = serve(|settings| settings.http.max_connections = 1).await;
    let first = server.occupy_from(1).await;
    let refused = server.exchange(check("").as_bytes()).await;
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
    let (head, body) = refused.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("retry-after: 1") && head.contains(&format!("content-length: {}", body.len())), "{refused}");
    assert!(head.contains("x-request-id: ") && head.contains("content-type: application/problem+json"), "{refused}");
    assert_eq!(serde_json::from_str::<serde_json::Value>(body).unwrap()["code"], "unavailable");
    drop(first);
    let retried = async {
        while !server.exchange(check("connection: close\r\n").as_bytes()).await.starts_with("HTTP/1.1 200") {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_MAX, retried).await.expect("the place is free again");
}

#[tokio::test]
async fn idle_connections_are_evicted_at_the_limit_but_busy_ones_are_not() {
    let server = serve(|settings| settings.http.max_connections = 8).await;
    let ask = async |stream: &mut TcpStream, request: &str| {
        stream.write_all(request.as_bytes()).await.unwrap();
        let answer = read_response(stream).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    };
    let request = check("");
    let (most, rest) = request.split_at(request.len() - 1);
    let mut sending = server.connect().await;
    ask(&mut sending, &format!("{request}{most}")).await;
    // The responses to these requests don't fit into the socket buffers.
    let mut reading = server.connect().await;
    reading.write_all("GET /openapi.json HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(100).as_bytes()).await.unwrap();
    let mut leaked = Vec::new();
    for _ in 0..50 {
        let mut stream = server.connect().await;
        ask(&mut stream, &request).await;
        leaked.push(stream);
    }
    for stream in &mut leaked[..48] {
        assert_eq!(read_to_end(stream).await, "");
    }
    ask(&mut leaked[48], &request).await;
    ask(&mut sending, rest).await;
    let answers = exchange(reading, check("connection: close\r\n").as_bytes()).await;
    assert_eq!(answers.matches("HTTP/1.1 200").count(), 101);
}

/// A size that exceeds the buffers of both sockets.
const LARGE: usize = 16 << 20;

#[tokio::test]
async fn early_error_response_reaches_a_client_that_sends_its_whole_body_first() {
    let post = |target: &str, more: &str| {
        format!(
            "POST {target} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {LARGE}\r\n{more}\r\n{}",
            " ".repeat(LARGE)
        )
    };
    const JSON: &str = "content-type: application/json\r\n";
    type Change = fn(&mut Settings);
    let cases: [(Change, String, &str); 6] = [
        (|settings| settings.auth.tokens = vec![token("right-token")], post("/v1/limits/check", JSON), "401"),
        (|_| {}, post("/v1/limits/check", "content-type: application/json\r\norigin: null\r\n"), "403"),
        (|_| {}, post("/nowhere", JSON), "404"),
        (|_| {}, post("/v1/limits/check", JSON), "413"),
        (|_| {}, post("/v1/limits/check", ""), "415"),
        (|settings| settings.http.max_in_flight = 0, post("/v1/limits/check", JSON), "503"),
    ];
    for (change, request, status) in cases {
        let server = serve(change).await;
        let mut stream = server.connect().await;
        timeout(WAIT_MAX, stream.write_all(request.as_bytes())).await.expect("it goes on reading").expect(status);
        let answer = read_to_end(&mut stream).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains("\"code\":"),
            "{status}: {answer}"
        );
    }
}

fn token(secret: &str) -> TokenSettings {
    TokenSettings {
        name: secret.to_owned(),
        secret: Some(Secret::new(secret)),
        role: Some(Role::Service),
        ..TokenSettings::default()
    }
}

#[tokio::test]
async fn one_address_gets_half_of_the_connections_and_health_checks_still_pass() {
    let server = serve(|settings| settings.http.max_connections = 8).await;
    let check = check("connection: close\r\n");
    let from = async |host: u8, request: &str| exchange(server.connect_from(host).await, request.as_bytes()).await;
    let mut idle = Vec::new();
    for _ in 0..4 {
        idle.push(server.occupy_from(1).await);
    }
    // Open more than the overflow connections can hold, too.
    for _ in 0..400 {
        idle.push(server.connect_from(1).await);
    }
    let refused = from(1, &check).await;
    assert!(refused.starts_with("HTTP/1.1 503") && refused.contains("has 4 connections open"), "{refused}");
    assert!(from(2, &check).await.starts_with("HTTP/1.1 200"));
    for _ in 0..4 {
        idle.push(server.occupy_from(2).await);
    }
    let refused = from(3, &check).await;
    assert!(refused.starts_with("HTTP/1.1 503") && refused.contains("connections to this node"), "{refused}");
    for path in ["/livez", "/readyz", "/metrics"] {
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
        for host in 1..=3 {
            assert!(from(host, &request).await.starts_with("HTTP/1.1 200"), "{path}");
        }
    }
}

#[tokio::test]
async fn client_that_stalls_in_the_request_headers_is_disconnected() {
    let server = serve(|settings| settings.http.idle_timeout_ms = 100).await;
    let mut stream = server.connect().await;
    stream.write_all(b"GET /livez HTTP/1.1\r\nhost:").await.unwrap();
    read_to_end(&mut stream).await;
}

#[tokio::test]
async fn client_that_never_reads_its_responses_is_disconnected() {
    let server = serve(|settings| settings.http.idle_timeout_ms = 100).await;
    let mut stream = server.connect().await;
    let requests = "GET /openapi.json HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(1_000);
    // Keep sending until the responses, and then the requests, have filled all buffers. After that, no more bytes move.
    let sending = async { while stream.write_all(requests.as_bytes()).await.is_ok() {} };
    timeout(WAIT_MAX, sending).await.expect("the server closes the connection");
}

#[tokio::test]
async fn shutdown_finishes_requests_in_flight_and_closes_idle_connections() {
    let server = serve(|_| {}).await;
    let mut idle = server.connect().await;
    idle.write_all(check("").as_bytes()).await.unwrap();
    read_response(&mut idle).await;
    // Half a request is in flight: the server has read its head.
    let mut busy = server.connect().await;
    let request = check("expect: 100-continue\r\n");
    let (head, body) = request.split_at(request.len() - CHECK_BODY.len());
    busy.write_all(head.as_bytes()).await.unwrap();
    let mut go_on = [0; 25];
    timeout(WAIT_MAX, busy.read_exact(&mut go_on)).await.expect("100 Continue").unwrap();

    server.stop.cancel();
    assert_eq!(read_to_end(&mut idle).await, "");
    busy.write_all(body.as_bytes()).await.unwrap();
    assert!(read_to_end(&mut busy).await.starts_with("HTTP/1.1 200"));
    timeout(WAIT_MAX, server.serving).await.expect("serving ends").unwrap();
    assert!(TcpStream::connect(server.address).await.is_err());
}

#[tokio::test]
async fn the_api_is_served_over_tls_when_a_certificate_is_set() {
    let dir = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
    fs::write(&cert, certified.cert.pem()).unwrap();
    fs::write(&key, certified.signing_key.serialize_pem()).unwrap();
    let server = serve(|settings| settings.http.tls = TlsSettings { cert: Some(cert), key: Some(key) }).await;

    let mut roots = RootCertStore::empty();
    roots.add(certified.cert.der().clone()).unwrap();
    let connector = tls_client_trusting(roots);
    let name = ServerName::try_from("localhost").unwrap();
    let stream = connector.connect(name, server.connect().await).await.unwrap();
    assert!(exchange(stream, check("connection: close\r\n").as_bytes()).await.starts_with("HTTP/1.1 200"));
    // Plain text on the TLS port gets no response and does no harm.
    assert!(!server.exchange(check("").as_bytes()).await.contains("200 OK"));
}

#[tokio::test]
async fn unreadable_certificate_error_names_the_setting_and_the_file() {
    let mut settings = Settings::default();
    settings.http.tls = TlsSettings { cert: Some("/nowhere.pem".into()), key: Some("/nowhere.key".into()) };
    let error = Listener::bind(&settings.http).await.err().expect("refused").to_string();
    assert!(error.contains("http.tls.cert: /nowhere.pem"), "{error}");
}

fn complete(text_bytes: usize) -> String {
    let body = format!(
        r#"{{"account": "a", "key": "k", "token": 1, "response": {{"status": 200, "body": "{}"}}}}"#,
        "x".repeat(text_bytes)
    );
    format!(
        "POST /v1/idempotency/complete HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

#[tokio::test]
async fn large_bodies_beyond_their_budget_are_503_and_small_ones_pass() {
    let server = serve(|settings| settings.http.max_buffered_bytes = 300_000).await;
    let budget = &server.api.frontends.frontend.body_budget;
    let in_use = budget.try_acquire_many(200_000).unwrap();
    let refused = server.exchange(complete(200_000).as_bytes()).await;
    assert!(refused.starts_with("HTTP/1.1 503") && refused.contains("retry-after: 1"), "{refused}");
    assert!(refused.contains("\"code\":\"unavailable\"") && refused.contains("not applied"), "{refused}");
    assert!(server.exchange(complete(60_000).as_bytes()).await.starts_with("HTTP/1.1 200"));
    assert!(server.exchange(check("connection: close\r\n").as_bytes()).await.starts_with("HTTP/1.1 200"));

    drop(in_use);
    let (mut stalled, request) = (server.connect().await, complete(200_000));
    let most = &request[..request.len() - 10];
    stalled.write_all(most.as_bytes()).await.unwrap();
    let buffered = async {
        while budget.available_permits() > 100_000 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_MAX, buffered).await.expect("what came in is counted");
    tokio::time::sleep(onceward_http::bounds::SLOW_CLIENT_AFTER).await;
    assert!(server.exchange(request.as_bytes()).await.starts_with("HTTP/1.1 200"));
    assert!(read_to_end(&mut stalled).await.starts_with("HTTP/1.1 503"));
    // The budget is also released when a client disconnects mid-request.
    let mut broken = server.connect().await;
    broken.write_all(most.as_bytes()).await.unwrap();
    drop(broken);
    let free = async {
        while budget.available_permits() < 300_000 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_MAX, free).await.expect("nothing stays counted");
    assert!(server.exchange(complete(200_000).as_bytes()).await.starts_with("HTTP/1.1 200"));
}

fn begin(wait_ms: u64, more_headers: &str) -> String {
    let body = format!(r#"{{"account": "a", "key": "k", "fingerprint": "f", "wait_ms": {wait_ms}}}"#);
    format!(
        "POST /v1/idempotency/begin HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n{more_headers}\r\n{body}",
        body.len()
    )
}

#[tokio::test]
async fn large_responses_hold_the_memory_budget_until_written_and_excess_gets_503() {
    const BUDGET: usize = 4 << 20;
    const TEXT: usize = 256 << 10;
    let server = serve(|settings| settings.http.max_buffered_bytes = BUDGET as u32).await;
    server.api.fake.set(|script| script.begin = Ok(large_replay(TEXT)));
    let budget = &server.api.frontends.frontend.body_budget;
    // Request more responses than fit into the kernel's buffers.
    let requests = begin(0, "onceward-timeout-ms: 50\r\n").repeat(16);
    let mut readers = Vec::new();
    for _ in 0..32 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4_096).unwrap();
        let mut reader = socket.connect(server.address).await.unwrap();
        reader.write_all(requests.as_bytes()).await.unwrap();
        readers.push(reader);
    }
    let full = async {
        while budget.available_permits() > 6 * TEXT {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // The budget must stay in use, not just for a moment.
        tokio::time::sleep(Duration::from_millis(300)).await;
    };
    timeout(WAIT_MAX, full).await.expect("answers that nobody reads are counted");
    let asked = std::time::Instant::now();
    let refused = server.exchange(begin(0, "connection: close\r\nonceward-timeout-ms: 300\r\n").as_bytes()).await;
    assert!(refused.starts_with("HTTP/1.1 503") && refused.contains("retry-after: 1"), "{refused}");
    assert!(refused.contains("\"code\":\"unavailable\""), "{refused}");
    assert!(asked.elapsed() < Duration::from_secs(2), "{:?}", asked.elapsed());
    assert!(server.exchange(check("connection: close\r\n").as_bytes()).await.starts_with("HTTP/1.1 200"));

    drop(readers);
    let free = async {
        while budget.available_permits() < BUDGET {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_MAX, free).await.expect("nothing stays counted");
    let answer = server.exchange(begin(0, "connection: close\r\n").as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.len() > 6 * TEXT);
    assert_eq!(budget.available_permits(), BUDGET);
}

#[tokio::test]
async fn idle_timeout_does_not_disconnect_a_waiting_begin_call() {
    let server = serve(|settings| settings.http.idle_timeout_ms = 100).await;
    server.api.fake.set(|script| script.waits = true);
    let answer = server.exchange(begin(600, "connection: close\r\n").as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 201"), "{answer}");
}
