//! Tests of gates: their API resource, and real connections through a gate to a small scripted upstream.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use onceward_core::idempotency::{AbandonReply, Body as StoredBody, HeaderValues, Replay, Response as Stored};
use onceward_gateway::proxy::Proxy;
use onceward_http::Listener;
use onceward_settings::{SettingOverride, Settings, SettingsSources, load};
use onceward_shard::{BeginOutcome, ServiceError};
use ring::{
    hmac,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_rustls::rustls::{RootCertStore, pki_types::ServerName};
use tokio_util::sync::CancellationToken;

use crate::support::{TestApi, WALL_MS, answer, api_with, call_as, denied, tls_client_trusting, with_tokens};

const WAIT_MAX: Duration = Duration::from_secs(20);

fn settings(more: &[(&str, &str)]) -> Settings {
    let given = [("gates.upstreams", "[\"http://127.0.0.1:*\"]"), ("gates.listen", "127.0.0.1:0")];
    let overrides = given
        .iter()
        .chain(more)
        .map(|(name, value)| SettingOverride { name: (*name).to_owned(), value: (*value).to_owned() });
    load(&SettingsSources { overrides: overrides.collect(), ..SettingsSources::default() }).unwrap()
}

const CUT: &str = "cut";

/// An upstream that sends the same bytes in response to every request, and records the requests.
struct FakeUpstream {
    url: String,
    got: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl FakeUpstream {
    /// Starts the upstream. An empty response closes the connection without responding, and one that ends in [`CUT`]
    /// closes it mid-response.
    async fn start(answer: &'static str, after: Duration) -> FakeUpstream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let got = Arc::<Mutex<Vec<String>>>::default();
        let kept = got.clone();
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                tokio::spawn(serve(stream, answer, after, kept.clone()));
            }
        });
        FakeUpstream { url, got, task }
    }

    fn got(&self) -> Vec<String> {
        self.got.lock().unwrap().clone()
    }
}

impl Drop for FakeUpstream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(mut stream: TcpStream, answer: &str, after: Duration, got: Arc<Mutex<Vec<String>>>) {
    while let Some(request) = read_message(&mut stream).await {
        got.lock().unwrap().push(request);
        sleep(after).await;
        if answer.is_empty() || stream.write_all(answer.as_bytes()).await.is_err() || answer.ends_with(CUT) {
            return;
        }
        if answer.starts_with("HTTP/1.1 101") {
            let mut bytes = [0; 1024];
            while let Ok(count @ 1..) = stream.read(&mut bytes).await {
                stream.write_all(&bytes[..count].to_ascii_uppercase()).await.unwrap();
            }
            return;
        }
    }
}

/// Reads one HTTP message with its body. Returns `None` at the end of the stream.
async fn read_message(stream: &mut TcpStream) -> Option<String> {
    let mut text = String::new();
    loop {
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let lines = head.to_ascii_lowercase();
            let length =
                lines.lines().find_map(|line| line.strip_prefix("content-length: ")).map(|n| n.parse().unwrap());
            let is_chunked = lines.contains("transfer-encoding: chunked");
            // Trailers may come between the last chunk and the empty line.
            let is_last = body.starts_with("0\r\n") || body.contains("\r\n0\r\n");
            let ended =
                if is_chunked { is_last && body.ends_with("\r\n\r\n") } else { body.len() >= length.unwrap_or(0) };
            if ended {
                return Some(text);
            }
        }
        let mut bytes = [0; 65_536];
        match timeout(WAIT_MAX, stream.read(&mut bytes)).await.expect("a message in time") {
            Ok(count @ 1..) => text.push_str(str::from_utf8(&bytes[..count]).unwrap()),
            _ => return None,
        }
    }
}

/// A gate in front of a [`FakeUpstream`].
struct TestGate {
    api: TestApi,
    address: std::net::SocketAddr,
    upstream: FakeUpstream,
    stop: CancellationToken,
}

const CREATED_RESPONSE: &str =
    "HTTP/1.1 201 Created\r\ncontent-length: 2\r\nx-own: 1\r\nonceward-secret: 1\r\nset-cookie: a=b\r\n\r\nok";

impl TestGate {
    async fn before(answer: &'static str, after: Duration, spec: Value) -> TestGate {
        TestGate::with(&settings(&[]), answer, after, spec).await
    }

    async fn with(settings: &Settings, answer: &'static str, after: Duration, mut spec: Value) -> TestGate {
        let upstream = FakeUpstream::start(answer, after).await;
        let api = api_with(settings);
        spec["upstream"] = upstream.url.clone().into();
        // The fake's policies have overrides that are no addresses.
        let stored = api.call("PUT", "/v1/gates/g?force=true", spec.to_string()).await;
        assert_eq!(stored.status, 201, "{}", stored.json());
        api.fake.calls();
        let listener = Listener::bind_gates(settings).await.unwrap().unwrap();
        let (address, stop) = (listener.address().unwrap(), CancellationToken::new());
        Proxy::new(api.frontends.gateway.clone()).serve(listener, stop.clone());
        TestGate { api, address, upstream, stop }
    }

