//! Polls a cluster from outside for as long as it exists: which node leads each shard, where the replicas are, which
//! wall clocks are off, and which processes exited unexpectedly.

use std::{
    collections::BTreeMap,
    process::ExitStatus,
    sync::{Arc, Weak},
    time::Duration,
};

use onceward_checkers::history::{Leader, Record, Replica};
use onceward_tests::{client::ClusterStatus, node::Node};
use tokio::{
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};

use super::{Inner, RESPONSE_TIMEOUT, TestCluster, layouts::Layouts};

const OBSERVE_INTERVAL: Duration = Duration::from_millis(200);

/// What the observer has learned about the cluster.
#[derive(Debug, Default)]
pub struct Observations {
    /// The newest term of each shard, and its leader.
    leaders: BTreeMap<u16, (u64, Option<u16>)>,
    /// The newest term of each shard that had a leader.
    led: BTreeMap<u16, u64>,
    /// How often a shard got another leader, or elected the same one again.
    pub leaders_changed: u64,
    /// How often a leader was killed that had answered checks and not applied them yet.
    pub killed_with_unapplied: u64,
    /// How far each node's wall clock is off, according to the last other node that was asked.
    pub wall_clock_offsets_ms: BTreeMap<u16, i64>,
    /// See [`TestCluster::failures`].
    pub failures: Vec<String>,
    /// Whether [`TestCluster::abort_run`] was called.
    pub is_aborted: bool,
    pub(super) layouts: Layouts,
}

impl Observations {
    pub fn leader(&self, shard: u16) -> Option<u16> {
        self.leaders.get(&shard).and_then(|(_, leader)| *leader)
    }

    /// Returns how often a node gained or lost a replica.
    pub fn replicas_changed(&self) -> u64 {
        self.layouts.changes
    }

    /// The terms and replicas of a restored cluster have nothing to do with those of the former one.
    pub(super) fn forget_cluster(&mut self) {
        self.leaders.clear();
        self.led.clear();
        self.layouts = Layouts::default();
    }

    /// Adds what the nodes said at about the same time. Returns the shards that changed.
    fn update(&mut self, statuses: &[ClusterStatus]) -> Vec<(u16, u64, Option<u16>)> {
        let mut newest: BTreeMap<u16, (u64, Option<u16>)> = BTreeMap::new();
        for status in statuses {
            for shard in &status.shards {
                let Some(term) = shard.term else { continue };
                let known = newest.entry(shard.id).or_insert((term, shard.leader));
                if term > known.0 || (term == known.0 && known.1.is_none()) {
                    *known = (term, shard.leader);
                }
            }
            for node in &status.nodes {
                if let Some(offset_ms) = node.wall_clock_offset_ms.filter(|_| node.id != status.node_id) {
                    self.wall_clock_offsets_ms.insert(node.id, offset_ms);
                }
            }
        }
        let mut changed = Vec::new();
        for (shard, (term, leader)) in newest {
            let before = self.leaders.get(&shard).copied().unwrap_or_default();
            // The nodes that answer now may know less than those that answered before.
            if term < before.0 || (term, leader) == before {
                continue;
            }
            if leader.is_some() {
                self.leaders_changed += u64::from(self.led.insert(shard, term).is_some_and(|led| term > led));
            }
            self.leaders.insert(shard, (term, leader));
            changed.push((shard, term, leader));
        }
        changed
    }
}

/// Starts the observer task, which runs until it is aborted or the cluster is dropped.
pub fn start(arena: &TestCluster) -> JoinHandle<()> {
    let inner = Arc::downgrade(&arena.inner);
    tokio::spawn(async move {
        while poll_cluster(&inner).await.is_some() {
            sleep(OBSERVE_INTERVAL).await;
        }
    })
}

async fn poll_cluster(inner: &Weak<Inner>) -> Option<()> {
    let arena = TestCluster { inner: inner.upgrade()? };
    let mut asked = JoinSet::new();
    for api in arena.direct() {
        asked.spawn(async move { Some(timeout(RESPONSE_TIMEOUT, api.try_get("/v1/cluster")).await.ok()?.ok()?.body) });
    }
    let bodies: Vec<String> = asked.join_all().await.into_iter().flatten().collect();
    let statuses: Vec<ClusterStatus> = bodies.iter().filter_map(|body| serde_json::from_str(body).ok()).collect();
    let at_us = arena.inner.recorder.now_us();
    for (shard, term, node) in arena.inner.observed.lock().update(&statuses) {
        arena.inner.recorder.record(Record::Leader(Leader { at_us, shard, term, node }));
    }
    let views = bodies.iter().filter_map(|body| serde_json::from_str(body).ok());
    for (node, shard, serial) in arena.inner.observed.lock().layouts.update(views) {
        arena.inner.recorder.record(Record::Replica(Replica { at_us, node, shard, serial }));
    }
    arena.restart_exited().await;
    Some(())
}

impl TestCluster {
    /// Records which processes ended unexpectedly, and starts them again, as an operator would.
    pub(super) async fn restart_exited(&self) {
        let mut cluster = self.inner.cluster.lock().await;
        for node in self.nodes() {
            if self.inner.faults.lock().down.contains(&node) {
                continue;
            }
            if let Some(status) = cluster.node(node).take_exit() {
                self.record_unexpected_exit(cluster.node(node), status);
                self.launch(&mut cluster, node);
            }
        }
    }

    pub(super) fn record_unexpected_exit(&self, node: &Node, status: ExitStatus) {
        let log = node.log();
        let last = log.lines().last().unwrap_or_default();
        let (id, at_s) = (node.id, self.inner.recorder.now_us() / 1_000_000);
        let sentence = format!(
            "node {id} ended unexpectedly with {status}, {at_s} s after the start; the last line of its log: {last}"
        );
        self.record_failure(sentence);
    }
}

#[cfg(test)]
mod tests {
    use onceward_tests::client::ShardStatus;

    use super::*;

    fn says(node_id: u16, term: u64, leader: Option<u16>) -> ClusterStatus {
        let shard = ShardStatus { id: 1, leader, term: Some(term), members: vec![1, 2, 3], ..ShardStatus::default() };
        ClusterStatus { cluster_id: None, node_id, nodes: Vec::new(), shards: vec![shard] }
    }

    #[test]
    fn leader_is_taken_from_the_newest_term_and_stale_reports_are_ignored() {
        let mut observed = Observations::default();
        assert_eq!(observed.update(&[says(1, 4, Some(1)), says(2, 4, None)]), [(1, 4, Some(1))]);
        assert_eq!(observed.update(&[says(1, 4, Some(1)), says(2, 5, Some(2))]), [(1, 5, Some(2))]);
        assert_eq!(observed.update(&[says(1, 4, Some(1))]), []);
        assert_eq!(observed.update(&[says(2, 5, None), says(3, 5, None)]), [(1, 5, None)]);
        assert_eq!((observed.leader(1), observed.leaders_changed), (None, 1));
        // First it is known that there is an election, and then who won it.
        observed.update(&[says(3, 6, None)]);
        observed.update(&[says(3, 6, Some(3))]);
        assert_eq!((observed.leader(1), observed.leaders_changed), (Some(3), 2));
    }
}
