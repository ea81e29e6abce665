//! The cluster under test: real processes, with methods to inject and undo faults in their network, processes, clocks
//! and disks. Several nemeses act on it at the same time. So each fault belongs to the nemesis that injected it, and a
//! network flow gets the combined conditions of all of them. An observer watches which nodes lead and which processes
//! exit. Probes check whether shards serve.

mod backups;
mod builds;
mod clocks;
mod layouts;
mod members;
mod observer;
mod probes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use onceward_checkers::history::{Record, Start};
use onceward_tests::{
    client::ApiClient,
    cluster::Cluster,
    damage::Damage,
    failpoints::Failpoints,
    links::{Flow, FlowMode, LinkCondition, Namespaces, Network, NetworkKind},
    node,
};
use parking_lot::Mutex;
use tokio::{
    sync::OwnedMutexGuard,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use self::builds::Builds;
pub use self::builds::{Build, Old};
pub use self::members::REPLICAS;
pub use self::observer::Observations;
pub use self::probes::{PROBE_POLICY, ProbeCounts, SLOW_POLICY};
use crate::recorder::Recorder;

/// How long a node may take to be ready after its start, on a busy machine.
pub const READY_MAX: Duration = Duration::from_secs(30);
const FAULT_VARIABLE: &str = "ONCEWARD_FAULT";
/// How long a graceful shutdown may take. It includes handing over leaderships and finishing running requests. Without
/// a majority, the node waits for both.
const STOP_MAX: Duration = Duration::from_secs(10);
/// How often to poll for checks that a node has answered but not applied. That state lasts some milliseconds, and
/// occurs several times a second under a test's load.
const UNAPPLIED_EVERY: Duration = Duration::from_millis(1);
const UNAPPLIED_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for the answer of a node whose state is not known.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NetworkMode {
    /// Proxies in this process, which need no privileges.
    #[default]
    Proxy,
    /// Network namespaces, which need root.
    Netns,
}

#[derive(Debug, Clone)]
pub struct TestClusterOptions {
    pub nodes: u16,
    pub data_shards: u16,
    pub net: NetworkMode,
    /// A deliberate mistake that the program makes. In a mixed cluster, only upgraded nodes make it.
    pub fault: Option<String>,
    /// The old build that bootstraps a mixed-version cluster.
    pub old: Option<Old>,
    pub self_healing: bool,
    /// Settings of all nodes, by their dotted names.
    pub settings: Vec<(String, toml::Value)>,
}

/// A handle to the cluster under test. It is cheap to clone, and all clones refer to the same cluster.
#[derive(Clone)]
pub struct TestCluster {
    inner: Arc<Inner>,
}

struct Inner {
    nodes: u16,
    data_shards: u16,
    self_healing: bool,
    host: IpAddr,
    clients: Vec<ApiClient>,
    direct: Vec<ApiClient>,
    gates: Vec<ApiClient>,
    /// A key of the probes' policy on every data shard.
    probe_keys: Vec<String>,
    /// The voters of every shard when the cluster was bootstrapped.
    initial_voters: Vec<Vec<u16>>,
    /// The nodes that have not been drained, or have joined again.
    members: Mutex<BTreeSet<u16>>,
    program: PathBuf,
    fault: Option<String>,
    recorder: Recorder,
    cluster: tokio::sync::Mutex<Cluster>,
    /// The old and the new build. `None` unless the cluster runs mixed versions.
    builds: Option<Builds>,
    faults: Mutex<ActiveFaults>,
    observed: Mutex<Observations>,
    observer: Mutex<Option<JoinHandle<()>>>,
    /// A nemesis holds `links` while it decides which nodes reach each other, and `processes` while it decides which
    /// processes run.
    links: NemesisLock,
    processes: NemesisLock,
    /// The nemesis that changes the members or deletes their directories holds this.
    layout: NemesisLock,
    /// The nemesis that moves wall clocks holds this.
    wall_clocks: NemesisLock,
}

/// Lets one nemesis at a time act.
type NemesisLock = Arc<tokio::sync::Mutex<()>>;

/// The faults that are injected at the moment. Network conditions are kept in one layer for each nemesis.
#[derive(Default)]
struct ActiveFaults {
    layers: BTreeMap<u64, BTreeMap<Flow, LinkCondition>>,
    failpoints: BTreeMap<u16, Failpoints>,
    /// How far the date of all nodes is ahead of the true one.
    date_offset_ms: i64,
    /// Nodes whose process is expected to end.
    down: BTreeSet<u16>,
    paused: BTreeSet<u16>,
}

/// The program under test: `$ONCEWARD_BIN`, or the program with the feature `faults` next to this one.
pub fn program() -> anyhow::Result<PathBuf> {
    if std::env::var_os("ONCEWARD_BIN").is_some() {
        return Ok(node::binary());
    }
    node::built_program("onceward-faults").map_err(anyhow::Error::msg)
}

/// Starts the process of a node, and records that.
fn launch(cluster: &mut Cluster, node: u16, recorder: &Recorder) {
    recorder.record(Record::Start(Start { at_us: recorder.now_us(), node }));
    cluster.start(node);
}

impl TestCluster {
    /// Bootstraps a cluster, and waits until all of it serves.
    pub async fn start(options: TestClusterOptions, recorder: Recorder) -> anyhow::Result<TestCluster> {
        let kind = match options.net {
            NetworkMode::Proxy => NetworkKind::Proxies,
            NetworkMode::Netns => NetworkKind::Namespaces,
        };
        if kind == NetworkKind::Namespaces
            && let Some(why) = Namespaces::unavailable()
        {
            bail!("network namespaces are not possible here: {why}");
        }
        let program = program()?;
        let mut builder = Cluster::builder()
            .nodes(options.nodes)
            .data_shards(options.data_shards)
            .network(kind)
            .with_gates()
            .with_failpoints(program.clone());
        for (name, value) in options.settings {
            builder = builder.set(&name, value);
        }
        if options.self_healing {
            builder = builder.set("cluster.self_healing", true).set("cluster.self_healing_every_s", 1);
        }
        for node in 1..=options.nodes {
            if let Some(fault) = &options.fault {
                builder = builder.env(node, FAULT_VARIABLE, fault);
            }
        }
        let mut cluster = builder.prepare();
        let builds = options.old.map(|old| Builds::new(old, program.clone(), options.fault.clone()));
        if let Some(builds) = &builds {
            cluster.ids().for_each(|node| builds.install(cluster.node(node), Build::Old));
        }
        cluster.node(1).init();
        cluster.ids().for_each(|node| launch(&mut cluster, node, &recorder));
        cluster.wait_all_ready().await;
        let host = match cluster.network() {
            Network::Proxies(_) => Ipv4Addr::LOCALHOST,
            Network::Namespaces(namespaces) => namespaces.clients_address(),
        };
        let inner = Inner {
            nodes: options.nodes,
            data_shards: options.data_shards,
            self_healing: options.self_healing,
            host: host.into(),
            clients: cluster.clients(),
            direct: cluster.apis(),
            gates: cluster.gates(),
            probe_keys: cluster.key_on_every_shard(PROBE_POLICY),
            initial_voters: (0..=options.data_shards).map(|shard| cluster.voters(shard)).collect(),
            members: Mutex::new(cluster.ids().collect()),
            program,
            fault: options.fault,
            recorder,
            cluster: tokio::sync::Mutex::new(cluster),
            builds,
            faults: Mutex::default(),
            observed: Mutex::default(),
            observer: Mutex::default(),
            links: NemesisLock::default(),
            processes: NemesisLock::default(),
            layout: NemesisLock::default(),
            wall_clocks: NemesisLock::default(),
        };
        let arena = TestCluster { inner: Arc::new(inner) };
        for node in arena.nodes() {
            // This records the wall clock.
            arena.update_failpoints(node, |_| {}).await;
        }
        arena.create_policies().await?;
        *arena.inner.observer.lock() = Some(observer::start(&arena));
        arena.wait_leaders().await?;
        Ok(arena)
    }

    /// One client for each node, over links that nemeses can cut.
    pub fn clients(&self) -> Vec<ApiClient> {
        self.inner.clients.clone()
    }

    /// One client for each node, over links that never fail.
    pub fn direct(&self) -> Vec<ApiClient> {
        self.inner.direct.clone()
    }

    /// One client for each node's gates, over links that never fail.
    pub fn gates(&self) -> Vec<ApiClient> {
        self.inner.gates.clone()
    }

    /// The address at which this process can listen for connections from nodes.
    pub fn host(&self) -> IpAddr {
        self.inner.host
    }

    /// All nodes, including those that stand by.
    pub fn nodes(&self) -> Vec<u16> {
        (1..=self.inner.nodes).collect()
    }

    pub fn data_shards(&self) -> u16 {
        self.inner.data_shards
    }

    /// The system shard and all data shards.
    pub fn shards(&self) -> Vec<u16> {
        (0..=self.inner.data_shards).collect()
    }

    /// The nodes that vote in a shard now.
    pub(crate) fn voters(&self, shard: u16) -> Vec<u16> {
        let voters = self.observed(|observed| observed.layouts.voters(shard));
        voters.unwrap_or_else(|| self.inner.initial_voters[usize::from(shard)].clone())
    }

    /// Returns one sentence for each failure of the cluster that the history doesn't show, such as a process that
    /// exited unexpectedly. Such a process is restarted.
    pub async fn failures(&self) -> Vec<String> {
        self.restart_exited().await;
        self.inner.observed.lock().failures.clone()
    }

    /// Fails the run for this reason.
    pub(crate) fn record_failure(&self, sentence: String) {
        let wrong = &mut self.inner.observed.lock().failures;
        if !wrong.contains(&sentence) {
            wrong.push(sentence);
        }
    }

    /// Fails the run because a change never finished. No further nemesis acts, because each would only wait for its
    /// timeout.
    pub(crate) fn abort_run(&self, sentence: String) {
        self.inner.observed.lock().is_aborted = true;
        self.record_failure(sentence);
    }

    /// Copies the logs of the nodes into a directory, as `node-N.log`.
    pub async fn save_logs(&self, dir: &Path) -> std::io::Result<()> {
        let mut cluster = self.inner.cluster.lock().await;
        for node in self.nodes() {
            std::fs::copy(cluster.node(node).log_file(), dir.join(format!("node-{node}.log")))?;
        }
        Ok(())
    }

    /// Undoes everything that was done to links, clocks, disks and processes. Dead nodes are started, and must become
    /// ready.
    pub async fn heal(&mut self) {
        self.restart_exited().await;
        for node in self.nodes() {
            self.resume(node).await;
        }
        {
            let mut cluster = self.inner.cluster.lock().await;
            cluster.network().heal();
            let mut faults = self.inner.faults.lock();
            faults.layers.clear();
            faults.failpoints.clear();
            self.nodes().into_iter().for_each(|node| self.write_failpoints(&cluster, &faults, node));
        }
        for node in self.nodes() {
            self.start_node(node).await;
        }
        for node in self.nodes() {
            self.wait_ready(node).await;
        }
    }

    /// Ends all processes, and removes namespaces and files.
    pub async fn stop(self) {
        if let Some(observer) = self.inner.observer.lock().take() {
            observer.abort();
        }
        let mut cluster = self.inner.cluster.lock().await;
        self.inner.faults.lock().down.extend(self.nodes());
        cluster.kill_all();
    }

    /// Returns a client of the node, over a link that no nemesis affects.
    pub(crate) fn direct_client(&self, node: u16) -> &ApiClient {
        &self.inner.direct[usize::from(node) - 1]
    }

    pub(crate) fn client_of(&self, node: u16) -> &ApiClient {
        &self.inner.clients[usize::from(node) - 1]
    }

    pub(crate) fn observed<T>(&self, look: impl FnOnce(&Observations) -> T) -> T {
        look(&self.inner.observed.lock())
    }

    /// Waits until a shard has a running leader, and returns it. Returns node 1 if there is none within [`READY_MAX`].
    pub(crate) async fn leader_of(&self, shard: u16) -> u16 {
        let deadline = Instant::now() + READY_MAX;
        while Instant::now() < deadline {
            let leader = self.observed(|observed| observed.leader(shard));
            if let Some(leader) = leader.filter(|leader| !self.inner.faults.lock().down.contains(leader)) {
                return leader;
            }
            sleep(POLL_INTERVAL).await;
        }
        1
    }

    /// The shards that a node leads.
    pub(crate) fn led_by(&self, node: u16) -> Vec<u16> {
        self.observed(|observed| {
            self.shards().into_iter().filter(|shard| observed.leader(*shard) == Some(node)).collect()
        })
    }

    async fn wait_leaders(&self) -> anyhow::Result<()> {
        let all_led = || self.observed(|observed| self.shards().iter().all(|shard| observed.leader(*shard).is_some()));
        let wait = async {
            while !all_led() {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(READY_MAX, wait).await.context("a shard of the new cluster has no leader")
    }
}

/// Network faults.
impl TestCluster {
    /// Waits until no other nemesis cuts links. The plan keeps them apart, but undoing a cut may take longer than
    /// planned.
    pub(crate) async fn lock_links(&self) -> OwnedMutexGuard<()> {
        self.inner.links.clone().lock_owned().await
    }

    /// Applies a condition to flows until [`TestCluster::remove_layer`] is called for the same layer. The conditions of
    /// other layers stay.
    pub(crate) async fn add_layer(&self, layer: u64, flows: &[Flow], condition: LinkCondition) {
        let mut cluster = self.inner.cluster.lock().await;
        let combined: Vec<(Flow, LinkCondition)> = {
            let mut faults = self.inner.faults.lock();
            faults.layers.entry(layer).or_default().extend(flows.iter().map(|flow| (*flow, condition)));
            flows.iter().map(|flow| (*flow, faults.condition(*flow))).collect()
        };
        cluster.network().set(&combined);
    }

    pub(crate) async fn remove_layer(&self, layer: u64) {
        let mut cluster = self.inner.cluster.lock().await;
        let left: Vec<(Flow, LinkCondition)> = {
            let mut faults = self.inner.faults.lock();
            let flows = faults.layers.remove(&layer).unwrap_or_default().into_keys();
            flows.map(|flow| (flow, faults.condition(flow))).collect()
        };
        cluster.network().set(&left);
    }

    pub(crate) async fn reset(&self, flow: Flow) {
        self.inner.cluster.lock().await.network().reset(flow).await;
    }

    pub(crate) async fn half_close(&self, flow: Flow) {
        self.inner.cluster.lock().await.network().half_close(flow).await;
    }

    /// Returns the counts of what the network faults have done so far, by name.
    pub(crate) async fn network_counters(&self) -> BTreeMap<&'static str, u64> {
        self.inner.cluster.lock().await.network().counters()
    }
}

impl ActiveFaults {
    /// The condition of a flow with all layers together.
    fn condition(&self, flow: Flow) -> LinkCondition {
        let strictness = |passage| match passage {
            FlowMode::Open => 0,
            FlowMode::SmallOnly => 1,
            FlowMode::AnswersOnly => 2,
            FlowMode::Reset => 3,
            FlowMode::Hold => 4,
        };
        let layers = self.layers.values().filter_map(|layer| layer.get(&flow));
        layers.fold(LinkCondition::default(), |sum, next| LinkCondition {
            mode: std::cmp::max_by_key(sum.mode, next.mode, |passage| strictness(*passage)),
            delay: sum.delay + next.delay,
            jitter: sum.jitter + next.jitter,
            bytes_per_s: [sum.bytes_per_s, next.bytes_per_s].into_iter().flatten().min(),
            corrupt_per_1000: sum.corrupt_per_1000 + next.corrupt_per_1000,
        })
    }
}

/// Process faults.
impl TestCluster {
    /// Like [`TestCluster::lock_links`], for processes.
    pub(crate) async fn lock_processes(&self) -> OwnedMutexGuard<()> {
        self.inner.processes.clone().lock_owned().await
    }

    /// Sends SIGKILL.
    pub(crate) async fn kill(&self, nodes: &[u16]) {
        self.restart_exited().await;
        let mut cluster = self.inner.cluster.lock().await;
        self.inner.faults.lock().down.extend(nodes);
        let running: Vec<u16> = nodes.iter().copied().filter(|node| cluster.node(*node).is_running()).collect();
        cluster.kill_together(nodes);
        let left = running.iter().map(|node| cluster.unapplied(*node).len() as u64).sum::<u64>();
        self.inner.observed.lock().killed_with_unapplied += left;
    }

    /// Waits until a node has answered checks that it has not applied yet, and returns that node. It falls back to
    /// other nodes, because the shards of `preferred` may have stopped answering from memory after many crashes. If no
    /// node has such checks, it returns `preferred`.
    pub(crate) async fn wait_unapplied(&self, preferred: u16) -> u16 {
        let deadline = Instant::now() + UNAPPLIED_MAX;
        while Instant::now() < deadline {
            let cluster = self.inner.cluster.lock().await;
            if let Some(node) =
                [preferred].into_iter().chain(self.nodes()).find(|node| !cluster.unapplied(*node).is_empty())
            {
                return node;
            }
            drop(cluster);
            sleep(UNAPPLIED_EVERY).await;
        }
        preferred
    }

    /// Starts a node if it does not run.
    pub(crate) async fn start_node(&self, node: u16) {
        let mut cluster = self.inner.cluster.lock().await;
        if !cluster.node(node).is_running() {
            self.launch(&mut cluster, node);
        }
        let mut faults = self.inner.faults.lock();
        faults.down.remove(&node);
        faults.paused.remove(&node);
    }

    fn launch(&self, cluster: &mut Cluster, node: u16) {
        launch(cluster, node, &self.inner.recorder);
    }

    /// Sends SIGTERM. Returns whether the process ended by itself in time. If not, it is killed.
    pub(crate) async fn terminate(&self, node: u16) -> bool {
        self.restart_exited().await;
        {
            let mut cluster = self.inner.cluster.lock().await;
            self.inner.faults.lock().down.insert(node);
            if cluster.node(node).is_running() {
                cluster.node(node).terminate();
            }
        }
        let ended = self.wait_exit(node, STOP_MAX).await;
        if ended {
            let mut cluster = self.inner.cluster.lock().await;
            let status = cluster.node(node).take_exit().filter(|status| !status.success());
            status.into_iter().for_each(|status| self.record_unexpected_exit(cluster.node(node), status));
        }
        self.kill(&[node]).await;
        ended
    }

    /// Whether a process that is expected to end does so in time.
    pub(crate) async fn wait_exit(&self, node: u16, at_most: Duration) -> bool {
        let deadline = Instant::now() + at_most;
        while self.inner.cluster.lock().await.node(node).is_running() {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.inner.cluster.lock().await.mark_exited(node);
        true
    }

    /// Marks the node's process as expected to exit, so that its exit doesn't fail the run.
    pub(crate) fn expect_exit(&self, node: u16) {
        self.inner.faults.lock().down.insert(node);
    }

    /// Sends SIGSTOP.
    pub(crate) async fn pause(&self, node: u16) {
        let mut cluster = self.inner.cluster.lock().await;
        if cluster.node(node).is_running() {
            self.inner.faults.lock().paused.insert(node);
            cluster.node(node).pause();
        }
    }

    /// Sends SIGCONT if the process was paused.
    pub(crate) async fn resume(&self, node: u16) {
        let mut cluster = self.inner.cluster.lock().await;
        if self.inner.faults.lock().paused.remove(&node) && cluster.node(node).is_running() {
            cluster.node(node).resume();
        }
    }

    /// Starts a node unless it is running, and allows its process to exit again.
    pub(crate) async fn supervise(&self, node: u16) {
        self.expect_exit(node);
        if self.wait_exit(node, Duration::ZERO).await {
            self.launch(&mut *self.inner.cluster.lock().await, node);
        }
    }

    pub(crate) fn is_self_healing(&self) -> bool {
        self.inner.self_healing
    }

    pub(crate) async fn wipe(&self, node: u16) {
        self.inner.cluster.lock().await.node(node).wipe();
    }

    pub(crate) async fn is_ready(&self, node: u16) -> bool {
        timeout(RESPONSE_TIMEOUT, self.direct_client(node).is_ready()).await.unwrap_or(false)
    }

    /// Whether a node is ready within [`READY_MAX`], or stands by.
    pub(crate) async fn wait_ready(&self, node: u16) -> bool {
        let wait = async {
            while self.is_member(node) && !self.is_ready(node).await {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(READY_MAX, wait).await.is_ok()
    }
}

/// Clock and disk faults.
impl TestCluster {
    /// Damages the directory of a stopped node.
    pub(crate) async fn damage(&self, node: u16, damage: Damage) {
        damage.inflict(&self.inner.cluster.lock().await.node(node).data_dir);
    }

    /// Damages the directory of a stopped node and starts it. Returns whether it exits and names a damaged file.
    pub(crate) async fn refuses_to_start_with(&self, node: u16, damage: Damage) -> bool {
        let (files, logged) = {
            let mut cluster = self.inner.cluster.lock().await;
            let before = (damage.inflict(&cluster.node(node).data_dir), cluster.node(node).log().len());
            self.launch(&mut cluster, node);
            before
        };
        let has_exited = self.wait_exit(node, READY_MAX).await;
        self.kill(&[node]).await;
        let said = self.inner.cluster.lock().await.node(node).log().split_off(logged);
        has_exited && said.contains("onceward replace") && files.iter().any(|file| said.contains(file))
    }

    pub(crate) async fn update_failpoints(&self, node: u16, change: impl FnOnce(&mut Failpoints)) {
        let cluster = self.inner.cluster.lock().await;
        let mut faults = self.inner.faults.lock();
        change(faults.failpoints.entry(node).or_default());
        self.write_failpoints(&cluster, &faults, node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flow_combines_the_conditions_of_all_active_layers() {
        let (flow, ms) = (Flow::between_nodes(1, 2), Duration::from_millis);
        let slow =
            |delay_ms, rate| LinkCondition { delay: ms(delay_ms), bytes_per_s: rate, ..LinkCondition::default() };
        let mut faults = ActiveFaults::default();
        faults.layers.insert(0, BTreeMap::from([(flow, slow(10, Some(500)))]));
        faults.layers.insert(1, BTreeMap::from([(flow, LinkCondition::hold())]));
        faults
            .layers
            .insert(2, BTreeMap::from([(flow, slow(5, Some(200))), (flow.reversed(), LinkCondition::reset())]));
        assert_eq!(faults.condition(flow), LinkCondition { mode: FlowMode::Hold, ..slow(15, Some(200)) });
        faults.layers.remove(&1);
        assert_eq!(faults.condition(flow), slow(15, Some(200)));
        faults.layers.clear();
        assert_eq!(faults.condition(flow), LinkCondition::default());
    }
}
