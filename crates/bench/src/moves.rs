//! The scenario of replicas that move under steady load.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use onceward_tests::{cluster::Cluster, node::Node};
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    Options,
    generator::Measured,
    idempotency::{Run, make},
    keys::Draw,
    measuring::{Drawn, SETTLE, WARM_UP},
    open_loop::{self, Schedule},
    report,
    target::{Target, USUAL_POLICY},
};

const RATE_PER_S: u32 = 2_000;
const CONNECTIONS: u64 = 64;
const LATE_MAX: Duration = Duration::from_secs(10);

pub async fn moves(options: &Options) -> anyhow::Result<()> {
    report::heading("moves", &format!("{RATE_PER_S} checks/s, {} records", options.records));
    let mut target = Target::reach(options).await?;
    make(&target, Run::new(options), options.records, |_| String::new()).await;
    sleep(SETTLE).await;
    let addresses = target.addresses.clone();
    let cluster = target.own_mut().context("this needs a cluster of its own")?;
    let (node, length) = (cluster.add_node(), Duration::from_secs(options.seconds));
    let (mut quiet, mut moving, mut cycles) = (Measured::new(), Measured::new(), 0);
    for _ in 0..options.rounds {
        quiet.add(checks(&addresses, options).await?);
        let until = Instant::now() + WARM_UP + length;
        let cycling = async {
            while Instant::now() < until {
                join_and_drain(cluster, node).await?;
                cycles += 1;
            }
            anyhow::Ok(())
        };
        moving.add(tokio::try_join!(checks(&addresses, options), cycling)?.0);
    }
    report::latency("while nothing moves", &quiet.latency_us);
    report::latency("while replicas move", &moving.latency_us);
    report::line("answers while replicas move", format!("{:?}", moving.statuses));
    report::line("times that a node joined and was drained", cycles);
    target.stop().await;
    Ok(())
}

async fn checks(addresses: &[String], options: &Options) -> anyhow::Result<Measured> {
    let keys = options.keys;
    let requests = (1..=CONNECTIONS).map(Draw::new);
    let requests = requests.map(|mut draw| Drawn::of_policy(USUAL_POLICY, 1, move |slots| slots[0] = draw.below(keys)));
    let connections = open_loop::connect(addresses, requests.collect()).await?;
    let schedule = Schedule::new(Instant::now(), RATE_PER_S, WARM_UP, Duration::from_secs(options.seconds));
    Ok(Measured::sum(open_loop::send(connections, schedule.late_max(LATE_MAX)).await?.seconds))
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
