//! Tests of complete nodes' links over loopback, as a caller, a handler and an authorizer see them.

// clippy.toml allows unwrap only in test functions, and everything here is for tests.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use onceward_core::cluster::{Generation, NodeId, ShardId};
use onceward_transport::limits::INBOUND_REQUESTS_MAX;
use onceward_transport::{
    CallError, CallRefusal, Hello, InboundRequest, LinkTiming, Links, NodeLinks as _, OnPart, PROTOCOL_VERSION,
    PeerAuth, PeerAuthorizer, PeerTls, RefusalCode, Request, RequestHandler, TcpConfig, TcpLinks, TrafficClass,
    TransportError,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, RwLock};
use tokio::time::Instant;

const WAIT_MAX: Duration = Duration::from_secs(30);

/// An authorizer that admits peers with the same cluster id, unless `also` holds a refusal.
struct TestAuthorizer {
    hello: Hello,
    also: Mutex<Result<(), String>>,
}

impl TestAuthorizer {
    fn new(node: u16, cluster: u128, incarnation: u128) -> Arc<TestAuthorizer> {
        let (node, generation) = (NodeId(node), Generation(1));
        let hello = Hello {
            version: PROTOCOL_VERSION,
            introduction: None,
            cluster_id: Some(cluster),
            node,
            generation,
            incarnation,
        };
        Arc::new(TestAuthorizer { hello, also: Mutex::new(Ok(())) })
    }
}

impl PeerAuthorizer for TestAuthorizer {
    fn hello(&self) -> Hello {
        self.hello
    }

    fn admit(&self, peer: &Hello) -> Result<(), String> {
        if peer.cluster_id != self.hello.cluster_id {
            return Err("it belongs to another cluster".to_owned());
        }
        self.also.lock().unwrap().clone()
    }
}

/// An authorizer whose node changes to the next generation during its first handshake.
struct ChangingAuthorizer(Mutex<Hello>);

impl ChangingAuthorizer {
    fn new(node: u16) -> Arc<ChangingAuthorizer> {
        Arc::new(ChangingAuthorizer(Mutex::new(TestAuthorizer::new(node, 9, 7).hello)))
    }
}

impl PeerAuthorizer for ChangingAuthorizer {
    fn hello(&self) -> Hello {
        *self.0.lock().unwrap()
    }

    fn admit(&self, _: &Hello) -> Result<(), String> {
        self.0.lock().unwrap().generation = Generation(2);
        Ok(())
    }
}

const ECHO: u8 = 1;
const REFUSE: u8 = 2;
const PANIC: u8 = 3;
const NEVER: u8 = 4;
const HOLD: u8 = 5;
/// A method that sends the first byte as a part at once, and the rest when the test releases it. It holds no permit
/// meanwhile.
const PARTS: u8 = 6;

#[derive(Default)]
struct HandlerState {
    seen: Mutex<Option<InboundRequest>>,
    held: AtomicUsize,
    release: Notify,
}

struct TestHandler(Arc<HandlerState>);

impl RequestHandler for TestHandler {
    fn handle(&self, request: InboundRequest) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
        let methods = self.0.clone();
        Box::pin(async move {
            *methods.seen.lock().unwrap() = Some(request.clone());
            match request.method {
                ECHO => Ok(request.body),
                REFUSE => Err(CallRefusal::new(RefusalCode::WrongMember, "moved")),
                PANIC => panic!("asked to"),
                NEVER => std::future::pending().await,
                HOLD => {
                    let released = methods.release.notified();
                    methods.held.fetch_add(1, Ordering::SeqCst);
                    released.await;
                    Ok(request.body)
                }
                PARTS => {
                    let released = methods.release.notified();
                    request.caller.release_permit();
                    request.caller.send_part(request.body.slice(..1));
                    methods.held.fetch_add(1, Ordering::SeqCst);
                    released.await;
                    Ok(request.body.slice(1..))
                }
                other => unreachable!("method {other}"),
            }
        })
    }
}

fn secret(text: &str) -> PeerAuth {
    PeerAuth::Hmac { secret: text.as_bytes().to_vec(), accepted: None }
}

const SECRET: &str = "a secret of the cluster";

async fn start<D: PeerAuthorizer>(
    authorizer: &Arc<D>,
    methods: &Arc<HandlerState>,
    security: PeerAuth,
    listen: SocketAddr,
    peers: &[(u16, SocketAddr)],
) -> Arc<TcpLinks> {
    let peers: BTreeMap<_, _> = peers.iter().map(|(node, address)| (NodeId(*node), address.to_string())).collect();
    let config = TcpConfig { listen, peers, security, timing: LinkTiming::default() };
    TcpLinks::start(config, authorizer.clone(), Arc::new(TestHandler(methods.clone()))).await.unwrap()
}

fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

/// Two test nodes, of which node 1 dials and node 2 serves.
struct Pair {
    one: Arc<TcpLinks>,
    two: Arc<TcpLinks>,
    authorizer_two: Arc<TestAuthorizer>,
    methods: Arc<HandlerState>,
}

async fn pair_of(
    authorizer_one: Arc<TestAuthorizer>,
    authorizer_two: Arc<TestAuthorizer>,
    security_one: PeerAuth,
    security_two: PeerAuth,
) -> Pair {
    let methods = Arc::new(HandlerState::default());
    let two = start(&authorizer_two, &methods, security_two, any_port(), &[]).await;
    let one = start(&authorizer_one, &Arc::default(), security_one, any_port(), &[(2, two.local_addr())]).await;
    Pair { one, two, authorizer_two, methods }
}

async fn connected_pair() -> Pair {
    let pair =
        pair_of(TestAuthorizer::new(1, 9, 1), TestAuthorizer::new(2, 9, 2), secret(SECRET), secret(SECRET)).await;
    eventually("connected", || pair.one.is_connected(NodeId(2))).await;
    pair
}

impl Pair {
    async fn call(&self, class: TrafficClass, method: u8, body: &'static [u8]) -> Result<Bytes, CallError> {
        self.one.call(NodeId(2), request(class, method, body, WAIT_MAX)).await
    }

    async fn stop(self) {
        self.one.stop().await;
        self.two.stop().await;
    }
}

fn request(class: TrafficClass, method: u8, body: &'static [u8], timeout: Duration) -> Request {
    Request { class, method, shard: ShardId(7), body: Bytes::from_static(body), timeout }
}

