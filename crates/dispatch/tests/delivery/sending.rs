//! Tests of single HTTP attempts: what is sent, what counts as a response, and what a receiver cannot make the sender
//! do.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use onceward_core::{
    trace::TraceContext,
    webhooks::{AppId, bounds::RESPONSE_BYTES_MAX},
};
use onceward_dispatch::{
    AttemptFailure, AttemptResponse, HttpSender, Resolve, TransportConfig, UrlError, WebhookRequest,
};
use tokio::time::{Instant, sleep};

use crate::{
    kit::{MockResponse, ScriptedResolver, SystemClock, TestReceiver, guard, ok, sender, sender_with},
    loopback::rerun_in_namespace,
};

const TIMEOUT: Duration = Duration::from_millis(400);

pub fn post(url: &str) -> WebhookRequest<'_> {
    WebhookRequest {
        is_test: false,
        app: AppId::OPERATIONAL,
        url,
        message_id: "msg_1",
        event_type: Some("order.paid"),
        timestamp_s: 1_700_000_000,
        signature: "v1,abc v1,def",
        sequence: Some(7),
        skipped: None,
        trace: None,
        headers: Vec::new(),
        body: Bytes::from_static(b"{\"a\": 1}"),
    }
}

fn http(status: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = format!("HTTP/1.1 {status}\r\n{headers}\r\n").into_bytes();
    bytes.extend_from_slice(body);
    bytes
}

async fn post_to_receiver_that_sends(answer: MockResponse) -> AttemptResponse {
    let receiver = TestReceiver::always(answer).await;
    sender(TIMEOUT).post(&post(&receiver.url())).await
}

#[tokio::test]
async fn delivery_has_exactly_the_expected_headers_and_an_unchanged_payload() {
    let receiver = TestReceiver::always(ok(200)).await;
    let url = format!("{}?q=%20a#part", receiver.url());
    let headers = [
        ("x-own", "1"),
        ("Webhook-Id", "forged"),
        ("ONCEWARD-SEQUENCE", "9"),
        ("user-agent", "forged"),
        ("content-length", "3"),
        ("Transfer-Encoding", "chunked"),
        ("host", "forged"),
        ("x-bad", "a\r\nx-injected: 1"),
        ("bad name", "1"),
    ];
    let headers = headers.map(|(name, value)| (name, value.as_bytes())).to_vec();
    let body = Bytes::from_static(b"{ \"\xc3\xa9\" :\t1}\n");
    let answered =
        sender(TIMEOUT).post(&WebhookRequest { headers: headers.clone(), body: body.clone(), ..post(&url) }).await;
    assert_eq!((answered.status, answered.failure), (200, None));
    let received = receiver.received().remove(0);
    assert_eq!(received.request_line, "POST /hook?q=%20a HTTP/1.1");
    assert_eq!(received.body, body);
    let mut got: Vec<_> = received.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    got.sort_unstable();
    let (host, length) = (receiver.address.to_string(), body.len().to_string());
    let mut expected = [
        ("accept", "*/*"),
        ("content-length", length.as_str()),
        ("content-type", "application/json"),
        ("host", &host),
        ("onceward-event-type", "order.paid"),
        ("onceward-sequence", "7"),
        ("user-agent", concat!("Onceward/", env!("CARGO_PKG_VERSION"))),
        ("webhook-id", "msg_1"),
        ("webhook-signature", "v1,abc v1,def"),
        ("webhook-timestamp", "1700000000"),
        ("x-own", "1"),
    ];
    expected.sort_unstable();
    assert_eq!(got, expected);
    let trace = TraceContext { trace_id: 7, span_id: 9 };
    sender(TIMEOUT).post(&WebhookRequest { sequence: None, trace: Some(trace), headers, ..post(&url) }).await;
    let headers = &receiver.received()[1].headers;
    assert!(!headers.contains_key("onceward-sequence"));
    assert_eq!(headers["traceparent"], trace.to_string());
}

