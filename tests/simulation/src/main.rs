//! `simulate` runs many seeds, each in a process of its own, and reports their results.
//!
//! Each seed needs its own process, because some of the code keeps state in the process (numbers of actors, of
//! transfers, of runtimes), and the seed must decide everything. Besides, a process can be killed if its seed never
//! ends.

use std::{
    collections::BTreeSet,
    env, fs, io,
    path::{Path, PathBuf},
    pin::pin,
    process::{ExitCode, Output, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Parser;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use onceward_partition::workload::Workload;
use onceward_simulation::{
    panics,
    randomness::seeded,
    run::{self, RunResults},
    watchdog::wait_for_time_limit,
};
use onceward_tests::rng::SeededRng;
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
};

/// The same allocator as in the product. It is faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The real time after which a seed counts as hung at a point where virtual time doesn't pass. A seed normally takes a
/// second or two. Time spent waiting for a CPU doesn't count, so a busy machine fails no seed.
const REAL_TIME_MAX: Duration = Duration::from_secs(120);

/// The prefix of the line in which a seed reports its coverage: which guarantees were checked and which faults were
/// injected.
const COVERAGE_PREFIX: &str = "shown: ";

/// Simulates clusters, one for each seed, and checks that they kept the product's promises.
///
/// With RUST_LOG set, the logs of the nodes go to stderr.
#[derive(Parser)]
#[command(name = "scripts/simulate", args_override_self = true)]
struct Options {
    /// How many seeds to run.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// How many seeds run at the same time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// A deliberate mistake in the product, to test the checkers. Needs the feature `faults`.
    #[arg(long, value_name = "NAME")]
    fault: Option<String>,
    /// The only workload of the clients, as in scripts/partition. Default: the seed decides.
    #[arg(long, value_name = "NAME", value_parser = workload)]
    workload: Option<Workload>,
    /// Inflict only faults that last, during which a sound majority must serve. Default: a quarter of the seeds end so.
    #[arg(long)]
    liveness: bool,
    /// End no seed with faults that last. That phase takes most of its seed's time.
    #[arg(long, conflicts_with = "liveness")]
    no_liveness: bool,
    /// Set cluster.self_healing. In each seed, a node loses its disk or is damaged, and no operator helps.
    #[arg(long, conflicts_with = "liveness")]
    self_healing: bool,
    /// Stop at the first seed that fails.
    #[arg(long)]
    stop_at_failure: bool,
    /// Stop at the first seed that breaks one of these promises, such as G3,G7.
    #[arg(long, value_name = "PROMISES", value_delimiter = ',', value_parser = promise)]
    stop_at: Vec<String>,
    /// The directory for the histories of failed seeds, with a page for each.
    #[arg(long, value_name = "DIR", default_value = "simulation-failures")]
    out: PathBuf,
    /// Keep the histories of all seeds.
    #[arg(long)]
    keep: bool,
    /// Run the first seed in this process.
    #[arg(long, hide = true)]
    alone: bool,
}

impl Options {
    /// The command that repeats a seed.
    fn rerun_command(&self, seed: u64) -> String {
        format!(
            "scripts/simulate --first {seed} --seeds 1{}",
            self.seed_arguments().map(|option| format!(" {option}")).collect::<String>()
        )
    }

    /// The options that change what a seed does.
    fn seed_arguments(&self) -> impl Iterator<Item = String> {
        let fault = self.fault.as_ref().map(|fault| format!("--fault={fault}"));
        let workload = self.workload.map(|workload| format!("--workload={}", workload.name()));
        let liveness = self.liveness.then_some("--liveness").or(self.no_liveness.then_some("--no-liveness"));
        let flags = liveness.into_iter().chain(self.self_healing.then_some("--self-healing"));
        fault.into_iter().chain(workload).chain(flags.map(str::to_owned))
    }

    fn phases(&self, seed: u64) -> run::Phases {
        let is_drawn = !self.no_liveness && SeededRng::new(seed, "phases").chance(25);
        run::Phases {
            random_faults: !self.liveness,
            self_healing: self.self_healing,
            liveness: self.liveness || is_drawn,
        }
    }
}

fn workload(name: &str) -> Result<Workload, String> {
    let all = run::WORKLOADS.map(|(workload, _)| workload);
    let found = all.into_iter().find(|workload| workload.name() == name);
    found.ok_or_else(|| format!("the workloads are {}", all.map(Workload::name).join(", ")))
}

fn promise(name: &str) -> Result<String, String> {
    let all: Vec<&str> = onceward_checkers::all().iter().map(|checker| checker.promise()).collect();
    all.contains(&name).then(|| name.to_owned()).ok_or_else(|| format!("the promises are {}", all.join(", ")))
}

fn main() -> ExitCode {
    let options = Options::parse();
    let clean = if options.alone { alone(&options) } else { run_until_interrupted(&options) };
    match clean {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("simulate: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Runs one seed in this process. Returns whether all guarantees held.
fn alone(options: &Options) -> Result<bool> {
    choose_fault(options.fault.as_deref())?;
    if env::var_os("RUST_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_writer(io::stderr).init();
    }
    panics::watch();
    let (seed, again) = (options.first, options.rerun_command(options.first));
    let finished = seeded(seed, || run::run(seed, options.workload, options.phases(seed), again))
        .map_err(|_| anyhow!("the simulation itself failed"))?;
    println!("{COVERAGE_PREFIX}{}", finished.coverage().collect::<Vec<_>>().join(" "));
    println!("{} operations, {} deliveries", finished.history.operations.len(), finished.history.deliveries.len());
    for verdict in &finished.verdicts {
        verdict.violations.iter().for_each(|violation| println!("  {}: {violation}", verdict.promise));
    }
    let clean = finished.is_clean();
    if !clean || options.keep {
        write(&options.out.join(format!("seed-{seed}")), &finished)?;
    }
    Ok(clean)
}

fn write(dir: &Path, finished: &RunResults) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    onceward_report::write(dir, &finished.history, &finished.verdicts, &[])?;
    onceward_report::write_history(&dir.join("history.jsonl"), &finished.history)?;
    Ok(())
}

/// One log entry in this many is refused although its leader stays the leader.
#[cfg(feature = "faults")]
const REFUSED_EVERY: u64 = 50;

#[cfg(feature = "faults")]
fn choose_fault(name: Option<&str>) -> Result<()> {
    onceward_core::faults::reject_every_nth_entry(REFUSED_EVERY);
    if let Some(name) = name {
        onceward_core::faults::enable(name.parse().map_err(anyhow::Error::msg)?);
    }
    Ok(())
}

#[cfg(not(feature = "faults"))]
fn choose_fault(name: Option<&str>) -> Result<()> {
    match name {
        Some(_) => bail!("this program was built without the feature `faults`, so it has no deliberate mistakes"),
        None => Ok(()),
    }
}

/// Runs all seeds, each in its own process. Returns whether all guarantees held in all of them.
#[tokio::main(flavor = "current_thread")]
async fn run_until_interrupted(options: &Options) -> Result<bool> {
    choose_fault(options.fault.as_deref())?;
    // When this returns, everything unfinished is dropped, and with it all processes that were started.
    tokio::select! {
        biased;
        () = interrupted() => bail!("interrupted"),
        clean = all(options) => clean,
    }
}

/// Waits for Ctrl-C or SIGTERM.
async fn interrupted() {
    let mut terminated = signal(SignalKind::terminate()).expect("a process may handle SIGTERM");
    tokio::select! {
        result = tokio::signal::ctrl_c() => result.expect("a process may handle SIGINT"),
        _ = terminated.recv() => {}
    }
}

async fn all(options: &Options) -> Result<bool> {
    let (began, mut failed) = (Instant::now(), 0);
    let seeds = stream::iter((options.first..=u64::MAX).take(usize::try_from(options.seeds)?));
    let mut ended = pin!(seeds.map(|seed| run_seed_process(options, seed)).buffer_unordered(options.jobs.max(1)));
    let (mut done, mut shown) = (0, BTreeSet::new());
    while let Some(seed) = ended.try_next().await? {
        done += 1;
        shown.extend(seed.shown);
        if let Some(failure) = seed.failure {
            failed += 1;
            print!("{failure}");
            if options.stop_at_failure
                || options.stop_at.iter().any(|promise| run::reports_violation(&failure, promise))
            {
                break;
            }
        }
    }
    println!("{COVERAGE_PREFIX}{}", shown.into_iter().collect::<Vec<_>>().join(" "));
    let seconds = began.elapsed().as_secs_f64();
    println!("{done} seeds in {seconds:.1} s ({:.1} a second), {failed} failed", f64::from(done) / seconds);
    Ok(failed == 0)
}

/// The result of a seed.
struct SeedResult {
    /// A description of the failure, if it failed.
    failure: Option<String>,
    shown: Vec<String>,
}

/// Runs a seed in a process of its own.
async fn run_seed_process(options: &Options, seed: u64) -> Result<SeedResult> {
    let mut command = Command::new(env::current_exe().context("the file of this program no longer exists")?);
    command.arg("--alone").args(["--first", &seed.to_string()]).arg("--out").arg(&options.out);
    command.args(options.keep.then_some("--keep"));
    command.args(options.seed_arguments());
    let logs = if env::var_os("RUST_LOG").is_some() { Stdio::inherit() } else { Stdio::piped() };
    // The process gets its own group, so that Ctrl-C reaches only this one. Otherwise the seed would seem to have
    // failed.
    let process = command.stdout(Stdio::piped()).stderr(logs).process_group(0).kill_on_drop(true).spawn();
    let process = process.context("a seed cannot be started")?;
    let pid = process.id().context("a seed has no process")?;
    let (told, shown) = tokio::select! {
        output = process.wait_with_output() => told(&output?),
        () = wait_for_time_limit(pid, REAL_TIME_MAX) => {
            (Some(format!("  it was killed after {REAL_TIME_MAX:?}: it hangs\n")), Vec::new())
        }
    };
    let failure = told.map(|told| format!("seed {seed} failed; again: {}\n{told}", options.rerun_command(seed)));
    Ok(SeedResult { failure, shown })
}

/// Parses the output of a seed into a description of its failure, if there was one, and its coverage. A process that
/// crashed or was killed has failed, too.
fn told(output: &Output) -> (Option<String>, Vec<String>) {
    let text = String::from_utf8_lossy(&output.stdout);
    let (shown, rest) =
        text.strip_prefix(COVERAGE_PREFIX).and_then(|text| text.split_once('\n')).unwrap_or(("", &text));
    let failure = match output.status.code() {
        Some(0) => None,
        Some(1) => Some(rest.to_owned()),
        _ => Some(rest.to_owned() + &String::from_utf8_lossy(&output.stderr)),
    };
    (failure, shown.split_whitespace().map(str::to_owned).collect())
}