    async fn send(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        read_message(&mut stream).await.unwrap_or_default()
    }

    async fn post(&self, path: &str, headers: &str, body: &str) -> String {
        let length = body.len();
        self.send(&format!(
            "POST {path} HTTP/1.1\r\nhost: api.example\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
        ))
        .await
    }

    /// Returns the first word of each call that the fake service has received.
    fn asked(&self) -> Vec<String> {
        let words = |what: &String| what.split(' ').next().unwrap_or_default().to_owned();
        self.api.fake.calls().iter().map(words).collect()
    }

    /// Waits until the fake service has received a call of this kind.
    async fn wait_for_call(&self, what: &str) -> Vec<String> {
        let mut asked = Vec::new();
        timeout(WAIT_MAX, async {
            while !asked.iter().any(|asked| asked == what) {
                sleep(Duration::from_millis(5)).await;
                asked.extend(self.asked());
            }
        })
        .await
        .unwrap_or_else(|_| panic!("{what} was not asked, only {asked:?}"));
        asked
    }
}

impl Drop for TestGate {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn exempt_gate_spec() -> Value {
    json!({"routes": [{"path": "/**", "exempt": true}]})
}

fn idempotent_gate_spec() -> Value {
    json!({
        "account": "{header.x-api-key|hash}",
        "routes": [
            {"path": "/payments", "methods": ["POST", "PATCH"], "idempotency": {"required": true, "events": ["paid"]}},
            {"path": "/**", "limits": [{"policy": "a", "key": "{client}"}]},
        ],
    })
}

fn status(answer: &str) -> &str {
    answer.get(9..12).unwrap_or(answer)
}

#[tokio::test]
async fn request_is_forwarded_unchanged_except_for_spoofable_headers() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, exempt_gate_spec()).await;
    let answer = gate
        .post("/a%20b?c=d&&", "x-own: 1\r\nX-Forwarded-For: 6.6.6.6\r\nx_own: 1\r\nOnceward-Token: 1\r\n", "body")
        .await;
    assert_eq!(status(&answer), "201");
    assert!(answer.ends_with("\r\n\r\nok") && answer.contains("x-own: 1") && answer.contains("set-cookie: a=b"));
    assert!(answer.contains("x-request-id: ") && !answer.contains("onceward-secret"), "{answer}");
    let got = gate.upstream.got().remove(0);
    assert!(got.starts_with("POST /a%20b?c=d&& HTTP/1.1\r\n") && got.ends_with("\r\n\r\nbody"), "{got}");
    assert!(got.contains("host: api.example") && got.contains("x-forwarded-for: 127.0.0.1\r\n"), "{got}");
    assert!(!got.contains("6.6.6.6") && !got.contains("x_own") && !got.contains("onceward-token"), "{got}");
}

#[tokio::test]
async fn bodies_of_unknown_length_are_streamed() {
    let gate = TestGate::before(
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        Duration::ZERO,
        exempt_gate_spec(),
    )
    .await;
    let chunked = "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    let answer = gate.send(chunked).await;
    assert!(status(&answer) == "200" && answer.contains("2\r\nok\r\n0"), "{answer}");
    let got = gate.upstream.got().remove(0);
    assert!(got.contains("transfer-encoding: chunked") && got.ends_with("3\r\nabc\r\n0\r\n\r\n"), "{got}");
    let empty = "POST / HTTP/1.1\r\nhost: a\r\n\r\n";
    assert_eq!(status(&gate.send(empty).await), "200");
    assert!(gate.upstream.got()[1].contains("content-length: 0\r\n"));
    let large = "x".repeat(3 << 20);
    assert_eq!(status(&gate.post("/", "", &large).await), "200");
    assert!(gate.upstream.got()[2].ends_with(&large));
}

#[tokio::test]
async fn trailers_are_forwarded_both_ways_and_early_hints_are_not_the_final_response() {
    const ANSWER: &str = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n\
                          HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n\
                          2\r\nok\r\n0\r\nx-sum: 7\r\n\r\n";
    let gate = TestGate::before(ANSWER, Duration::ZERO, exempt_gate_spec()).await;
    let request = "POST / HTTP/1.1\r\nhost: a\r\nte: trailers\r\ntransfer-encoding: chunked\r\ntrailer: x-own\r\n\r\n\
                   3\r\nabc\r\n0\r\nx-own: 8\r\n\r\n";
    let answer = gate.send(request).await;
    assert!(status(&answer) == "200" && answer.ends_with("2\r\nok\r\n0\r\nx-sum: 7\r\n\r\n"), "{answer}");
    let got = gate.upstream.got().remove(0);
    assert!(got.ends_with("3\r\nabc\r\n0\r\nx-own: 8\r\n\r\n"), "{got}");

    let gate = TestGate::before(ANSWER, Duration::ZERO, idempotent_gate_spec()).await;
    assert_eq!(status(&gate.post("/payments", KEY, "").await), "200");
    assert_eq!(gate.api.fake.stored().unwrap().status, 200);
}

