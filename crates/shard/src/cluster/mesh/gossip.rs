//! Spreads each node's health report to the nodes that can't reach it directly. A node keeps only the latest response
//! of each neighbour, and only briefly, so an isolated node knows nothing about the others.

use std::{collections::BTreeMap, time::Duration};

use itertools::Itertools;
use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::map::NodeHealth;

/// How long a gossip response stays valid. It expires before a link counts as bad, so a dead node is never mistaken for
/// a better leader.
const RESPONSE_TTL: Duration = Duration::from_millis(1_400);
/// How many links a health report may cross. A leader must learn about the neighbours of each follower that it reaches
/// through a relay.
const HOPS_MAX: u8 = 3;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GossipEntry {
    pub node: NodeId,
    /// How many links this report has crossed.
    pub hops: u8,
    pub health: NodeHealth,
}

#[derive(Default)]
pub(crate) struct Gossip {
    /// The latest gossip response of each node, including this one, with the time of its arrival.
    responses: Mutex<BTreeMap<NodeId, (Instant, Vec<GossipEntry>)>>,
    requested_at: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Gossip {
    pub(super) fn record(&self, from: NodeId, entries: Vec<GossipEntry>) {
        self.responses.lock().insert(from, (Instant::now(), entries));
    }

    /// Returns the health of each node about which there is a recent report.
    pub(super) fn known_health(&self) -> BTreeMap<NodeId, NodeHealth> {
        self.best_entry_per_node(|_, _| true).map(|entry| (entry.node, entry.health)).collect()
    }

    /// Builds the gossip response for `requester`: this node's health, and that of the `wanted` nodes. It omits the
    /// reports that came from `requester` itself.
    pub(crate) fn build_response(&self, requester: NodeId, wanted: &[NodeId]) -> Vec<GossipEntry> {
        self.requested_at.lock().insert(requester, Instant::now());
        let selected = self.best_entry_per_node(|from, it| {
            it.hops == 0 || from != requester && it.hops < HOPS_MAX && wanted.contains(&it.node)
        });
        selected.map(|entry| GossipEntry { hops: entry.hops + 1, ..entry }).collect()
    }

    /// Returns the nodes that have recently requested gossip from this one.
    pub(crate) fn recent_requesters(&self) -> Vec<NodeId> {
        self.requested_at.lock().iter().filter(|(_, at)| at.elapsed() < RESPONSE_TTL).map(|(node, _)| *node).collect()
    }

    /// Returns the best report about each node: the one with the fewest hops, and among those the newest.
    fn best_entry_per_node(
        &self,
        is_wanted: impl Fn(NodeId, &GossipEntry) -> bool,
    ) -> impl Iterator<Item = GossipEntry> {
        let mut found = Vec::new();
        for (from, (at, entries)) in self.responses.lock().iter().filter(|(_, (at, _))| at.elapsed() < RESPONSE_TTL) {
            found.extend(entries.iter().filter(|it| is_wanted(*from, it)).map(|it| (it.clone(), at.elapsed())));
        }
        found.sort_by_key(|(entry, age)| (entry.node, entry.hops, *age));
        found.into_iter().map(|(entry, _)| entry).dedup_by(|one, other| one.node == other.node)
    }
}
