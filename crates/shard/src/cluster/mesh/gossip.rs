//! Spreads the health of each node to those that can't ask it. A node keeps only the last answer of each neighbour, and
//! only briefly, so a node that hears nobody knows nothing.

use std::{collections::BTreeMap, time::Duration};

use itertools::Itertools;
use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::map::Health;

/// How long an answer counts. It is over before a link counts as bad, so the dead are never taken for better leaders.
const ANSWER_LASTS: Duration = Duration::from_millis(1_400);
/// A leader must hear of the neighbours of each follower that it reaches through a relay.
const HOPS_MAX: u8 = 3;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rumour {
    pub node: NodeId,
    /// How many links it has crossed.
    pub hops: u8,
    pub health: Health,
}

#[derive(Default)]
pub(crate) struct Gossip {
    /// The last answer of each node, this one included.
    answers: Mutex<BTreeMap<NodeId, (Instant, Vec<Rumour>)>>,
    asked_at: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Gossip {
    pub(super) fn note(&self, from: NodeId, rumours: Vec<Rumour>) {
        self.answers.lock().insert(from, (Instant::now(), rumours));
    }

    /// Returns the health of each node that is heard of.
    pub(super) fn known(&self) -> BTreeMap<NodeId, Health> {
        self.nearest(|_, _| true).map(|rumour| (rumour.node, rumour.health)).collect()
    }

    /// Returns this node's health and that of the `wanted` ones, except what `asker` has told it.
    pub(crate) fn answer(&self, asker: NodeId, wanted: &[NodeId]) -> Vec<Rumour> {
        self.asked_at.lock().insert(asker, Instant::now());
        let told =
            self.nearest(|from, it| it.hops == 0 || from != asker && it.hops < HOPS_MAX && wanted.contains(&it.node));
        told.map(|rumour| Rumour { hops: rumour.hops + 1, ..rumour }).collect()
    }

    /// Returns the nodes that have just asked this one.
    pub(crate) fn askers(&self) -> Vec<NodeId> {
        self.asked_at.lock().iter().filter(|(_, at)| at.elapsed() < ANSWER_LASTS).map(|(node, _)| *node).collect()
    }

    /// Returns one rumour for each node. Of those that came equally far, it is the newest.
    fn nearest(&self, is_wanted: impl Fn(NodeId, &Rumour) -> bool) -> impl Iterator<Item = Rumour> {
        let mut found = Vec::new();
        for (from, (at, rumours)) in self.answers.lock().iter().filter(|(_, (at, _))| at.elapsed() < ANSWER_LASTS) {
            found.extend(rumours.iter().filter(|it| is_wanted(*from, it)).map(|it| (it.clone(), at.elapsed())));
        }
        found.sort_by_key(|(rumour, age)| (rumour.node, rumour.hops, *age));
        found.into_iter().map(|(rumour, _)| rumour).dedup_by(|one, other| one.node == other.node)
    }
}