async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, wait).await.unwrap_or_else(|_| panic!("never: {what}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn call_succeeds_in_every_traffic_class_and_the_handler_sees_the_caller() {
    let pair = connected_pair().await;
    for class in TrafficClass::ALL {
        assert_eq!(pair.call(class, ECHO, b"hi").await, Ok(Bytes::from_static(b"hi")));
        let seen = pair.methods.seen.lock().unwrap().take().unwrap();
        assert_eq!((seen.class, seen.method, seen.shard), (class, ECHO, ShardId(7)));
        assert_eq!((seen.from.hello.node, seen.from.hello.incarnation), (NodeId(1), 1));
    }
    assert_eq!(pair.one.peer_hello(NodeId(2)), Some(pair.authorizer_two.hello));
    assert!(matches!(
        pair.one.call(NodeId(5), request(TrafficClass::Data, ECHO, b"", WAIT_MAX)).await,
        Err(CallError::NotSent(_))
    ));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn body_at_the_size_limit_is_delivered_and_a_larger_one_is_not_sent() {
    use onceward_transport::frame::body_bytes_max;
    let pair = connected_pair().await;
    for class in TrafficClass::ALL {
        let mut call = request(class, ECHO, b"", WAIT_MAX);
        call.body = vec![3; body_bytes_max(class)].into();
        assert_eq!(pair.one.call(NodeId(2), call.clone()).await, Ok(call.body));
        call.body = vec![3; body_bytes_max(class) + 1].into();
        assert!(matches!(pair.one.call(NodeId(2), call).await, Err(CallError::NotSent(_))));
    }
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusal_is_definite_and_a_panicked_or_hung_handler_gives_an_unknown_outcome() {
    let pair = connected_pair().await;
    let refused = CallError::Refused { code: RefusalCode::WrongMember, message: "moved".to_owned() };
    assert_eq!(pair.call(TrafficClass::Data, REFUSE, b"").await, Err(refused));
    assert!(matches!(pair.call(TrafficClass::Data, PANIC, b"").await, Err(CallError::Lost(_))));
    let short = request(TrafficClass::Data, NEVER, b"", Duration::from_millis(200));
    assert_eq!(pair.one.call(NodeId(2), short).await, Err(CallError::TimedOut));
    assert_eq!(pair.call(TrafficClass::Data, ECHO, b"on").await, Ok(Bytes::from_static(b"on")));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_over_the_concurrency_limit_are_refused_as_overloaded() {
    let pair = connected_pair().await;
    let held: Vec<_> = (0..INBOUND_REQUESTS_MAX)
        .map(|_| tokio::spawn(pair.one.call(NodeId(2), request(TrafficClass::Data, HOLD, b"", WAIT_MAX))))
        .collect();
    eventually("all held", || pair.methods.held.load(Ordering::SeqCst) == INBOUND_REQUESTS_MAX).await;
    let refused = pair.call(TrafficClass::Data, ECHO, b"").await;
    assert!(matches!(refused, Err(CallError::Refused { code: RefusalCode::Overloaded, .. })), "{refused:?}");
    assert_eq!(pair.call(TrafficClass::Control, ECHO, b"").await, Ok(Bytes::new()), "each lane has its own bound");
    pair.methods.release.notify_waiters();
    for outcome in join_all(held).await {
        assert_eq!(outcome.unwrap(), Ok(Bytes::new()));
    }
    assert_eq!(pair.call(TrafficClass::Data, ECHO, b"").await, Ok(Bytes::new()));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_response_arrives_early_and_released_permits_admit_further_requests() {
    const CALLS: usize = INBOUND_REQUESTS_MAX + 100;
    let pair = connected_pair().await;
    let parts = Arc::new(Mutex::new(Vec::new()));
    let mut calls = Vec::new();
    // A call holds a permit until its handler runs, so sending all at once could exceed the limit.
    while calls.len() < CALLS {
        calls.extend((calls.len()..CALLS).take(INBOUND_REQUESTS_MAX / 2).map(|_| {
            let parts = parts.clone();
            let on_part: OnPart = Arc::new(move |part| parts.lock().unwrap().push(part));
            tokio::spawn(pair.one.call_in_parts(
                NodeId(2),
                request(TrafficClass::Data, PARTS, b"ab", WAIT_MAX),
                on_part,
            ))
        }));
        eventually("first parts", || parts.lock().unwrap().len() == calls.len()).await;
    }
    assert!(parts.lock().unwrap().iter().all(|part| part == "a"));
    assert_eq!(pair.call(TrafficClass::Data, ECHO, b"").await, Ok(Bytes::new()));
    eventually("all held", || pair.methods.held.load(Ordering::SeqCst) == CALLS).await;
    pair.methods.release.notify_waiters();
    for outcome in join_all(calls).await {
        assert_eq!(outcome.unwrap(), Ok(Bytes::from_static(b"b")));
    }
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_wrong_secret_is_refused_and_gets_the_reason() {
    let (one, two) = (TestAuthorizer::new(1, 9, 1), TestAuthorizer::new(2, 9, 2));
    let pair = pair_of(one, two, secret(SECRET), secret("a secret of somebody else")).await;
    eventually("refused", || pair.one.last_refusal(NodeId(2)).is_some()).await;
    assert!(pair.one.last_refusal(NodeId(2)).unwrap().contains("secrets of the two nodes differ"));
    assert!(!pair.one.is_connected(NodeId(2)) && pair.one.peer_hello(NodeId(2)).is_none());
    let not_sent = pair.call(TrafficClass::Snapshot, ECHO, b"").await;
    assert!(matches!(not_sent, Err(CallError::NotSent(text)) if text.contains("secrets")));
    pair.stop().await;
}

#[tokio::test]
async fn short_secret_is_rejected_at_startup() {
    let (listen, peers, security) = (any_port(), BTreeMap::new(), secret("short"));
    let config = TcpConfig { listen, peers, security, timing: LinkTiming::default() };
    let started = TcpLinks::start(config, TestAuthorizer::new(1, 9, 1), Arc::new(TestHandler(Arc::default()))).await;
    assert!(matches!(started, Err(TransportError::SecretTooShort { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_of_another_cluster_is_refused_and_gets_the_reason() {
    let pair =
        pair_of(TestAuthorizer::new(1, 8, 1), TestAuthorizer::new(2, 9, 2), secret(SECRET), secret(SECRET)).await;
    let reason = || pair.one.last_refusal(NodeId(2));
    eventually("refused", || reason().is_some()).await;
    assert_eq!(reason().unwrap(), "it belongs to another cluster");
    assert!(!pair.one.is_connected(NodeId(2)));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn authorizer_can_revoke_and_restore_the_admission_of_a_peer() {
    let pair = connected_pair().await;
    // The listener consults its authorizer once more before it serves, and a response shows that it has.
    assert_eq!(pair.call(TrafficClass::Data, ECHO, b"").await, Ok(Bytes::new()));
    *pair.authorizer_two.also.lock().unwrap() = Err("replaced".to_owned());
    assert_eq!(pair.call(TrafficClass::Data, ECHO, b"").await, Ok(Bytes::new()), "who is in stays in until dropped");
    pair.two.drop_connections_of(NodeId(1));
    eventually("kept out", || pair.one.last_refusal(NodeId(2)).as_deref() == Some("replaced")).await;
    eventually("all lanes down", || !pair.one.is_connected(NodeId(2))).await;
    *pair.authorizer_two.also.lock().unwrap() = Ok(());
    eventually("back", || pair.one.is_connected(NodeId(2))).await;
    assert_eq!(pair.one.last_refusal(NodeId(2)), None);
    assert_eq!(pair.call(TrafficClass::Data, ECHO, b"").await, Ok(Bytes::new()));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_resume_after_a_peer_restarts_or_changes_its_address() {
    let pair = connected_pair().await;
    let address = pair.two.local_addr();
    pair.two.stop().await;
    // Check the data connection, because `connected` is already false if only another one is down.
    eventually("gone", || pair.one.peer_hello(NodeId(2)).is_none()).await;
    let gone = pair.call(TrafficClass::Data, ECHO, b"").await;
    assert!(matches!(gone, Err(CallError::NotSent(_))), "{gone:?}");

    let again = start(&TestAuthorizer::new(2, 9, 22), &Arc::default(), secret(SECRET), address, &[]).await;
    eventually("back", || pair.one.is_connected(NodeId(2))).await;
    assert_eq!(pair.one.peer_hello(NodeId(2)).unwrap().incarnation, 22);
    assert_eq!(pair.call(TrafficClass::Data, ECHO, b"a").await, Ok(Bytes::from_static(b"a")));

    let elsewhere = start(&TestAuthorizer::new(2, 9, 222), &Arc::default(), secret(SECRET), any_port(), &[]).await;
    pair.one.set_peer(NodeId(2), elsewhere.local_addr().to_string());
    let moved = || pair.one.peer_hello(NodeId(2)).is_some_and(|hello| hello.incarnation == 222);
    eventually("moved", || moved() && pair.one.is_connected(NodeId(2))).await;
    assert_eq!(pair.call(TrafficClass::Data, ECHO, b"b").await, Ok(Bytes::from_static(b"b")));
    again.stop().await;
    elsewhere.stop().await;
    pair.stop().await;
}

/// A CA that issues node certificates.
struct TestCa(CertifiedIssuer<'static, KeyPair>);

impl TestCa {
    fn new(name: &str) -> TestCa {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        TestCa(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Returns the mTLS setting of a node whose certificate is from this CA, and which trusts `trusted`.
    fn node(&self, node: u16, trusted: &TestCa) -> PeerAuth {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([format!("node-{node}.onceward")]).unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        let key = key.serialize_pem();
        PeerAuth::Mtls(
            PeerTls::from_pem(certificate.pem().as_bytes(), key.as_bytes(), trusted.0.pem().as_bytes()).unwrap(),
        )
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_certificates_from_the_same_ca_connect() {
    let authority = TestCa::new("ours");
    let (first, second) = (authority.node(1, &authority), authority.node(2, &authority));
    let pair = pair_of(TestAuthorizer::new(1, 9, 1), TestAuthorizer::new(2, 9, 2), first, second).await;
    eventually("connected", || pair.one.is_connected(NodeId(2))).await;
    let mut call = request(TrafficClass::Data, ECHO, b"", WAIT_MAX);
    call.body = vec![3; 4 << 20].into();
    assert_eq!(pair.one.call(NodeId(2), call.clone()).await, Ok(call.body));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_from_another_ca_or_for_another_node_is_refused() {
    let (authority, other) = (TestCa::new("ours"), TestCa::new("theirs"));
    let cases = [
        ("stranger dials", other.node(1, &authority), authority.node(2, &authority), "UnknownCA"),
        ("stranger listens", authority.node(1, &authority), other.node(2, &authority), "UnknownIssuer"),
        ("dials as another", authority.node(3, &authority), authority.node(2, &authority), "not that of node 1"),
        ("listens as another", authority.node(1, &authority), authority.node(3, &authority), "not valid for name"),
        ("secret meets TLS", secret(SECRET), authority.node(2, &authority), "another kind of peer security"),
    ];
    for (case, one, two, reason) in cases {
        let pair = pair_of(TestAuthorizer::new(1, 9, 1), TestAuthorizer::new(2, 9, 2), one, two).await;
        let outcome = pair.call(TrafficClass::Snapshot, ECHO, b"").await;
        let Err(CallError::NotSent(text)) = outcome else { panic!("{case}: {outcome:?}") };
        assert!(text.contains(reason), "{case}: {text}");
        assert!(!pair.one.is_connected(NodeId(2)), "{case}");
        pair.stop().await;
    }
}

#[tokio::test]
async fn node_whose_identity_changes_during_a_handshake_reconnects_with_the_new_one() {
    for dialler_changes in [true, false] {
        let methods = Arc::new(HandlerState::default());
        let (changing_one, changing_two) = (ChangingAuthorizer::new(1), ChangingAuthorizer::new(2));
        let two = if dialler_changes {
            start(&TestAuthorizer::new(2, 9, 7), &methods, secret(SECRET), any_port(), &[]).await
        } else {
            start(&changing_two, &methods, secret(SECRET), any_port(), &[]).await
        };
        let peers = [(2, two.local_addr())];
        let one = if dialler_changes {
            start(&changing_one, &Arc::default(), secret(SECRET), any_port(), &peers).await
        } else {
            start(&TestAuthorizer::new(1, 9, 7), &Arc::default(), secret(SECRET), any_port(), &peers).await
        };
        let deadline = tokio::time::Instant::now() + WAIT_MAX;
        loop {
            assert!(tokio::time::Instant::now() < deadline, "it is taken for what it was, for ever");
            let called = one.call(NodeId(2), request(TrafficClass::Data, ECHO, b"", WAIT_MAX)).await;
            let known = if dialler_changes {
                called.ok().and(methods.seen.lock().unwrap().as_ref().map(|request| request.from.hello))
            } else {
                called.ok().and(one.peer_hello(NodeId(2)))
            };
            if known.is_some_and(|hello| hello.generation == Generation(2)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        one.stop().await;
        two.stop().await;
    }
}

/// Starts a TCP proxy to `target`. It delays what the diallers send while the returned lock is held for writing.
async fn proxy(target: SocketAddr) -> (SocketAddr, Arc<RwLock<()>>) {
    let (listener, lock) = (TcpListener::bind(any_port()).await.unwrap(), Arc::new(RwLock::new(())));
    let (address, hold) = (listener.local_addr().unwrap(), lock.clone());
    tokio::spawn(async move {
        while let Ok((dialler, _)) = listener.accept().await {
            let (mut from_dialler, mut to_dialler) = dialler.into_split();
            let (mut from_target, mut to_target) = TcpStream::connect(target).await.unwrap().into_split();
            let (hold, mut bytes) = (hold.clone(), [0; 4096]);
            tokio::spawn(async move { tokio::io::copy(&mut from_target, &mut to_dialler).await });
            tokio::spawn(async move {
                while let Ok(length @ 1..) = from_dialler.read(&mut bytes).await {
                    let _passing = hold.read().await;
                    to_target.write_all(&bytes[..length]).await.ok();
                }
            });
        }
    });
    (address, lock)
}

#[tokio::test]
async fn network_delay_counts_against_the_timeout_of_data_calls_but_not_raft_calls() {
    let (methods, began) = (Arc::new(HandlerState::default()), Instant::now());
    let two = start(&TestAuthorizer::new(2, 9, 2), &methods, secret(SECRET), any_port(), &[]).await;
    let (address, hold) = proxy(two.local_addr()).await;
    let one = start(&TestAuthorizer::new(1, 9, 1), &Arc::default(), secret(SECRET), any_port(), &[(2, address)]).await;
    eventually("connected", || one.is_connected(NodeId(2))).await;
    // The listener can't detect a delay that is shorter than its handshake took.
    let unseen = began.elapsed();

    let held = hold.write().await;
    for class in [TrafficClass::Data, TrafficClass::Log] {
        let late = || one.call(NodeId(2), request(class, HOLD, b"", Duration::from_millis(100)));
        while late().await != Err(CallError::TimedOut) {}
    }
    let mut timely = one.call(NodeId(2), request(TrafficClass::Data, ECHO, b"timely", WAIT_MAX));
    assert!(futures::poll!(&mut timely).is_pending());
    tokio::task::yield_now().await;
    tokio::time::sleep(unseen + Duration::from_millis(300)).await;
    drop(held);

    assert_eq!(timely.await, Ok("timely".into()));
    assert_eq!(one.call(NodeId(2), request(TrafficClass::Log, ECHO, b"", WAIT_MAX)).await, Ok(Bytes::new()));
    assert_eq!(methods.held.load(Ordering::SeqCst), 1, "only the call on the log lane was handled");
    one.stop().await;
    two.stop().await;
}
