//! A simulated machine, with a disk and clocks that survive its process. The process is the product's own code on a
//! runtime of its own. Dropping the runtime is a crash: every task in it stops between two polls, and writes that the
//! disk had not synced are lost. The runtime's clock stands still until the machine is stepped, so a machine that is
//! not stepped is frozen.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use axum::{body::Body, http::Request};
use futures::future::{BoxFuture, ready};
use http_body_util::BodyExt;
use onceward_core::cluster::NodeId;
use onceward_dispatch::{DispatchConfig, DispatchService};
use onceward_http::HttpService;
use onceward_server::{Frontends, dispatch::shard_feeds};
use onceward_services::webhooks::url_guard::UrlGuard;
use onceward_settings as settings;
use onceward_settings::Settings;
use onceward_shard::{ClusterCalls, ClusterStatus, DispatchHandle, Node, NodeConfig, PeerConfig, Tuning, init_cluster};
use onceward_storage::{LogWriter, MemoryStore, StepwiseWriter, Store};
use tokio::{
    runtime::{Builder, Runtime},
    sync::{Notify, oneshot},
    time::{advance, sleep},
};

use crate::{
    clock::{MachineClock, MachineEntropy},
    net::Net,
    receivers::Receivers,
    world::World,
};

/// The number of entries between snapshots. It is so small that lagging replicas must get snapshots.
const SNAPSHOT_EVERY_ENTRIES: u64 = 30;
const KEEP_BYTES: u64 = 1 << 10;
/// The retry schedule of webhooks. It is short enough that some deliveries are exhausted within a run.
const RETRY_MS: [u64; 6] = [100, 200, 400, 800, 1_500, 2_000];
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// An HTTP response: status and body.
pub type HttpResponse = (u16, String);

/// What all machines of a cluster share.
#[derive(Clone)]
pub struct ClusterContext {
    pub seed: u64,
    pub world: Arc<World>,
    pub net: Net,
    pub receivers: Receivers,
    pub nodes: Vec<NodeId>,
    pub data_shards: u16,
    pub replicas: u8,
    pub self_healing: bool,
    /// Called with a description of something that must never happen.
    pub on_failure: Arc<dyn Fn(String) + Send + Sync>,
}

pub struct Machine {
    pub id: NodeId,
    context: ClusterContext,
    disk: MemoryStore,
    sync: Arc<SyncTime>,
    clock: Arc<MachineClock>,
    entropy: Arc<MachineEntropy>,
    starts: u64,
    frozen_ms: Option<u64>,
    /// The clock drift: one in this many steps is made twice. If the number is negative, one in this many steps is
    /// skipped.
    drift_every: i64,
    steps: u64,
    process: Option<Process>,
}

struct Process {
    runtime: Runtime,
    live: Arc<OnceLock<RunningNode>>,
    ended: Arc<AtomicBool>,
}

/// A started node that responds to calls, even if only with refusals.
pub struct RunningNode {
    pub node: Node,
    edge: HttpService,
    /// Set once the node is a member.
    pub ports: OnceLock<Vec<DispatchHandle>>,
}

/// How long a sync takes.
#[derive(Default)]
struct SyncTime {
    spike_ms: AtomicU64,
}

