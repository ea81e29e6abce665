//! A run from its options to its verdicts: it starts the cluster and the load, runs the nemeses, heals everything,
//! makes the final reads, judges the history and writes the report. It doesn't decide what is correct.

use std::{fs, io::BufReader, net::IpAddr, path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use onceward_checkers::{
    SHARES_USED_UP,
    history::{ClientCall, History, Nemesis, Record, Run},
    periods_seen,
    verdict::Verdict,
};
use onceward_tests::client::ApiClient;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    final_reads::{read_all, wait_for_deliveries},
    load::Load,
    nemesis,
    options::Options,
    progress::ProgressDisplay,
    receivers::Receivers,
    recorder::Recorder,
    saturation,
    test_cluster::{TestCluster, TestClusterOptions},
    upgrade_coverage::UpgradeCoverage,
    wire::{HttpAccess, NodeAccess},
    workload::{self, Workload, receiving},
};

pub const HISTORY_FILE: &str = "history.jsonl";
/// The command that repeats the run.
const RERUN_FILE: &str = "again.txt";
/// The file that lists failures of the cluster itself, one sentence per line.
const CLUSTER_FILE: &str = "cluster.txt";
/// The id of the verdict on failures of the cluster itself, which don't depend on the history.
pub const CLUSTER: &str = "cluster";
/// Fewer than the default, because each shard takes CPU time, and a run has many processes on few cores.
const DATA_SHARDS: u16 = 4;
/// The id of the guarantee about recovery time.
const RECOVERY: &str = "G10";
/// The id of the guarantee about the meaning of a refusal.
const REFUSALS: &str = "G9";
/// How long there is load before the first nemesis and after the last, so that requests are running when each of them
/// acts.
const FAULT_FREE_TIME: Duration = Duration::from_secs(2);
/// How long a client may take to stop. It stops after its current call, which takes less than this.
const CLIENTS_END_MAX: Duration = Duration::from_secs(15);

/// The overall result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunOutcome {
    /// Every guarantee held, and the run proves it.
    Passed,
    /// Every guarantee held, but the run covered less than it should.
    Inconclusive,
    /// A guarantee was violated.
    Failed,
}

/// The results of a run.
pub struct RunResults {
    pub history: History,
    pub verdicts: Vec<Verdict>,
    /// Why the run proves nothing, or less than it should, with a sentence for each reason.
    pub shortcomings: Vec<String>,
}

impl RunResults {
    pub fn violated(&self) -> bool {
        self.verdicts.iter().any(|verdict| !verdict.holds())
    }

    /// Returns whether no guarantee is violated, except perhaps the one about recovery time. Short runs have few
    /// recoveries to check, and on an overloaded machine they say more about the machine.
    pub fn is_clean(&self) -> bool {
        self.verdicts.iter().all(|verdict| verdict.holds() || verdict.promise == RECOVERY)
    }

    pub fn outcome(&self) -> RunOutcome {
        match (self.violated(), self.shortcomings.is_empty()) {
            (true, _) => RunOutcome::Failed,
            (false, false) => RunOutcome::Inconclusive,
            (false, true) => RunOutcome::Passed,
        }
    }
}

pub async fn run(options: &Options, progress: &ProgressDisplay) -> Result<RunResults> {
    let dir = &options.out;
    fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    fs::write(dir.join(RERUN_FILE), options.command_line() + "\n")?;
    let recorder = Recorder::create(&dir.join(HISTORY_FILE))?;
    recorder.record(Record::Run(run_record(options)));
    let shown = CancellationToken::new();
    let display = tokio::spawn(progress.clone().show(recorder.clone(), shown.clone()));
    let watching = tokio::spawn(shown.clone().run_until_cancelled_owned(saturation::watch(recorder.clone())));
    let wrong = run_cluster(options, progress, &recorder).await;
    shown.cancel();
    display.await?;
    watching.await?;
    let history = recorder.finish()?;
    let wrong = wrong?;
    fs::write(dir.join(CLUSTER_FILE), wrong.join("\n"))?;
    check_and_report(dir, history, wrong)
}

/// The part of a run that needs the cluster. Returns what was wrong with the cluster itself.
async fn run_cluster(options: &Options, progress: &ProgressDisplay, recorder: &Recorder) -> Result<Vec<String>> {
    progress.set_status("starting the cluster");
    let mut arena = TestCluster::start(arena_options(options), recorder.clone()).await?;
    let played = run_workloads_and_nemeses(&mut arena, options, progress, recorder).await;
    // If a run fails, the logs are all that is left to look at.
    arena.save_logs(&options.out).await?;
    let mut wrong = arena.failures().await;
    arena.stop().await;
    wrong.extend(played?);
    Ok(wrong)
}

