//! The `moves` scenario: replicas move between nodes under a steady load.

use std::time::{Duration, Instant};

use anyhow::ensure;
use onceward_tests::{cluster::Cluster, node::Node};
use tokio::{task::spawn_blocking, time::sleep};

use super::report;
use crate::{
    generator::LoadStats,
    idempotency::{RecordSettings, create_records},
    measurement::{SETTLE_TIME, WARM_UP, uniform_checks},
    open_loop::{self, Schedule},
    options::Options,
    systems::{onceward::TargetCluster, running_system::TYPICAL_LIMIT},
};

const RATE_PER_S: u32 = 2_000;
const CONNECTIONS: usize = 64;
const LATE_MAX: Duration = Duration::from_secs(10);

pub async fn moves(target: &mut TargetCluster, options: &Options) -> anyhow::Result<()> {
    report::print_heading("moves", &format!("{RATE_PER_S} checks/s, {} records", options.records));
    let addresses = target.addresses.clone();
    let Some(cluster) = target.local_cluster_mut() else {
        report::print_result("left out", "needs a cluster of its own");
        return Ok(());
    };
    create_records(&addresses, RecordSettings::new(options), options.records, |_| String::new()).await;
    sleep(SETTLE_TIME).await;
    let (node, length) = (cluster.add_node(), options.measurement_duration());
    let (mut quiet, mut moving, mut cycles) = (LoadStats::new(), LoadStats::new(), 0);
    for _ in 0..options.rounds() {
        quiet.merge(measure_checks(&addresses, options).await?);
        let until = Instant::now() + WARM_UP + length;
        let cycling = async {
            while Instant::now() < until {
                join_and_drain(cluster, node).await?;
                cycles += 1;
            }
            anyhow::Ok(())
        };
        moving.merge(tokio::try_join!(measure_checks(&addresses, options), cycling)?.0);
    }
    report::print_latency("while nothing moves", &quiet.latency_us);
    report::print_latency("while replicas move", &moving.latency_us);
    report::print_result("answers while replicas move", format!("{:?}", moving.statuses));
    report::print_result("times that a node joined and was drained", cycles);
    Ok(())
}

async fn measure_checks(addresses: &[String], options: &Options) -> anyhow::Result<LoadStats> {
    let connections =
        open_loop::connect(addresses, uniform_checks(&TYPICAL_LIMIT, options.scenario_keys(), CONNECTIONS)).await?;
    let schedule = Schedule::new(Instant::now(), RATE_PER_S, WARM_UP, options.measurement_duration());
    Ok(LoadStats::sum(open_loop::send_on_schedule(connections, schedule.late_max(LATE_MAX)).await?.seconds))
}

async fn join_and_drain(cluster: &mut Cluster, node: u16) -> anyhow::Result<()> {
    cluster.start(node);
    let (id, address, url) =
        (node.to_string(), format!("127.0.0.1:{}", cluster.node(node).peer_port), cluster.api(1).url);
    // The load generator has one thread, which must not wait for a process.
    let commands = spawn_blocking(move || {
        for command in [&["join", &id, &address][..], &["drain", &id]] {
            let output = Node::run(&[command, &["--url", &url]].concat());
            ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    });
    commands.await??;
    cluster.node(node).stop().await;
    cluster.node(node).wipe();
    Ok(())
}