#[tokio::test]
async fn ambiguous_requests_are_normalized_or_rejected_to_prevent_smuggling() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, exempt_gate_spec()).await;
    // With both `content-length` and `transfer-encoding`, the body is chunked, and only that header is forwarded.
    let both = "POST /1 HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n";
    let other = "POST /2 HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\ncontent-length: 4\r\n\r\n0\r\n\r\n";
    for request in [both, other] {
        assert!(["201", "400"].contains(&status(&gate.send(request).await)));
    }
    assert!(gate.upstream.got().iter().all(|got| !got.contains("content-length")));
    let before = gate.upstream.got().len();
    for request in [
        "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nab",
        "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: +1\r\n\r\na",
        "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: xchunked\r\n\r\n0\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a\r\nhost: b\r\n\r\n",
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a\r\nx : 1\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a\r\nconnection: close, x-forwarded-for\r\n\r\n",
        "GET /a/../b HTTP/1.1\r\nhost: a\r\n\r\n",
        "GET /a%2fb HTTP/1.1\r\nhost: a\r\n\r\n",
        "GET /a%252fb HTTP/1.1\r\nhost: a\r\n\r\n",
        "GET /a;b HTTP/1.1\r\nhost: a\r\n\r\n",
        "GET /a\\b HTTP/1.1\r\nhost: a\r\n\r\n",
    ] {
        assert_eq!(status(&gate.send(request).await), "400", "{request}");
    }
    assert_eq!(gate.upstream.got().len(), before);
    // hyper accepts a bare line feed as a line end. The upstream sees the same lines, because the request is serialized
    // again.
    gate.send("GET /3 HTTP/1.1\nhost: a\nx-a: 1\n\n").await;
    assert!(gate.upstream.got()[before..].iter().all(|got| got.contains("x-a: 1\r\n")));
}

