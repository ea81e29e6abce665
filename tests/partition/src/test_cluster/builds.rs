//! The two builds of a mixed-version cluster: the old one, which bootstraps it, and the current one. This module tracks
//! which node runs which, switches builds while a node is down, and compares the states of replicas between the builds.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use onceward_checkers::history::StateHash;
use onceward_tests::node::Node;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{FAULT_VARIABLE, POLL_INTERVAL, READY_MAX, TestCluster};

const MAX_FORMAT_VARIABLE: &str = "ONCEWARD_NODE__MAX_FORMAT";
/// A node waits for its peers before it answers, and some of them may be cut off.
const STATUS_MAX: Duration = Duration::from_secs(3);
/// Deliveries and their retries go on for about this long after the clients have paused.
const COMPARE_MAX: Duration = Duration::from_secs(6);
const COMPARE_EVERY: Duration = Duration::from_millis(200);

/// What the nodes of a mixed cluster run before they are upgraded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Old {
    /// The `onceward-faults` of an earlier release.
    Program(PathBuf),
    /// This build, with `node.max_format` set to this format.
    Format(u16),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Build {
    Old,
    New,
}

pub(super) struct Builds {
    old: Old,
    new: PathBuf,
    /// The seeded fault, which only upgraded nodes have.
    fault: Option<String>,
    upgraded: Mutex<BTreeSet<u16>>,
    comparison: Mutex<Comparison>,
    /// How many compared states of each shard [`TestCluster::take_compared`] has returned.
    taken: Mutex<BTreeMap<u16, u64>>,
}

/// The hashes that each build has reported, by shard and applied index.
#[derive(Default)]
struct Comparison(BTreeMap<(u16, u64), BTreeMap<Build, String>>);

impl Comparison {
    fn add(&mut self, build: Build, reported: &StateHash) {
        self.0.entry((reported.shard, reported.applied_index)).or_default().insert(build, reported.hash.clone());
    }

    /// Counts the states of a shard that both builds have reported.
    fn compared(&self, shard: u16) -> u64 {
        self.0.range((shard, 0)..=(shard, u64::MAX)).filter(|(_, hashes)| hashes.len() > 1).count() as u64
    }

    fn has_diverged(&self) -> bool {
        self.0.values().any(|hashes| hashes.values().min() != hashes.values().max())
    }
}

impl Builds {
    pub(super) fn new(old: Old, new: PathBuf, fault: Option<String>) -> Builds {
        Builds { old, new, fault, upgraded: Mutex::default(), comparison: Mutex::default(), taken: Mutex::default() }
    }

    /// Makes a node run this build from its next start on.
    pub(super) fn install(&self, node: &mut Node, build: Build) {
        node.program(self.new.clone());
        node.remove_env(MAX_FORMAT_VARIABLE);
        node.remove_env(FAULT_VARIABLE);
        match (build, &self.old) {
            (Build::Old, Old::Program(program)) => node.program(program.clone()),
            (Build::Old, Old::Format(format)) => node.env(MAX_FORMAT_VARIABLE, &format.to_string()),
            (Build::New, _) => self.fault.iter().for_each(|fault| node.env(FAULT_VARIABLE, fault)),
        }
        match build {
            Build::Old => self.upgraded.lock().remove(&node.id),
            Build::New => self.upgraded.lock().insert(node.id),
        };
    }

    fn of(&self, node: u16) -> Build {
        if self.upgraded.lock().contains(&node) { Build::New } else { Build::Old }
    }

    /// Adds state hashes to the comparison. No node may have changed its build since it reported them.
    pub(super) fn compare(&self, hashes: &[StateHash]) {
        for reported in hashes {
            self.comparison.lock().add(self.of(reported.node), reported);
        }
    }
}

/// The formats that a node reports.
pub(crate) struct Formats {
    /// The newest format that the node supports.
    pub supported: u64,
    /// The format of each of its replicas, or 0 if one reports none.
    pub replicas: Vec<u64>,
}

impl Formats {
    /// Reads the answer to `GET /v1/cluster`. Returns `None` if the node is not a member yet.
    fn of(status: &Value) -> Option<Formats> {
        let own = status["nodes"].as_array()?.iter().find(|node| node["id"] == status["node_id"])?;
        let replicas = status["shards"].as_array()?.iter().filter(|shard| !shard["term"].is_null());
        Some(Formats {
            supported: own["max_format"].as_u64()?,
            replicas: replicas.map(|shard| shard["format"].as_u64().unwrap_or(0)).collect(),
        })
    }
}

