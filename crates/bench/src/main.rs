//! `onceward-bench` measures the speed and the memory of a cluster. It starts its own cluster in a temporary directory,
//! or uses the one at `--url`, and prints a line for each result.
//!
//! The load generator shares the machine with the nodes that it measures, so it is one thread and does as little as
//! possible.

mod backup;
mod comparison;
mod connection;
mod generator;
mod idempotency;
mod keys;
mod measuring;
mod moves;
mod neighbours;
mod open_loop;
mod plans;
mod receiver;
mod report;
mod scenarios;
mod target;
mod usage;
mod webhooks;

use clap::{Parser, Subcommand, ValueEnum};
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
};

/// Measures speed and memory of Onceward.
#[derive(Debug, Parser)]
#[command(name = "scripts/bench", version, args_conflicts_with_subcommands = true, args_override_self = true)]
pub struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    /// What to measure [default: many-keys one-key multi-check]
    #[arg(value_enum)]
    scenarios: Vec<Scenario>,
    /// How many HTTP connections there are, over all nodes. Each has one request at a time
    #[arg(long, default_value_t = 256)]
    connections: usize,
    /// How many seconds each scenario is measured, after a second of warming up
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Keys that `many-keys` and `multi-check` draw from
    #[arg(long, default_value_t = 100_000)]
    keys: u32,
    /// How many buckets `buckets` and `restart` create, and how many keys `plans` assigns
    #[arg(long, default_value_t = 1_000_000)]
    buckets: u32,
    /// How many idempotency records `records`, `restart` and `backup` create
    #[arg(long, default_value_t = 100_000)]
    records: u32,
    /// Bytes in the bodies that `pairs`, `replays`, `hot-key` and `records` store
    #[arg(long, default_value_t = idempotency::BODY_BYTES)]
    body_bytes: usize,
    /// Endpoints of `webhooks`, each with its own application, or applications of `webhooks-pending`
    #[arg(long, default_value_t = 16)]
    endpoints: u32,
    /// How many pending deliveries `webhooks-pending` creates, and how many messages `webhooks-replay` sends again
    #[arg(long, default_value_t = 50_000)]
    pending: u32,
    /// How many idempotency keys a second expire on the shard of the job in `webhooks-replay`
    #[arg(long, default_value_t = 0)]
    expiring: u32,
    /// How often `failover` kills a leader, and how many rounds `moves` and `plans` have
    #[arg(long, default_value_t = 10)]
    rounds: u16,
    /// The attacks of `neighbours` whose names contain this
    #[arg(long, default_value = "")]
    attack: String,
    /// A node of a running cluster. Repeat it for each node. Without it, a cluster is started and stopped again
    #[arg(long)]
    url: Vec<String>,
    /// Nodes of the cluster that is started
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// Data shards of the cluster that is started
    #[arg(long, default_value_t = 8)]
    data_shards: u16,
    /// A setting of the nodes that are started, like `storage.block_cache_bytes=67108864`
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    set: Vec<(String, toml::Value)>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measures Onceward beside Redis, PostgreSQL and throttlecrab, in turns on this machine
    #[command(long_flag = "compare")]
    Compare(comparison::Options),
    /// What `compare` measures as the ceiling
    #[command(hide = true)]
    ServeNothing { port: u16 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Checks of one bucket each at 100/min, drawn evenly from --keys
    ManyKeys,
    /// Checks of one and the same bucket, which refills fast
    OneKey,
    /// Checks of two buckets at 100/min on two shards
    MultiCheck,
    /// Assigns a plan to --buckets keys; then checks with plans, quotas and slots take turns with plain ones, --rounds times
    Plans,
    /// No requests at all: the CPU time and the memory of idle nodes
    Idle,
    /// Creates --buckets buckets: the disk space and the memory that they take
    Buckets,
    /// Kills a leader with -9 under load, --rounds times: the time until every shard serves again
    Failover,
    /// New idempotency keys, begun and completed
    Pairs,
    /// Begins of completed keys, drawn evenly from a tenth of --keys
    Replays,
    /// All connections begin the same key and wait for the one that got it, then the next key
    HotKey,
    /// Creates --records completed records: the disk space and the memory that they take. Then all expire at once,
    /// under load
    Records,
    /// Creates --buckets buckets and --records records, then kills every node with -9: how long until each is ready again
    Restart,
    /// Creates --records records, backs them up under load and restores them: time, memory, and what checks feel of it
    Backup,
    /// Creates --records records; then a node joins and is drained again and again: what steady checks feel of it
    Moves,
    /// Messages published and delivered to a receiver here: at 40/s, at 200/s and at the sustained maximum
    Webhooks,
    /// Creates --pending deliveries to endpoints that never answer: the disk space and the memory that they take
    WebhooksPending,
    /// Sends --pending messages that came while an endpoint was disabled: how fast, and what other messages feel of it
    WebhooksReplay,
    /// A normal account next to a hostile one that does its worst, and next to a harmless one that calls as often
    Neighbours,
    /// An API by itself, behind nginx, and behind gates with and without limits and idempotency keys
    Edge,
    /// Every scenario above
    All,
}

