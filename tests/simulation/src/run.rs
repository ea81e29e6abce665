//! Runs one seed: bootstraps a cluster, puts it under load, injects faults, heals it, reads everything, and checks the
//! history.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use onceward_checkers::{
    history::{CallOutcome, ClientCall, History, Nemesis, PolicyLimit, Record, Reply, Run, StateHash},
    verdict::Verdict,
};
use onceward_partition::{
    final_reads::{read_all, wait_for_deliveries},
    load::Load,
    recorder::Recorder,
    run::CLUSTER,
    wire::ReceiverUrls,
    workload::{
        Workload, ahead, bans, batches, billing, fresh, idempotency, limits, local, ordered, plans, publishing, quotas,
        registers, reservations, slots, webhooks,
    },
};
use onceward_tests::rng::SeededRng;
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    access::access,
    calendar::Calendar,
    cluster::{self, ClusterHandle, Options},
    liveness, nemesis, receivers,
};

/// How long the nemeses act, in virtual time.
const FAULT_PHASE: Duration = Duration::from_secs(12);
/// The calls per second of all clients together.
const RATE: f64 = 90.0;
/// The simulated workloads, each with its share of the call rate when all of them run.
pub const WORKLOADS: [(Workload, f64); 16] = [
    (Workload::Limits, 0.2),
    (Workload::Idempotency, 0.2),
    (Workload::Publishing, 0.1),
    (Workload::Ordered, 0.05),
    (Workload::Webhooks, 0.1),
    (Workload::Registers, 0.1),
    (Workload::Ahead, 0.15),
    (Workload::Fresh, 0.1),
    (Workload::Plans, 0.05),
    (Workload::Quotas, 0.05),
    (Workload::Reservations, 0.05),
    (Workload::Slots, 0.05),
    (Workload::Batches, 0.05),
    (Workload::Local, 0.05),
    (Workload::Billing, 0.05),
    (Workload::Bans, 0.05),
];
/// How many nemesis tasks inject faults at the same time.
const NEMESIS_TASKS: u64 = 2;
/// How long after the healing all nodes must be ready.
const READY_MAX: Duration = Duration::from_secs(60);
/// How long after that every shard must commit.
const COMMIT_MAX: Duration = Duration::from_secs(5);
/// How long the load continues after the healing.
const FAULT_FREE_TIME: Duration = Duration::from_secs(2);
/// How long it may take until all replicas have applied the same entries.
const CATCH_UP_MAX: Duration = Duration::from_secs(20);

/// The phases of fault injection that a run has, in this order.
#[derive(Clone, Copy)]
pub struct Phases {
    /// Whether random faults come and go.
    pub random_faults: bool,
    /// Whether a node has to heal itself meanwhile.
    pub self_healing: bool,
    /// Whether the run ends with lasting faults, as [`liveness`] describes.
    pub liveness: bool,
}

pub struct RunResults {
    pub history: History,
    pub verdicts: Vec<Verdict>,
}

impl RunResults {
    pub fn is_clean(&self) -> bool {
        self.verdicts.iter().all(Verdict::holds)
    }

    /// Returns the run's coverage: the guarantees that it could check, and the nemeses that had an effect.
    pub fn coverage(&self) -> impl Iterator<Item = &str> {
        let promises = self.verdicts.iter().filter(|verdict| verdict.tested()).map(|verdict| verdict.promise.as_str());
        let bit = |nemesis: &&Nemesis| nemesis.effects.iter().any(|effect| effect.count > 0);
        promises.chain(self.history.nemeses.iter().filter(bit).map(|nemesis| nemesis.name.as_str()))
    }
}

/// Returns whether the output of `simulate` reports a violation of this guarantee.
pub fn reports_violation(output: &str, promise: &str) -> bool {
    output.contains(&format!("\n  {promise}: "))
}