/// The deadline must cover the whole response, or a receiver that trickles its body would hold a worker for minutes.
#[tokio::test]
async fn one_deadline_covers_a_slow_or_hanging_handshake_head_and_body() {
    let every = Duration::from_millis(20);
    for (answer, failure) in [
        (
            MockResponse::Drip(http("200 OK", "content-length: 9000\r\n", b""), every),
            AttemptFailure::Incomplete(TIMEOUT),
        ),
        (MockResponse::Drip(b"HTTP/1.1 200 OK\r\nx: ".to_vec(), every), AttemptFailure::NoResponse(TIMEOUT)),
        (MockResponse::Hang, AttemptFailure::NoResponse(TIMEOUT)),
    ] {
        let began = Instant::now();
        let answered = post_to_receiver_that_sends(answer).await;
        assert_eq!(answered.failure, Some(failure));
        assert!(began.elapsed() >= TIMEOUT && began.elapsed() < TIMEOUT * 3, "{:?}", began.elapsed());
    }
    let mute = TestReceiver::always(MockResponse::Hang).await;
    let handshaking = sender(TIMEOUT).post(&post(&mute.url().replace("http:", "https:"))).await;
    assert_eq!(handshaking.failure, Some(AttemptFailure::NoResponse(TIMEOUT)));
    assert_eq!(AttemptFailure::NoResponse(Duration::from_secs(15)).to_string(), "no answer within 15 s");
}

#[tokio::test]
async fn refused_reset_closed_and_non_http_connections_fail_with_their_reason() {
    let gone = TestReceiver::always(ok(200)).await;
    let url = gone.url();
    drop(gone);
    sleep(Duration::from_millis(50)).await;
    let refused = sender(TIMEOUT).post(&post(&url)).await;
    assert_eq!((refused.status, refused.failure.unwrap().to_string().as_str()), (0, "connection refused"));
    for (answer, failure) in [
        (MockResponse::Reset, AttemptFailure::Closed),
        (MockResponse::Last(Vec::new()), AttemptFailure::Closed),
        (MockResponse::Last(http("200 OK", "content-length: 5\r\n", b"abc")), AttemptFailure::Closed),
        (MockResponse::Last(b"nonsense\r\n\r\n".to_vec()), AttemptFailure::Protocol),
        (
            MockResponse::Bytes(http("200 OK", &format!("x: {}\r\n", "a".repeat(64 << 10)), b"")),
            AttemptFailure::Protocol,
        ),
    ] {
        let answered = post_to_receiver_that_sends(answer.clone()).await;
        assert_eq!(answered.failure, Some(failure), "{:?}", &format!("{answer:?}")[..20]);
    }
}

/// Redirects must not lead into the private network.
#[tokio::test]
async fn redirect_is_recorded_as_the_response_and_not_followed() {
    let inner = TestReceiver::always(ok(200)).await;
    for status in ["301 Moved", "302 Found", "307 Temporary", "308 Permanent"] {
        let head = format!("location: {}\r\ncontent-length: 0\r\n", inner.url());
        let answered = post_to_receiver_that_sends(MockResponse::Bytes(http(status, &head, b""))).await;
        assert_eq!(answered.status.to_string(), status[..3]);
        assert!(answered.body.contains(&inner.url()), "{answered:?}");
    }
    assert_eq!(inner.connections(), 0);
}

#[tokio::test]
async fn response_with_obsolete_or_many_headers_is_accepted() {
    for head in ["x-folded: a\r\n b\r\n".to_owned(), "x-old : 1\r\n".to_owned(), "link: </a>\r\n".repeat(120)] {
        let receiver =
            TestReceiver::always(MockResponse::Bytes(http("200 OK", &format!("{head}content-length: 0\r\n"), b"")))
                .await;
        let answered = sender(TIMEOUT * 50).post(&post(&receiver.url())).await;
        assert_eq!((answered.status, answered.failure), (200, None), "{head}");
    }
}

