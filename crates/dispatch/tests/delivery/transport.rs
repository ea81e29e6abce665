//! Tests of how an attempt reaches its receiver: header case, certificates, HTTP/2 and proxies.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, Version, body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use onceward_dispatch::{AttemptFailure, HttpSender, NoProxyRule, OutboundProxy, TransportConfig, WebhookRequest};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, CertifiedKey, IsCa, KeyPair, generate_simple_self_signed};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::rustls::sign::{self, SingleCertAndKey};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{RootCertStore, ServerConfig, pki_types::PrivateKeyDer, server::WebPkiClientVerifier},
};

use crate::{
    kit::{MockResponse, ScriptedResolver, SystemClock, TestReceiver, guard, ok, sender},
    loopback::rerun_in_namespace,
    sending::post,
};

const TIMEOUT: Duration = Duration::from_secs(2);

fn self_signed(name: &str) -> CertifiedKey<KeyPair> {
    generate_simple_self_signed(vec![name.to_owned()]).unwrap()
}

fn key(made: &CertifiedKey<KeyPair>) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into())
}

/// Returns a receiver's TLS configuration. With `clients`, it requires a client certificate signed by that one.
fn tls(made: &CertifiedKey<KeyPair>, clients: Option<&CertifiedKey<KeyPair>>) -> ServerConfig {
    let provider = onceward_tls::crypto_provider();
    let builder = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions().unwrap();
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(clients) => {
            let mut roots = RootCertStore::empty();
            roots.add(clients.cert.der().clone()).unwrap();
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
            builder.with_client_cert_verifier(verifier)
        }
    };
    builder.with_single_cert(vec![made.cert.der().clone()], key(made)).unwrap()
}

/// Returns a sender that resolves every host name to 127.0.0.1.
fn sender_over(transport: &TransportConfig) -> HttpSender {
    let resolver = Box::new(ScriptedResolver::of(&[&["127.0.0.1"]]));
    HttpSender::new(guard(&["127.0.0.0/8"]), TIMEOUT, transport, resolver, Arc::new(SystemClock)).unwrap()
}

/// Some receivers compare header names case-sensitively.
#[tokio::test]
async fn custom_header_names_keep_their_case() {
    let receiver = TestReceiver::always(ok(200)).await;
    let headers = vec![("X-Api-KEY", &b"1"[..]), ("x-small", b"2")];
    let sender = sender(TIMEOUT);
    for _ in 0..2 {
        assert_eq!(
            sender.post(&WebhookRequest { headers: headers.clone(), ..post(&receiver.url()) }).await.status,
            200
        );
    }
    for received in receiver.received() {
        for line in ["X-Api-KEY: 1", "x-small: 2", "webhook-id: msg_1"] {
            assert!(received.head.lines().any(|sent| sent == line), "{line}: {}", received.head);
        }
    }
}

#[tokio::test]
async fn tls_checks_the_certificate_against_the_name_of_the_url() {
    let made = self_signed("hooks.example");
    let acceptor = TlsAcceptor::from(Arc::new(tls(&made, None)));
    let receiver = TestReceiver::start_with(|_, _| ok(200), Some(acceptor)).await;
    let port = receiver.address.port();
    let trusting =
        sender_over(&TransportConfig { extra_cas: vec![made.cert.der().clone()], ..TransportConfig::default() });
    let answered = trusting.post(&post(&format!("https://hooks.example:{port}/"))).await;
    assert_eq!((answered.status, answered.failure), (200, None));
    for (sender, name) in [(&trusting, "other.example"), (&sender_over(&TransportConfig::default()), "hooks.example")] {
        let failure = sender.post(&post(&format!("https://{name}:{port}/"))).await.failure.unwrap();
        assert!(matches!(failure, AttemptFailure::Tls(_)), "{name}: {failure}");
    }
    assert_eq!(receiver.received().len(), 1);
}

