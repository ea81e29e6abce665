//! The latest known disk and network latencies of all nodes. [`crate::cluster::slowness`] measures them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// How long a node's report that it is slow stays valid. While any node is slow, all nodes report their latencies
/// several times in this period.
const REPORT_TTL: Duration = Duration::from_secs(5);

/// A node's measurements of its own disk and network latency.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LatencyReport {
    /// How long a write waits for its disk sync.
    pub sync: Duration,
    /// The round trip to the nearest other node.
    pub round_trip: Duration,
    /// Set if the node is too slow to lead: the component that is slow, and a message for the operator.
    pub slow: Option<(SlowComponent, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SlowComponent {
    Disk,
    Links,
}

/// The latest latency report of each node, including this one.
#[derive(Debug, Default)]
pub(crate) struct LatencyReports {
    last: Mutex<BTreeMap<NodeId, (LatencyReport, Instant)>>,
    is_slow_now: AtomicBool,
}

impl LatencyReports {
    pub(crate) fn record(&self, node: NodeId, speed: LatencyReport) {
        self.last.lock().insert(node, (speed, Instant::now()));
    }

    /// Returns the latest latency report of a node, however old it is.
    pub(crate) fn last(&self, node: NodeId) -> LatencyReport {
        self.last.lock().get(&node).map(|(speed, _)| speed.clone()).unwrap_or_default()
    }

    /// Returns the nodes that have recently reported that they are slow.
    pub(crate) fn slow(&self) -> BTreeSet<NodeId> {
        let speeds = self.last.lock();
        let slow = speeds.iter().filter(|(_, (speed, at))| at.elapsed() < REPORT_TTL && speed.slow.is_some());
        slow.map(|(node, _)| *node).collect()
    }

    /// Returns whether this node is marked as slow, and its measurements of the last few seconds confirm that.
    pub(crate) fn is_slow_now(&self) -> bool {
        self.is_slow_now.load(Ordering::Relaxed)
    }

    pub(crate) fn set_slow_now(&self, is_slow: bool) {
        self.is_slow_now.store(is_slow, Ordering::Relaxed);
    }

    /// Returns the message for the operator if this component of `node` is slow.
    pub(crate) fn slowness_message(&self, node: NodeId, part: SlowComponent) -> Option<String> {
        let (slow, sentence) = self.last(node).slow?;
        (slow == part && self.slow().contains(&node)).then_some(sentence)
    }
}