/// The stored text must stay text if the body is cut inside a UTF-8 character.
#[tokio::test]
async fn long_response_is_truncated_at_a_char_boundary_and_its_connection_closed() {
    let body = format!("a{}", "é".repeat(RESPONSE_BYTES_MAX));
    let receiver = TestReceiver::always(MockResponse::Bytes(http(
        "200 OK",
        &format!("content-length: {}\r\n", body.len()),
        body.as_bytes(),
    )))
    .await;
    let sender = sender(TIMEOUT);
    let answered = sender.post(&post(&receiver.url())).await;
    assert_eq!((answered.status, answered.failure, answered.truncated), (200, None, true));
    assert_eq!(answered.body, body[..RESPONSE_BYTES_MAX - 1]);
    sender.post(&post(&receiver.url())).await;
    assert_eq!(receiver.connections(), 2);

    let exact = "b".repeat(RESPONSE_BYTES_MAX);
    let head = format!("content-length: {}\r\n", exact.len());
    let answered = post_to_receiver_that_sends(MockResponse::Bytes(http("200 OK", &head, exact.as_bytes()))).await;
    assert_eq!((answered.body, answered.truncated), (exact, false));
    let answered =
        post_to_receiver_that_sends(MockResponse::Bytes(http("200 OK", "content-length: 3\r\n", b"a\xffb"))).await;
    assert_eq!((answered.body.as_str(), answered.truncated), ("a\u{fffd}b", false));
    let binary = vec![0xff; RESPONSE_BYTES_MAX];
    let answered = post_to_receiver_that_sends(MockResponse::Bytes(http("200 OK", &head, &binary))).await;
    assert!(answered.truncated && answered.body.len() <= RESPONSE_BYTES_MAX && answered.body.starts_with('\u{fffd}'));
}

/// The sender reads 16 KiB of an endless body, and treats that as the response.
#[tokio::test]
async fn endless_response_is_read_only_up_to_the_size_limit() {
    let body = vec![b'a'; RESPONSE_BYTES_MAX + 1];
    let answered =
        post_to_receiver_that_sends(MockResponse::Drip(http("200 OK", "", &body), Duration::from_millis(10))).await;
    assert_eq!((answered.status, answered.failure, answered.truncated), (200, None, true));
}

#[tokio::test]
async fn retry_after_is_read_in_seconds_and_as_a_date() {
    let at = |seconds: u64| httpdate(Duration::from_secs(seconds));
    for (value, low_s, high_s) in [
        ("120".to_owned(), 120.0, 120.0),
        ("2.5".to_owned(), 2.5, 2.5),
        (at(3_600), 3_595.0, 3_601.0),
        ("Sun, 06 Nov 1994 08:49:37 GMT".to_owned(), 0.0, 0.0),
    ] {
        let head = format!("retry-after: {value}\r\ncontent-length: 0\r\n");
        let answered = post_to_receiver_that_sends(MockResponse::Bytes(http("503 Busy", &head, b""))).await;
        let seconds = answered.retry_after.unwrap().as_secs_f64();
        assert!((low_s..=high_s).contains(&seconds), "{value}: {seconds}");
    }
    for value in ["soon", "-1", "", "99999999999999999999999"] {
        let head = format!("retry-after: {value}\r\ncontent-length: 0\r\n");
        let answered = post_to_receiver_that_sends(MockResponse::Bytes(http("503 Busy", &head, b""))).await;
        assert_eq!((answered.status, answered.retry_after), (503, None), "{value}");
    }
}

fn httpdate(from_now: Duration) -> String {
    httpdate::fmt_http_date(std::time::SystemTime::now() + from_now)
}

/// DNS rebinding must not make a private address reachable.
#[tokio::test]
async fn host_is_resolved_once_and_only_the_checked_address_is_dialled() {
    if rerun_in_namespace() {
        return;
    }
    let receiver = TestReceiver::always(ok(200)).await;
    let url = format!("http://hooks.example:{}/", receiver.address.port());
    // The name is public when the endpoint is created, but no longer when it is dialled.
    let resolver = ScriptedResolver::of(&[&["8.8.8.8"], &["127.0.0.1"]]);
    let sender = sender_with(&[], TIMEOUT, resolver.clone());
    assert!(sender.check_url(&url).await.is_ok());
    let answered = sender.post(&post(&url)).await;
    let said = "the name hooks.example has no address that webhooks may reach: it must resolve to a public one, \
        or one in the setting webhooks.allow_private";
    assert_eq!(answered.failure.unwrap().to_string(), said);
    assert_eq!(receiver.connections(), 0);
    assert_eq!(resolver.lookups.load(Relaxed), 2, "one when it was made, one for the attempt");

    // Exactly the address that passed is dialled. The name is not resolved again in between.
    let resolver = ScriptedResolver::of(&[&["127.0.0.1"], &["127.0.0.2"]]);
    let sender = sender_with(&["127.0.0.1/32"], TIMEOUT, resolver.clone());
    assert_eq!(sender.post(&post(&url)).await.failure, None);
    assert_eq!((resolver.lookups.load(Relaxed), receiver.connections()), (1, 1));
    assert_eq!(receiver.received()[0].headers["host"], format!("hooks.example:{}", receiver.address.port()));
}