#[tokio::test]
async fn ca_certificate_used_as_a_server_certificate_is_rejected_with_a_hint() {
    let mut params = CertificateParams::new(["hooks.example".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let signing_key = KeyPair::generate().unwrap();
    let made = CertifiedKey { cert: params.self_signed(&signing_key).unwrap(), signing_key };
    let receiver = TestReceiver::start_with(|_, _| ok(200), Some(TlsAcceptor::from(Arc::new(tls(&made, None))))).await;
    let trusting =
        sender_over(&TransportConfig { extra_cas: vec![made.cert.der().clone()], ..TransportConfig::default() });
    let answered = trusting.post(&post(&format!("https://hooks.example:{}/", receiver.address.port()))).await;
    assert!(answered.failure.as_ref().unwrap().to_string().contains("CA:FALSE"), "{answered:?}");
}

#[tokio::test]
async fn body_without_a_length_may_end_without_tls_close_notify() {
    let made = self_signed("hooks.example");
    let acceptor = TlsAcceptor::from(Arc::new(tls(&made, None)));
    let answer = |_, _: &_| MockResponse::Abrupt(b"HTTP/1.1 200 OK\r\n\r\nthanks".to_vec());
    let receiver = TestReceiver::start_with(answer, Some(acceptor)).await;
    let trusting =
        sender_over(&TransportConfig { extra_cas: vec![made.cert.der().clone()], ..TransportConfig::default() });
    let answered = trusting.post(&post(&format!("https://hooks.example:{}/", receiver.address.port()))).await;
    assert_eq!((answered.status, answered.failure, answered.body.as_str()), (200, None, "thanks"));
}

#[tokio::test]
async fn configured_client_certificate_is_sent_for_mutual_tls() {
    let (made, mine) = (self_signed("hooks.example"), self_signed("sender.example"));
    let acceptor = TlsAcceptor::from(Arc::new(tls(&made, Some(&mine))));
    let receiver = TestReceiver::start_with(|_, _| ok(200), Some(acceptor)).await;
    let url = format!("https://hooks.example:{}/", receiver.address.port());
    let plain = TransportConfig { extra_cas: vec![made.cert.der().clone()], ..TransportConfig::default() };
    let provider = onceward_tls::crypto_provider();
    let client = sign::CertifiedKey::from_der(vec![mine.cert.der().clone()], key(&mine), &provider).unwrap();
    let client = Arc::new(SingleCertAndKey::from(client));
    let known = sender_over(&TransportConfig { client: Some(client), ..plain.clone() }).post(&post(&url)).await;
    assert_eq!((known.status, known.failure), (200, None));
    let unknown = sender_over(&plain).post(&post(&url)).await;
    assert!(unknown.failure.is_some() && unknown.status == 0, "{unknown:?}");
    assert_eq!(receiver.received().len(), 1);
}

type SeenRequests = Arc<Mutex<Vec<(Version, String, String, Bytes)>>>;

/// A receiver that speaks only HTTP/2.
async fn start_http2_receiver(tls: ServerConfig, seen: SeenRequests) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, acceptor) = (listener.local_addr().unwrap(), TlsAcceptor::from(Arc::new(tls)));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (seen, acceptor) = (seen.clone(), acceptor.clone());
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else { return };
                let service = service_fn(|request: Request<Incoming>| {
                    let seen = seen.clone();
                    async move {
                        let (head, body) = request.into_parts();
                        let id = head.headers["webhook-id"].to_str().unwrap().to_owned();
                        let body = body.collect().await.unwrap().to_bytes();
                        seen.lock().push((head.version, head.uri.to_string(), id, body));
                        Ok::<_, Infallible>(Response::new(Full::new(Bytes::from_static(b"thanks"))))
                    }
                });
                let server = http2::Builder::new(TokioExecutor::new());
                let _ = server.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    address
}

#[tokio::test]
async fn receiver_can_negotiate_http2_and_the_connection_is_reused() {
    if rerun_in_namespace() {
        return;
    }
    let made = self_signed("hooks.example");
    let mut config = tls(&made, None);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let seen = SeenRequests::default();
    let address = start_http2_receiver(config, seen.clone()).await;
    let url = format!("https://hooks.example:{}/hook?q=1", address.port());
    let transport =
        TransportConfig { extra_cas: vec![made.cert.der().clone()], http2: true, ..TransportConfig::default() };
    let resolver = ScriptedResolver::of(&[&["127.0.0.1"], &["127.0.0.2"]]);
    let sender =
        HttpSender::new(guard(&["127.0.0.1/32"]), TIMEOUT, &transport, Box::new(resolver), Arc::new(SystemClock))
            .unwrap();
    for _ in 0..3 {
        // A second connection would need another address, which is refused.
        let answered = sender.post(&post(&url)).await;
        assert_eq!((answered.status, answered.body.as_str(), answered.failure), (200, "thanks", None));
    }
    let expected = (Version::HTTP_2, url.clone(), "msg_1".to_owned(), Bytes::from_static(b"{\"a\": 1}"));
    assert_eq!(*seen.lock(), vec![expected; 3]);
    let only_http1 = sender_over(&TransportConfig { http2: false, ..transport }).post(&post(&url)).await;
    assert!(only_http1.failure.is_some(), "{only_http1:?}");
}

/// Starts a proxy that always connects to `receiver`, and records the credentials and target of each request in
/// `asked`.
async fn proxy(receiver: SocketAddr, is_socks: bool, asked: Arc<Mutex<Vec<String>>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let wanted = if is_socks { socks(&mut stream).await } else { connect(&mut stream).await };
            asked.lock().push(wanted);
            let mut onwards = TcpStream::connect(receiver).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut stream, &mut onwards).await });
        }
    });
    address
}

async fn connect(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(b"HTTP/1.1 200 Connected\r\n\r\n").await.unwrap();
    let head = String::from_utf8(head).unwrap().to_ascii_lowercase();
    let authorization = head.lines().find_map(|line| line.strip_prefix("proxy-authorization: ")).unwrap_or("nobody");
    format!("{authorization} wants {}", head.split(' ').nth(1).unwrap())
}

