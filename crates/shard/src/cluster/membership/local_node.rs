//! The lifecycle of this node. It is on standby until a cluster adopts it, and then serves as a member.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use onceward_core::{cluster::NodeId, format::Format, layout::Layout};
use onceward_transport::NodeLinks;
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tracing::warn;

use crate::{
    background::{BackgroundTasks, run_blocking},
    cluster::{
        membership::{
            floor,
            identity::{Identity, Membership},
            known_layout,
            peer_evidence::{FileVerifications, RecentHandshakes},
            serving::ServingNode,
            start_history::StartHistory,
        },
        mesh::{Mesh, relays::RelayingLinks},
    },
    config::{NodeConfig, StartError},
    disk::DiskWatermark,
    protocol::wire::ProbeResponse,
    state_hash::StateHasher,
    stats::NodeCounters,
};

/// The part of a node's state that exists from startup, even before it is a member.
pub(crate) struct LocalNode {
    pub config: NodeConfig,
    pub identity: Mutex<Identity>,
    pub starts: StartHistory,
    links: OnceLock<Arc<dyn NodeLinks>>,
    direct_links: OnceLock<Arc<dyn NodeLinks>>,
    pub mesh: Arc<Mesh>,
    pub serving: ArcSwapOption<ServingNode>,
    /// Set once the node serves.
    pub serving_started: SetOnce<()>,
    pub stats: Arc<NodeCounters>,
    pub disk: Arc<DiskWatermark>,
    stopping: AtomicBool,
    /// Set once the node has been drained and has stopped serving.
    pub left: AtomicBool,
    /// Held while the node becomes a member, so that this happens only once.
    pub membership_lock: tokio::sync::Mutex<()>,
    pub hashing: StateHasher,
    pub handshakes: RecentHandshakes,
    pub verifications: FileVerifications,
    /// Set once the damaged store is marked for quarantine, so that the node starts with an empty one next time.
    pub quarantined: SetOnce<()>,
    pub background: Arc<BackgroundTasks>,
    /// The reason why this node can't bootstrap its cluster, or upgrade its directory, yet.
    pub start_blocker: Mutex<Option<String>>,
    /// The reason why this node has refused the latest member that tried to adopt it, see [`floor::check_adoption`].
    pub refused_adoption: Mutex<Option<String>>,
    /// The server's handler for requests that another node broadcasts to all nodes.
    pub broadcast_handler: OnceLock<Box<BroadcastHandler>>,
}

pub(crate) type BroadcastHandler = dyn Fn(&[u8]) -> Bytes + Send + Sync;

impl LocalNode {
    pub(crate) fn new(config: NodeConfig, identity: Identity, starts: StartHistory) -> LocalNode {
        LocalNode {
            starts,
            identity: Mutex::new(identity),
            links: OnceLock::new(),
            direct_links: OnceLock::new(),
            mesh: Arc::default(),
            serving: ArcSwapOption::empty(),
            serving_started: SetOnce::new(),
            stats: Arc::default(),
            disk: Arc::new(DiskWatermark::new(config.tuning.min_free_bytes)),
            stopping: AtomicBool::new(false),
            left: AtomicBool::new(false),
            membership_lock: tokio::sync::Mutex::default(),
            hashing: StateHasher::default(),
            handshakes: RecentHandshakes::default(),
            verifications: FileVerifications::default(),
            quarantined: SetOnce::new(),
            background: Arc::default(),
            start_blocker: Mutex::default(),
            refused_adoption: Mutex::default(),
            broadcast_handler: OnceLock::new(),
            config,
        }
    }

    /// Stores the links to the peers. It must be called once, before any call to a peer.
    pub(crate) fn set_links(&self, direct: Arc<dyn NodeLinks>) {
        let direct = self.direct_links.get_or_init(|| direct).clone();
        let links = Arc::new(RelayingLinks { direct, mesh: self.mesh.clone() });
        assert!(self.links.set(links).is_ok(), "a node opens its links once");
    }

    pub(crate) fn links(&self) -> &Arc<dyn NodeLinks> {
        self.links.get().expect("the links are opened before anything that calls peers")
    }

    /// Returns the links that always call a peer directly, never through a relay node.
    pub(crate) fn direct_links(&self) -> &dyn NodeLinks {
        self.direct_links.get().expect("the links are opened before anything that calls peers").as_ref()
    }

