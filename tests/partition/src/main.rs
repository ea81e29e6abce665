//! The command line of the partition suite. The exit status is 0 if all guarantees held and the run proves it, 1 if one
//! was violated, 2 if the run could not be made, and 3 if all held but the run covered less than it should.

use std::{
    future::pending,
    os::unix::fs::PermissionsExt as _,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Result, bail};
use clap::{Parser, Subcommand, ValueEnum};
use futures::FutureExt as _;
use jiff::Timestamp;
use onceward_partition::{
    mutations,
    nemesis::{self, NemesisKind, Order},
    options::{Options, Selection, duration},
    progress::ProgressDisplay,
    run::{self, RunOutcome, RunResults},
    summary::summary,
    test_cluster::{NetworkMode, Old},
    workload::{self, Workload},
};
use onceward_tests::config::LAST_RELEASED_FORMAT;
use tokio::signal::unix::{SignalKind, signal};

/// Does to a cluster of real processes what networks, kernels and operators do, and checks that it keeps its promises.
///
/// Without arguments it runs all nemeses in turn, which takes about ten minutes. With --release, the script
/// chooses the optimised build.
#[derive(Parser)]
#[command(name = "scripts/partition", bin_name = "scripts/partition", args_override_self = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The nemeses to run: names with commas between them, or all.
    #[arg(long, default_value = "all", value_parser = |words: &str| Ok::<_, String>(words.to_owned()))]
    nemesis: String,
    /// Whether to run one nemesis after the other, or several at once.
    #[arg(long, value_enum, default_value_t = OrderArg::InTurn)]
    order: OrderArg,
    /// How long to run nemeses, like 90s, 10m or 2h. In turn, each one acts at least once, even if that takes longer.
    #[arg(long, default_value = "10m", value_parser = duration)]
    time: Duration,
    /// The seed of all random decisions. Default: a random one.
    #[arg(long)]
    seed: Option<u64>,
    #[arg(long, default_value_t = 3, value_parser = nodes)]
    nodes: u16,
    /// The workloads of the clients: names with commas between them, or all.
    #[arg(long, default_value = "all", value_parser = workloads)]
    workload: Selection<Workload>,
    /// Calls per second, of all clients together.
    #[arg(long, default_value_t = 150.0, value_parser = rate)]
    rate: f64,
    /// How to break links: with proxies, or with network namespaces (Linux, as root).
    #[arg(long, value_enum, default_value_t = NetArg::Proxy)]
    net: NetArg,
    /// The directory for history and report. Default: partition-runs/<time>-<seed>.
    #[arg(long)]
    out: Option<PathBuf>,
    /// A fault of the product that the run should catch.
    #[arg(long)]
    fault: Option<String>,
    /// Bootstraps the cluster with this `onceward-faults` of an earlier release. Nodes are upgraded and rolled back
    /// during the run, and near its end the upgrade is finished. scripts/upgrade-test builds such a program.
    #[arg(long, value_name = "PROGRAM", value_parser = program)]
    old: Option<PathBuf>,
    /// Like --old, but the old nodes run this build with node.max_format set to this format.
    #[arg(long, value_name = "FORMAT", value_parser = old_format, conflicts_with = "old")]
    old_format: Option<u16>,
    /// Sets cluster.self_healing. Nodes that are wiped or damaged must then come back by themselves, while nodes are
    /// killed. Each turn waits for that, so the run takes two to three times as long as --time.
    #[arg(long, conflicts_with_all = ["old", "old_format"])]
    self_healing: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Judges the history of an earlier run again.
    Check { dir: PathBuf },
    /// Shows that seeded faults of the product are caught, and that the same runs without them are clean.
    Mutations {
        /// Only this fault.
        #[arg(long)]
        fault: Option<String>,
        /// The directory for histories and reports.
        #[arg(long, default_value = "partition-runs/mutations")]
        out: PathBuf,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum OrderArg {
    InTurn,
    Combined,
}

#[derive(Clone, Copy, ValueEnum)]
enum NetArg {
    Proxy,
    Netns,
}

/// The run cannot be made, because of a mistake in the command line or a problem of the machine.
const CANNOT_RUN: u8 = 2;
/// The exit status of a run that violated no guarantee, but covered less than it should.
const INCONCLUSIVE: u8 = 3;
/// The status that shells use for a program that was ended by SIGINT.
const INTERRUPTED: u8 = 130;

fn nodes(text: &str) -> Result<u16, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("a cluster has 3 or 5 nodes".to_owned()),
    }
}

fn program(text: &str) -> Result<PathBuf, String> {
    let path = std::fs::canonicalize(text).map_err(|error| error.to_string())?;
    let is_program = path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0);
    if is_program { Ok(path) } else { Err("it is not an executable file".to_owned()) }
}

fn old_format(text: &str) -> Result<u16, String> {
    let format = text.parse().ok().filter(|format| *format == LAST_RELEASED_FORMAT);
    format.ok_or_else(|| format!("the only older format that this build can run at is {LAST_RELEASED_FORMAT}"))
}

