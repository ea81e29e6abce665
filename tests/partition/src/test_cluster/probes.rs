//! Requests to every shard through chosen nodes, over links that never fail. They find out whether a shard serves, how
//! soon it serves again, and whether replicas agree. Probes use policies of their own, which no workload uses.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context as _;
use onceward_checkers::{
    bounds::NEVER_HEALED_US,
    history::{Record, StateHash},
};
use onceward_tests::client::{ApiClient, ApiResponse, ClusterStatus, NoResponse, RequestOutcome, metric};
use serde_json::json;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{READY_MAX, RESPONSE_TIMEOUT, TestCluster};
use crate::wire::events::{self, RouteEdits};

pub const PROBE_POLICY: &str = "nemesis-probes";
/// A policy that refills so slowly that a bucket's time until it is full measures the shard's clock.
pub const SLOW_POLICY: &str = "nemesis-clock";
/// The deadline of one probe. It is short, so that a request stuck on a dead leader cannot hide that the shard serves
/// again.
const TRY_MS: &str = "300";
const PROBE_PAUSE: Duration = Duration::from_millis(20);
/// The longest wait for a healed cluster to serve. It is far longer than guaranteed, so that the real time is measured.
const HEALED_MAX: Duration = Duration::from_micros(NEVER_HEALED_US);
/// The timeout of a request for state hashes. A node reads all of its state to compute them.
const HASH_MAX: Duration = Duration::from_secs(10);
const HASH_ROUNDS: u32 = 3;
const HASH_PAUSE: Duration = Duration::from_millis(300);
/// If a replica has nothing else to do, it applies what it missed within this time.
const CATCH_UP_MAX: Duration = Duration::from_secs(20);

/// Counts of probe results.
#[derive(Debug, Default)]
pub struct ProbeCounts {
    served: AtomicU64,
    /// Probes that got a 503, or no response in time.
    refused: AtomicU64,
    /// Probes of either kind that took at least the given time.
    slow: AtomicU64,
}

impl ProbeCounts {
    pub fn served(&self) -> u64 {
        self.served.load(Ordering::Relaxed)
    }

    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    pub fn slow(&self) -> u64 {
        self.slow.load(Ordering::Relaxed)
    }
}

impl TestCluster {
    pub(super) async fn create_policies(&self) -> anyhow::Result<()> {
        for (policy, rate) in [(PROBE_POLICY, "1000000/s"), (SLOW_POLICY, "1/s")] {
            // With `escrow` off, a successful check proves that the shard commits entries.
            let terms = json!({
                "rate": rate,
                "burst": 1_000_000_000,
                "on_unavailable": "deny",
                "timeout_ms": 2000,
                "escrow": "off",
            });
            self.create_policy(policy, &terms).await?;
        }
        Ok(())
    }

    async fn create_policy(&self, policy: &str, terms: &serde_json::Value) -> anyhow::Result<()> {
        self.put(&format!("/v1/policies/{policy}"), terms).await
    }

    /// Creates a gate in front of `upstream`. All requests need idempotency keys, and none is forwarded twice.
    pub async fn create_gate(&self, upstream: &str) -> anyhow::Result<()> {
        let route =
            json!({"path": "/**", "methods": ["POST"], "idempotency": {"required": true, "on_lease_expiry": "hold"}});
        let gate = json!({"upstream": upstream, "account": "{header.x-api-key|hash}", "routes": [route]});
        self.put("/v1/gates/payments", &gate).await
    }

    /// Creates the gate that receives webhooks for `upstream`.
    pub async fn create_receiving_gate(&self, upstream: &str) -> anyhow::Result<()> {
        self.put(events::GATE, &events::gate(upstream, RouteEdits::default())).await
    }