/// Returns the consumer's unexpected answers, and the replicas that don't agree in the end.
async fn run_workloads_and_nemeses(
    arena: &mut TestCluster,
    options: &Options,
    progress: &ProgressDisplay,
    recorder: &Recorder,
) -> Result<Vec<String>> {
    let receivers = Receivers::start(arena.host()).await;
    arena.create_gate(&receivers.upstream_url()).await?;
    let delivered = CancellationToken::new();
    let deliveries = tokio::spawn(receivers.clone().record(arena.direct(), recorder.clone(), delivered.clone()));
    let consumer = receivers.clone().consume(arena.direct(), recorder.clone(), options.seed, delivered.clone());
    let consumer = tokio::spawn(consumer);
    let load = Load::new(
        options.seed,
        access(arena, arena.clients(), HttpAccess::with_short_deadlines),
        receivers.targets(),
        recorder.clone(),
    );
    progress.set_status("setting up the workloads");
    arena.create_receiving_gate(&receivers.app_url()).await?;
    let mut clients = workload::start(&options.workload.items, options.rate, &load, &receivers).await;
    if options.workload.items.contains(&Workload::Receiving) {
        clients.spawn(receiving::edit_route(load.clone(), arena.direct(), receivers.clone()));
    }
    tokio::time::sleep(FAULT_FREE_TIME).await;

    let plan = options.planner()(&options.nemesis.items, options.order, options.time, options.seed);
    nemesis::run_plan(arena, &plan, recorder, &load.pause, &|doing| progress.set_status(doing)).await;
    progress.set_status("healing");
    arena.heal().await;
    tokio::time::sleep(FAULT_FREE_TIME).await;
    load.stop.cancel();
    while let Some(ended) = timeout(CLIENTS_END_MAX, clients.join_next()).await.context("a client does not end")? {
        ended.context("a client failed")?;
    }

    let direct = load.with_nodes(access(arena, arena.direct(), HttpAccess::new));
    progress.set_status("waiting until everything is delivered");
    wait_for_deliveries(&direct).await;
    progress.set_status("reading all that is left");
    read_all(&direct).await;
    delivered.cancel();
    let mut wrong = Vec::from_iter(consumer.await?);
    deliveries.await?;
    progress.set_status("comparing replicas");
    wrong.extend(arena.wait_caught_up().await);
    progress.set_status("judging");
    Ok(wrong)
}

/// Judges a history together with what was wrong with the cluster, and writes the report.
fn check_and_report(dir: &Path, history: History, wrong: Vec<String>) -> Result<RunResults> {
    let mut verdicts = onceward_checkers::check_history(&history);
    let nodes = history.run.as_ref().map_or(0, |run| run.nodes);
    verdicts.push(Verdict {
        judged: vec![("nodes".to_owned(), nodes.into())],
        violations: wrong,
        ..Verdict::new(CLUSTER)
    });
    let mut shortcomings = onceward_checkers::coverage_gaps(&history);
    shortcomings.extend(verdicts.iter().flat_map(|verdict| verdict.inconclusive.clone()));
    shortcomings.extend(never_acted(&history));
    shortcomings.extend(never_judged(&history, &verdicts));
    shortcomings.extend(no_unapplied_checks_lost(&history));
    shortcomings.extend(no_period_began(&history));
    shortcomings.extend(no_batch_decided(&history));
    shortcomings.extend(no_share_used_up(&history, &verdicts));
    shortcomings.extend(UpgradeCoverage::of(&history).iter().flat_map(UpgradeCoverage::shortcomings));
    onceward_report::write(dir, &history, &verdicts, &shortcomings)?;
    Ok(RunResults { history, verdicts, shortcomings })
}

/// Nemeses that were requested, but had no time to act.
fn never_acted(history: &History) -> Vec<String> {
    let asked = history
        .run
        .as_ref()
        .and_then(|run| nemesis::parse(&run.nemesis, run.nodes, run.is_mixed()).ok())
        .unwrap_or_default();
    let acted = |name: &str| history.nemeses.iter().any(|nemesis| nemesis.name == name);
    let missing = asked.into_iter().map(nemesis::NemesisKind::name).filter(|name| !acted(name));
    missing.map(|name| format!("nemesis {name} never acted: the run is too short for all of its nemeses")).collect()
}

/// Reports the guarantees that had nothing to check although all workloads ran. G9 is exempt, because it needs refused
/// calls, which not every nemesis causes.
fn never_judged(history: &History, verdicts: &[Verdict]) -> Vec<String> {
    let all_worked = history.run.as_ref().is_some_and(|run| run.workload == "all");
    let untested = verdicts.iter().filter(|verdict| all_worked && !verdict.tested() && verdict.promise != REFUSALS);
    untested
        .filter(|verdict| verdict.inconclusive.is_empty())
        .map(|verdict| format!("{} could not be judged", verdict.promise))
        .collect()
}