/// Runs a seed. With `only`, the clients do nothing else; without it, the seed decides.
/// `again` is the command that repeats the run. A process must run only one seed, inside
/// [`seeded`](crate::randomness::seeded).
pub fn run(seed: u64, only: Option<Workload>, phases: Phases, again: String) -> RunResults {
    let mut rng = SeededRng::new(seed, "cluster");
    let nodes = if rng.chance(if phases.liveness { 50 } else { 20 }) { 5 } else { 3 };
    // A draw of 0 runs all workloads.
    let drawn = usize::try_from(SeededRng::new(seed, "workloads").below(WORKLOADS.len() as u64 + 1)).expect("few");
    let only = only.or_else(|| Some(WORKLOADS[drawn.checked_sub(1)?].0));
    let has_quotas = matches!(
        only,
        None | Some(
            Workload::Quotas | Workload::Reservations | Workload::Slots | Workload::Batches | Workload::Billing
        )
    );
    let options = Options {
        seed,
        nodes,
        data_shards: u16::try_from(rng.between(1, 3)).expect("few"),
        replicas: if phases.liveness && nodes == 5 && rng.chance(50) { 5 } else { 3 },
        self_healing: phases.self_healing,
        calendar: Calendar::new(seed, nodes, has_quotas),
        panics: crate::panics::first,
    };
    let made = Arc::new(Mutex::new(None));
    let recorder = {
        let made = made.clone();
        move |world: Arc<crate::world::World>| {
            let recorder = Recorder::with_clock(move || world.now_us(), io::sink());
            *made.lock() = Some(recorder.clone());
            recorder
        }
    };
    let description = run_record(&options, again);
    let ended = cluster::run(&options, recorder, |controls| scenario(controls, seed, only, phases, description));
    let recorder = made.lock().take().expect("a run makes its recorder");
    let mut history = recorder.finish().expect("nothing is written while it runs");
    history.nemeses.extend(options.calendar.nemesis(&history));
    let verdicts = judge(&history, ended);
    RunResults { history, verdicts }
}

/// Returns the verdicts of a run. A history that ended early is not checked, because everything after its end would
/// seem to be lost.
fn judge(history: &History, ended: Result<Vec<String>, String>) -> Vec<Verdict> {
    let cluster = |violations| Verdict { violations, ..Verdict::new(CLUSTER) };
    match ended {
        Err(why) => vec![cluster(vec![why])],
        Ok(amiss) => {
            let verdicts = onceward_checkers::all().into_iter().map(|checker| checker.check(history));
            verdicts.chain((!amiss.is_empty()).then(|| cluster(amiss))).collect()
        }
    }
}

/// Runs everything from bootstrapping the cluster to the final reads. Returns the failures of the cluster at the end.
/// An error means that the run ended early.
async fn scenario(
    controls: ClusterHandle,
    seed: u64,
    only: Option<Workload>,
    phases: Phases,
    description: Run,
) -> Result<Vec<String>, String> {
    controls.recorder.record(Record::Run(description));
    all_ready(&controls).await.map_err(|node| format!("node {node} does not become ready"))?;
    liveness::settled_voters(&controls).await;
    let targets =
        ReceiverUrls { receivers: vec![receivers::URL.to_owned()], thresholds: receivers::THRESHOLDS_URL.to_owned() };
    let load = Load::new(seed, access(&controls), targets, controls.recorder.clone());
    let mut clients = start_workloads(&load, only).await;
    let not_ready = |node| format!("node {node} is not ready {READY_MAX:?} after the healing");
    if phases.random_faults {
        random_faults(&controls, seed, phases.self_healing).await?;
    }
    if phases.liveness {
        all_ready(&controls).await.map_err(not_ready)?;
        liveness::run(&controls, SeededRng::new(seed, "liveness")).await;
    }
    controls.receivers.stop_misbehaving();
    sleep(FAULT_FREE_TIME).await;
    all_ready(&controls).await.map_err(not_ready)?;
    all_commit(&load).await?;
    load.stop.cancel();
    while let Some(ended) = clients.join_next().await {
        ended.map_err(|error| format!("a client failed: {error}"))?;
    }
    wait_for_deliveries(&load).await;
    let unanswered = read_all(&load.with_nodes(access(&controls))).await;
    let unread = (unanswered > 0).then(|| format!("{unanswered} of the final reads were never answered"));
    Ok(unread.into_iter().chain(wait_caught_up(&controls).await.err()).collect())
}

/// Disturbs the cluster as the seed decides, and then heals it.
async fn random_faults(controls: &ClusterHandle, seed: u64, self_healing: bool) -> Result<(), String> {
    let until = Instant::now() + FAULT_PHASE;
    let mut tasks = JoinSet::new();
    if self_healing {
        tasks.spawn(nemesis::wipe_or_damage_disk(controls.clone(), SeededRng::new(seed, "disk"), FAULT_PHASE / 2));
    }
    for hand in 0..NEMESIS_TASKS {
        tasks.spawn(nemesis::inject_faults(controls.clone(), SeededRng::new(seed, &format!("hand {hand}")), until));
    }
    while let Some(ended) = tasks.join_next().await {
        ended.map_err(|error| format!("a nemesis failed: {error}"))?;
    }
    nemesis::heal(controls);
    Ok(())
}

