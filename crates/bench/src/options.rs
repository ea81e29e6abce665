//! The command line.

use std::{path::PathBuf, sync::LazyLock, time::Duration};

use clap::{
    Parser, ValueEnum,
    builder::{PossibleValue, PossibleValuesParser, RangedU64ValueParser, TypedValueParser},
    value_parser,
};

use crate::{
    idempotency::{ACCOUNTS, BODY_BYTES},
    keys::KEYS_MAX,
    measurement::WARM_UP,
    plan::Rate,
    scenarios::Scenario,
    systems::System,
    workloads::Workload,
};

/// Measures speed and memory of Onceward, alone or beside other systems.
///
/// A workload is measured in rounds, in which the systems take turns. The tables show medians and their ratios. A
/// scenario, from `plans` on, does something to a cluster of Onceward and reports what follows.
///
/// With --pgo, scripts/bench first builds Onceward with profile-guided optimisation, as releases are built.
#[derive(Debug, Clone, Parser)]
#[command(name = "scripts/bench", version, args_override_self = true)]
pub struct Options {
    /// Workloads and scenarios [default: many-keys one-key two-shards]
    #[arg(value_enum, value_name = "NAME")]
    pub names: Vec<BenchmarkName>,
    /// Further workloads, with commas between them
    #[arg(long, value_enum, value_delimiter = ',', hide_possible_values = true)]
    pub workloads: Vec<Workload>,
    /// How many seconds each measurement takes. It warms up for a fifth of that, and at most for a second
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// How often each measurement is taken [default: 3, and 10 for `failover`]
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    pub rounds: Option<u16>,
    /// Open connections, each with one request at a time. Several numbers, with commas between them, are measured one
    /// after the other [default: 256]
    #[arg(long, value_delimiter = ',', value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    pub connections: Vec<usize>,
    /// Also measures the latency of `many-keys` at these checks a second, however long the answers take. `half` is half
    /// of each system's maximum
    #[arg(long, value_delimiter = ',')]
    pub rates: Vec<Rate>,
    /// How many keys are drawn from [default: as the workload says, and 100000 in scenarios]
    #[arg(long, value_parser = value_parser!(u32).range(1..=i64::from(KEYS_MAX)))]
    pub keys: Option<u32>,
    /// Bytes in the bodies that idempotency keys store
    #[arg(long, default_value_t = BODY_BYTES)]
    pub body_bytes: usize,

    /// Systems that take turns, with commas between them [default: onceward]
    #[arg(long, value_enum, value_delimiter = ',', help_heading = "Comparing")]
    pub systems: Vec<System>,
    /// The program of another build, which then takes turns as `onceward-other`
    #[arg(long, value_name = "PATH", value_parser = |path: &str| std::fs::canonicalize(path))]
    #[arg(required_if_eq("systems", "onceward-other"), help_heading = "Comparing")]
    pub other: Option<PathBuf>,
    /// Changes the defaults to a full comparison: all systems that are installed, the workloads from `many-keys` to
    /// `pair-batches-to-leader`, 64 and 256 connections, latency at 1000/s, 5000/s and half of the maximum, a killed leader,
    /// and a plot
    #[arg(long, help_heading = "Comparing")]
    pub compare: bool,
    /// Prints one table that compares Onceward with what it is meant to keep up with. Workloads, --connections and
    /// --systems select parts of it
    #[arg(long, conflicts_with_all = ["compare", "rates", "no_latency"], help_heading = "Comparing")]
    pub aims: bool,
    /// Measures no latency, neither at --rates nor at half of the maximum
    #[arg(long, help_heading = "Comparing")]
    pub no_latency: bool,
    /// Kills no leader. Otherwise --compare ends each turn of Onceward with a kill under `many-keys` at half of its
    /// maximum
    #[arg(long, help_heading = "Comparing")]
    pub no_kill: bool,
    /// Where to draw a plot (SVG) [default with --compare: comparison.svg]
    #[arg(long, help_heading = "Comparing")]
    pub plot: Option<PathBuf>,

