//! The life of a node: it stands by until a cluster adopts it, then it is a member and serves.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread::available_parallelism,
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use onceward_core::{
    cluster::{Manifest, MemberId, NodeId},
    layout::Layout,
};
use onceward_transport::NodeLinks;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SetOnce, watch};
use tracing::warn;

use crate::{
    background::{Background, blocking},
    config::{NodeConfig, StartError},
    disk::space::Disk,
    hashing::Hashing,
    layout::{following, planning},
    membership::{
        formats,
        identity::{Identity, Membership},
        serving::Serving,
        starts::Starts,
    },
    routing::wire::Probed,
    stats::Stats,
    status::{self, Readiness},
    surroundings::Surroundings,
};

/// The state of a node that exists from the start, before it serves.
pub(crate) struct Shared {
    pub config: NodeConfig,
    pub identity: Mutex<Identity>,
    pub starts: Starts,
    links: OnceLock<Arc<dyn NodeLinks>>,
    pub serving: ArcSwapOption<Serving>,
    /// Set once the node serves.
    pub entered: SetOnce<()>,
    pub stats: Arc<Stats>,
    pub disk: Arc<Disk>,
    stopping: AtomicBool,
    /// The node was drained, and serves no more.
    left: AtomicBool,
    /// Held while the node becomes a member, so that this happens only once.
    entering: tokio::sync::Mutex<()>,
    pub hashing: Hashing,
    pub background: Arc<Background>,
    /// What keeps this node from founding its cluster.
    pub founding_waits: Mutex<Option<String>>,
    /// How the server answers the servers on other nodes.
    pub answer: OnceLock<Box<Answer>>,
}

pub(crate) type Answer = dyn Fn(&[u8]) -> Bytes + Send + Sync;

/// How many lists a node reads at once, each on its own thread: a quarter of the processors, to leave the rest for
/// other work.
fn list_readers() -> usize {
    available_parallelism().map_or(1, |processors| processors.get().div_ceil(4))
}

impl Shared {
    pub(crate) fn new(config: NodeConfig, identity: Identity, starts: Starts) -> Shared {
        Shared {
            starts,
            identity: Mutex::new(identity),
            links: OnceLock::new(),
            serving: ArcSwapOption::empty(),
            entered: SetOnce::new(),
            stats: Arc::default(),
            disk: Arc::new(Disk::new(config.tuning.min_free_bytes)),
            stopping: AtomicBool::new(false),
            left: AtomicBool::new(false),
            entering: tokio::sync::Mutex::default(),
            hashing: Hashing::default(),
            background: Arc::default(),
            founding_waits: Mutex::default(),
            answer: OnceLock::new(),
            config,
        }
    }

    /// Called once, before anything that calls peers.
    pub(crate) fn set_links(&self, links: Arc<dyn NodeLinks>) {
        assert!(self.links.set(links).is_ok(), "a node opens its links once");
    }

    pub(crate) fn links(&self) -> &Arc<dyn NodeLinks> {
        self.links.get().expect("the links are opened before anything that calls peers")
    }

    pub(crate) fn probed(&self) -> Probed {
        let identity = self.identity.lock();
        let own = &self.config.peers[&self.config.node];
        Probed {
            wall_ms: self.config.clock.wall_ms(),
            incarnation: identity.incarnation,
            cluster_id: identity.cluster_id(),
            http_address: own.http_address.clone(),
            peer_address: own.peer_address.clone(),
            disk_is_low: self.disk.is_low(),
        }
    }

