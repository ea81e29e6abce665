//! A cluster of simulated machines, and the loop that advances time. Each step runs the events that are due, then every
//! machine, and then the scenario, which runs on a machine of its own that never fails. The scenario acts on a machine
//! by queuing a [`MachineCommand`], which is executed between steps.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use onceward_checkers::history::{Leader, Record, Start, WallClock};
use onceward_core::{cluster::NodeId, seams::Clock as _};
use onceward_partition::recorder::Recorder;
use onceward_shard::ClusterStatus;
use parking_lot::Mutex;
use tokio::{runtime::Builder, sync::oneshot, time::sleep};

use crate::{
    calendar::Calendar,
    machine::{ClusterContext, HttpResponse, Machine},
    net::Net,
    receivers::Receivers,
    world::World,
};

/// The longest virtual time that a scenario may take before it counts as hung.
const TIME_MS_MAX: u64 = 300_000;
/// How often the leaders of the shards are looked up.
const OBSERVE_INTERVAL_MS: u64 = 20;

/// An action on a machine, which the scenario queues.
pub enum MachineCommand {
    Start,
    Crash {
        power_loss: bool,
    },
    /// Ends the process, and puts an empty disk in the place of the machine's.
    LoseDisk,
    /// Lets the node find damage on its disk.
    Damage,
    Freeze,
    Thaw,
    WallOffset {
        ms: i64,
    },
    Drift {
        every: i64,
    },
    SyncSpike {
        ms: u64,
    },
    Ask {
        method: &'static str,
        path: String,
        body: String,
        reply: oneshot::Sender<Option<oneshot::Receiver<HttpResponse>>>,
    },
    Status {
        reply: oneshot::Sender<Option<oneshot::Receiver<ClusterStatus>>>,
    },
}

/// The scenario's access to the cluster. This is cheap to clone.
#[derive(Clone)]
pub struct ClusterHandle {
    pub world: Arc<World>,
    pub net: Net,
    pub nodes: Vec<NodeId>,
    /// How many voters each data shard is to have.
    pub replicas: u8,
    pub recorder: Recorder,
    pub receivers: Receivers,
    /// Whether a node has lost its disk. At most one does in each run, because two could have had the only copies of
    /// some entry.
    pub has_lost_disk: Arc<AtomicBool>,
    commands: Arc<Mutex<Vec<(NodeId, MachineCommand)>>>,
    leaders: Arc<Mutex<Leaders>>,
}

#[derive(Default)]
struct Leaders {
    of_shards: BTreeMap<u16, (u64, NodeId)>,
    changes: u64,
}

impl ClusterHandle {
    pub fn command(&self, node: NodeId, command: MachineCommand) {
        self.commands.lock().push((node, command));
    }

    /// Starts the process of a machine that has none, and records that.
    fn start(&self, machine: &mut Machine) {
        if !machine.is_up() {
            let (at_us, node) = (self.world.now_us(), machine.id.0);
            self.recorder.record(Record::Start(Start { at_us, node }));
            machine.start();
        }
    }

    fn record_wall_clock(&self, machine: &Machine) {
        let (at_us, wall_ms) = (self.world.now_us(), machine.clock().wall_ms());
        self.recorder.record(Record::WallClock(WallClock { at_us, node: machine.id.0, wall_ms }));
    }

    /// The leader of each data shard when it was last looked up.
    pub fn leaders(&self) -> Vec<NodeId> {
        self.leaders.lock().of_shards.values().map(|(_, node)| *node).collect()
    }

    pub fn leader_changes(&self) -> u64 {
        self.leaders.lock().changes
    }

    /// Calls a node's HTTP API without a network in between. `None` means that the node isn't listening. The response
    /// may never arrive.
    pub async fn call(
        &self,
        node: NodeId,
        method: &'static str,
        path: String,
        body: String,
    ) -> Option<oneshot::Receiver<HttpResponse>> {
        let (reply, asked) = oneshot::channel();
        self.command(node, MachineCommand::Ask { method, path, body, reply });
        asked.await.ok().flatten()
    }

    /// The status of a node and its replicas, with their hashes.
    pub async fn status(&self, node: NodeId) -> Option<ClusterStatus> {
        let (reply, asked) = oneshot::channel();
        self.command(node, MachineCommand::Status { reply });
        asked.await.ok().flatten()?.await.ok()
    }
}

