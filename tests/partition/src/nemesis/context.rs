//! The context of a running nemesis: its random numbers, its deadline, the cluster that it acts on, and the counters
//! that prove that it had an effect.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use onceward_checkers::history::{Effect, LastingFault, Record, Recovery, RecoveryFrom};
use onceward_tests::{client::ApiClient, rng::SeededRng};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};

use super::Step;
use crate::{
    availability,
    load::Pause,
    recorder::Recorder,
    test_cluster::{Observations, ProbeCounts, TestCluster},
};

/// The effect of killing leaders that had answered checks and not applied them yet.
pub const KILLED_WITH_UNAPPLIED: &str = "killed_with_unapplied_checks";

/// The effect of nodes gaining or losing replicas.
pub const REPLICAS_CHANGED: &str = "replicas_changed";

pub struct NemesisContext {
    pub cluster: TestCluster,
    pub recorder: Recorder,
    pub step: Step,
    pub rng: SeededRng,
    /// The id of the layer that holds this nemesis's network conditions.
    pub layer: u64,
    /// Whether no other nemesis is acting, so that recovery times are due to this one alone.
    alone: bool,
    pause: Pause,
    ends: Instant,
}

/// The result of a nemesis: what it acted on, for people to read, and the counts that show its effect.
pub struct NemesisReport {
    pub target: String,
    pub effects: Vec<Effect>,
}

/// The counters before the nemesis acted.
pub struct CounterSnapshot {
    counted: BTreeMap<&'static str, u64>,
}

/// A running measurement of how long shards take to serve again after losing their leader.
pub struct FailoverTimer {
    began: Instant,
    shards: Vec<JoinHandle<Duration>>,
}

impl NemesisContext {
    pub fn new(
        cluster: TestCluster,
        recorder: Recorder,
        pause: Pause,
        step: Step,
        layer: u64,
        alone: bool,
    ) -> NemesisContext {
        let rng = SeededRng::new(step.seed, step.kind.name());
        NemesisContext { cluster, recorder, step, rng, layer, alone, pause, ends: Instant::now() + step.lasts }
    }

    pub fn report(target: impl Into<String>, effects: impl IntoIterator<Item = (&'static str, u64)>) -> NemesisReport {
        let effects = effects.into_iter().map(|(name, count)| Effect { name: name.to_owned(), count }).collect();
        NemesisReport { target: target.into(), effects }
    }

    /// Returns the time that the nemesis has left.
    pub fn time_left(&self) -> Duration {
        self.ends.saturating_duration_since(Instant::now())
    }

    /// Waits until the nemesis's time is over.
    pub async fn wait_until_end(&self) {
        sleep_until(self.ends).await;
    }

    /// Probes whether shards serve without these links, records the results, and waits until the nemesis's time is
    /// over. The probes may take longer than that. They are skipped if other nemeses are acting or the cluster mixes
    /// versions.
    pub async fn wait_checking_availability(&self, links: Vec<(u16, u16)>) {
        let NemesisContext { cluster, recorder, .. } = self;
        if self.alone && !cluster.is_mixed() {
            let (from_us, nemesis) = (recorder.now_us(), self.step.kind.name().to_owned());
            let voters = cluster.shards().into_iter().map(|shard| cluster.voters(shard)).collect();
            let nodes: Vec<_> =
                cluster.members().into_iter().map(|node| (node, cluster.direct_client(node).clone())).collect();
            let fault = LastingFault { from_us, nemesis, links, voters, ..LastingFault::default() };
            availability::probe(fault, &nodes, recorder).await;
        }
        self.wait_until_end().await;
    }

    /// Waits for `at_most`, or until the nemesis's time is over.
    pub async fn wait_at_most(&self, at_most: Duration) {
        sleep(at_most.min(self.time_left())).await;
    }

    /// Waits for this long, and meanwhile sends requests to shards through some nodes.
    pub async fn wait_probing(&self, at_most: Duration, through: Vec<ApiClient>, shards: &[u16]) -> Arc<ProbeCounts> {
        self.wait_probing_latency(at_most, through, shards, Duration::MAX).await
    }

    /// Like [`NemesisContext::wait_probing`], but responses that take at least `slow` are counted as slow.
    pub async fn wait_probing_latency(
        &self,
        at_most: Duration,
        through: Vec<ApiClient>,
        shards: &[u16],
        slow: Duration,
    ) -> Arc<ProbeCounts> {
        let tally = Arc::new(ProbeCounts::default());
        tokio::select! {
            () = self.wait_at_most(at_most) => {}
            () = self.cluster.keep_probing(through, shards.to_vec(), slow, tally.clone()) => {}
        }
        tally
    }

    pub fn draw_ms(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(self.rng.between(least, most))
    }

    /// A random member.
    pub fn draw_node(&mut self) -> u16 {
        *self.rng.pick(&self.cluster.members())
    }

    /// The leader of a random shard, which may be the system shard.
    pub async fn draw_leader(&mut self) -> u16 {
        let shard = *self.rng.pick(&self.cluster.shards());
        self.cluster.leader_of(shard).await
    }

    pub fn nodes_except(&self, node: u16) -> Vec<u16> {
        self.cluster.nodes().into_iter().filter(|other| *other != node).collect()
    }

    pub fn member_except(&self, node: u16) -> u16 {
        self.cluster.members().into_iter().find(|other| *other != node).expect("a cluster has three members or more")
    }

    async fn counters(&self) -> BTreeMap<&'static str, u64> {
        let mut counted = self.cluster.network_counters().await;
        counted.insert("leaders_changed", self.cluster.observed(|observed| observed.leaders_changed));
        counted.insert(KILLED_WITH_UNAPPLIED, self.cluster.observed(|observed| observed.killed_with_unapplied));
        counted.insert(REPLICAS_CHANGED, self.cluster.observed(Observations::replicas_changed));
        counted
    }