#[tokio::test]
async fn gate_is_chosen_by_host_and_an_unknown_host_gets_421() {
    let spec = json!({"hosts": ["api.example"], "routes": [{"path": "/only", "exempt": true}]});
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, spec).await;
    let get = async |path: &str, host: &str| {
        status(&gate.send(&format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n")).await).to_owned()
    };
    assert_eq!(get("/only", "API.example:8000").await, "201");
    assert_eq!(get("/only", "other.example").await, "421");
    assert_eq!(get("/other", "api.example").await, "404");
    // The upstream may treat another spelling as a different path, so it is not exempt.
    assert_eq!(get("/ONLY", "api.example").await, "404");
}

#[tokio::test]
async fn rate_limited_request_gets_429_with_retry_after_and_is_not_forwarded() {
    let spec = json!({"routes": [{"path": "/login", "limits": [
        {"policy": "a", "key": "{body.email|lower}"}, {"policy": "b", "key": "{client}"},
    ]}]});
    let gate =
        TestGate::with(&settings(&[("gates.max_body_bytes", "1024")]), CREATED_RESPONSE, Duration::ZERO, spec).await;
    gate.api.fake.set(|script| script.check = Ok(answer(vec![denied(), denied()])));
    let refused = gate.post("/login", "", r#"{"email": "Ann@example.com"}"#).await;
    assert_eq!(status(&refused), "429");
    assert!(refused.contains("retry-after: 2\r\n") && refused.contains("ratelimit-remaining: 0\r\n"), "{refused}");
    let asked = gate.api.fake.calls().remove(0);
    assert!(asked.contains("\"ann@example.com\"") && asked.contains("\"127.0.0.1\""), "{asked}");
    assert!(gate.upstream.got().is_empty());
    for (headers, body, expected) in [
        ("content-encoding: gzip\r\n", "x", "415"),
        ("", r#"{"email": "a", "email": "b"}"#, "400"),
        // Rate limits read up to 64 KiB of a body, however low the setting is.
        ("", &format!(r#"{{"email": "a"}}{}"#, " ".repeat(65_536 - 14)), "429"),
        ("", &"x".repeat(65_537), "413"),
    ] {
        assert_eq!(status(&gate.post("/login", headers, body).await), expected);
    }
}

#[tokio::test]
async fn upstream_failure_is_504_if_the_request_was_sent_and_503_if_not() {
    let gate = TestGate::before("", Duration::ZERO, exempt_gate_spec()).await;
    let lost = gate.post("/", "", "").await;
    assert!(status(&lost) == "504" && lost.contains("outcome_unknown"), "{lost}");
    gate.upstream.task.abort();
    sleep(Duration::from_millis(50)).await;
    let unreachable = gate.post("/", "", "").await;
    assert!(status(&unreachable) == "503" && unreachable.contains("retry-after: 1"), "{unreachable}");
}

#[tokio::test]
async fn only_websocket_upgrades_are_forwarded() {
    const SWITCHES: &str = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let gate = TestGate::before(SWITCHES, Duration::ZERO, exempt_gate_spec()).await;
    let mut stream = TcpStream::connect(gate.address).await.unwrap();
    let ask = "GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(ask.as_bytes()).await.unwrap();
    let head = read_message(&mut stream).await.unwrap();
    assert!(status(&head) == "101" && head.contains("upgrade: websocket"), "{head}");
    stream.write_all(b"hello").await.unwrap();
    let mut echo = [0; 5];
    timeout(WAIT_MAX, stream.read_exact(&mut echo)).await.unwrap().unwrap();
    assert_eq!(&echo, b"HELLO");
    let other = gate.send(&ask.replace("websocket", "h2c")).await;
    assert_eq!(status(&other), "504", "the API switched, though nobody had asked it to");
}

const KEY: &str = "x-api-key: secret\r\nidempotency-key: \"k\"\r\n";

#[tokio::test]
async fn idempotent_request_is_forwarded_once_and_stored_before_the_response_is_sent() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, idempotent_gate_spec()).await;
    let paid = gate.post("/payments", KEY, r#"{"amount": 1}"#).await;
    assert!(status(&paid) == "201" && paid.ends_with("ok") && paid.contains("set-cookie"), "{paid}");
    assert_eq!(gate.asked(), ["begin", "complete"]);
    let got = gate.upstream.got();
    assert!(got.len() == 1 && got[0].contains("onceward-token: 4711") && got[0].contains("accept-encoding: identity"));
    let completed = gate.api.fake.completed().unwrap();
    let stored = completed.response.to_uncompressed().unwrap();
    assert_eq!(stored.status, 201);
    let headers: Vec<&str> = stored.headers.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!((headers, stored.body), (vec!["x-own"], StoredBody::Text("ok".to_owned())));
}

#[tokio::test]
async fn client_disconnect_does_not_cancel_an_idempotent_upstream_call() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::from_millis(300), idempotent_gate_spec()).await;
    let request = format!("POST /payments HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n{KEY}\r\n");
    let mut stream = TcpStream::connect(gate.address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    gate.wait_for_call("begin").await;
    drop(stream);
    gate.wait_for_call("complete").await;
    assert_eq!(gate.upstream.got().len(), 1);
}

#[tokio::test]
async fn client_disconnect_mid_request_does_not_begin_the_idempotency_key() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, idempotent_gate_spec()).await;
    let request = format!("POST /payments HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n{KEY}\r\nhalf");
    for end in [20, request.len() - 4, request.len()] {
        let mut stream = TcpStream::connect(gate.address).await.unwrap();
        stream.write_all(&request.as_bytes()[..end]).await.unwrap();
        stream.shutdown().await.unwrap();
        // The gate closes the connection, with or without sending a response first.
        let mut said = Vec::new();
        timeout(WAIT_MAX, stream.read_to_end(&mut said)).await.expect("an end").unwrap();
    }
    assert!(gate.asked().is_empty() && gate.upstream.got().is_empty());
}

#[tokio::test]
async fn upstream_response_decides_whether_the_key_is_completed_abandoned_or_extended() {
    for (answer, expected, asked) in [
        ("HTTP/1.1 500 No\r\ncontent-length: 0\r\n\r\n", "500", "complete"),
        ("HTTP/1.1 401 No\r\ncontent-length: 0\r\n\r\n", "401", "abandon"),
        ("HTTP/1.1 429 No\r\ncontent-length: 0\r\n\r\n", "429", "abandon"),
        ("HTTP/1.1 502 No\r\ncontent-length: 0\r\n\r\n", "504", "extend"),
        ("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\ncut", "504", "extend"),
        ("", "504", "extend"),
    ] {
        let gate = TestGate::before(answer, Duration::ZERO, idempotent_gate_spec()).await;
        gate.api.fake.set(|script| script.abandon = Ok(AbandonReply::Abandoned));
        assert_eq!(status(&gate.post("/payments", KEY, "").await), expected, "{answer}");
        assert_eq!(gate.wait_for_call(asked).await, ["begin", asked], "{answer}");
    }
    let gate = TestGate::before("", Duration::ZERO, idempotent_gate_spec()).await;
    gate.upstream.task.abort();
    sleep(Duration::from_millis(50)).await;
    assert_eq!(status(&gate.post("/payments", KEY, "").await), "503");
    let asked = gate.api.fake.calls();
    assert!(matches!(&asked[..], [begin, abandon] if begin.starts_with("begin") && abandon.ends_with("and retire")));
}

#[tokio::test]
async fn retry_gets_the_stored_response_or_an_error_for_the_keys_state() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, idempotent_gate_spec()).await;
    let stored = |headers: &[(&str, &str)]| {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), HeaderValues::One((*value).to_owned())));
        let response = Stored { status: 201, headers: headers.collect(), body: StoredBody::Text("ok".to_owned()) };
        BeginOutcome::Completed(Replay { response, completed_wall_ms: WALL_MS })
    };
    let ask = async |begin: Result<BeginOutcome, ServiceError>| {
        gate.api.fake.set(|script| script.begin = begin);
        gate.post("/payments", KEY, "").await
    };
    let replay = ask(Ok(stored(&[("x-own", "1")]))).await;
    assert!(status(&replay) == "201" && replay.ends_with("ok") && replay.contains("idempotent-replayed: true"));
    assert!(replay.contains("x-own: 1") && replay.contains("cache-control: no-store"), "{replay}");
    for (begin, expected, code, retry) in [
        (Ok(stored(&[("onceward-answer-not-kept", "true")])), "409", "answer_not_kept", false),
        (Ok(BeginOutcome::InProgress { retry_after_ms: 5 }), "409", "in_progress", true),
        (Ok(BeginOutcome::Indeterminate), "409", "indeterminate", false),
        (Ok(BeginOutcome::FingerprintMismatch), "422", "fingerprint_mismatch", false),
        (
            Err(ServiceError::Unavailable { reason: "no quorum".into(), retry_after_ms: 1_000 }),
            "503",
            "unavailable",
            true,
        ),
    ] {
        let refused = ask(begin).await;
        assert!(status(&refused) == expected && refused.contains(code), "{refused}");
        assert_eq!(refused.contains("retry-after: 1\r\n"), retry, "{refused}");
    }
    assert!(gate.upstream.got().is_empty());
}