/// Runs a scenario on a cluster of new machines. An error describes a fatal failure, which also ended the scenario.
pub fn run<F, T>(
    options: &Options,
    recorder: impl FnOnce(Arc<World>) -> Recorder,
    scenario: impl FnOnce(ClusterHandle) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<T, String>> + Send + 'static,
    T: Send + 'static,
{
    let world = World::new(options.seed);
    let recorder = recorder(world.clone());
    let failures = Arc::new(Mutex::new(Vec::new()));
    let receivers = Receivers::new(world.clone(), recorder.clone());
    let context = ClusterContext {
        seed: options.seed,
        net: Net::new(world.clone()),
        receivers: receivers.clone(),
        world: world.clone(),
        nodes: (1..=options.nodes).map(NodeId).collect(),
        data_shards: options.data_shards,
        replicas: options.replicas,
        self_healing: options.self_healing,
        on_failure: {
            let failures = failures.clone();
            Arc::new(move |what| failures.lock().push(what))
        },
    };
    let controls = ClusterHandle {
        net: context.net.clone(),
        nodes: context.nodes.clone(),
        replicas: options.replicas,
        world: world.clone(),
        recorder,
        receivers,
        has_lost_disk: Arc::default(),
        commands: Arc::default(),
        leaders: Arc::default(),
    };
    let machines = context.nodes.iter();
    let machines = machines.map(|id| Machine::new(*id, options.calendar.wall_start_ms(*id), context.clone()));
    let mut cluster = Cluster { machines: machines.collect(), controls: controls.clone() };
    cluster.machines.iter_mut().for_each(|machine| controls.start(machine));
    cluster.machines.iter().for_each(|machine| controls.record_wall_clock(machine));

    let own = Builder::new_current_thread().enable_time().start_paused(true).build();
    let own = own.expect("a runtime without threads and sockets can be made");
    let scenario = own.spawn(scenario(controls));
    while !scenario.is_finished() {
        if world.now_ms() > TIME_MS_MAX {
            return Err("the run does not end".to_owned());
        }
        world.tick();
        cluster.step();
        own.block_on(async { sleep(Duration::from_millis(1)).await });
        cluster.execute_commands();
        let failure = failures.lock().first().cloned().or_else(|| (options.panics)());
        if let Some(failure) = failure {
            return Err(format!("at {} ms: {failure}", world.now_ms()));
        }
    }
    let ended = own.block_on(scenario).map_err(|error| format!("the scenario failed: {error}"))?;
    // Cuts the power, so that nothing more happens.
    cluster.machines.iter_mut().for_each(|machine| machine.crash(true));
    ended
}

pub struct Options {
    pub seed: u64,
    pub nodes: u16,
    pub data_shards: u16,
    pub replicas: u8,
    pub self_healing: bool,
    pub calendar: Calendar,
    /// Returns the first panic in this process, even if something caught it.
    pub panics: fn() -> Option<String>,
}

struct Cluster {
    machines: Vec<Machine>,
    controls: ClusterHandle,
}

impl Cluster {
    fn step(&mut self) {
        self.machines.iter_mut().for_each(Machine::step);
        if self.controls.world.now_ms().is_multiple_of(OBSERVE_INTERVAL_MS) {
            self.observe_leaders();
            for machine in self.machines.iter_mut().filter(|machine| machine.restarts_to_heal()) {
                machine.crash(false);
                self.controls.start(machine);
            }
        }
    }

    fn observe_leaders(&self) {
        let mut leaders = self.controls.leaders.lock();
        for machine in &self.machines {
            for port in machine.live().and_then(|live| live.ports.get()).into_iter().flatten() {
                let (shard, term) = (port.shard().0, port.leader_term().unwrap_or(0));
                let known = leaders.of_shards.get(&shard).map_or(0, |(term, _)| *term);
                if term > known {
                    leaders.of_shards.insert(shard, (term, machine.id));
                    leaders.changes += 1;
                    let (at_us, node) = (self.controls.world.now_us(), Some(machine.id.0));
                    self.controls.recorder.record(Record::Leader(Leader { at_us, shard, term, node }));
                }
            }
        }
    }

    fn execute_commands(&mut self) {
        let commands = std::mem::take(&mut *self.controls.commands.lock());
        for (node, order) in commands {
            let machine = &mut self.machines[usize::from(node.0) - 1];
            match order {
                MachineCommand::Start => self.controls.start(machine),
                MachineCommand::Crash { power_loss } => machine.crash(power_loss),
                MachineCommand::LoseDisk => machine.lose_disk(),
                MachineCommand::Damage => machine.damage(),
                MachineCommand::Freeze => machine.freeze(),
                MachineCommand::Thaw => machine.thaw(),
                MachineCommand::WallOffset { ms } => {
                    machine.clock().set_wall_offset(ms);
                    self.controls.record_wall_clock(machine);
                }
                MachineCommand::Drift { every } => machine.set_drift(every),
                MachineCommand::SyncSpike { ms } => machine.set_sync_spike(ms),
                // The sender of the command may have given up.
                MachineCommand::Ask { method, path, body, reply } => drop(reply.send(machine.call(method, path, body))),
                MachineCommand::Status { reply } => drop(reply.send(machine.status())),
            }
        }
    }
}