    pub async fn before(&self) -> CounterSnapshot {
        CounterSnapshot { counted: self.counters().await }
    }

    /// Returns how much the named counters have grown since `before`. The first name is always included, and the others
    /// only if they have grown.
    pub async fn since<const N: usize>(
        &self,
        before: &CounterSnapshot,
        names: [&'static str; N],
    ) -> Vec<(&'static str, u64)> {
        let now = self.counters().await;
        let count = |counters: &BTreeMap<&'static str, u64>, name| counters.get(name).copied().unwrap_or(0);
        let grown = names.map(|name| (name, count(&now, name).saturating_sub(count(&before.counted, name))));
        grown.into_iter().filter(|(name, count)| *count > 0 || *name == names[0]).collect()
    }

    /// Begins to measure how soon each of these shards serves again through all of these nodes. They lost their leader
    /// at the given time.
    pub fn start_failover_timer(&self, began: Instant, shards: &[u16], through: &[u16]) -> FailoverTimer {
        let serving = |shard: &u16| {
            let (cluster, through, shard) = (self.cluster.clone(), through.to_vec(), *shard);
            tokio::spawn(async move {
                cluster.wait_serving(&through, &[shard]).await;
                began.elapsed()
            })
        };
        FailoverTimer { began, shards: shards.iter().map(serving).collect() }
    }

    /// Ends a measurement, and records how long each shard took to serve again. For a shard that doesn't serve yet, it
    /// records the time until now. Call this before the fault is undone.
    pub async fn record_failover(&self, loss: FailoverTimer) {
        for serving in loss.shards {
            // This changes nothing if the task is finished.
            serving.abort();
            let took = serving.await.unwrap_or_else(|_| loss.began.elapsed());
            if self.alone {
                self.record(loss.began, took, RecoveryFrom::LeaderLoss);
            }
        }
    }

    /// Waits until every shard serves through every node, and records how long that took. Call this as soon as the
    /// fault is undone. It does nothing if other nemeses are acting.
    pub async fn record_recovery(&self) {
        if self.alone {
            let began = Instant::now();
            let took = self.cluster.wait_healed().await;
            self.record(began, took, RecoveryFrom::Healing);
        }
    }

    /// Compares the replicas of a mixed-version cluster while the clients pause. If other nemeses are acting, they need
    /// the load, and the comparison is left to the next fault-free pause.
    pub async fn compare_builds(&self) {
        if self.alone && self.cluster.is_mixed() {
            self.pause.during(self.cluster.compare_builds()).await;
        }
    }

    fn record(&self, began: Instant, took: Duration, after: RecoveryFrom) {
        let (from_us, took_us) = (self.recorder.at_us(began.into_std()), took.as_micros() as u64);
        let nemesis = self.step.kind.name().to_owned();
        self.recorder.record(Record::Recovery(Recovery { from_us, took_us, after, nemesis }));
    }
}