impl TestCluster {
    fn builds(&self) -> &Builds {
        self.inner.builds.as_ref().expect("only the plan of a mixed run changes builds")
    }

    /// The nodes that run this build.
    pub(crate) fn running(&self, build: Build) -> Vec<u16> {
        self.nodes().into_iter().filter(|node| self.builds().of(*node) == build).collect()
    }

    /// Whether some nodes run the old build and others the new one.
    pub(crate) fn is_mixed(&self) -> bool {
        self.inner.builds.is_some() && !self.running(Build::Old).is_empty() && !self.running(Build::New).is_empty()
    }

    /// Gives another build to a node that is down. Its data directory stays as it is.
    pub(crate) async fn install(&self, node: u16, build: Build) {
        self.builds().install(self.inner.cluster.lock().await.node(node), build);
    }

    /// Asks a node until it answers. Returns `None` if it doesn't within [`READY_MAX`].
    pub(crate) async fn formats(&self, node: u16) -> Option<Formats> {
        let ask = async || {
            let answer = timeout(STATUS_MAX, self.direct_client(node).try_get("/v1/cluster")).await.ok()?.ok()?;
            Formats::of(&serde_json::from_str(&answer.body).ok()?)
        };
        let deadline = Instant::now() + READY_MAX;
        while Instant::now() < deadline {
            if let Some(formats) = ask().await {
                return Some(formats);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Returns the newest format that a node supports, and the program that its process runs.
    pub(crate) async fn build_seen(&self, node: u16) -> Option<(u64, PathBuf)> {
        let supported = self.formats(node).await?.supported;
        let mut cluster = self.inner.cluster.lock().await;
        let pid = cluster.node(node).is_running().then(|| cluster.node(node).pid())?;
        Some((supported, std::fs::read_link(format!("/proc/{pid}/exe")).ok()?))
    }

    /// Counts the states of a shard that were compared between the builds since the last call.
    pub(crate) fn take_compared(&self, shard: u16) -> u64 {
        let compared = self.builds().comparison.lock().compared(shard);
        compared - self.builds().taken.lock().insert(shard, compared).unwrap_or(0)
    }

    /// Whether replicas of different builds have reported different hashes at the same index.
    pub(crate) fn has_diverged(&self) -> bool {
        self.inner.builds.as_ref().is_some_and(|builds| builds.comparison.lock().has_diverged())
    }

    /// Records hashes until each shard with replicas of both builds was compared once more, or until the time is over.
    /// The clients should pause meanwhile: the builds hash at different speeds, so under load they seldom report the
    /// same index.
    pub(crate) async fn compare_builds(&self) {
        let is_shared = |shard: &u16| {
            let builds: BTreeSet<Build> = self.voters(*shard).iter().map(|node| self.builds().of(*node)).collect();
            builds.len() > 1
        };
        let mut open: Vec<u16> = self.shards().into_iter().filter(is_shared).collect();
        let deadline = Instant::now() + COMPARE_MAX;
        while !open.is_empty() && !self.has_diverged() && Instant::now() < deadline {
            sleep(COMPARE_EVERY).await;
            let mut round = Comparison::default();
            self.fetch_hashes().await.iter().for_each(|reported| round.add(self.builds().of(reported.node), reported));
            open.retain(|shard| round.compared(*shard) == 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_are_compared_only_at_the_same_shard_and_applied_index() {
        let mut comparison = Comparison::default();
        let mut add = |build, shard, applied_index, hash: &str| {
            comparison.add(build, &StateHash { at_us: 0, node: 1, shard, applied_index, hash: hash.to_owned() });
            (comparison.compared(1), comparison.has_diverged())
        };
        assert_eq!(add(Build::Old, 1, 7, "a"), (0, false));
        assert_eq!(add(Build::Old, 1, 7, "a"), (0, false));
        assert_eq!(add(Build::New, 1, 8, "b"), (0, false));
        assert_eq!(add(Build::New, 2, 7, "c"), (0, false));
        assert_eq!(add(Build::New, 1, 7, "a"), (1, false));
        assert_eq!(add(Build::Old, 1, 8, "d"), (2, true));
    }
}