    pub(crate) fn probe_response(&self) -> ProbeResponse {
        let identity = self.identity.lock();
        let own = &self.config.peers[&self.config.node];
        ProbeResponse {
            wall_ms: self.config.clock.wall_ms(),
            incarnation: identity.incarnation,
            cluster_id: identity.cluster_id(),
            http_address: own.http_address.clone(),
            peer_address: own.peer_address.clone(),
            disk_is_low: self.disk.is_low(),
        }
    }

    pub(crate) async fn check_peer_encryption_keys(&self, new: NodeId) -> Result<(), String> {
        self.config.tuning.common.check_peer_encryption_keys(self.config.node, self.links().as_ref(), new).await
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(crate) fn has_left_cluster(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }

    /// Returns a warning for each difference between the configured nodes and the cluster's members. There are none
    /// once a layout is stored, because that has the addresses itself.
    pub(crate) fn peer_config_warnings(&self, layout: &Layout) -> Vec<String> {
        if layout.is_stored() {
            return Vec::new();
        }
        let non_members = self.config.peers.keys().filter(|node| !layout.nodes.contains_key(node)).map(|node| {
            format!("node {node} is in cluster.nodes, but the cluster was founded without it: `onceward join` adds it")
        });
        let missing = layout.nodes.keys().filter(|node| !self.config.peers.contains_key(node)).map(|node| {
            format!("node {node} is a member of the cluster, but it is missing in cluster.nodes, so it is not reached")
        });
        non_members.chain(missing).collect()
    }

    /// Returns the reason why one of these nodes rejected this node's last connection attempt, if any did.
    pub(crate) fn last_rejection_by(&self, others: impl IntoIterator<Item = NodeId>) -> Option<String> {
        let links = self.links.get()?;
        others.into_iter().find_map(|node| links.last_refusal(node))
    }

    /// Returns the format of a member's directory that waits to be upgraded, see [`floor`].
    pub(crate) fn outdated_format(&self) -> Option<Format> {
        Some(self.config.store.format()).filter(|format| *format < Format::FLOOR)
    }

    pub(crate) fn standby_reason(&self) -> String {
        if self.has_left_cluster() {
            return known_layout::drained_message(self.config.node);
        }
        // A node that waits to upgrade its own directory has this refusal in a longer message.
        if let Some(refusal) = floor::recent_refusal(self).filter(|_| self.outdated_format().is_none()) {
            return refusal;
        }
        let others = self.config.peers.keys().copied().filter(|node| *node != self.config.node);
        match (self.last_rejection_by(others), &self.identity.lock().membership) {
            (Some(refusal), _) => refusal,
            (None, Membership::Empty) => {
                "standing by with an empty data directory until a founder takes this node in, or `onceward join` names it".to_owned()
            }
            (None, _) => {
                let why = self.start_blocker.lock().clone();
                format!("not yet a serving member: {}", why.as_deref().unwrap_or("waiting for the other nodes of the cluster"))
            }
        }
    }

    /// Resets a bootstrap node to an empty standby node, because the cluster already exists.
    pub(crate) async fn reset_to_standby(&self) -> Result<(), StartError> {
        let _entering = self.membership_lock.lock().await;
        warn!("the other nodes have a cluster already, so this one founds none and stands by");
        let identity = Identity { membership: Membership::Empty, ..self.identity.lock().clone() };
        let (store, saved) = (self.config.store.clone(), identity.clone());
        run_blocking(move || saved.save(store.as_ref())).await?;
        *self.identity.lock() = identity;
        Ok(())
    }

    /// Stops serving because the layout no longer contains this node. From then on it rejects all requests and peers.
    pub(crate) async fn stop_after_removal(&self) {
        self.left.store(true, Ordering::Release);
        let Some(serving) = self.serving.swap(None) else { return };
        serving.idempotency.cancel_waiting_calls();
        serving.webhooks.cancel_long_polls();
        serving.stop().await;
        serving.router.context.other_members().into_iter().for_each(|node| self.links().forget_peer(node));
        self.background.stop();
    }

    /// Hands this node's leaderships over, then stops everything. The store is released when the last handle to the
    /// node is dropped.
    pub(crate) async fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.background.stop();
        if let Some(serving) = self.serving.load_full() {
            serving.stop().await;
        }
        if let Some(links) = self.links.get() {
            links.stop().await;
        }
        let writer = self.config.log_writer.clone();
        run_blocking(move || writer.stop()).await;
    }
}
