//! The listening socket. It accepts connections up to the limits, serves each in its own task, and waits for requests
//! in flight when the node stops.

use std::{collections::VecDeque, io, net::SocketAddr, sync::Arc, time::Duration};

use onceward_settings::{HttpSettings, Settings, TlsSettings};
use tokio::{
    net::TcpListener,
    task::{AbortHandle, yield_now},
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::warn;

use crate::{
    bounds::{HEADERS_HARD_FACTOR, OVERFLOW_CONNECTIONS_MAX, SHUTDOWN_TIMEOUT},
    connection::{ConnectionServer, Protocol, RequestHandler},
    connection_slots::{ConnectionLimitError, ConnectionLimiter},
    tls::{self, KeyPair},
};

const OVERFLOW_CONNECTIONS_MIN: u32 = 16;
/// The backoff after a failed `accept`. If the process is out of file descriptors, retrying at once would only spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The minimum interval between warnings about the connection limit, so that a client that keeps retrying can't flood
/// the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// An error that prevents a listener from starting.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("cannot listen on {address}: {error}")]
    Listen { address: SocketAddr, error: io::Error },
    #[error("{0}")]
    Tls(String),
}

/// A bound socket that is not accepting connections yet.
pub struct Listener {
    socket: TcpListener,
    pairs: Vec<Arc<KeyPair>>,
    overflow_max: usize,
    slots: ConnectionLimiter,
    idle_timeout: Duration,
    headers_max: usize,
    head_bytes_max: usize,
    protocol: Protocol,
}

impl Listener {
    /// Binds the listener for the node's own API.
    pub async fn bind(settings: &HttpSettings) -> Result<Listener, ServeError> {
        Listener::bind_to(settings.listen, [("http.tls".to_owned(), &settings.tls)], Protocol::Http1, settings).await
    }

    /// Binds the listener for Envoy's rate limit service. Returns `None` if it is not configured.
    pub async fn bind_envoy(settings: &Settings) -> Result<Option<Listener>, ServeError> {
        let Some(address) = settings.envoy.listen else { return Ok(None) };
        let tls = [("envoy.tls".to_owned(), &settings.envoy.tls)];
        Listener::bind_to(address, tls, Protocol::Http2, &settings.http).await.map(Some)
    }

    /// Binds the listener for gates, which proxy to upstreams. Returns `None` if it is not configured.
    pub async fn bind_gates(settings: &Settings) -> Result<Option<Listener>, ServeError> {
        let Some(address) = settings.gates.listen else { return Ok(None) };
        let tls = settings.gates.tls.iter().enumerate().map(|(at, tls)| (format!("gates.tls[{at}]"), tls));
        Listener::bind_to(address, tls.collect::<Vec<_>>(), Protocol::Http1RefusingHttp2, &settings.http)
            .await
            .map(Some)
    }

    /// Binds `address`. Each TLS configuration comes with the name of its settings section, for error messages.
    async fn bind_to(
        address: SocketAddr,
        tls: impl IntoIterator<Item = (String, &TlsSettings)>,
        protocol: Protocol,
        settings: &HttpSettings,
    ) -> Result<Listener, ServeError> {
        let pairs =
            tls.into_iter().filter_map(|(section, tls)| KeyPair::load(&section, &tls.cert, &tls.key).transpose());
        let pairs = pairs.collect::<Result<_, _>>().map_err(ServeError::Tls)?;
        let socket = TcpListener::bind(address).await.map_err(|error| ServeError::Listen { address, error })?;
        Ok(Listener {
            socket,
            pairs,
            overflow_max: max_overflow_connections(settings.max_connections) as usize,
            slots: ConnectionLimiter::new(
                settings.max_connections,
                settings.max_buffered_bytes as usize,
                settings.trusted_proxies().to_vec(),
            ),
            idle_timeout: Duration::from_millis(u64::from(settings.idle_timeout_ms)),
            headers_max: settings.max_headers as usize * HEADERS_HARD_FACTOR,
            head_bytes_max: settings.max_header_bytes as usize,
            protocol,
        })
    }

    /// Returns the certificates of this listener.
    pub fn key_pairs(&self) -> &[Arc<KeyPair>] {
        &self.pairs
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Serves connections until `stop` is cancelled. Then it finishes the requests in flight, for at most
    /// [`SHUTDOWN_TIMEOUT`].
    pub async fn serve(self, handler: impl RequestHandler, stop: CancellationToken) {
        let Listener { socket, pairs, overflow_max, slots, idle_timeout, headers_max, head_bytes_max, protocol } = self;
        let tls = tls::acceptor(&pairs, protocol);
        let tasks = TaskTracker::new();
        let mut overflow = OverflowConnections::default();
        let refused_connections = handler.metrics().refused_connections.clone();
        let connections =
            ConnectionServer { handler, tls, idle_timeout, headers_max, head_bytes_max, protocol, stop: stop.clone() };
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => break,
                accepted = socket.accept() => accepted,
            };
            let (stream, client) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            match slots.try_acquire(client.ip(), Instant::now().into_std()) {
                Ok(slot) => drop(tasks.spawn(connections.clone().serve(stream, client, slot))),
                Err(full) => {
                    refused_connections.inc();
                    overflow.warn_limit_reached(client, full);
                    overflow.add(
                        tasks.spawn(connections.clone().serve_overflow(stream, client, full)).abort_handle(),
                        overflow_max,
                    );
                    // The connection's request may have arrived already. Let it be served before a newer connection
                    // evicts it.
                    yield_now().await;
                }
            }
        }
        drop(socket);
        tasks.close();
        if timeout(SHUTDOWN_TIMEOUT, tasks.wait()).await.is_err() {
            warn!(connections = tasks.len(), "requests in flight were not answered in time");
        }
    }
}

/// Returns how many connections a listener accepts beyond its limit, to send them an error or to serve health checks.
pub fn max_overflow_connections(max_connections: u32) -> u32 {
    max_connections.clamp(OVERFLOW_CONNECTIONS_MIN, OVERFLOW_CONNECTIONS_MAX as u32)
}

/// The connections beyond the limit, oldest first.
#[derive(Default)]
struct OverflowConnections {
    tasks: VecDeque<AbortHandle>,
    warned_at: Option<Instant>,
}

impl OverflowConnections {
    /// Adds a connection. If there are too many, the oldest one is closed.
    fn add(&mut self, task: AbortHandle, max: usize) {
        if self.tasks.len() >= max
            && let Some(oldest) = self.tasks.pop_front()
        {
            oldest.abort();
        }
        self.tasks.push_back(task);
    }

    fn warn_limit_reached(&mut self, client: SocketAddr, full: ConnectionLimitError) {
        if self.warned_at.is_some_and(|warned_at| warned_at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        self.warned_at = Some(Instant::now());
        match full {
            ConnectionLimitError::Node => {
                warn!("http.max_connections is reached: further connections may only ask for the node's health")
            }
            ConnectionLimitError::Client { max } => warn!(
                client = %client.ip(), max,
                "this address has its share of http.max_connections; if it is a proxy, list it in http.trusted_proxies"
            ),
        }
    }
}
