//! Keeps shards serving through partial network failures: links that are slow, work in only one direction, or drop
//! large packets.
//!
//! Each node measures its links with a [`prober`], and learns the other nodes' results by [`gossip`]. From the
//! resulting [`map`], it makes two decisions. Calls go through [`relays`] around a bad link, and a leader steps down
//! unless it belongs to a majority that is not far slower than the best one. Any two majorities share a node, so a
//! single relay reaches the leader from every node that is linked to a majority.

pub(crate) mod gossip;
pub(crate) mod map;
pub(crate) mod prober;
pub(crate) mod relays;
mod window;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use self::{gossip::Gossip, map::LinkMap};

/// How often a node samples its links and its speed, and acts on the results.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node that was unfit to lead must be healthy before it gets leaderships again.
pub(crate) const RECOVERY_PERIOD: Duration = Duration::from_secs(30);
/// How many consecutive samples must show a link as broken before it is reported. The delay avoids false reports while
/// the links of a restarted node recover one after the other.
const SAMPLES_TO_REPORT: u64 = 4;

/// This node's view of the links between all nodes, and the relays that it has chosen from that.
#[derive(Default)]
pub(crate) struct Mesh {
    pub gossip: Gossip,
    pub map: ArcSwap<LinkMap>,
    /// The relay for each node that is not called directly.
    relays: ArcSwap<BTreeMap<NodeId, NodeId>>,
    /// The message for each broken link, and the number of consecutive samples in which it was broken.
    broken: Mutex<BTreeMap<String, u64>>,
    unfit_at: Mutex<Option<Instant>>,
}

impl Mesh {
    pub(crate) fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        self.relays.load().get(&node).copied()
    }

    /// Returns a message for each link that keeps failing although both its nodes are up.
    pub(crate) fn broken_links(&self) -> Vec<String> {
        self.broken
            .lock()
            .iter()
            .filter(|(_, samples)| **samples >= SAMPLES_TO_REPORT)
            .map(|(it, _)| it.clone())
            .collect()
    }

    /// Records that this node is currently unfit to lead.
    pub(crate) fn mark_unfit_to_lead(&self) {
        *self.unfit_at.lock() = Some(Instant::now());
    }

    fn was_recently_unfit_to_lead(&self) -> bool {
        self.unfit_at.lock().is_some_and(|at| at.elapsed() < RECOVERY_PERIOD)
    }

    /// Rebuilds the link map from the latest gossip, and chooses the relays for the node `me`.
    fn rebuild_map(&self, me: NodeId) {
        let map = LinkMap(self.gossip.known_health());
        let relays = map.0.keys().filter_map(|node| Some((*node, map.choose_relay(me, *node)?)));
        self.relays.store(Arc::new(relays.collect()));
        self.record_broken_links(map.broken_links(&self.gossip.recent_requesters()));
        self.map.store(Arc::new(map));
    }

    fn record_broken_links(&self, messages: Vec<String>) {
        let mut broken = self.broken.lock();
        broken.retain(|sentence, _| messages.contains(sentence));
        for sentence in messages {
            if *broken.entry(sentence.clone()).and_modify(|samples| *samples += 1).or_insert(1) == SAMPLES_TO_REPORT {
                warn!("{sentence}");
            }
        }
    }
}
