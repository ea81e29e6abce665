//! Spreads each node's health report to the nodes that can't reach it directly. A node keeps only the latest response
//! of each neighbour, and only briefly, so an isolated node knows nothing about the others.

use std::{collections::BTreeMap, time::Duration};

use itertools::Itertools;
use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::map::Health;

/// How long a gossip response stays valid. It expires before a link counts as bad, so a dead node is never mistaken for
/// a better leader.
const RESPONSE_TTL: Duration = Duration::from_millis(1_400);
/// How many links a health report may cross. A leader must learn about the neighbours of each follower that it reaches
/// through a relay.
const HOPS_MAX: u8 = 3;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rumour {
    pub node: NodeId,
    /// How many links this report has crossed.
    pub hops: u8,
    pub health: Health,
}

#[derive(Default)]
pub(crate) struct Gossip {
    /// The latest gossip response of each node, including this one, with the time of its arrival.
    responses: Mutex<BTreeMap<NodeId, (Instant, Vec<Rumour>)>>,
    requested_at: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Gossip {
    pub(super) fn record(&self, from: NodeId, rumours: Vec<Rumour>) {
        self.responses.lock().insert(from, (Instant::now(), rumours));
    }

    /// Returns the health of each node about which there is a recent report.
    pub(super) fn known(&self) -> BTreeMap<NodeId, Health> {
        self.nearest(|_, _| true).map(|rumour| (rumour.node, rumour.health)).collect()
    }

    /// Builds the gossip response for `requester`: this node's health, and that of the `wanted` nodes. It omits the
    /// reports that came from `requester` itself.
    pub(crate) fn respond(&self, asker: NodeId, wanted: &[NodeId]) -> Vec<Rumour> {
        self.requested_at.lock().insert(asker, Instant::now());
        let selected =
            self.nearest(|from, it| it.hops == 0 || from != asker && it.hops < HOPS_MAX && wanted.contains(&it.node));
        selected.map(|rumour| Rumour { hops: rumour.hops + 1, ..rumour }).collect()
    }

    /// Returns the nodes that have recently requested gossip from this one.
    pub(crate) fn askers(&self) -> Vec<NodeId> {
        self.requested_at.lock().iter().filter(|(_, at)| at.elapsed() < RESPONSE_TTL).map(|(node, _)| *node).collect()
    }

    /// Returns the best report about each node: the one with the fewest hops, and among those the newest.
    fn nearest(&self, is_wanted: impl Fn(NodeId, &Rumour) -> bool) -> impl Iterator<Item = Rumour> {
        let mut found = Vec::new();
        for (from, (at, rumours)) in self.responses.lock().iter().filter(|(_, (at, _))| at.elapsed() < RESPONSE_TTL) {
            found.extend(rumours.iter().filter(|it| is_wanted(*from, it)).map(|it| (it.clone(), at.elapsed())));
        }
        found.sort_by_key(|(rumour, age)| (rumour.node, rumour.hops, *age));
        found.into_iter().map(|(rumour, _)| rumour).dedup_by(|one, other| one.node == other.node)
    }
}
