//! Turns the command line into a plan: which workloads to measure, on which systems, and in which order. Nothing is
//! started here.

use std::{path::PathBuf, str::FromStr};

use anyhow::{bail, ensure};
use clap::ValueEnum;

use crate::{
    goals::{GOALS, PerformanceGoal},
    options::{BenchmarkName, Options, cli_name, distinct},
    scenarios::Scenario,
    systems::System,
    workloads::Workload,
};

/// The default of `--connections`.
pub const CONNECTIONS: usize = 256;

pub struct BenchmarkPlan {
    /// Each round measures all groups, one after the other.
    pub groups: Vec<TrialGroup>,
    /// The rows of the `--aims` table: a goal and a connection count each.
    pub aims: Vec<(&'static PerformanceGoal, usize)>,
    pub plot: Option<PathBuf>,
    pub scenarios: Vec<Scenario>,
}

/// A group of systems that take turns at the same trials. Each is started, runs the trials, and is stopped again.
pub struct TrialGroup {
    pub systems: Vec<System>,
    pub trials: Vec<Trial>,
    /// Whether a system runs only the workloads that are [its default](Workload::is_default_for).
    pub only_defaults: bool,
}

/// A measurement that is taken once in each round.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Trial {
    /// The maximum throughput of a workload with this many connections.
    Throughput(Workload, usize),
    /// The latency of the `many-keys` workload at a fixed rate, with this many connections.
    Latency(Rate, usize),
    /// Kills a leader while `many-keys` runs at half of the maximum rate, with this many connections. The node stays
    /// down.
    Kill(usize),
}

/// A fixed request rate that doesn't depend on how fast the responses arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rate {
    PerSecond(u32),
    /// Half of the throughput that the system reached in the same round with the same number of connections.
    HalfOfMaximum,
}

impl FromStr for Rate {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Rate, Self::Err> {
        match text.parse() {
            Ok(per_s @ 1..) => Ok(Rate::PerSecond(per_s)),
            _ if text == "half" => Ok(Rate::HalfOfMaximum),
            _ => Err("write a number of checks a second from 1 on, or `half`"),
        }
    }
}

impl BenchmarkPlan {
    /// Builds the plan and leaves out the systems that aren't installed. `is_installed` is called once for each system.
    pub fn new(options: &Options, is_installed: fn(System) -> bool) -> anyhow::Result<BenchmarkPlan> {
        let compare = options.compare || options.names.contains(&BenchmarkName::Compare);
        let (workloads, scenarios) = selected_benchmarks(options);
        if let Some(scenario) = scenarios.first() {
            ensure!(
                !(compare || options.aims || options.other.is_some() || !options.systems.is_empty()),
                "`{}` is a scenario of Onceward alone: --compare, --aims, --systems and --other take only workloads",
                cli_name(scenario)
            );
        }
        let plot = options.plot.clone().or_else(|| compare.then(|| "comparison.svg".into()));
        let mut plan = BenchmarkPlan { groups: Vec::new(), aims: Vec::new(), plot, scenarios };
        if options.aims {
            ensure!(!compare, "--aims and --compare exclude each other");
            plan.add_goals(&workloads, options)?;
        } else if !workloads.is_empty() || plan.scenarios.is_empty() {
            plan.groups.push(TrialGroup::new(workloads, compare, options));
        } else {
            ensure!(options.rates.is_empty() && plan.plot.is_none(), "--rates and --plot need a workload");
        }
        let missing: Vec<System> = plan.systems().into_iter().filter(|system| !is_installed(*system)).collect();
        plan.groups.iter_mut().for_each(|group| group.systems.retain(|system| !missing.contains(system)));
        Ok(plan)
    }

    pub fn systems(&self) -> Vec<System> {
        distinct(self.groups.iter().flat_map(|group| group.systems.iter().copied()))
    }