    /// A node of a running cluster. Repeat it for each node. Without it, a cluster is started and stopped again
    #[arg(long, help_heading = "The cluster")]
    pub url: Vec<String>,
    /// Nodes of the cluster that is started
    #[arg(long, default_value_t = 3, help_heading = "The cluster")]
    #[arg(value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|count| count.parse::<u16>()))]
    pub nodes: u16,
    /// Data shards of the cluster that is started
    #[arg(long, default_value_t = 8, help_heading = "The cluster")]
    pub data_shards: u16,
    /// A setting of the nodes that are started, like `storage.block_cache_bytes=67108864`
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_setting, help_heading = "The cluster")]
    pub set: Vec<(String, toml::Value)>,

    /// How many buckets `buckets`, `restart` and `backlog` create, and how many keys `plans` and `month-end` have
    #[arg(long, default_value_t = 1_000_000, help_heading = "Scenarios")]
    pub buckets: u32,
    /// How many idempotency records `records`, `restart`, `moves` and `backup` create
    #[arg(long, default_value_t = 100_000, help_heading = "Scenarios")]
    pub records: u32,
    /// The numbers of accounts with which `sustained` runs, with commas between them. One account has one shard, which
    /// then has all the load
    #[arg(long, value_delimiter = ',', default_values_t = [1, ACCOUNTS], help_heading = "Scenarios")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    pub accounts: Vec<u32>,
    /// Endpoints of `webhooks`, each with its own application, or applications of `webhooks-pending`
    #[arg(long, default_value_t = 16, help_heading = "Scenarios")]
    pub endpoints: u32,
    /// How many pending deliveries `webhooks-pending` creates, and how many messages `webhooks-replay` sends again
    #[arg(long, default_value_t = 50_000, help_heading = "Scenarios")]
    pub pending: u32,
    /// How many idempotency keys a second expire on the shard of the job in `webhooks-replay`
    #[arg(long, default_value_t = 0, help_heading = "Scenarios")]
    pub expiring: u32,
    /// How many messages `growth` and `backlog` publish
    #[arg(long, default_value_t = 500_000, value_parser = value_parser!(u32).range(1..), help_heading = "Scenarios")]
    pub messages: u32,
    /// Bytes in each of these messages
    #[arg(long, default_value_t = 4_000, help_heading = "Scenarios")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(20..=1_000_000))]
    pub message_bytes: usize,
    /// The attacks of `neighbours` whose names contain this
    #[arg(long, default_value = "", help_heading = "Scenarios")]
    pub attack: String,

    /// Makes this process the system `nothing`
    #[arg(long, value_name = "PORT", hide = true)]
    pub serve_nothing: Option<u16>,
}

impl Options {
    /// Returns the duration of one measurement.
    pub fn measurement_duration(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// Returns how long the load runs before a measurement starts.
    pub fn warm_up(&self) -> Duration {
        WARM_UP.min(self.measurement_duration() / 5)
    }

    pub fn rounds(&self) -> u16 {
        self.rounds.unwrap_or(3)
    }

    /// Returns the values of `--connections` without duplicates, or `default` if there are none.
    pub fn connections_or(&self, default: &[usize]) -> Vec<usize> {
        distinct(if self.connections.is_empty() { default } else { &self.connections }.iter().copied())
    }

    /// Returns the number of keys from which a scenario's checks draw at random.
    pub fn scenario_keys(&self) -> u32 {
        self.keys.unwrap_or(100_000)
    }
}

/// Removes duplicates and keeps the order.
pub fn distinct<T: PartialEq>(values: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for value in values {
        if !kept.contains(&value) {
            kept.push(value);
        }
    }
    kept
}

/// A positional argument, which names a workload or a scenario.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum BenchmarkName {
    Workload(Workload),
    Scenario(Scenario),
    All,
    /// Another spelling of `--compare`.
    Compare,
}

impl ValueEnum for BenchmarkName {
    fn value_variants<'a>() -> &'a [BenchmarkName] {
        static NAMES: LazyLock<Vec<BenchmarkName>> = LazyLock::new(|| {
            let workloads = Workload::value_variants().iter().copied().map(BenchmarkName::Workload);
            let scenarios = Scenario::value_variants().iter().copied().map(BenchmarkName::Scenario);
            workloads.chain(scenarios).chain([BenchmarkName::All, BenchmarkName::Compare]).collect()
        });
        &NAMES
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            BenchmarkName::Workload(workload) => workload.to_possible_value(),
            BenchmarkName::Scenario(scenario) => scenario.to_possible_value(),
            BenchmarkName::All => Some(PossibleValue::new("all").help("Everything above")),
            BenchmarkName::Compare => Some(PossibleValue::new("compare").hide(true)),
        }
    }
}

/// Returns the name that a value has on the command line.
pub fn cli_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("every value has a name").get_name().to_owned()
}

/// Parses `name=value`. The value is TOML, or else text.
fn parse_setting(text: &str) -> Result<(String, toml::Value), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    let table = toml::from_str::<toml::Table>(&format!("value = {value}"));
    let value = table.ok().and_then(|mut table| table.remove("value")).unwrap_or_else(|| value.into());
    Ok((name.to_owned(), value))
}
