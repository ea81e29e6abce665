//! The state that all parts of a serving node share, such as its identity, the cluster's layout, its peer links and its
//! clock.

use std::sync::Arc;

use onceward_core::{
    cluster::{Manifest, MemberId, NodeId},
    format::Format,
    layout::Layout,
    seams::{Clock, Entropy},
    webhooks::Nonce,
};
use onceward_transport::NodeLinks;
use tokio::sync::{Semaphore, watch};

use crate::{
    background::BackgroundTasks,
    cluster::{mesh::Mesh, speeds::LatencyReports},
    config::{OnFatal, Tuning},
    disk::DiskWatermark,
    stats::NodeCounters,
};

/// The state shared by all tasks of a node that is a member of a cluster.
pub(crate) struct MemberContext {
    pub me: MemberId,
    /// The manifest as it was when this node joined. Read only the cluster's id and shards from it, because they never
    /// change.
    pub manifest: Manifest,
    /// The newest layout that this node has seen, with the newest generation of each node.
    pub layout: watch::Sender<Arc<Layout>>,
    pub links: Arc<dyn NodeLinks>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub stats: Arc<NodeCounters>,
    pub disk: Arc<DiskWatermark>,
    pub speeds: LatencyReports,
    pub mesh: Arc<Mesh>,
    pub background: Arc<BackgroundTasks>,
    /// Limits concurrent list queries on this node. Each holds one permit while it reads.
    pub list_readers: Arc<Semaphore>,
    pub tuning: Tuning,
    /// The callback that exits the process after a fatal error.
    pub on_fatal: OnFatal,
}

impl MemberContext {
    /// Returns the format that a shard must have before this node serves it: the floor, or the cluster's format when
    /// the node became a member, if that is newer.
    pub(crate) fn served_format(&self) -> Format {
        self.manifest.format.max(Format::FLOOR)
    }

    pub(crate) fn layout(&self) -> Arc<Layout> {
        self.layout.borrow().clone()
    }

    /// Returns whether this node is far slower than the others. Its replicas may then lag by seconds.
    pub(crate) fn is_slow(&self) -> bool {
        self.speeds.last(self.me.node).slow.is_some()
    }

    /// Returns the other members of the cluster.
    pub(crate) fn other_members(&self) -> Vec<NodeId> {
        self.layout.borrow().nodes.keys().copied().filter(|node| *node != self.me.node).collect()
    }
}

/// Generates the random part of the ids that a command creates.
pub(crate) fn random_nonce(context: &MemberContext) -> Nonce {
    let [a, b, c, d, e, f, ..] = context.entropy.nonce().to_le_bytes();
    [a, b, c, d, e, f]
}
