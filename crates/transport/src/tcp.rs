//! The links over TCP: one listener, and the dialled connections to each peer.

use std::collections::BTreeMap;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use onceward_core::cluster::NodeId;
use parking_lot::RwLock;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::context::{InboundConnections, LinkContext, LinkTiming};
use crate::dial::{self, PeerLinks};
use crate::error::TransportError;
use crate::links::{
    CallError, Hello, Links, Network, NodeLinks, OnPart, PeerAuthorizer, Request, RequestHandler, TrafficClass,
};
use crate::listen;
use crate::log_limiter::LogLimiter;
use crate::security::PeerAuth;

/// The configuration of a node's TCP links: its listen address, its peers, and how they authenticate.
#[derive(Clone)]
pub struct TcpConfig {
    /// The address to listen on. Port 0 picks a free port: see [`TcpLinks::local_addr`].
    pub listen: SocketAddr,
    /// `host:port` of each node. An entry for this node itself is ignored.
    pub peers: BTreeMap<NodeId, String>,
    pub security: PeerAuth,
    pub timing: LinkTiming,
}

/// The TCP links of one node. Dropping this stops them at once, without the graceful shutdown of [`NodeLinks::stop`].
pub struct TcpLinks {
    shared: Arc<LinkContext>,
    local: SocketAddr,
    own: NodeId,
    peers: RwLock<BTreeMap<NodeId, Arc<PeerLinks>>>,
}

impl TcpLinks {
    /// Listens, and begins to dial all peers. It needs a tokio runtime.
    pub async fn start(
        config: TcpConfig,
        authorizer: Arc<dyn PeerAuthorizer>,
        handler: Arc<dyn RequestHandler>,
    ) -> Result<Arc<TcpLinks>, TransportError> {
        config.security.validate()?;
        let cannot_listen = |source| TransportError::Listen { address: config.listen, source };
        let listener = TcpListener::bind(config.listen).await.map_err(cannot_listen)?;
        let local = listener.local_addr().map_err(cannot_listen)?;
        let own = authorizer.hello().node;
        let shared = Arc::new(LinkContext {
            security: config.security,
            timing: config.timing,
            authorizer,
            handler,
            log_limiter: LogLimiter::default(),
            inbound: InboundConnections::default(),
            stopped: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });
        shared.spawn(listen::listen(shared.clone(), listener));
        let links = Arc::new(TcpLinks { shared, local, own, peers: RwLock::default() });
        for (node, address) in config.peers {
            links.set_peer(node, address);
        }
        Ok(links)
    }

    /// Returns the address on which this node listens for peers.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    fn call_peer(
        &self,
        to: NodeId,
        request: Request,
        on_part: Option<OnPart>,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        match self.peer(to) {
            Some(peer) => peer.call(request, on_part).boxed(),
            None => ready(Err(CallError::NotSent(format!("node {to} is no peer of this node")))).boxed(),
        }
    }

    fn peer(&self, node: NodeId) -> Option<Arc<PeerLinks>> {
        self.peers.read().get(&node).cloned()
    }
}

impl Drop for TcpLinks {
    fn drop(&mut self) {
        self.shared.stopped.cancel();
    }
}

impl Links for TcpLinks {
    fn call(&self, to: NodeId, request: Request) -> BoxFuture<'static, Result<Bytes, CallError>> {
        self.call_peer(to, request, None)
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.peer(to).is_some_and(|peer| {
            [TrafficClass::Data, TrafficClass::Control, TrafficClass::Log].into_iter().all(|class| peer.is_up(class))
        })
    }
}

impl NodeLinks for TcpLinks {
    fn call_in_parts(
        &self,
        to: NodeId,
        request: Request,
        on_part: OnPart,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        self.call_peer(to, request, Some(on_part))
    }

    fn bytes_completed(&self, node: NodeId, class: TrafficClass) -> u64 {
        self.peer(node).map_or(0, |peer| peer.bytes_completed(class))
    }

    fn peer_hello(&self, node: NodeId) -> Option<Hello> {
        self.peer(node)?.hello()
    }

    fn last_refusal(&self, node: NodeId) -> Option<String> {
        self.peer(node)?.refusal()
    }

    fn set_peer(&self, node: NodeId, address: String) {
        if node == self.own {
            return;
        }
        let mut peers = self.peers.write();
        if let Some(peer) = peers.get(&node) {
            peer.set_address(address);
            return;
        }
        let peer = Arc::new(PeerLinks::new(node, address));
        for class in TrafficClass::ALL {
            let maintain = dial::maintain_connection(self.shared.clone(), peer.clone(), class);
            self.shared.spawn(peer.removed.clone().run_until_cancelled_owned(maintain).map(drop));
        }
        peers.insert(node, peer);
    }

    fn forget_peer(&self, node: NodeId) {
        self.drop_connections_of(node);
        if let Some(peer) = self.peers.write().remove(&node) {
            peer.removed.cancel();
        }
    }

    fn drop_connections_of(&self, node: NodeId) {
        self.shared.inbound.close(node);
        if let Some(peer) = self.peer(node) {
            peer.close("dropped by this node");
        }
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.shared.stopped.cancel();
            self.shared.tasks.close();
            self.shared.tasks.wait().await;
        })
    }
}

impl Network for TcpConfig {
    fn open(
        &self,
        authorizer: Arc<dyn PeerAuthorizer>,
        handler: Arc<dyn RequestHandler>,
    ) -> BoxFuture<'_, Result<Arc<dyn NodeLinks>, TransportError>> {
        Box::pin(async {
            let links: Arc<dyn NodeLinks> = TcpLinks::start(self.clone(), authorizer, handler).await?;
            Ok(links)
        })
    }
}