/// Reports a run in which no killed leader had answered checks that it had not applied yet. Such a run shows little
/// about answering from memory.
fn no_unapplied_checks_lost(history: &History) -> Option<String> {
    let mut kills =
        history.nemeses.iter().filter(|nemesis| nemesis.name == nemesis::NemesisKind::KillLeader.name()).peekable();
    let has_lost =
        |nemesis: &Nemesis| nemesis.effects.iter().any(|effect| effect.name == nemesis::KILLED_WITH_UNAPPLIED);
    ((has_workload(history, Workload::Ahead) || has_workload(history, Workload::Fresh))
        && kills.peek().is_some()
        && !kills.any(has_lost))
    .then(|| "no leader was killed that had answered checks and not applied them yet".to_owned())
}

/// Reports a run in which a month ended, but all quota responses were from one period.
fn no_period_began(history: &History) -> Option<String> {
    let has_ended = history.nemeses.iter().any(|nemesis| nemesis.name == nemesis::NemesisKind::MonthEnd.name());
    (has_ended && periods_seen(history) == 1).then(|| "no quota was seen to begin a new period".to_owned())
}

/// Reports a run in which every batch was refused or lost, so that no line of a batch was checked.
fn no_batch_decided(history: &History) -> Option<String> {
    let mut of_checks =
        history.operations.iter().filter(|it| matches!(it.call, ClientCall::Check { .. } | ClientCall::Spend { .. }));
    let is_decided = of_checks.any(|operation| operation.batched && operation.reply().is_some());
    (has_workload(history, Workload::Batches) && !is_decided).then(|| "no batch was decided".to_owned())
}

/// Reports a run in which a node was cut off, but never used up its local share of a limit.
fn no_share_used_up(history: &History, verdicts: &[Verdict]) -> Option<String> {
    let mut judged = verdicts.iter().flat_map(|verdict| &verdict.judged);
    let is_used_up = judged.any(|(what, count)| what == SHARES_USED_UP && *count > 0);
    (has_workload(history, Workload::Local) && !history.isolations.is_empty() && !is_used_up)
        .then(|| "a node was cut off, but no local share was used up".to_owned())
}

fn has_workload(history: &History, workload: Workload) -> bool {
    history.run.as_ref().and_then(|run| workload::parse(&run.workload).ok()).is_some_and(|all| all.contains(&workload))
}

/// Reads the history in a run's directory, judges it again, and writes the report again.
pub fn check(dir: &Path) -> Result<RunResults> {
    let path = dir.join(HISTORY_FILE);
    let file = fs::File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let history = History::read(BufReader::new(file))?;
    // An interrupted run has no such file.
    let wrong = fs::read_to_string(dir.join(CLUSTER_FILE)).unwrap_or_default();
    check_and_report(dir, history, wrong.lines().map(str::to_owned).collect())
}

fn access(
    arena: &TestCluster,
    nodes: Vec<ApiClient>,
    access: fn(ApiClient, ApiClient, IpAddr) -> HttpAccess,
) -> Vec<Arc<dyn NodeAccess>> {
    let nodes = nodes.into_iter().zip(arena.gates());
    nodes.map(|(node, gate)| Arc::new(access(node, gate, arena.host())) as Arc<dyn NodeAccess>).collect()
}

fn arena_options(options: &Options) -> TestClusterOptions {
    let list = |values: &[i64]| toml::Value::Array(values.iter().map(|value| (*value).into()).collect());
    // Together these are five seconds. That is longer than a receiver misbehaves, and short enough to see a delivery
    // given up.
    let schedule = list(&[100, 200, 400, 800, 1_500, 2_000]);
    // A test network may have any of these addresses.
    let private = ["127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16"];
    let private = private.iter().map(|range| toml::Value::from(*range)).collect();
    let settings = [
        ("webhooks.retry_schedule_ms", schedule),
        ("webhooks.timeout_ms", 1_000.into()),
        ("webhooks.allow_private", toml::Value::Array(private)),
    ];
    TestClusterOptions {
        nodes: options.nodes,
        data_shards: DATA_SHARDS,
        net: options.net,
        fault: options.fault.clone(),
        old: options.old.clone(),
        self_healing: options.self_healing,
        settings: settings
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .chain(nemesis::settings(&options.nemesis.items))
            .collect(),
    }
}

fn run_record(options: &Options) -> Run {
    let started_at = Timestamp::now().to_string();
    Run {
        seed: options.seed,
        nodes: options.nodes,
        data_shards: DATA_SHARDS,
        nemesis: options.nemesis.words.clone(),
        workload: options.workload.words.clone(),
        duration_ms: u64::try_from(options.time.as_millis()).expect("no run lasts for centuries"),
        version: version(),
        started_at,
        command: options.command_line(),
    }
}

/// The version of the sources, if they are available.
fn version() -> String {
    let described = std::process::Command::new("git").args(["describe", "--always", "--dirty"]).output();
    let described = described.ok().filter(|output| output.status.success());
    described.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
}
