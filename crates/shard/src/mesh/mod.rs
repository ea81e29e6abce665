//! Keeps shards serving while links fail by halves: slowly, in one direction, or only for large packets.
//!
//! Each node is [`probing`] its links, and learns the others' results by [`gossip`]. That gives it a [`map`], from which
//! two things follow. Calls take [`detours`] around a bad link, and a leader belongs to a majority that is not far
//! slower than the best one. Any two majorities share a node, so one detour reaches the leader from every node that is
//! linked to a majority.

pub(crate) mod detours;
pub(crate) mod gossip;
pub(crate) mod map;
pub(crate) mod probing;
mod window;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::{gossip::Gossip, map::LinkMap};

/// How often a node measures itself, and acts on the results.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A node that was unfit to lead gets no shards until it has been well for this long.
pub(crate) const WELL_FOR: Duration = Duration::from_secs(30);

/// What this node knows about the links of the cluster.
#[derive(Default)]
pub(crate) struct Mesh {
    pub gossip: Gossip,
    pub map: ArcSwap<LinkMap>,
    /// The relay for each node that is not called directly.
    relays: ArcSwap<BTreeMap<NodeId, NodeId>>,
    unfit_at: Mutex<Option<Instant>>,
}

impl Mesh {
    pub(crate) fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        self.relays.load().get(&node).copied()
    }

    /// Notes that this node should not lead at the moment.
    pub(crate) fn note_unfit(&self) {
        *self.unfit_at.lock() = Some(Instant::now());
    }

    fn was_unfit_lately(&self) -> bool {
        self.unfit_at.lock().is_some_and(|at| at.elapsed() < WELL_FOR)
    }

    /// Makes the map from the latest gossip, and chooses the relays of `me`.
    fn redraw(&self, me: NodeId) {
        let map = LinkMap(self.gossip.known());
        let relays = map.0.keys().filter_map(|node| Some((*node, map.relay(me, *node)?)));
        self.relays.store(Arc::new(relays.collect()));
        self.map.store(Arc::new(map));
    }
}