    pub(crate) async fn expect_keys_of(&self, new: NodeId) -> Result<(), String> {
        self.config.tuning.common.expect_of(self.config.node, self.links().as_ref(), new).await
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(crate) fn has_left(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }

    pub(crate) fn readiness(&self) -> Readiness {
        if self.is_stopping() {
            return Readiness::not_ready("the node is stopping");
        }
        match self.serving.load().as_ref() {
            Some(serving) => status::readiness(&serving.router),
            None => Readiness::not_ready(self.why_standing_by()),
        }
    }

    /// Says how the configured nodes differ from the members of the cluster. A stored layout has the addresses itself.
    pub(crate) fn warnings(&self, layout: &Layout) -> Vec<String> {
        if layout.is_stored() {
            return Vec::new();
        }
        let strangers = self.config.peers.keys().filter(|node| !layout.nodes.contains_key(node)).map(|node| {
            format!("node {node} is in cluster.nodes, but the cluster was founded without it: `onceward join` adds it")
        });
        let missing = layout.nodes.keys().filter(|node| !self.config.peers.contains_key(node)).map(|node| {
            format!("node {node} is a member of the cluster, but it is missing in cluster.nodes, so it is not reached")
        });
        strangers.chain(missing).collect()
    }

    pub(crate) fn why_standing_by(&self) -> String {
        if self.has_left() {
            return following::was_drained(self.config.node);
        }
        let others = self.config.peers.keys().filter(|node| **node != self.config.node);
        let refusal = self.links.get().and_then(|links| others.into_iter().find_map(|node| links.last_refusal(*node)));
        match (refusal, &self.identity.lock().membership) {
            (Some(refusal), _) => refusal,
            (None, Membership::Empty) => {
                "standing by with an empty data directory until a founder takes this node in, or `onceward join` names it".to_owned()
            }
            (None, _) => {
                let why = self.founding_waits.lock().clone();
                format!("not yet a serving member: {}", why.as_deref().unwrap_or("waiting for the other nodes of the cluster"))
            }
        }
    }

    /// Makes the node a member and starts serving. Does nothing if it has done so before. `layout` comes with an adoption.
    pub(crate) async fn enter(self: &Arc<Self>, manifest: Manifest, layout: Option<Layout>) -> Result<(), StartError> {
        let _entering = self.entering.lock().await;
        if self.entered.initialized() || self.has_left() {
            return Ok(());
        }
        formats::mark(self, manifest.format).await.map_err(StartError::Config)?;
        let identity = {
            let mut identity = self.identity.lock();
            identity.membership = Membership::Member { manifest: manifest.clone() };
            identity.clone()
        };
        let me = MemberId::new(identity.node, identity.generation());
        let store = self.config.store.clone();
        blocking({
            let store = store.clone();
            move || {
                layout
                    .map_or(Ok(()), |layout| following::save(store.as_ref(), &layout))
                    .and_then(|()| identity.save(store.as_ref()))
            }
        })
        .await?;
        let layout = following::load(store.as_ref(), &manifest)?;
        if !layout.nodes.contains_key(&me.node) {
            self.left.store(true, Ordering::Release);
            warn!("{}", self.why_standing_by());
            return Ok(());
        }
        self.warnings(&layout).iter().for_each(|warning| warn!("{warning}"));
        if layout.is_stored() {
            following::dial(self, None, &layout);
        }
        let surroundings = Arc::new(self.surroundings(me, manifest, layout));
        let serving = Arc::new(Serving::start(&self.config, surroundings.clone()).await?);
        self.serving.store(Some(serving.clone()));
        // Connections must be made again: this node identifies itself as a member now, and checks the others'
        // directories.
        surroundings.others().into_iter().for_each(|node| surroundings.links.drop_connections_of(node));
        serving.run().await?;
        self.background.spawn(formats::follow(serving.router.clone(), self.config.store.clone()));
        self.background.spawn(planning::run(self.clone(), serving.router.clone()));
        self.background.spawn(following::run(self.clone(), serving));
        self.entered.set(()).expect("a node becomes a member once");
        Ok(())
    }

    /// Turns a founder into an empty directory, because its cluster exists already.
    pub(crate) async fn stand_by(&self) -> Result<(), StartError> {
        let _entering = self.entering.lock().await;
        warn!("the other nodes have a cluster already, so this one founds none and stands by");
        let identity = Identity { membership: Membership::Empty, ..self.identity.lock().clone() };
        let (store, saved) = (self.config.store.clone(), identity.clone());
        blocking(move || saved.save(store.as_ref())).await?;
        *self.identity.lock() = identity;
        Ok(())
    }

    fn surroundings(&self, me: MemberId, manifest: Manifest, layout: Layout) -> Surroundings {
        Surroundings {
            me,
            manifest,
            layout: watch::Sender::new(Arc::new(layout)),
            links: self.links().clone(),
            clock: self.config.clock.clone(),
            entropy: self.config.entropy.clone(),
            stats: self.stats.clone(),
            disk: self.disk.clone(),
            background: self.background.clone(),
            list_readers: Arc::new(Semaphore::new(list_readers())),
            tuning: self.config.tuning.clone(),
            on_fatal: self.config.on_fatal.clone(),
        }
    }

    /// The layout no longer has this node. It refuses all requests and peers from now on.
    pub(crate) async fn leave(&self) {
        self.left.store(true, Ordering::Release);
        let Some(serving) = self.serving.swap(None) else { return };
        serving.idempotency.stop_waiting();
        serving.webhooks.stop_waiting();
        serving.stop().await;
        serving.router.surroundings.others().into_iter().for_each(|node| self.links().forget_peer(node));
        self.background.stop();
    }

    /// Hands leaderships over, then stops everything. The store is let go with the last handle to the node.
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
        blocking(move || writer.stop()).await;
    }
}
