//! The connection pool for one URL. reqwest can't close a single connection, so the whole pool is replaced instead.

use std::{
    any::Any,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use reqwest::{
    Client, ClientBuilder, Url,
    header::{ACCEPT_ENCODING, HeaderValue},
};

use super::{
    CaPem,
    dns::{CachingResolver, DnsCache},
};
use crate::lock;

/// How long an idle connection is kept. Nodes, load balancers and firewalls keep theirs longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The connect timeout, which is shared among all addresses of a host name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time before switching away from an address that responds with errors, so that overload doesn't cause a
/// flood of new connections.
const SWITCH_INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(super) struct ConnectionPool {
    /// A client without a pool, which opens a connection for each request and rotates through the addresses. If the
    /// user supplied a client, it is that one.
    pub fresh: Client,
    /// The DNS cache. It is `None` for a user-supplied client, which resolves names itself.
    addresses: Option<Arc<DnsCache>>,
    is_tls: bool,
    /// The CAs to trust instead of the system's.
    ca: Option<CaPem>,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    http: Option<Client>,
    closed_at: Option<Instant>,
}

impl ConnectionPool {
    pub(super) fn for_url(url: &Url, ca: Option<CaPem>) -> reqwest::Result<ConnectionPool> {
        let (addresses, is_tls) = (DnsCache::for_host(url.host_str().unwrap_or_default()), url.scheme() == "https");
        Ok(ConnectionPool {
            fresh: build_client(&addresses, is_tls, ca.as_deref(), true)?,
            addresses: Some(addresses),
            is_tls,
            ca,
            pool: Mutex::default(),
        })
    }

    pub(super) fn from_client(http: Client) -> ConnectionPool {
        ConnectionPool { fresh: http, addresses: None, is_tls: false, ca: None, pool: Mutex::default() }
    }

    #[cfg(feature = "https")]
    pub(super) fn is_user_supplied(&self) -> bool {
        self.addresses.is_none()
    }

    pub(super) fn has_own_ca(&self) -> bool {
        self.ca.is_some()
    }

    /// Returns the client that pools its connections.
    pub(super) fn pooled_client(&self) -> reqwest::Result<Client> {
        let Some(addresses) = &self.addresses else { return Ok(self.fresh.clone()) };
        let http = &mut lock(&self.pool).http;
        if let Some(http) = http {
            return Ok(http.clone());
        }
        Ok(http.insert(build_client(addresses, self.is_tls, self.ca.as_deref(), false)?).clone())
    }

    pub(super) fn close(&self) {
        *lock(&self.pool) = Pool { http: None, closed_at: Some(Instant::now()) };
    }

    /// Switches to the next address with a new pool, unless that has already happened since the failed call was `sent`.
    pub(super) fn switch_address(&self, sent: Instant) {
        let is_current = lock(&self.pool).closed_at.is_none_or(|at| at <= sent);
        if is_current && let Some(addresses) = &self.addresses {
            addresses.rotate();
            self.close();
        }
    }

    /// Like [`ConnectionPool::switch_address`], for an address that has responded with an error. It switches at most once
    /// in [`SWITCH_INTERVAL_MIN`].
    pub(super) fn try_another_address(&self, sent: Instant) {
        let has_stayed = lock(&self.pool).closed_at.is_none_or(|at| at.elapsed() >= SWITCH_INTERVAL_MIN);
        if has_stayed && self.addresses.as_ref().is_some_and(|addresses| addresses.address_count() > 1) {
            self.switch_address(sent);
        }
    }

    /// Sends later calls to the address at which a probe succeeded.
    pub(super) fn prefer_address(&self, address: Option<SocketAddr>) {
        if self
            .addresses
            .as_ref()
            .zip(address)
            .is_some_and(|(addresses, address)| addresses.move_to_front(address.ip()))
        {
            self.close();
        }
    }
}

fn build_client(addresses: &Arc<DnsCache>, is_tls: bool, ca: Option<&[u8]>, is_fresh: bool) -> reqwest::Result<Client> {
    let builder = || {
        Client::builder()
            .no_proxy()
            .user_agent("onceward-client")
            .default_headers([(ACCEPT_ENCODING, HeaderValue::from_static("identity"))].into_iter().collect())
            .dns_resolver(CachingResolver { addresses: addresses.clone(), is_round_robin: is_fresh })
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(if is_fresh { 0 } else { usize::MAX })
    };
    match ca {
        #[cfg(feature = "https")]
        Some(pem) => builder().tls_certs_only(reqwest::Certificate::from_pem_bundle(pem)?).build(),
        // Building a client with TLS support fails on a system without CA certificates. Plain HTTP doesn't need any.
        // With TLS, only the pooled client reports that, at the first call, because `with_ca` may follow `new`.
        _ => builder()
            .build()
            .or_else(|error| if is_tls && !is_fresh { Err(error) } else { builder().tls_certs_only([]).build() }),
    }
}

/// Returns whether reqwest was built with TLS. Our own feature doesn't tell, because another crate can turn that on.
pub(super) fn has_tls() -> bool {
    (&Client::builder().tls_sni(true) as &dyn Any).is::<ClientBuilder>()
}

/// Stand-ins for the methods that reqwest has only with TLS. If any crate of the program enables reqwest's TLS, its
/// inherent methods of these names take precedence.
#[allow(dead_code)]
trait NoTlsFallback: Sized {
    fn tls_certs_only(self, _: [(); 0]) -> Self {
        self
    }

    /// Returns no builder, by which [`has_tls`] knows it.
    fn tls_sni(self, is_on: bool) -> bool {
        is_on
    }
}

impl NoTlsFallback for ClientBuilder {}
