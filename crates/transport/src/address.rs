//! Resolves the address of a peer, and opens TCP connections to it.
//!
//! A DNS lookup takes as long as the resolver needs: five seconds or more if its first name server is down. Only the
//! first connection waits for that. Later ones use the last result while a slow lookup continues.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, select_ok};
use parking_lot::Mutex;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

/// How long to wait for a DNS lookup or a connection attempt before trying the next option, as in RFC 8305 (Happy
/// Eyeballs).
const FALLBACK_DELAY: Duration = Duration::from_millis(250);

type Lookup = Shared<BoxFuture<'static, Result<Vec<SocketAddr>, Arc<io::Error>>>>;

/// The `host:port` of a peer, with its cached DNS result. The connections of all traffic classes share its lookups.
pub(crate) struct PeerAddress {
    pub text: String,
    state: Mutex<LookupState>,
}

#[derive(Default)]
struct LookupState {
    last_found: Option<Vec<SocketAddr>>,
    lookup: Option<Lookup>,
}

impl PeerAddress {
    pub fn new(text: String) -> Arc<PeerAddress> {
        Arc::new(PeerAddress { text, state: Mutex::default() })
    }

    /// Resolves the host name, and returns at least one socket address.
    pub async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let (lookup, last_found) = {
            let mut state = self.state.lock();
            if let Some(ended) = state.lookup.clone().and_then(FutureExt::now_or_never) {
                *state = LookupState { last_found: ended.ok().or(state.last_found.take()), lookup: None };
            }
            let lookup = state.lookup.get_or_insert_with(|| look_up(self.text.clone()).boxed().shared()).clone();
            (lookup, state.last_found.clone())
        };
        match last_found {
            Some(last) => Ok(timeout(FALLBACK_DELAY, lookup).await.ok().and_then(Result::ok).unwrap_or(last)),
            None => lookup.await.map_err(io::Error::other),
        }
    }
}

async fn look_up(text: String) -> Result<Vec<SocketAddr>, Arc<io::Error>> {
    let found: Vec<SocketAddr> = lookup_host(text).await?.collect();
    if found.is_empty() { Err(io::Error::other("the name has no address").into()) } else { Ok(found) }
}

/// Returns whether both ends of a connection have the same IP address, so that its packets stay on this machine.
pub(crate) fn is_local(stream: &TcpStream) -> io::Result<bool> {
    Ok(stream.local_addr()?.ip() == stream.peer_addr()?.ip())
}

/// Connects to whichever address accepts first. The attempts are staggered, so an unresponsive address doesn't use up
/// the time of the others.
pub(crate) async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let attempts = (0..).zip(addresses).map(|(index, address)| {
        Box::pin(async move {
            sleep(FALLBACK_DELAY * index).await;
            TcpStream::connect(address).await
        })
    });
    Ok(select_ok(attempts).await?.0)
}