#[tokio::test]
async fn ip_literals_are_checked_on_connect_and_blocked_dns_results_are_skipped() {
    if rerun_in_namespace() {
        return;
    }
    let receiver = TestReceiver::always(ok(200)).await;
    let port = receiver.address.port();
    let strict = sender_with(&[], TIMEOUT, ScriptedResolver::of(&[&["10.0.0.1", "127.0.0.1"]]));
    for host in ["127.0.0.1", "2130706433", "[::ffff:127.0.0.1]", "0x7f.1"] {
        let answered = strict.post(&post(&format!("http://{host}:{port}/"))).await;
        let said = "127.0.0.1 is a loopback address: not allowed, unless the setting webhooks.allow_private has it";
        assert_eq!(answered.failure.unwrap().to_string(), said, "{host}");
    }
    assert_eq!(receiver.connections(), 0);
    let url = format!("http://hooks.example:{port}/");
    let lenient = sender_with(&["127.0.0.0/8"], TIMEOUT, ScriptedResolver::of(&[&["10.0.0.1", "::ffff:127.0.0.1"]]));
    assert_eq!(lenient.post(&post(&url)).await.failure, None);
    // If an address doesn't accept a connection, the next one is tried.
    let two = sender_with(&["127.0.0.0/8"], TIMEOUT, ScriptedResolver::of(&[&["127.0.0.2", "127.0.0.1"]]));
    assert_eq!(two.post(&post(&url)).await.failure, None);
}

#[tokio::test]
async fn new_endpoint_url_is_rejected_only_if_all_its_addresses_are_blocked() {
    if rerun_in_namespace() {
        return;
    }
    let check = async |addresses: &[&[&str]]| {
        sender_with(&[], TIMEOUT, ScriptedResolver::of(addresses)).check_url("https://hooks.example/").await
    };
    let error = check(&[&["10.0.0.1", "fd00::1"]]).await.unwrap_err();
    assert!(matches!(error, UrlError::Name(_)));
    let said = "points to hooks.example, which has no address that webhooks may reach: it must resolve to a public one, \
        or one in the setting webhooks.allow_private";
    assert_eq!(error.to_string(), said, "nothing of the inner network");
    assert!(check(&[&["10.0.0.1", "8.8.8.8"]]).await.is_ok());
    assert!(check(&[]).await.is_ok(), "a name that doesn't resolve is judged when it is dialled");
    let unresolved = sender_with(&[], TIMEOUT, ScriptedResolver::default()).post(&post("https://hooks.example/")).await;
    assert_eq!(unresolved.failure.unwrap().to_string(), "the name hooks.example does not resolve");
}

/// A resolver that never responds for names that begin with `hangs`, and is slow for all others.
struct SlowResolver(Arc<AtomicUsize>);

impl Resolve for SlowResolver {
    fn lookup(&self, name: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        self.0.fetch_add(1, Relaxed);
        let hangs = name.starts_with("hangs");
        Box::pin(async move {
            if hangs {
                std::future::pending::<()>().await;
            }
            sleep(Duration::from_millis(50)).await;
            Ok(vec![IpAddr::V4(Ipv4Addr::LOCALHOST)])
        })
    }
}