#[tokio::test]
async fn an_unclear_begin_is_abandoned_by_its_id() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, idempotent_gate_spec()).await;
    let mut started = Err(ServiceError::Unknown);
    gate.api.fake.set(|script| std::mem::swap(&mut script.begin, &mut started));
    assert_eq!(status(&gate.post("/payments", KEY, "").await), "503");
    gate.api.fake.set(|script| script.begin = started);
    let abandoning = async {
        loop {
            if let Some(call) = gate.api.fake.calls().into_iter().find(|call| call.starts_with("abandon")) {
                return call;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let abandon = timeout(Duration::from_secs(60), abandoning).await.unwrap();
    assert_eq!((abandon.contains(" of "), gate.upstream.got().len()), (true, 0), "{abandon}");
}

#[tokio::test]
async fn response_too_large_to_store_still_reaches_the_client() {
    static LARGE: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        format!("HTTP/1.1 200 OK\r\ncontent-length: 400000\r\n\r\n{}", "x".repeat(400_000))
    });
    let gate = TestGate::before(&LARGE, Duration::ZERO, idempotent_gate_spec()).await;
    let answer = gate.post("/payments", KEY, "").await;
    assert!(status(&answer) == "200" && answer.ends_with(&"x".repeat(400_000)));
    let stored = gate.api.fake.stored().unwrap();
    assert_eq!((stored.headers[0].0.as_str(), stored.body.bytes().len()), ("onceward-answer-not-kept", 0));
}

#[tokio::test]
async fn upstream_event_is_published_with_the_stored_response() {
    const ANNOUNCES: &str = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\nonceward-event: paid\r\n\r\n{\"id\": 1}";
    let gate = TestGate::before(ANNOUNCES, Duration::ZERO, idempotent_gate_spec()).await;
    assert!(!gate.post("/payments", KEY, "").await.contains("onceward-event"));
    let event = gate.api.fake.completed().unwrap().publishing.event.unwrap();
    let message = event.message.unwrap();
    assert_eq!((message.event_type.as_str(), &message.payload[..]), ("paid", &b"{\"id\": 1}"[..]));
    assert!(message.event_id.is_some());
    const UNLISTED: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nonceward-event: other\r\n\r\n{}";
    let gate = TestGate::before(UNLISTED, Duration::ZERO, idempotent_gate_spec()).await;
    assert_eq!(status(&gate.post("/payments", KEY, "").await), "200");
    let event = gate.api.fake.completed().unwrap().publishing.event.unwrap();
    assert!(event.event_type == "other" && event.message.unwrap_err().contains("events"));
}

#[tokio::test]
async fn invalid_idempotency_keys_are_rejected_before_begin() {
    let gate = TestGate::with(
        &settings(&[("gates.max_body_bytes", "1024")]),
        CREATED_RESPONSE,
        Duration::ZERO,
        idempotent_gate_spec(),
    )
    .await;
    let api_key = "x-api-key: secret\r\n";
    let with = |more: &str| format!("{api_key}{more}\r\n");
    for (headers, body, expected) in [
        (String::new(), "", "401"),
        (api_key.to_owned(), "", "400"),
        (with("idempotency-key: a\r\nidempotency-key: b"), "", "400"),
        (with("idempotency-key: \"a"), "", "400"),
        (with("idempotency-key: "), "", "400"),
        (with(&format!("idempotency-key: {}", "k".repeat(256))), "", "400"),
        (with("idempotency-key: a\r\nupgrade: websocket"), "", "400"),
        (with("idempotency-key: a"), &"x".repeat(1_025), "413"),
    ] {
        let answer = gate.post("/payments", &headers, body).await;
        assert_eq!(status(&answer), expected, "{headers} {answer}");
    }
    assert!(gate.asked().is_empty() && gate.upstream.got().is_empty());
}

#[tokio::test]
async fn gate_responses_have_cors_headers_only_for_listed_origins() {
    let mut spec = idempotent_gate_spec();
    spec["cors_origins"] = json!(["https://shop.example"]);
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, spec).await;
    let refused = gate.post("/payments", "origin: https://shop.example\r\n", "").await;
    assert!(status(&refused) == "401" && refused.contains("access-control-allow-origin: https://shop.example"));
    let refused = gate.post("/payments", "origin: https://other.example\r\n", "").await;
    assert!(!refused.contains("access-control"), "{refused}");
    let preflight = "OPTIONS /payments HTTP/1.1\r\nhost: a\r\norigin: https://shop.example\r\n\
                     access-control-request-method: POST\r\naccess-control-request-headers: idempotency-key\r\n\r\n";
    let allowed = gate.send(preflight).await;
    assert!(
        status(&allowed) == "204" && allowed.contains("access-control-allow-headers: idempotency-key"),
        "{allowed}"
    );
    assert!(gate.upstream.got().is_empty());
}