    /// Adds a group for each goal, so that both figures of a ratio are measured back to back, on freshly started
    /// systems.
    fn add_goals(&mut self, workloads: &[Workload], options: &Options) -> anyhow::Result<()> {
        if let Some(workload) = workloads.iter().find(|workload| GOALS.iter().all(|aim| aim.workload != **workload)) {
            let known: Vec<String> = GOALS.iter().map(|aim| cli_name(&aim.workload)).collect();
            bail!("`{}` has no aim; these have one: {}", cli_name(workload), known.join(", "));
        }
        for aim in GOALS.iter().filter(|aim| workloads.is_empty() || workloads.contains(&aim.workload)) {
            let connections = options.connections_or(&aim.connections());
            ensure!(
                aim.rate.is_none() || connections.len() == 1,
                "the aim of `{}` takes one number of --connections",
                cli_name(&aim.workload)
            );
            let mut systems = aim.systems();
            systems.retain(|system| options.systems.is_empty() || options.systems.contains(system));
            let mut trials: Vec<Trial> = connections.iter().map(|n| Trial::Throughput(aim.workload, *n)).collect();
            trials.extend(aim.rate.map(|rate| Trial::Latency(rate, connections[0])));
            self.groups.push(TrialGroup { systems: with_other_build(systems, options), trials, only_defaults: false });
            self.aims.extend(connections.into_iter().map(|connections| (aim, connections)));
        }
        if let Some(system) = options.systems.iter().find(|system| !self.systems().contains(system)) {
            bail!("none of these aims has the system `{}`; name it without --aims", cli_name(system));
        }
        Ok(())
    }
}

impl TrialGroup {
    fn new(named: Vec<Workload>, compare: bool, options: &Options) -> TrialGroup {
        let only_defaults = compare && named.is_empty();
        let workloads = match (named.is_empty(), compare) {
            (false, _) => named,
            (true, false) => vec![Workload::ManyKeys, Workload::OneKey, Workload::TwoShards],
            (true, true) => {
                Workload::value_variants().iter().copied().filter(|it| *it <= Workload::PairBatchesToLeader).collect()
            }
        };
        let systems = match (options.systems.is_empty(), compare) {
            (false, _) => options.systems.clone(),
            (true, false) => vec![System::Onceward],
            (true, true) => System::value_variants().to_vec(),
        };
        let connections = options.connections_or(if compare { &[64, CONNECTIONS] } else { &[CONNECTIONS] });
        let most = connections.iter().copied().max().expect("there is a default");
        let compares_many_keys = compare && workloads.contains(&Workload::ManyKeys);

        let mut rates = options.rates.clone();
        if compare && rates.is_empty() {
            rates = vec![Rate::PerSecond(1_000), Rate::PerSecond(5_000)];
        }
        rates.extend(compares_many_keys.then_some(Rate::HalfOfMaximum));
        if options.no_latency {
            rates.clear();
        }

        let mut trials = Vec::new();
        for workload in workloads {
            trials.extend(connections.iter().map(|connections| Trial::Throughput(workload, *connections)));
        }
        trials.extend(rates.contains(&Rate::HalfOfMaximum).then_some(Trial::Throughput(Workload::ManyKeys, most)));
        trials.extend(rates.into_iter().map(|rate| Trial::Latency(rate, most)));
        // A cluster of fewer nodes doesn't survive the kill.
        if compares_many_keys && !options.no_kill && options.nodes >= 3 {
            trials.push(Trial::Kill(most));
        }
        TrialGroup { systems: with_other_build(systems, options), trials: distinct(trials), only_defaults }
    }
}

/// Returns the workloads and the scenarios that are selected on the command line.
fn selected_benchmarks(options: &Options) -> (Vec<Workload>, Vec<Scenario>) {
    let names =
        if options.names.contains(&BenchmarkName::All) { BenchmarkName::value_variants() } else { &options.names };
    let (mut workloads, mut scenarios) = (Vec::new(), Vec::new());
    for name in names {
        match name {
            BenchmarkName::Workload(workload) => workloads.push(*workload),
            BenchmarkName::Scenario(scenario) => scenarios.push(*scenario),
            BenchmarkName::All | BenchmarkName::Compare => {}
        }
    }
    workloads.extend(&options.workloads);
    (workloads, scenarios)
}

