//! `onceward-bench` measures the speed and memory use of Onceward, alone or in comparison with other systems.
//!
//! The command line ([`options`]) names workloads and scenarios, and is turned into a [`plan`]. [`workloads`] define
//! the requests. They are measured in [`rounds`], in which the [`systems`] take turns. [`scenarios`] do something to a
//! cluster, such as killing its nodes, and report the effects.
//!
//! The load generator ([`generator`], [`open_loop`]) shares the machine with the system under test, so it uses one
//! thread and does as little as possible.

mod bodies;
mod connection;
mod generator;
mod goals;
mod idempotency;
mod keys;
mod measurement;
mod open_loop;
mod options;
mod plan;
mod rounds;
mod scenarios;
mod systems;
mod usage;
mod workloads;

use anyhow::anyhow;
use clap::Parser;
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
};

use crate::{options::Options, plan::BenchmarkPlan, rounds::results::BenchmarkResults};

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    if let Some(port) = options.serve_nothing {
        return systems::nothing::serve(port);
    }
    let plan = BenchmarkPlan::new(&options, systems::System::is_installed)?;
    Builder::new_current_thread().enable_all().build()?.block_on(run(&plan, &options))
}

/// Runs the plan. On Ctrl-C or SIGTERM, it still stops the processes that it started and prints the results so far.
async fn run(plan: &BenchmarkPlan, options: &Options) -> anyhow::Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut interrupted = async || {
        tokio::select! {
            _ = interrupt.recv() => Err(anyhow!("interrupted")),
            _ = terminate.recv() => Err(anyhow!("interrupted")),
        }
    };
    let (conditions, mut results) = (rounds::describe_conditions(plan, options), BenchmarkResults::default());
    let outcome = tokio::select! {
        outcome = rounds::measure(plan, options, &mut results) => outcome,
        outcome = interrupted() => outcome,
    };
    rounds::print_results(&conditions, &results, plan)?;
    outcome?;
    tokio::select! {
        outcome = scenarios::run(&plan.scenarios, options) => outcome,
        outcome = interrupted() => outcome,
    }
}
