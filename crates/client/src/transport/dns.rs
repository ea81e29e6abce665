//! A DNS cache for one host name. Each new connection triggers a lookup, but the cached addresses are used if that
//! fails or is slow.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::{
    net::lookup_host,
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::lock;

/// How long a connection waits for a lookup before it uses the cached addresses.
const LOOKUP_WAIT_MAX: Duration = Duration::from_millis(250);

pub(super) struct DnsCache {
    host: String,
    known: Mutex<DnsCacheState>,
}

#[derive(Default)]
struct DnsCacheState {
    /// The cached addresses. Calls go to the first one that accepts a connection.
    addresses: Vec<IpAddr>,
    turns: usize,
    lookup: Option<PendingLookup>,
}

/// A DNS lookup in progress. Its channel delivers the error, or is closed on success.
#[derive(Clone)]
struct PendingLookup {
    begun: Instant,
    ended: watch::Receiver<Option<io::Error>>,
}

#[derive(Clone)]
pub(super) struct CachingResolver {
    pub addresses: Arc<DnsCache>,
    /// Whether each new connection starts with the next address, round-robin.
    pub is_round_robin: bool,
}

impl DnsCache {
    pub(super) fn for_host(host: &str) -> Arc<DnsCache> {
        Arc::new(DnsCache { host: host.to_owned(), known: Mutex::default() })
    }

    pub(super) fn address_count(&self) -> usize {
        lock(&self.known).addresses.len()
    }

    pub(super) fn rotate(&self) {
        rotate(&mut lock(&self.known).addresses, 1);
    }

    /// Moves `address` to the front. Returns whether that changed the order.
    pub(super) fn move_to_front(&self, address: IpAddr) -> bool {
        let addresses = &mut lock(&self.known).addresses;
        let index = addresses.iter().position(|known| *known == address).unwrap_or(0);
        rotate(addresses, index);
        index > 0
    }

    async fn refresh(self: &Arc<Self>) -> io::Result<()> {
        let PendingLookup { begun, mut ended } =
            lock(&self.known).lookup.get_or_insert_with(|| self.begin_lookup()).clone();
        if self.address_count() > 0 {
            let _ = timeout_at(begun + LOOKUP_WAIT_MAX, ended.changed()).await;
            return Ok(());
        }
        let _ = ended.changed().await;
        let Some(error) = &*ended.borrow() else { return Ok(()) };
        Err(error.raw_os_error().map_or_else(|| io::Error::other(error.to_string()), io::Error::from_raw_os_error))
    }

    fn begin_lookup(self: &Arc<Self>) -> PendingLookup {
        let (this, (failed, ended)) = (self.clone(), watch::channel(None));
        tokio::spawn(async move {
            let found = look_up(&this.host).await;
            let mut known = lock(&this.known);
            known.lookup = None;
            match found {
                Ok(mut found) => {
                    // Resolvers shuffle their results, so keep the known addresses in their previous order.
                    found.sort_by_key(|new| known.addresses.iter().position(|old| old == new).unwrap_or(usize::MAX));
                    known.addresses = found;
                }
                Err(error) => drop(failed.send(Some(error))),
            }
        });
        PendingLookup { begun: Instant::now(), ended }
    }
}

impl CachingResolver {
    async fn resolve_addresses(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        // A redirect may lead to another host.
        if host != self.addresses.host {
            return look_up(host).await;
        }
        self.addresses.refresh().await?;
        let mut known = lock(&self.addresses.known);
        let mut addresses = known.addresses.clone();
        if self.is_round_robin {
            rotate(&mut addresses, known.turns);
            known.turns = known.turns.wrapping_add(1);
        }
        Ok(addresses)
    }
}

impl Resolve for CachingResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let this = self.clone();
        Box::pin(async move {
            let found = this.resolve_addresses(name.as_str()).await?;
            Ok(Box::new(found.into_iter().map(|address| SocketAddr::new(address, 0))) as Addrs)
        })
    }
}

async fn look_up(host: &str) -> io::Result<Vec<IpAddr>> {
    Ok(lookup_host((host, 0)).await?.map(|address| address.ip()).collect())
}

fn rotate(addresses: &mut [IpAddr], steps: usize) {
    addresses.rotate_left(steps.checked_rem(addresses.len()).unwrap_or(0));
}