/// Parses `name=value`. The value is TOML, or else text.
fn setting(text: &str) -> Result<(String, toml::Value), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    let table = toml::from_str::<toml::Table>(&format!("value = {value}"));
    let value = table.ok().and_then(|mut table| table.remove("value")).unwrap_or_else(|| value.into());
    Ok((name.to_owned(), value))
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    if let Some(Command::ServeNothing { port }) = options.command {
        return comparison::serve_nothing(port);
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        match &options.command {
            Some(Command::Compare(comparison)) => comparison::compare(comparison, interrupted()?).await,
            _ => scenarios(&options, interrupted()?).await,
        }
    })
}

/// Ends with Ctrl-C or SIGTERM.
fn interrupted() -> anyhow::Result<impl Future<Output = ()>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

async fn scenarios(options: &Options, interrupted: impl Future<Output = ()>) -> anyhow::Result<()> {
    let scenarios = match options.scenarios.as_slice() {
        [] => vec![Scenario::ManyKeys, Scenario::OneKey, Scenario::MultiCheck],
        chosen if chosen.contains(&Scenario::All) => {
            let all = Scenario::value_variants().iter().copied();
            all.filter(|scenario| *scenario != Scenario::All).collect()
        }
        chosen => chosen.to_vec(),
    };
    if scenarios == [Scenario::Edge] {
        // It needs a cluster of its own.
        return tokio::select! {
            outcome = comparison::edge(options) => outcome,
            () = interrupted => anyhow::bail!("interrupted"),
        };
    }
    let mut target = target::Target::reach(options).await?;
    let measuring = async {
        for scenario in scenarios {
            measure(scenario, &mut target, options).await;
        }
    };
    // A signal ends the measurement, and the nodes are still stopped.
    let interrupted = tokio::select! {
        () = measuring => false,
        () = interrupted => true,
    };
    target.stop().await;
    if interrupted {
        anyhow::bail!("interrupted");
    }
    Ok(())
}

async fn measure(scenario: Scenario, target: &mut target::Target, options: &Options) {
    match scenario {
        Scenario::ManyKeys => scenarios::many_keys(target, options).await,
        Scenario::OneKey => scenarios::one_key(target, options).await,
        Scenario::MultiCheck => scenarios::multi_check(target, options).await,
        Scenario::Plans => {
            if let Err(error) = plans::plans(target, options).await {
                eprintln!("plans: {error:#}");
            }
        }
        Scenario::Idle => scenarios::idle(target, options).await,
        Scenario::Buckets => scenarios::buckets(target, options).await,
        Scenario::Failover => scenarios::failover(target, options).await,
        Scenario::Pairs => idempotency::pairs(target, options).await,
        Scenario::Replays => idempotency::replays(target, options).await,
        Scenario::HotKey => idempotency::hot_key(target, options).await,
        Scenario::Records => idempotency::records(target, options).await,
        Scenario::Restart => scenarios::restart(target, options).await,
        Scenario::Backup => backup::backup(target, options).await,
        Scenario::Moves => {
            if let Err(error) = moves::moves(options).await {
                eprintln!("moves: {error:#}");
            }
        }
        Scenario::Webhooks => webhooks::webhooks(target, options).await,
        Scenario::WebhooksPending => webhooks::pending(target, options).await,
        Scenario::WebhooksReplay => webhooks::replay(target, options).await,
        Scenario::Neighbours => neighbours::neighbours(options).await,
        Scenario::Edge => match comparison::edge(options).await {
            Ok(()) => {}
            Err(error) => eprintln!("edge: {error:#}"),
        },
        Scenario::All => {}
    }
}