/// Starts the clients, either of all workloads or of only one.
async fn start_workloads(load: &Arc<Load>, only: Option<Workload>) -> JoinSet<()> {
    let mut clients = JoinSet::new();
    for (workload, part) in WORKLOADS {
        let rate = match only {
            None => RATE * part,
            Some(only) if only == workload => RATE,
            Some(_) => continue,
        };
        match workload {
            Workload::Limits => limits::start(load, rate, &mut clients).await,
            Workload::Idempotency => idempotency::start(load, rate, &mut clients),
            Workload::Publishing => publishing::start(load, rate, &mut clients).await,
            Workload::Webhooks => drop(webhooks::start(load, rate, &mut clients).await),
            Workload::Registers => registers::start(load, rate, &mut clients).await,
            Workload::Ahead => ahead::start(load, rate, &mut clients).await,
            Workload::Fresh => fresh::start(load, rate, &mut clients).await,
            Workload::Ordered => ordered::start(load, rate, &mut clients).await,
            Workload::Plans => plans::start(load, rate, &mut clients).await,
            Workload::Quotas => quotas::start(load, rate, &mut clients).await,
            Workload::Reservations => reservations::start(load, rate, &mut clients).await,
            Workload::Billing => billing::start(load, rate, &mut clients).await,
            Workload::Bans => bans::start(load, rate, &mut clients).await,
            Workload::Slots => slots::start(load, rate, &mut clients).await,
            Workload::Batches => batches::start(load, rate, &mut clients).await,
            Workload::Local => local::start(load, rate, &mut clients).await,
            Workload::Hostile | Workload::Gates | Workload::Receiving | Workload::Replays | Workload::Polling => {
                unreachable!("it is not simulated")
            }
        }
    }
    clients
}

/// Waits until every node is ready. The error is the first node that isn't.
async fn all_ready(controls: &ClusterHandle) -> Result<(), onceward_core::cluster::NodeId> {
    let deadline = Instant::now() + READY_MAX;
    for node in &controls.nodes {
        loop {
            let answer = controls.call(*node, "GET", "/readyz".to_owned(), String::new()).await;
            if let Some(answer) = answer
                && answer.await.is_ok_and(|(status, _)| status == 200)
            {
                break;
            }
            if Instant::now() > deadline {
                return Err(*node);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

/// Waits until every shard commits. Having a leader and ready nodes doesn't show that. To write a policy, the system
/// shard must store it, and every data shard must store its copy before the answer is no longer "pending".
async fn all_commit(load: &Arc<Load>) -> Result<(), String> {
    let mut client = load.client("writes after the healing", 1.0);
    let committed = async {
        loop {
            let call =
                ClientCall::PutPolicy { policy: client.unique("healed"), terms: PolicyLimit::bucket(1, 1_000_000, 1) };
            if let CallOutcome::Answered { reply: Reply::Policy { pending: false, .. } } = client.call(call).await {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    let in_time = timeout(COMMIT_MAX, committed).await;
    in_time.map_err(|_| format!("all nodes are ready, but not every shard commits within {COMMIT_MAX:?}"))
}

/// Records the hash of every replica once all replicas of a shard have applied the same entries.
async fn wait_caught_up(controls: &ClusterHandle) -> Result<(), String> {
    let deadline = Instant::now() + CATCH_UP_MAX;
    loop {
        let hashes = hashes(controls).await;
        if let Ok(hashes) = &hashes
            && are_caught_up(hashes)
        {
            hashes.iter().cloned().for_each(|hash| controls.recorder.record(Record::StateHash(hash)));
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("not all replicas have caught up {CATCH_UP_MAX:?} after the last call: {hashes:?}"));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Asks for the hashes of all replicas. The error names a node that doesn't answer.
async fn hashes(controls: &ClusterHandle) -> Result<Vec<StateHash>, String> {
    let mut hashes = Vec::new();
    for node in &controls.nodes {
        let status = controls.status(*node).await.filter(|status| status.cluster_id.is_some());
        let status = status.ok_or_else(|| format!("node {node} does not report its status"))?;
        for shard in status.shards.into_iter().filter(|shard| shard.members.contains(node)) {
            let hash = shard.state_hash.ok_or_else(|| format!("node {node} has no hash of shard {}", shard.id))?;
            let (at_us, applied_index, hash) = (controls.world.now_us(), hash.applied_index, hash.hash);
            hashes.push(StateHash { at_us, node: node.0, shard: shard.id.0, applied_index, hash });
        }
    }
    Ok(hashes)
}

fn are_caught_up(hashes: &[StateHash]) -> bool {
    let mut applied = BTreeMap::new();
    hashes.iter().all(|hash| *applied.entry(hash.shard).or_insert(hash.applied_index) == hash.applied_index)
}

fn run_record(options: &Options, again: String) -> Run {
    Run {
        seed: options.seed,
        nodes: options.nodes,
        data_shards: options.data_shards,
        nemesis: "drawn from the seed".to_owned(),
        workload: "drawn from the seed".to_owned(),
        duration_ms: u64::try_from(FAULT_PHASE.as_millis()).expect("a few seconds"),
        version: String::new(),
        started_at: String::new(),
        command: again,
    }
}