fn workloads(words: &str) -> Result<Selection<Workload>, String> {
    Ok(Selection::new(words, workload::parse(words)?))
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if (1.0..=10_000.0).contains(&rate) => Ok(rate),
        _ => Err("a rate is a number from 1 to 10000".to_owned()),
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // If this is interrupted, all futures are dropped, and with them every process that was started.
    tokio::select! {
        // The test kit panics if a cluster does not start, and has printed the reason.
        status = AssertUnwindSafe(execute(arguments)).catch_unwind() => status.unwrap_or(ExitCode::from(CANNOT_RUN)),
        () = interrupted() => ExitCode::from(INTERRUPTED),
    }
}

async fn execute(arguments: Arguments) -> ExitCode {
    let outcome = match &arguments.command {
        Some(Command::Check { dir }) => run::check(dir).map(|finished| print_summary(&finished, dir)),
        Some(Command::Mutations { fault, out }) => mutations::run_all(fault.as_deref(), out)
            .await
            .map(|caught| if caught { RunOutcome::Passed } else { RunOutcome::Failed }),
        None => match options(arguments) {
            Ok(options) => test(&options).await,
            Err(error) => Err(anyhow::Error::msg(error)),
        },
    };
    match outcome {
        Ok(RunOutcome::Passed) => ExitCode::SUCCESS,
        Ok(RunOutcome::Failed) => ExitCode::FAILURE,
        Ok(RunOutcome::Inconclusive) => ExitCode::from(INCONCLUSIVE),
        Err(error) => {
            eprintln!("scripts/partition: {error:#}");
            ExitCode::from(CANNOT_RUN)
        }
    }
}

/// Waits for Ctrl-C, SIGTERM, or a terminal that is closed.
async fn interrupted() {
    let mut terminated = signal(SignalKind::terminate()).expect("a process may handle SIGTERM");
    let hung_up = async {
        match ignores_hangup() {
            true => pending().await,
            false => signal(SignalKind::hangup()).expect("a process may handle SIGHUP").recv().await,
        }
    };
    tokio::select! {
        result = tokio::signal::ctrl_c() => result.expect("a process may handle SIGINT"),
        _ = terminated.recv() => {}
        _ = hung_up => {}
    }
}

/// Whether the run should continue without its terminal. `nohup` asks for that by ignoring the signal.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 != 0)
}

async fn test(options: &Options) -> Result<RunOutcome> {
    if options.out.join(run::HISTORY_FILE).exists() {
        bail!("{} already contains a run: choose another --out", options.out.display());
    }
    println!("seed {}; again: {}", options.seed, options.command_line());
    if let Some(warning) =
        nemesis::too_short(options.planner(), &options.nemesis.items, options.order, options.time, options.seed)
    {
        println!("{warning}");
    }
    let finished = run::run(options, &ProgressDisplay::new()).await?;
    let outcome = print_summary(&finished, &options.out);
    if outcome != RunOutcome::Passed {
        println!("\nAgain: {}", options.command_line());
    }
    Ok(outcome)
}

fn print_summary(finished: &RunResults, dir: &Path) -> RunOutcome {
    println!("\n{}", summary(finished));
    let outcome = finished.outcome();
    let word = match outcome {
        RunOutcome::Passed => "Passed",
        RunOutcome::Inconclusive => "INCONCLUSIVE: every promise was kept, but the run shows less than it should",
        RunOutcome::Failed => "FAILED",
    };
    println!("{word}. Report: {}", dir.join("index.html").display());
    outcome
}

fn options(arguments: Arguments) -> Result<Options, String> {
    let Arguments {
        command: _,
        nemesis,
        order,
        time,
        seed,
        nodes,
        workload,
        rate,
        net,
        out,
        fault,
        old,
        old_format,
        self_healing,
    } = arguments;
    let kinds: Vec<NemesisKind> = nemesis::parse(&nemesis, nodes, old.is_some() || old_format.is_some())?;
    let seed = seed.unwrap_or_else(|| getrandom::u32().map(u64::from).unwrap_or_default());
    Ok(Options {
        nemesis: Selection::new(&nemesis, kinds),
        order: match order {
            OrderArg::InTurn => Order::InTurn,
            OrderArg::Combined => Order::Combined,
        },
        time,
        seed,
        nodes,
        workload,
        rate,
        net: match net {
            NetArg::Proxy => NetworkMode::Proxy,
            NetArg::Netns => NetworkMode::Netns,
        },
        out: out.unwrap_or_else(|| PathBuf::from("partition-runs").join(format!("{}-{seed}", now()))),
        fault,
        old: old.map(Old::Program).or(old_format.map(Old::Format)),
        self_healing,
    })
}

fn now() -> String {
    Timestamp::now().strftime("%Y%m%dT%H%M%S").to_string()
}