impl Machine {
    pub fn new(id: NodeId, wall_start_ms: i64, context: ClusterContext) -> Machine {
        let (disk, clock) = (MemoryStore::new(), Arc::new(MachineClock::new(wall_start_ms)));
        clock.boot(&context.world);
        let entropy = MachineEntropy::new(context.seed, id.0);
        if id == context.nodes[0] {
            init_cluster(id, &disk, context.data_shards, None, entropy.as_ref())
                .expect("an empty disk can be founded on");
            disk.sync().expect("a simulated disk syncs");
        }
        Machine {
            id,
            context,
            disk,
            sync: Arc::default(),
            clock,
            entropy,
            starts: 0,
            frozen_ms: None,
            drift_every: 0,
            steps: 0,
            process: None,
        }
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub fn live(&self) -> Option<&RunningNode> {
        self.process.as_ref()?.live.get()
    }

    pub fn clock(&self) -> &MachineClock {
        &self.clock
    }

    pub fn set_drift(&mut self, every: i64) {
        self.drift_every = every;
    }

    pub fn set_sync_spike(&self, ms: u64) {
        self.sync.spike_ms.store(ms, Ordering::Relaxed);
    }

    /// Lets a millisecond pass on this machine.
    pub fn step(&mut self) {
        if let Some(frozen) = &mut self.frozen_ms {
            *frozen += 1;
            return self.clock.advance(1);
        }
        self.steps += 1;
        let drifts = self.drift_every != 0 && self.steps.is_multiple_of(self.drift_every.unsigned_abs());
        let passes = match self.drift_every.signum() {
            _ if !drifts => 1,
            1 => 2,
            _ => 0,
        };
        for _ in 0..passes {
            if let Some(process) = &self.process {
                process.runtime.block_on(async { sleep(Duration::from_millis(1)).await });
            }
            self.clock.advance(1);
        }
    }

    /// Stops the process like SIGSTOP: nothing runs, and its peers are not notified.
    pub fn freeze(&mut self) {
        self.frozen_ms.get_or_insert(0);
        self.context.net.silence(self.id);
    }

    /// Continues the process like SIGCONT: everything that became due meanwhile is due at once.
    pub fn thaw(&mut self) {
        let Some(frozen) = self.frozen_ms.take() else { return };
        if let Some(process) = &self.process {
            process.runtime.block_on(advance(Duration::from_millis(frozen)));
        }
        self.context.net.unsilence(self.id);
    }

    /// Crashes the process. A random part of the unsynced writes is lost, because the storage engine keeps its log in
    /// the memory of the process until it syncs it. If the process is killed, the kernel closes its connections. If the
    /// power is lost, its peers are not notified, and the machine must boot before it can start a process again.
    pub fn crash(&mut self, power_loss: bool) {
        let Some(process) = self.process.take() else { return };
        process.ended.store(true, Ordering::Relaxed);
        self.frozen_ms = None;
        let ClusterContext { net, world, .. } = &self.context;
        net.close_port(self.id, !power_loss);
        net.unsilence(self.id);
        self.disk = self.disk.crash_seeded(world.between(0, u64::MAX - 1));
        drop(process);
        if power_loss {
            self.clock.boot(world);
        }
    }

    /// Ends the process, and forgets everything that it stored.
    pub fn lose_disk(&mut self) {
        self.crash(false);
        self.disk = MemoryStore::new();
    }

    pub fn damage(&self) {
        self.disk.mark_damaged();
    }

    /// Returns whether the process has quarantined its disk to heal itself, and is about to restart.
    pub fn restarts_to_heal(&self) -> bool {
        self.is_up() && self.frozen_ms.is_none() && self.disk.is_quarantined()
    }

    /// Starts a process.
    pub fn start(&mut self) {
        if self.process.is_some() {
            return;
        }
        if self.disk.is_quarantined() {
            self.disk = MemoryStore::new();
        }
        self.starts += 1;
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without threads and sockets can be made");
        let (live, ended) = (Arc::<OnceLock<RunningNode>>::default(), Arc::<AtomicBool>::default());
        let on_fatal: Arc<dyn Fn(String) + Send + Sync> = {
            let (id, ended, on_failure) = (self.id, ended.clone(), self.context.on_failure.clone());
            Arc::new(move |what| {
                if !ended.load(Ordering::Relaxed) {
                    on_failure(format!("node {id} failed: {what}"));
                }
            })
        };
        let store: Arc<dyn Store> = Arc::new(self.disk.clone());
        let log_writer = {
            let on_fatal = on_fatal.clone();
            let queued = Arc::new(Notify::new());
            let on_queued = {
                let queued = queued.clone();
                Box::new(move || queued.notify_one())
            };
            let on_error = Arc::new(move |error| on_fatal(format!("log writer: {error}")));
            let (writer, rounds) = LogWriter::new_stepwise(store.clone(), on_error, on_queued);
            runtime.spawn(write_log(rounds, queued, self.sync.clone(), self.context.world.clone()));
            writer
        };
        let config = self.node_config(store, log_writer, on_fatal.clone());
        runtime.spawn(serve(config, self.context.clone(), live.clone(), self.clock.clone(), on_fatal));
        self.process = Some(Process { runtime, live, ended });
    }

    fn node_config(
        &self,
        store: Arc<dyn Store>,
        log_writer: LogWriter,
        on_fatal: Arc<dyn Fn(String) + Send + Sync>,
    ) -> NodeConfig {
        let ClusterContext { net, nodes, .. } = &self.context;
        let peer = |node: &NodeId| {
            let address = format!("node-{node}:1");
            (*node, PeerConfig { peer_address: address.clone(), http_address: address })
        };
        NodeConfig {
            node: self.id,
            peers: nodes.iter().map(peer).collect(),
            store,
            log_writer,
            network: net.of(self.id, u64::from(self.id.0) << 32 | self.starts, nodes.clone()),
            tuning: Tuning {
                snapshot_every_entries: SNAPSHOT_EVERY_ENTRIES,
                keep_bytes: KEEP_BYTES,
                replicas: self.context.replicas,
                min_heal_interval: self.context.self_healing.then_some(Duration::from_secs(86_400)),
                ..Tuning::default()
            },
            clock: self.clock.clone(),
            entropy: self.entropy.clone(),
            on_fatal,
        }
    }

    /// Asks the node for the status of its replicas.
    pub fn status(&self) -> Option<oneshot::Receiver<ClusterStatus>> {
        let process = self.process.as_ref()?;
        let node = process.live.get()?.node.clone();
        let (sender, status) = oneshot::channel();
        process.runtime.spawn(async move { drop(sender.send(node.cluster_status(true).await)) });
        Some(status)
    }

    /// Calls the node's HTTP API. If the process exits first, the response never arrives. `None` means that the node
    /// isn't listening.
    pub fn call(&self, method: &'static str, path: String, body: String) -> Option<oneshot::Receiver<HttpResponse>> {
        let process = self.process.as_ref()?;
        let edge = process.live.get()?.edge.clone();
        let (sender, answer) = oneshot::channel();
        process.runtime.spawn(async move {
            let request = Request::builder().method(method).uri(path).header("host", "localhost");
            // The audit log stores the id, and a node would draw one at random.
            let request = request.header("content-type", "application/json").header("x-request-id", "simulated");
            let request = request.body(Body::from(body)).expect("a request of the suite is one");
            let response = edge.respond(IpAddr::V4(Ipv4Addr::LOCALHOST), request).await;
            let status = response.status().as_u16();
            let body = response.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            // The caller may have given up.
            drop(sender.send((status, String::from_utf8_lossy(&body).into_owned())));
        });
        Some(answer)
    }
}

/// Does the work of the log writer at the speed of the simulated disk.
async fn write_log(mut rounds: StepwiseWriter, queued: Arc<Notify>, sync: Arc<SyncTime>, world: Arc<World>) {
    loop {
        queued.notified().await;
        while rounds.begin() {
            let spike_ms = sync.spike_ms.load(Ordering::Relaxed);
            sleep(Duration::from_millis(world.between(1, 2 + spike_ms))).await;
            if !rounds.finish() {
                return;
            }
        }
    }
}

/// Does what the server's main function does, in the simulated environment.
async fn serve(
    config: NodeConfig,
    context: ClusterContext,
    live: Arc<OnceLock<RunningNode>>,
    clock: Arc<MachineClock>,
    on_fatal: Arc<dyn Fn(String) + Send + Sync>,
) {
    let (id, entropy) = (config.node, config.entropy.clone());
    let node = match Node::start(config).await {
        Ok(node) => node,
        Err(error) => return on_fatal(format!("it does not start: {error}")),
    };
    let frontends = Frontends::new(&settings(id, &context), Arc::new(node.clone()), Arc::new(AnyUrl));
    let frontends = frontends.expect("the settings name no file");
    // Only this task sets these two, and each only once.
    drop(live.set(RunningNode { node: node.clone(), edge: frontends.http_service(), ports: OnceLock::new() }));
    let ports = node.dispatch_handles().await;
    let feeds = shard_feeds(ports.clone());
    if let Some(live) = live.get() {
        drop(live.ports.set(ports));
    }
    let dispatch = DispatchConfig {
        schedule: RETRY_MS.map(Duration::from_millis).to_vec(),
        timeout: ATTEMPT_TIMEOUT,
        ..DispatchConfig::default()
    };
    match DispatchService::start_with_client(dispatch, feeds, Arc::new(context.receivers), clock, entropy).await {
        // The dispatcher works until the process ends.
        Ok(_dispatch) => std::future::pending().await,
        Err(error) => on_fatal(error.to_string()),
    }
}

fn settings(id: NodeId, context: &ClusterContext) -> Settings {
    let nodes: Vec<String> = context
        .nodes
        .iter()
        .map(|node| format!(r#"{{ id = {node}, peer_address = "node-{node}:1", http_address = "node-{node}:1" }}"#))
        .collect();
    let set = |name: &str, value: String| settings::SettingOverride { name: name.to_owned(), value };
    let overrides = vec![
        set("node.id", id.to_string()),
        set("node.data_dir", "unused".to_owned()),
        set("peers.secret", "a secret of the simulation".to_owned()),
        set("cluster.data_shards", context.data_shards.to_string()),
        set("cluster.nodes", format!("[{}]", nodes.join(", "))),
    ];
    let sources = settings::SettingsSources { overrides, ..settings::SettingsSources::default() };
    settings::load(&sources).unwrap_or_else(|error| panic!("the settings of a simulated node: {error}"))
}

/// Accepts any URL, because receivers are simulated, too: every URL leads to one.
struct AnyUrl;

impl UrlGuard for AnyUrl {
    fn check<'a>(&'a self, _url: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(ready(Ok(())))
    }
}