/// Performs the server side of a SOCKS5 handshake with a password (RFC 1928 and RFC 1929).
async fn socks(stream: &mut TcpStream) -> String {
    let mut texts = Vec::new();
    let text = async |stream: &mut TcpStream| {
        let mut text = vec![0; stream.read_u8().await.unwrap().into()];
        stream.read_exact(&mut text).await.unwrap();
        text
    };
    assert_eq!(stream.read_u8().await.unwrap(), 5);
    let methods = text(stream).await;
    assert!(methods.contains(&2), "a user name and a password: {methods:?}");
    stream.write_all(&[5, 2]).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 1);
    for _ in 0..2 {
        texts.push(String::from_utf8(text(stream).await).unwrap());
    }
    stream.write_all(&[1, 0]).await.unwrap();
    let mut request = [0; 4];
    stream.read_exact(&mut request).await.unwrap();
    assert_eq!(request, [5, 1, 0, 3], "it connects to a name");
    let name = String::from_utf8(text(stream).await).unwrap();
    let port = stream.read_u16().await.unwrap();
    stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await.unwrap();
    format!("{} wants {name}:{port}", texts.join(":"))
}

#[tokio::test]
async fn configured_proxy_carries_every_delivery_and_resolves_host_names() {
    if rerun_in_namespace() {
        return;
    }
    let made = self_signed("hooks.example");
    let plain = TestReceiver::always(ok(200)).await;
    let acceptor = TlsAcceptor::from(Arc::new(tls(&made, None)));
    let secured = TestReceiver::start_with(|_, _| ok(200), Some(acceptor)).await;
    // "ann:secret" in Base64, lower-cased.
    for (scheme, who) in [("http", "basic yw5uonnly3jlda=="), ("socks5", "ann:secret")] {
        for (receiver, url, wanted) in [
            (&plain, "http://hooks.example/hook", "hooks.example:80"),
            (&secured, "https://hooks.example/hook", "hooks.example:443"),
        ] {
            let asked = Arc::<Mutex<Vec<String>>>::default();
            let address = proxy(receiver.address, scheme == "socks5", asked.clone()).await;
            let proxy = OutboundProxy::parse(&format!("{scheme}://ann:secret@{address}"));
            assert!(proxy.is_some());
            let transport =
                TransportConfig { extra_cas: vec![made.cert.der().clone()], proxy, ..TransportConfig::default() };
            // This resolver fails for every name.
            let resolver = Box::new(ScriptedResolver::default());
            let sender = HttpSender::new(guard(&[]), TIMEOUT, &transport, resolver, Arc::new(SystemClock)).unwrap();
            assert!(sender.check_url(url).await.is_ok());
            for _ in 0..2 {
                let answered = sender.post(&post(url)).await;
                assert_eq!((answered.status, answered.failure), (200, None), "{scheme} to {url}");
            }
            assert_eq!(*asked.lock(), [format!("{who} wants {wanted}")], "its connection is used again");
            let inner = sender.post(&post("http://10.0.0.1/")).await;
            assert!(inner.failure.is_some() && asked.lock().len() == 1, "{inner:?}");
        }
    }
}

#[tokio::test]
async fn no_proxy_host_is_still_checked_by_the_ssrf_guard() {
    let (receiver, asked) = (TestReceiver::always(ok(200)).await, Arc::<Mutex<Vec<String>>>::default());
    let proxy =
        OutboundProxy::parse(&format!("http://ann:secret@{}", proxy(receiver.address, false, asked.clone()).await));
    let no_proxy = Vec::from_iter(NoProxyRule::parse("corp.example"));
    let (transport, port) =
        (TransportConfig { proxy, no_proxy, ..TransportConfig::default() }, receiver.address.port());
    let (inner, outer) = (format!("http://ops.corp.example:{port}/"), format!("http://shop.example:{port}/"));
    for (allowed, status) in [(&[][..], 0), (&["127.0.0.0/8"], 200)] {
        let resolver = Box::new(ScriptedResolver::of(&[&[&receiver.address.ip().to_string()]]));
        let sender = HttpSender::new(guard(allowed), TIMEOUT, &transport, resolver, Arc::new(SystemClock)).unwrap();
        assert_eq!(
            (sender.check_url(&inner).await.is_ok(), sender.post(&post(&inner)).await.status),
            (status == 200, status)
        );
        assert_eq!(sender.post(&post(&outer)).await.status, 200);
    }
    assert!(asked.lock().len() == 2 && asked.lock().iter().all(|it| it.contains("shop.example")), "{asked:?}");
}

#[tokio::test]
async fn refusing_or_unreachable_proxy_is_reported_as_the_cause() {
    let refusing = TestReceiver::start(|_, _| ok(403)).await;
    let gone = TestReceiver::always(ok(200)).await.address;
    for address in [refusing.address, gone] {
        for scheme in ["http", "socks5"] {
            let proxy = OutboundProxy::parse(&format!("{scheme}://{address}"));
            let sender = sender_over(&TransportConfig { proxy, ..TransportConfig::default() });
            let failure = sender.post(&post("http://hooks.example/")).await.failure.unwrap();
            assert!(
                matches!(failure, AttemptFailure::Proxy | AttemptFailure::NoResponse(_)),
                "{scheme} {address}: {failure}"
            );
        }
    }
}
