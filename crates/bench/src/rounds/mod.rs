//! Measures workloads in rounds. The systems take turns in each round, so that all of them see the same machine
//! conditions. They get the same keys and connections from the same load generator.
//!
//! A system runs only during its turn. The tables go to standard output, and all else to standard error.

mod killed_leader;
mod plot;
pub mod ratio;
pub mod results;
mod system_run;

use std::collections::BTreeSet;

use anyhow::{Context, ensure};

use self::{results::BenchmarkResults, system_run::SystemRun};
use crate::{goals, options::Options, plan::BenchmarkPlan};

/// Runs all rounds. Each measurement is added to `results` at once, so that an interrupted run still has results to
/// show.
pub async fn measure(plan: &BenchmarkPlan, options: &Options, results: &mut BenchmarkResults) -> anyhow::Result<()> {
    for round in 0..options.rounds() {
        for group in &plan.groups {
            // Rotate the order, so that no system always goes first.
            let systems = group.systems.iter().cycle().skip(round.into()).take(group.systems.len());
            for system in systems {
                eprintln!("Round {} of {}: {}", round + 1, options.rounds(), system.name());
                SystemRun::execute(*system, group, round, options, results).await.with_context(|| system.name())?;
            }
        }
    }
    ensure!(
        plan.groups.is_empty() || !results.is_empty(),
        "none of these systems is installed and has these workloads"
    );
    Ok(())
}

/// Describes the conditions of the run: arguments, CPU, versions and load average. Call it before anything is started.
pub fn describe_conditions(plan: &BenchmarkPlan, options: &Options) -> String {
    let processors = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = processors.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    let model = model.map_or("unknown", |(_, model)| model.trim());
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let versions: BTreeSet<String> = plan.systems().iter().filter_map(|system| system.version()).collect();
    let versions: String = versions.into_iter().map(|version| format!("; {version}")).collect();
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').next().unwrap_or_default();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (rounds, seconds) = (options.rounds(), options.seconds);
    let nodes = if options.url.is_empty() { options.nodes.into() } else { options.url.len() };
    format!(
        "`scripts/bench {}`\n\nMedians, and ranges of ratios; one with `?` needs more --seconds. Rounds: {rounds}, seconds a measurement: {seconds}, nodes of Onceward: {nodes}. {cores} cores \
        ({model}), shared with the load generator; load average before: {load}{versions}.",
        arguments.join(" ")
    )
}

/// Prints the tables and draws the plot, if anything was measured.
pub fn print_results(conditions: &str, results: &BenchmarkResults, plan: &BenchmarkPlan) -> anyhow::Result<()> {
    if results.is_empty() {
        return Ok(());
    }
    println!("{conditions}\n\n{}", goals::table(&plan.aims, results).unwrap_or_else(|| results.to_markdown()));
    if let Some(file) = &plan.plot {
        std::fs::write(file, plot::draw(results)).with_context(|| file.display().to_string())?;
        eprintln!("The plot is {}", file.display());
    }
    Ok(())
}