#[tokio::test]
async fn a_gate_is_stored_as_it_was_sent_and_errors_name_its_fields() {
    let api = api_with(&settings(&[]));
    let mut spec = idempotent_gate_spec();
    spec["upstream"] = "http://127.0.0.1:9999".into();
    let created = api.call("PUT", "/v1/gates/pay?force=true", spec.to_string()).await;
    assert_eq!(created.status, 201, "{}", created.json());
    let stored = api.call("GET", "/v1/gates/pay", "").await;
    assert_eq!(stored.json()["routes"][0]["methods"], json!(["POST", "PATCH"]));
    assert_eq!(stored.json()["hosts"], json!(["*"]));
    let again = api.call("PUT", "/v1/gates/pay", stored.body.clone()).await;
    // The policy names keys that can't be a client's address. Only the response to a write has that warning.
    let mut written = again.json();
    let warnings = written.as_object_mut().unwrap().remove("warnings").unwrap();
    assert!(warnings.as_array().unwrap().iter().all(|it| it.to_string().contains("is never the key")), "{warnings}");
    assert_eq!((again.status, written), (200, stored.json()));
    assert_eq!(api.call("GET", "/v1/gates", "").await.json()["gates"][0], stored.json());
    for (change, field) in [
        (json!({"upstream": "http://10.0.0.1:80"}), "upstream"),
        (json!({"upstream": "http://127.0.0.1:4001"}), "upstream"),
        (json!({"upstream": "http://127.0.0.1:9999/path"}), "upstream"),
        (json!({"account": "{client}"}), "account"),
        (json!({"account": null}), "account"),
        (json!({"hosts": ["a:80"]}), "hosts[0]"),
        (json!({"paths": "some"}), "paths"),
        (json!({"cors_origins": ["https://a.example/"]}), "cors_origins[0]"),
        (json!({"routes": []}), "routes"),
        (json!({"routes": [{"path": "a", "exempt": true}]}), "routes[0].path"),
        (json!({"routes": [{"path": "/a"}]}), "routes[0].exempt"),
        (json!({"routes": [{"path": "/a", "exempt": true, "methods": ["get post"]}]}), "routes[0].methods[0]"),
        (
            json!({"account": null, "routes": [{"path": "/a", "limits": [{"policy": "none", "key": "{client}"}]}]}),
            "routes[0].limits[0].policy",
        ),
        (
            json!({"routes": [{"path": "/a", "limits": [{"policy": "a", "key": "{query.x}"}]}]}),
            "routes[0].limits[0].key",
        ),
        (
            json!({"routes": [{"path": "/a", "idempotency": {"on_lease_expiry": "retry"}}]}),
            "routes[0].idempotency.on_lease_expiry",
        ),
        (
            json!({"routes": [{"path": "/a", "idempotency": {"on_lease_expiry": "hold", "frees": [504]}}]}),
            "routes[0].idempotency.frees",
        ),
        (json!({"jwt": {"jwks": {"keys": []}}}), "jwt.jwks"),
        (json!({"unknown": 1}), "unknown"),
    ] {
        let mut wrong = spec.clone();
        wrong.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let refused = api.call("PUT", "/v1/gates/pay", wrong.to_string()).await;
        refused.assert_problem(400, "invalid_request");
        assert_eq!(refused.json()["errors"][0]["field"], field, "{}", refused.detail());
    }
    assert_eq!(api.call("DELETE", "/v1/gates/pay", "").await.status, 204);
    assert_eq!(api.call("DELETE", "/v1/gates/pay", "").await.status, 404);
    assert_eq!(api.call("GET", "/v1/gates/pay", "").await.status, 404);
}

