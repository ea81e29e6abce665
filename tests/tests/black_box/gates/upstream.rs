//! Mock upstreams on loopback: a scriptable server, and some that can't be reached.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use onceward_tests::ports::free_port;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::mpsc,
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};

use super::{
    WAIT_MAX,
    wire::{HttpMessage, RawConnection, response},
};

/// A private CA.
pub struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    pub fn new(name: &str) -> Ca {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.distinguished_name.push(DnType::CommonName, name);
        Ca(CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap())
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// The server's side of TLS, with a certificate for this name or address.
    pub fn certify(&self, name: &str) -> Tls {
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &self.0).unwrap();
        let config = ServerConfig::builder_with_provider(onceward_tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key.into())
            .unwrap();
        Tls { acceptor: TlsAcceptor::from(Arc::new(config)), delay: Duration::ZERO }
    }
}

#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    /// How long the server waits before each handshake.
    pub delay: Duration,
}

/// A mock upstream that records every complete request. By default it responds with 200 and the number of requests to
/// the path so far.
pub struct Upstream {
    pub url: String,
    paths: Arc<Paths>,
    held: tokio::sync::Mutex<mpsc::UnboundedReceiver<RawConnection>>,
    accepting: JoinHandle<()>,
}

type Paths = Mutex<BTreeMap<String, Path>>;

#[derive(Default)]
struct Path {
    reaction: Reaction,
    requests: Vec<HttpMessage>,
}

#[derive(Clone, Default)]
enum Reaction {
    #[default]
    Count,
    Write(String),
    Hold,
}

impl Upstream {
    pub async fn start() -> Upstream {
        Upstream::start_on("127.0.0.1", None).await
    }

    pub async fn with_tls(tls: Tls) -> Upstream {
        Upstream::start_on("127.0.0.1", Some(tls)).await
    }

    pub async fn start_on(address: &str, tls: Option<Tls>) -> Upstream {
        // Nodes remember failures and key sets by URL, so no two servers may ever have the same port.
        let listener = TcpListener::bind((address, free_port())).await.unwrap();
        let url = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap());
        let (paths, (hold, held)) = (Arc::<Paths>::default(), mpsc::unbounded_channel());
        let accepting = tokio::spawn({
            let paths = paths.clone();
            async move {
                // The connections end with this task.
                let mut connections = JoinSet::new();
                while let Ok((stream, _)) = listener.accept().await {
                    connections.spawn(serve(stream, tls.clone(), paths.clone(), hold.clone()));
                }
            }
        });
        Upstream { url, paths, held: held.into(), accepting }
    }

    /// From now on, requests to the path get these bytes. If there are none, the connection closes.
    pub fn answer(&self, path: &str, bytes: String) {
        self.with(path, |path| path.reaction = Reaction::Write(bytes));
    }

    /// Makes the test itself respond to further requests to the path, see [`Upstream::held`].
    pub fn hold(&self, path: &str) {
        self.with(path, |path| path.reaction = Reaction::Hold);
    }

    /// Waits for the next request that is held, and returns its connection.
    pub async fn held(&self) -> RawConnection {
        timeout(WAIT_MAX, self.held.lock().await.recv()).await.expect("a request at the upstream").unwrap()
    }

    pub fn count(&self, path: &str) -> usize {
        self.with(path, |path| path.requests.len())
    }

    pub fn requests(&self, path: &str) -> Vec<HttpMessage> {
        self.with(path, |path| path.requests.clone())
    }

    #[track_caller]
    pub fn last(&self, path: &str) -> HttpMessage {
        self.requests(path).pop().expect("a request to this path")
    }

    fn with<T>(&self, path: &str, change: impl FnOnce(&mut Path) -> T) -> T {
        change(self.paths.lock().unwrap().entry(path.to_owned()).or_default())
    }
}

impl Drop for Upstream {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn serve(stream: TcpStream, tls: Option<Tls>, paths: Arc<Paths>, hold: mpsc::UnboundedSender<RawConnection>) {
    let mut wire = match tls {
        None => RawConnection::new(stream),
        Some(tls) => {
            sleep(tls.delay).await;
            let Ok(stream) = tls.acceptor.accept(stream).await else { return };
            RawConnection::new(stream)
        }
    };
    while wire.has_more().await
        && let Ok(request) = wire.message().await
    {
        let is_head = request.line.starts_with("HEAD ");
        let (reaction, count) = {
            let mut paths = paths.lock().unwrap();
            let path = paths.entry(request.target().to_owned()).or_default();
            path.requests.push(request);
            (path.reaction.clone(), path.requests.len())
        };
        match reaction {
            Reaction::Count if is_head => wire.write(&response(200, &[], "")).await,
            Reaction::Count => wire.write(&response(200, &[], &count.to_string())).await,
            Reaction::Write(bytes) => {
                wire.write(&bytes).await;
                if bytes.is_empty() || bytes.starts_with("HTTP/1.0") || bytes.contains("connection: close") {
                    return;
                }
            }
            Reaction::Hold => return drop(hold.send(wire)),
        }
    }
}

/// The URL of a port that refuses connections.
pub fn dead() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

/// Returns the URL of a port that neither accepts nor refuses, like a host that is gone: its backlog is full, so Linux
/// drops each SYN. It stays so until the sockets are dropped.
pub async fn unresponsive() -> (String, (TcpListener, TcpStream)) {
    let (socket, address) = (TcpSocket::new_v4().unwrap(), SocketAddr::from(([127, 0, 0, 1], free_port())));
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap();
    (format!("http://{address}"), (listener, TcpStream::connect(address).await.unwrap()))
}