    async fn put(&self, path: &str, body: &serde_json::Value) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_MAX;
        loop {
            let answer = self.direct_client(1).try_json("PUT", path, body).await;
            match RequestOutcome::of(&answer) {
                RequestOutcome::Done => return Ok(()),
                _ if Instant::now() < deadline => sleep(PROBE_PAUSE).await,
                _ => return Err(anyhow::anyhow!("{answer:?}")).context("the set-up was refused"),
            }
        }
    }

    /// Sends one probe: a check on a data shard, or a read from the system shard.
    async fn probe(&self, api: &ApiClient, shard: u16) -> Result<ApiResponse, NoResponse> {
        let headers = [("content-type", "application/json"), ("onceward-timeout-ms", TRY_MS)];
        let asked = async {
            if shard == 0 {
                return api.send("GET", &format!("/v1/policies/{PROBE_POLICY}"), &headers, Vec::new()).await;
            }
            let key = &self.inner.probe_keys[usize::from(shard) - 1];
            let check = json!({ "checks": [{ "policy": PROBE_POLICY, "key": key }] });
            api.send("POST", "/v1/limits/check", &headers, check.to_string().into_bytes()).await
        };
        let silent = || Err(NoResponse::Lost("silence".to_owned()));
        let answer = timeout(RESPONSE_TIMEOUT, asked).await.unwrap_or_else(|_| silent());
        if let (RequestOutcome::Other(status), Ok(ApiResponse { body, .. })) = (RequestOutcome::of(&answer), &answer) {
            self.record_failure(format!("{} answered a probe of shard {shard} with {status}: {body}", api.url));
        }
        answer
    }

    pub(crate) async fn serves(&self, node: u16, shard: u16) -> bool {
        RequestOutcome::of(&self.probe(self.direct_client(node), shard).await) == RequestOutcome::Done
    }

    /// Waits until each of these shards has served through each of these nodes that is a member.
    pub(crate) async fn wait_serving(&self, nodes: &[u16], shards: &[u16]) {
        let mut probes = JoinSet::new();
        for &node in nodes {
            for &shard in shards {
                let cluster = self.clone();
                probes.spawn(async move {
                    while cluster.is_member(node) && !cluster.serves(node, shard).await {
                        sleep(PROBE_PAUSE).await;
                    }
                });
            }
        }
        probes.join_all().await;
    }

    /// Waits until every shard serves through every member. Returns how long that took.
    pub(crate) async fn wait_healed(&self) -> Duration {
        let began = Instant::now();
        let served = timeout(HEALED_MAX, self.wait_serving(&self.nodes(), &self.shards())).await;
        served.map_or(HEALED_MAX, |()| began.elapsed())
    }

    /// Sends requests to a shard through a node as fast as it answers, until the future is dropped.
    pub(crate) async fn keep_busy(&self, node: u16, shard: u16) {
        loop {
            if !self.serves(node, shard).await {
                sleep(PROBE_PAUSE).await;
            }
        }
    }

    /// Sends requests to shards through these clients in turn and counts the answers, until the future is dropped.
    pub(crate) async fn keep_probing(
        &self,
        apis: Vec<ApiClient>,
        shards: Vec<u16>,
        slow_after: Duration,
        tally: Arc<ProbeCounts>,
    ) {
        loop {
            for &shard in &shards {
                for api in &apis {
                    let asked = Instant::now();
                    let answer = self.probe(api, shard).await;
                    match RequestOutcome::of(&answer) {
                        RequestOutcome::Done => {
                            tally.served.fetch_add(1, Ordering::Relaxed);
                        }
                        RequestOutcome::NotApplied | RequestOutcome::Unknown => {
                            tally.refused.fetch_add(1, Ordering::Relaxed);
                        }
                        RequestOutcome::Denied | RequestOutcome::Other(_) => {}
                    }
                    tally.slow.fetch_add(u64::from(asked.elapsed() >= slow_after), Ordering::Relaxed);
                    sleep(PROBE_PAUSE).await;
                }
            }
        }
    }

    /// Takes `cost` from a bucket, and returns how long the bucket needs to be full again, in milliseconds of its
    /// shard's clock. A cost of 0 only peeks.
    pub(crate) async fn reset_after_ms(&self, policy: &str, key: &str, cost: u64) -> Option<u64> {
        let mode = if cost == 0 { "peek" } else { "enforce" };
        let check = json!({ "checks": [{ "policy": policy, "key": key, "cost": cost }], "mode": mode });
        for node in self.nodes() {
            let answer = timeout(RESPONSE_TIMEOUT, self.direct_client(node).try_check(&check)).await;
            if let Ok(Ok(answer)) = answer
                && answer.status == 200
            {
                return Some(answer.result().reset_after_ms);
            }
        }
        None
    }

    /// Returns how many snapshots the node has installed since its process started, or 0 if it doesn't respond.
    pub(crate) async fn snapshots_installed(&self, node: u16) -> u64 {
        match timeout(RESPONSE_TIMEOUT, self.direct_client(node).try_get("/metrics")).await {
            Ok(Ok(answer)) => metric(&answer.body, "onceward_snapshots_installed_total") as u64,
            _ => 0,
        }
    }

    /// Whether a node says that it is not ready because its disk is full.
    pub(crate) async fn reports_disk_full(&self, node: u16) -> bool {
        match timeout(RESPONSE_TIMEOUT, self.direct_client(node).try_get("/readyz")).await {
            Ok(Ok(answer)) => answer.status == 503 && answer.body.to_lowercase().contains("disk"),
            _ => false,
        }
    }

    pub(crate) async fn reports_disk_slow(&self, node: u16) -> bool {
        let metrics = timeout(RESPONSE_TIMEOUT, self.direct_client(node).try_get("/metrics")).await;
        matches!(metrics, Ok(Ok(answer)) if metric(&answer.body, "onceward_disk_slow") > 0.0)
    }

    /// Asks all nodes several times for the hashes of their replicas, and records them.
    pub(crate) async fn record_hashes(&self) {
        for _ in 0..HASH_ROUNDS {
            self.fetch_hashes().await;
            sleep(HASH_PAUSE).await;
        }
    }

    /// Polls until all replicas of each shard have applied the same entries. No client may write meanwhile. Returns a
    /// sentence for each shard whose replicas never catch up.
    pub(crate) async fn wait_caught_up(&self) -> Vec<String> {
        let deadline = Instant::now() + CATCH_UP_MAX;
        loop {
            let hashes = self.fetch_hashes().await;
            let apart: Vec<String> = self
                .shards()
                .into_iter()
                .filter_map(|shard| replication_lag(shard, &self.voters(shard), &hashes))
                .collect();
            if apart.is_empty() || Instant::now() >= deadline {
                return apart;
            }
            sleep(HASH_PAUSE).await;
        }
    }

    /// Asks all nodes at about the same time, and records their hashes.
    pub(super) async fn fetch_hashes(&self) -> Vec<StateHash> {
        let mut asked = JoinSet::new();
        for api in self.direct() {
            asked.spawn(async move {
                let answer = timeout(HASH_MAX, api.try_get("/v1/cluster?state_hash=true")).await.ok()?.ok()?;
                serde_json::from_str::<ClusterStatus>(&answer.body).ok()
            });
        }
        let statuses = asked.join_all().await;
        let at_us = self.inner.recorder.now_us();
        let mut hashes: Vec<StateHash> = Vec::new();
        for status in statuses.into_iter().flatten() {
            for shard in status.shards {
                let Some(state) = shard.state_hash else { continue };
                let (node, shard) = (status.node_id, shard.id);
                hashes.push(StateHash { at_us, node, shard, applied_index: state.applied_index, hash: state.hash });
            }
        }
        hashes.sort_by_key(|hash| (hash.shard, hash.node));
        hashes.iter().for_each(|hash| self.inner.recorder.record(Record::StateHash(hash.clone())));
        self.inner.builds.iter().for_each(|builds| builds.compare(&hashes));
        hashes
    }
}

/// Describes the applied indexes of a shard's replicas, if they differ or a voter has reported none.
fn replication_lag(shard: u16, voters: &[u16], hashes: &[StateHash]) -> Option<String> {
    let applied: BTreeMap<u16, u64> =
        hashes.iter().filter(|hash| hash.shard == shard).map(|hash| (hash.node, hash.applied_index)).collect();
    let all_told = voters.iter().all(|voter| applied.contains_key(voter));
    let level = applied.values().min() == applied.values().max();
    (!all_told || !level)
        .then(|| format!("shard {shard}: not all replicas catch up; the applied index of each node: {applied:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_caught_up_when_all_voters_report_the_same_index() {
        let at = |node, applied_index| StateHash { at_us: 0, node, shard: 1, applied_index, hash: String::new() };
        let told = |hashes: &[StateHash]| replication_lag(1, &[1, 2, 3], hashes).is_some();
        assert!(!told(&[at(1, 7), at(2, 7), at(3, 7)]));
        assert!(told(&[at(1, 7), at(2, 7), at(3, 6)]));
        assert!(told(&[at(1, 7), at(2, 7)]), "one that says nothing");
    }
}
