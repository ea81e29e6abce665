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
use tracing::warn;

use self::{gossip::Gossip, map::LinkMap};

/// How often a node measures itself, and acts on the results.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A node that was unfit to lead gets no shards until it has been well for this long.
pub(crate) const WELL_FOR: Duration = Duration::from_secs(30);
/// A link is reported as broken after this many looks. The links of a node that comes back recover one after the other.
const LOOKS_TO_REPORT: u64 = 4;

/// What this node knows about the links of the cluster.
#[derive(Default)]
pub(crate) struct Mesh {
    pub gossip: Gossip,
    pub map: ArcSwap<LinkMap>,
    /// The relay for each node that is not called directly.
    relays: ArcSwap<BTreeMap<NodeId, NodeId>>,
    /// The sentence of each broken link, and at how many looks in a row it was broken.
    broken: Mutex<BTreeMap<String, u64>>,
    unfit_at: Mutex<Option<Instant>>,
}

impl Mesh {
    pub(crate) fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        self.relays.load().get(&node).copied()
    }

    /// Returns a sentence for each link that keeps failing although both its nodes are up.
    pub(crate) fn broken_links(&self) -> Vec<String> {
        self.broken.lock().iter().filter(|(_, looks)| **looks >= LOOKS_TO_REPORT).map(|(it, _)| it.clone()).collect()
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
        self.note_broken(map.broken_links(&self.gossip.askers()));
        self.map.store(Arc::new(map));
    }

    fn note_broken(&self, sentences: Vec<String>) {
        let mut broken = self.broken.lock();
        broken.retain(|sentence, _| sentences.contains(sentence));
        for sentence in sentences {
            if *broken.entry(sentence.clone()).and_modify(|looks| *looks += 1).or_insert(1) == LOOKS_TO_REPORT {
                warn!("{sentence}");
            }
        }
    }
}
