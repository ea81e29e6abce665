//! Benchmark scenarios. Each does something to an Onceward cluster, such as filling it or killing its nodes, and prints
//! a line for each result.

mod backlog;
mod backup;
mod cluster;
mod command;
mod edge;
mod envoy;
mod growth;
mod month_end;
mod moves;
mod neighbours;
mod payments;
mod plans;
mod publishing;
mod receiver;
mod records;
mod report;
mod slow_disk;
mod sustained;
mod webhooks;

use anyhow::Context;
use clap::ValueEnum;

use crate::{
    options::{Options, cli_name},
    plan::CONNECTIONS,
    systems::onceward::{ClusterVariant, TargetCluster},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Assigns a plan to --buckets keys; then checks with plans, quotas and slots take turns with plain ones
    Plans,
    /// Charges --buckets keys, and lets their periods end at once: what checks feel of it, and how long the export
    /// takes
    MonthEnd,
    /// No requests at all: the CPU time, the traffic and the memory of idle nodes
    Idle,
    /// Creates --buckets buckets: the disk space and the memory that they take
    Buckets,
    /// Kills a leader with -9 under load, --rounds times: the time until every shard serves again
    Failover,
    /// Delays the syncs of one node: what new idempotency keys feel of it in the first --seconds, and after that
    SlowDisk,
    /// Payments in Express that are limited, keyed, written to PostgreSQL and announced by a webhook: with Onceward, and
    /// with Redis, a table of keys and an outbox
    Payments,
    /// Creates --records completed records: the disk space and the memory that they take. Then all expire at once,
    /// under load
    Records,
    /// Completes keys that live for --seconds, at full speed and for ten times that long: whether the lateness of
    /// expiry, the disk and the memory level off
    Sustained,
    /// Creates --buckets buckets and --records records, then kills every node with -9: how long until each is ready
    /// again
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
    /// Events that gates receive and hand on take turns with messages that are published and delivered
    WebhooksReceived,
    /// Publishes --messages in ten steps, and lets them expire: rate, latency, bytes written, memory and disk space
    Growth,
    /// Lets --messages, and then --buckets, come due while new ones are added at full speed: whether expiry is faster
    Backlog,
    /// A normal account next to a hostile one that does its worst, and next to a harmless one that calls as often
    Neighbours,
    /// An API by itself, behind nginx, and behind gates with and without limits and idempotency keys
    Edge,
}

/// Runs each scenario once for each connection count. Each run starts its own cluster, unless `--url` names one.
pub async fn run(scenarios: &[Scenario], options: &Options) -> anyhow::Result<()> {
    for scenario in scenarios {
        for connections in options.connections_or(&[CONNECTIONS]) {
            scenario.run(options, connections).await.with_context(|| cli_name(scenario))?;
        }
    }
    Ok(())
}

impl Scenario {
    async fn run(self, options: &Options, connections: usize) -> anyhow::Result<()> {
        let target = async || TargetCluster::start_or_connect(options, ClusterVariant::Usual).await;
        match self {
            Scenario::Plans => plans::plans(&target().await?, options, connections).await?,
            Scenario::MonthEnd => month_end::month_end(&target().await?, options).await?,
            Scenario::Idle => cluster::run_idle(&target().await?, options).await,
            Scenario::Buckets => cluster::run_buckets(&target().await?, options).await,
            Scenario::Failover => cluster::run_failover(&mut target().await?, options, connections).await,
            Scenario::SlowDisk => slow_disk::slow_disk(options).await?,
            Scenario::Payments => payments::payments(options, connections).await?,
            Scenario::Records => records::records(&target().await?, options).await,
            Scenario::Sustained => sustained::sustained(options, connections).await?,
            Scenario::Restart => cluster::run_restart(&mut target().await?, options).await,
            Scenario::Backup => backup::backup(&mut target().await?, options).await,
            Scenario::Moves => moves::moves(&mut target().await?, options).await?,
            Scenario::Webhooks => webhooks::webhooks(&target().await?, options, connections).await,
            Scenario::WebhooksPending => webhooks::run_pending_deliveries(&target().await?, options, connections).await,
            Scenario::WebhooksReplay => webhooks::run_redelivery_job(&target().await?, options, connections).await,
            Scenario::WebhooksReceived => {
                webhooks::compare_received_with_published(
                    &TargetCluster::start_or_connect(options, ClusterVariant::WithGates).await?,
                    options,
                    connections,
                )
                .await?;
            }
            Scenario::Growth => growth::growth(&mut target().await?, options, connections).await?,
            Scenario::Backlog => backlog::backlog(options, connections).await?,
            Scenario::Neighbours => neighbours::neighbours(options).await,
            Scenario::Edge => edge::edge(options, connections).await?,
        }
        Ok(())
    }
}