#[tokio::test]
async fn explain_describes_a_request_without_side_effects() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, idempotent_gate_spec()).await;
    let explain = async |request: Value| gate.api.call("POST", "/v1/gates/g/explain", request.to_string()).await.json();
    let limited = explain(json!({"path": "/orders?page=1", "client": "192.0.2.1"})).await;
    assert_eq!(limited["route"], json!({"number": 1, "path": "/**"}));
    assert_eq!(limited["limits"], json!([{"policy": "a", "key": "192.0.2.1", "cost": 1}]));
    assert_eq!(limited["status"], Value::Null);
    gate.api.fake.set(|script| script.record = Ok(None));
    let headers = json!({"X-Api-Key": "secret", "Idempotency-Key": "k", "X-Name": "Zoë"});
    let paid = explain(json!({"method": "POST", "path": "/payments", "headers": headers})).await;
    assert_eq!(paid["account"].as_str().unwrap().len(), 32);
    assert!(paid["detail"].as_str().unwrap().contains("once"), "{paid}");
    let nobody = explain(json!({"method": "POST", "path": "/payments"})).await;
    assert_eq!((&nobody["status"], &nobody["code"]), (&json!(401), &json!("unauthorized")));
    assert!(gate.api.fake.calls().iter().all(|asked| asked.contains("Peek") || asked.starts_with("read")));
    assert!(gate.upstream.got().is_empty());
}

#[tokio::test]
async fn forward_auth_uses_each_proxys_own_headers_and_denial_status() {
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, idempotent_gate_spec()).await;
    let ask = async |proxy: &str, headers: &[(&str, &str)]| {
        let answer = gate.api.call_streaming("GET", &format!("/v1/gates/g/auth/{proxy}"), "", headers).await;
        crate::support::read(answer).await
    };
    let nginx = [("x-original-method", "GET"), ("x-original-uri", "/orders"), ("x-forwarded-uri", "/payments")];
    let forwarded = [("x-forwarded-method", "GET"), ("x-forwarded-uri", "/orders"), ("x-original-uri", "/payments")];
    for (proxy, headers, denied_with) in [("nginx", nginx, 403), ("caddy", forwarded, 429), ("traefik", forwarded, 429)]
    {
        gate.api.fake.set(|script| script.check = Ok(answer(vec![crate::support::allowed()])));
        assert_eq!(ask(proxy, &headers).await.status, 200, "{proxy}");
        gate.api.fake.set(|script| script.check = Ok(answer(vec![denied()])));
        let refused = ask(proxy, &headers).await;
        assert_eq!((refused.status, refused.header("retry-after")), (denied_with, Some("2")), "{proxy}");
        assert_eq!(ask(proxy, &headers[2..]).await.status, 400, "{proxy}");
    }
    assert_eq!(ask("haproxy", &forwarded).await.status, 404);
    let keyed = [("x-original-method", "POST"), ("x-original-uri", "/payments")];
    assert_eq!(ask("nginx", &keyed).await.status, 400);
    let hidden = [("x-original-method", "GET"), ("x-original-uri", "/orders#/../payments")];
    assert_eq!(ask("nginx", &hidden).await.status, 400);

    let tokens = api_with(&with_tokens());
    let with =
        |name: &'static str| [("x-original-method", "GET"), ("x-original-uri", "/"), (name, "Bearer service-secret")];
    for (name, expected) in [("authorization", 401), ("onceward-authorization", 404)] {
        let answer = tokens.call_streaming("GET", "/v1/gates/g/auth/nginx", "", &with(name)).await;
        assert_eq!(answer.status(), expected, "{name}");
    }
    assert_eq!(call_as(&tokens, "service", "GET", "/v1/gates", "").await.status, 403);
}

/// Generates a private key for ES256.
fn signer() -> EcdsaKeyPair {
    let pkcs8 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der();
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pkcs8, &SystemRandom::new()).unwrap()
}

/// Returns a JWKS with the public key, under the id `k1`.
fn key_set(signer: &EcdsaKeyPair) -> Value {
    let (x, y) = signer.public_key().as_ref()[1..].split_at(32);
    let [x, y] = [x, y].map(|number| URL_SAFE_NO_PAD.encode(number));
    json!({"keys": [{"kty": "EC", "crv": "P-256", "alg": "ES256", "kid": "k1", "x": x, "y": y}]})
}

fn token(signer: &EcdsaKeyPair, change: Value) -> String {
    signed("ES256", change, |message| signer.sign(&SystemRandom::new(), message).unwrap())
}