#[tokio::test]
async fn hanging_dns_lookup_is_shared_times_out_and_does_not_block_other_hosts() {
    let receiver = TestReceiver::always(ok(200)).await;
    let lookups = Arc::<AtomicUsize>::default();
    let resolver = Box::new(SlowResolver(lookups.clone()));
    // This is enough for two hundred connections on a busy machine.
    let timeout = 5 * TIMEOUT;
    let sender =
        HttpSender::new(guard(&["127.0.0.0/8"]), timeout, &TransportConfig::default(), resolver, Arc::new(SystemClock))
            .unwrap();
    let url = |name: &str| format!("http://{name}.example:{}/", receiver.address.port());
    let (hangs, answers) = (url("hangs"), url("answers"));
    let (hanging, answering) = (post(&hangs), post(&answers));
    let all = join_all((0..400).map(|number| sender.post(if number % 2 == 0 { &hanging } else { &answering }))).await;
    for (number, answered) in all.into_iter().enumerate() {
        let failure = (number % 2 == 0).then_some(AttemptFailure::NoResponse(timeout));
        assert_eq!(answered.failure, failure);
    }
    assert_eq!(lookups.load(Relaxed), 2, "those that need a name at the same time share the lookup");
}

/// Hanging DNS lookups must not use up all lookup permits, or make creating an endpoint outlast its caller's timeout.
#[tokio::test]
async fn hanging_dns_lookups_of_one_app_do_not_delay_other_apps() {
    let receiver = TestReceiver::always(ok(200)).await;
    let resolver = Box::new(SlowResolver(Arc::default()));
    let sender = HttpSender::new(
        guard(&["127.0.0.0/8"]),
        10 * TIMEOUT,
        &TransportConfig::default(),
        resolver,
        Arc::new(SystemClock),
    )
    .unwrap();
    let url = |name: &str| format!("http://{name}.example:{}/", receiver.address.port());
    let hostile: Vec<String> = (0..400).map(|number| url(&format!("hangs{number}"))).collect();
    let (other, urls) = (AppId::parse(&format!("app_{:027}", 1)).unwrap(), [1, 2, 3].map(|n| url(&format!("good{n}"))));
    let hanging = join_all(hostile.iter().map(|url| async { sender.post(&post(url)).await }));
    let normal =
        join_all(urls.iter().map(|url| async { sender.post(&WebhookRequest { app: other, ..post(url) }).await }));
    tokio::select! {
        biased;
        _ = hanging => panic!("they hang until their deadline"),
        answered = normal => assert!(answered.iter().all(|answered| answered.status == 200), "{answered:?}"),
    }
    assert!(sender.check_url(&urls[0]).await.is_ok());
}

#[tokio::test]
async fn connections_are_reused_and_a_stale_one_does_not_fail_the_attempt() {
    let receiver = TestReceiver::start(|number, _| match number {
        0 | 1 => ok(200),
        2 => match ok(200) {
            MockResponse::Bytes(bytes) => MockResponse::ThenClose(bytes, Duration::from_millis(20)),
            other => other,
        },
        // The connection is closed at the moment when the next request arrives.
        4 => MockResponse::Reset,
        _ => ok(200),
    })
    .await;
    let (sender, url) = (sender(TIMEOUT), receiver.url());
    for _ in 0..3 {
        assert_eq!(sender.post(&post(&url)).await.status, 200);
    }
    assert_eq!(receiver.connections(), 1);
    sleep(Duration::from_millis(100)).await;
    assert_eq!(sender.post(&post(&url)).await.status, 200);
    assert_eq!(receiver.connections(), 2);
    assert_eq!(sender.post(&post(&url)).await.status, 200, "the reset request was sent again, on another connection");
    assert_eq!((receiver.connections(), receiver.received().len()), (3, 6));
}

#[tokio::test]
async fn idle_connections_are_closed_after_a_while() {
    let receiver = TestReceiver::always(ok(204)).await;
    let sender = sender(TIMEOUT);
    sender.post(&post(&receiver.url())).await;
    assert_eq!(receiver.open_connections(), 1);
    let began = Instant::now();
    while receiver.open_connections() > 0 {
        assert!(began.elapsed() < Duration::from_secs(8));
        sleep(Duration::from_millis(50)).await;
    }
}
