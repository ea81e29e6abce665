//! What the parts of a serving node share: its identity, its cluster, its links, its clock.

use std::sync::Arc;

use onceward_core::{
    cluster::{Manifest, MemberId, NodeId},
    layout::Layout,
    seams::{Clock, Entropy},
    webhooks::Nonce,
};
use onceward_transport::NodeLinks;
use tokio::sync::{Semaphore, watch};

use crate::{
    background::Background,
    cluster::{mesh::Mesh, speeds::Speeds},
    config::{OnFatal, Tuning},
    disk::Disk,
    stats::Stats,
};

/// Shared by everything that runs on a serving node.
pub(crate) struct MemberContext {
    pub me: MemberId,
    /// As of the node's adoption. Only the cluster's id and shards may be read from it, because they never change.
    pub manifest: Manifest,
    /// The newest layout that this node has seen, with the newest generation of each node.
    pub layout: watch::Sender<Arc<Layout>>,
    pub links: Arc<dyn NodeLinks>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub stats: Arc<Stats>,
    pub disk: Arc<Disk>,
    pub speeds: Speeds,
    pub mesh: Arc<Mesh>,
    pub background: Arc<Background>,
    /// One permit for each list that is being read on this node.
    pub list_readers: Arc<Semaphore>,
    pub tuning: Tuning,
    /// Ends the process.
    pub on_fatal: OnFatal,
}

impl MemberContext {
    pub(crate) fn layout(&self) -> Arc<Layout> {
        self.layout.borrow().clone()
    }

    /// Returns whether this node is far slower than the others. Its replicas may then lag by seconds.
    pub(crate) fn is_slow(&self) -> bool {
        self.speeds.last(self.me.node).slow.is_some()
    }

    /// Returns the other members of the cluster.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        self.layout.borrow().nodes.keys().copied().filter(|node| *node != self.me.node).collect()
    }
}

/// Draws the random part of the ids that a command creates.
pub(crate) fn draw_nonce(context: &MemberContext) -> Nonce {
    let [a, b, c, d, e, f, ..] = context.entropy.nonce().to_le_bytes();
    [a, b, c, d, e, f]
}