fn signed<S: AsRef<[u8]>>(algorithm: &str, change: Value, sign: impl Fn(&[u8]) -> S) -> String {
    let mut claims = json!({"sub": "ann", "iss": "idp", "aud": "shop", "exp": 4_102_444_800_u64});
    claims.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
    claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    let parts = [json!({"alg": algorithm, "kid": "k1"}), claims];
    let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(message.as_bytes())))
}

fn jwt_gate_spec(keys: Value) -> Value {
    let mut jwt = json!({"issuer": "idp", "audience": "shop"});
    jwt.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    json!({
        "account": "{claim.sub}",
        "jwt": jwt,
        "routes": [{"path": "/**", "limits": [{"policy": "a", "key": "{account}"}]}],
    })
}

#[tokio::test]
async fn jwt_identifies_the_caller_only_with_a_valid_signature_and_claims() {
    let own = signer();
    let keys = key_set(&own);
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, jwt_gate_spec(json!({"jwks": keys}))).await;
    let ask =
        async |token: &str| status(&gate.post("/", &format!("authorization: Bearer {token}\r\n"), "").await).to_owned();
    let right = token(&own, json!({}));
    assert_eq!(ask(&right).await, "201");
    assert!(gate.api.fake.calls()[0].contains("\"ann\""));

    // Somebody who knows the public key takes it for a secret, or leaves the signature out.
    let public = hmac::Key::new(hmac::HMAC_SHA256, keys["keys"][0]["x"].as_str().unwrap().as_bytes());
    let payload = right.split('.').nth(1).unwrap();
    let unsigned = format!("{}.{payload}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none","kid":"k1"}"#));
    let (head, signature) = right.rsplit_once('.').unwrap();
    let altered = format!("{}.{signature}", head.replace(payload, &URL_SAFE_NO_PAD.encode(r#"{"sub":"bob"}"#)));
    for (what, wrong) in [
        ("another key", token(&signer(), json!({}))),
        ("a secret", signed("HS256", json!({}), |message| hmac::sign(&public, message))),
        ("no signature", unsigned),
        ("altered", altered),
        ("expired", token(&own, json!({"exp": 1_000_000_000}))),
        ("without an end", token(&own, json!({"exp": null}))),
        ("not valid yet", token(&own, json!({"nbf": 4_102_444_000_u64}))),
        ("another issuer", token(&own, json!({"iss": "other"}))),
        ("another audience", token(&own, json!({"aud": "other"}))),
        ("without a subject", token(&own, json!({"sub": null}))),
        ("no token", "x".to_owned()),
    ] {
        assert_eq!(ask(&wrong).await, "401", "{what}");
    }
    assert!(gate.api.fake.calls().is_empty());
}

#[tokio::test]
async fn jwt_keys_are_fetched_from_the_jwks_url() {
    let own = signer();
    let keys = key_set(&own).to_string();
    let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{keys}", keys.len());
    let provider = FakeUpstream::start(answer.leak(), Duration::ZERO).await;
    let spec = jwt_gate_spec(json!({"jwks_url": format!("{}/keys", provider.url)}));
    let gate = TestGate::before(CREATED_RESPONSE, Duration::ZERO, spec).await;
    for _ in 0..3 {
        let right = format!("authorization: Bearer {}\r\n", token(&own, json!({})));
        assert_eq!(status(&gate.post("/", &right, "").await), "201");
    }
    assert_eq!(provider.got().len(), 1, "the keys are kept");
}

#[tokio::test]
async fn certificate_is_chosen_by_sni() {
    let dir = tempfile::tempdir().unwrap();
    let mut roots = RootCertStore::empty();
    let files = ["a.example", "b.example"].map(|name| {
        let certified = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        roots.add(certified.cert.der().clone()).unwrap();
        let file = |kind: &str| dir.path().join(format!("{name}.{kind}")).to_str().unwrap().to_owned();
        std::fs::write(file("crt"), certified.cert.pem()).unwrap();
        std::fs::write(file("key"), certified.signing_key.serialize_pem()).unwrap();
        format!("{{cert = {:?}, key = {:?}}}", file("crt"), file("key"))
    });
    let tls = format!("[{}]", files.join(", "));
    let gate =
        TestGate::with(&settings(&[("gates.tls", &tls)]), CREATED_RESPONSE, Duration::ZERO, exempt_gate_spec()).await;
    let connector = tls_client_trusting(roots);
    for name in ["a.example", "b.example"] {
        let stream = TcpStream::connect(gate.address).await.unwrap();
        let mut stream = connector.connect(ServerName::try_from(name).unwrap(), stream).await.expect(name);
        let request = format!("GET / HTTP/1.1\r\nhost: {name}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        timeout(WAIT_MAX, stream.read_to_string(&mut answer)).await.expect("an answer").unwrap();
        assert_eq!(status(&answer), "201", "{name}");
    }
    assert!(gate.upstream.got().iter().all(|got| got.contains("x-forwarded-proto: https")));
}