/// Inserts the build of `--other` right after Onceward, so that both run while the machine is in the same state.
fn with_other_build(mut systems: Vec<System>, options: &Options) -> Vec<System> {
    systems.retain(|system| *system != System::OncewardOther);
    if options.other.is_some() {
        let index = systems.iter().position(|system| *system == System::Onceward).map_or(0, |index| index + 1);
        systems.insert(index, System::OncewardOther);
    }
    distinct(systems)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{Trial::*, *};
    use crate::{systems::System::*, workloads::Workload::*};

    fn plan(arguments: &str) -> anyhow::Result<BenchmarkPlan> {
        let options = Options::try_parse_from(std::iter::once("bench").chain(arguments.split_whitespace()))?;
        BenchmarkPlan::new(&options, |system| system != Throttlecrab)
    }

    fn groups(arguments: &str) -> Vec<(Vec<System>, Vec<Trial>)> {
        plan(arguments).unwrap().groups.into_iter().map(|group| (group.systems, group.trials)).collect()
    }

    #[test]
    fn workload_names_mean_the_same_with_and_without_compare() {
        let alone = groups("many-keys two-shards --connections 8");
        assert_eq!(alone, [(vec![Onceward], vec![Throughput(ManyKeys, 8), Throughput(TwoShards, 8)])]);
        for compare in ["--compare", "compare"] {
            let compared = groups(&format!("{compare} --workloads many-keys,two-shards --connections 8"));
            let (systems, trials) = &compared[0];
            assert_eq!(
                systems,
                &[Onceward, OncewardLogged, Redis, RedisReplicated, Postgres, PostgresReplicated, Nothing]
            );
            assert_eq!(trials[..2], alone[0].1);
            let rates = [Rate::PerSecond(1_000), Rate::PerSecond(5_000), Rate::HalfOfMaximum];
            assert_eq!(trials[2..5], rates.map(|rate| Latency(rate, 8)));
            assert_eq!(trials[5..], [Kill(8)]);
        }
    }

    #[test]
    fn half_rate_trial_is_preceded_by_a_throughput_trial() {
        let trials = vec![Throughput(Pairs, 256), Throughput(ManyKeys, 256), Latency(Rate::HalfOfMaximum, 256)];
        assert_eq!(groups("pairs --rates half --other /"), [(vec![Onceward, OncewardOther], trials)]);
    }

    #[test]
    fn each_performance_goal_can_be_measured_alone() {
        assert_eq!(plan("--aims").unwrap().aims.len(), 11);
        let app = (vec![Onceward, Redis, Nothing], vec![Throughput(Express, 1)]);
        assert_eq!(groups("--aims express --connections 1"), [app]);
        let pairs = (vec![Onceward, OncewardOther], vec![Throughput(Pairs, 64)]);
        assert_eq!(groups("--aims pairs --systems onceward --other /"), [pairs]);
        let trials = vec![Throughput(ManyKeys, 256), Latency(Rate::HalfOfMaximum, 256)];
        assert_eq!(groups("--aims many-keys"), [(vec![Onceward, RedisReplicated], trials)]);
    }

    #[test]
    fn options_that_would_be_ignored_are_rejected() {
        for (arguments, reason) in [
            ("idle --other /", "is a scenario"),
            ("idle --rates 100", "need a workload"),
            ("--aims one-key", "these have one: fastapi"),
            ("--aims pairs --systems redis", "none of these aims"),
            ("--aims many-keys --connections 1,2", "one number"),
            ("--rates 0", "or `half`"),
        ] {
            let error = plan(arguments).err().unwrap_or_else(|| panic!("{arguments} is accepted")).to_string();
            assert!(error.contains(reason), "{arguments}: {error}");
        }
    }
}
