//! How fast the disks and links of the nodes are, as far as this node knows. [`crate::cluster::slowness`] measures it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// While a node is slow, all nodes tell their speeds several times within this time.
const SPEED_LASTS: Duration = Duration::from_secs(5);

/// What a node has measured of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Speed {
    /// How long a write waits for its sync.
    pub sync: Duration,
    /// The round trip to the nearest other node.
    pub round_trip: Duration,
    /// If the node should not lead: what is slow, and a sentence for the operator.
    pub slow: Option<(Part, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Part {
    Disk,
    Links,
}

/// The last speed of each node, this one included.
#[derive(Debug, Default)]
pub(crate) struct Speeds {
    last: Mutex<BTreeMap<NodeId, (Speed, Instant)>>,
    is_slow_now: AtomicBool,
}

impl Speeds {
    pub(crate) fn note(&self, node: NodeId, speed: Speed) {
        self.last.lock().insert(node, (speed, Instant::now()));
    }

    /// Returns the last speed of a node, however old it is.
    pub(crate) fn last(&self, node: NodeId) -> Speed {
        self.last.lock().get(&node).map(|(speed, _)| speed.clone()).unwrap_or_default()
    }

    /// Returns the nodes that have lately said that they are slow.
    pub(crate) fn slow(&self) -> BTreeSet<NodeId> {
        let speeds = self.last.lock();
        let slow = speeds.iter().filter(|(_, (speed, at))| at.elapsed() < SPEED_LASTS && speed.slow.is_some());
        slow.map(|(node, _)| *node).collect()
    }

    /// Returns whether this node is slow, and still was in the last seconds.
    pub(crate) fn is_slow_now(&self) -> bool {
        self.is_slow_now.load(Ordering::Relaxed)
    }

    pub(crate) fn set_slow_now(&self, is_slow: bool) {
        self.is_slow_now.store(is_slow, Ordering::Relaxed);
    }

    /// Returns the sentence for the operator if this part of the node is slow.
    pub(crate) fn why_slow(&self, node: NodeId, part: Part) -> Option<String> {
        let (slow, sentence) = self.last(node).slow?;
        (slow == part && self.slow().contains(&node)).then_some(sentence)
    }
}
