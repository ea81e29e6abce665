//! Nemeses that move replicas: nodes are drained and join, and the number of replicas changes. They go on for all their
//! time, so that other nemeses meet the moves.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::context::{NemesisContext, NemesisReport, REPLICAS_CHANGED};
use crate::test_cluster::{REPLICAS, TestCluster};

/// The other number of replicas that a shard can have.
const REPLICAS_MAX: u8 = 5;
/// The probability, in percent, that a node is killed while it is drained or joins.
const DIES_PERCENT: u64 = 25;
/// How long a killed joining node stays down. After this time, the cluster has reversed a replica move to it.
const DOWNTIME: Duration = Duration::from_secs(12);

/// Drains random nodes. They stand by afterwards, so the next nemeses act on a smaller cluster.
pub async fn drain(ctx: &mut NemesisContext) -> Result<NemesisReport> {
    let _layout = ctx.cluster.lock_layout().await;
    let before = ctx.before().await;
    let mut drained = Vec::new();
    while drained.is_empty() || !ctx.time_left().is_zero() {
        if ctx.cluster.members().len() == usize::from(REPLICAS) {
            rejoin(&ctx.cluster).await?;
        }
        let nodes = draw_spare(ctx);
        let dies = ctx.rng.chance(DIES_PERCENT);
        if dies {
            ctx.cluster.kill(&nodes[..1]).await;
        }
        ctx.cluster.drain(&nodes).await?;
        if dies {
            ctx.cluster.start_node(nodes[0]).await;
        }
        ctx.cluster.wait_settled(REPLICAS).await?;
        drained.extend(nodes);
    }
    ctx.record_recovery().await;
    let mut effects = ctx.since(&before, [REPLICAS_CHANGED]).await;
    effects.push(("nodes_drained", drained.len() as u64));
    Ok(NemesisContext::report(format!("nodes {drained:?}"), effects))
}

/// Lets the standby nodes join, after draining some if there are none. Once all are members, the shards get five
/// replicas and then three again.
pub async fn join(ctx: &mut NemesisContext) -> Result<NemesisReport> {
    let _layout = ctx.cluster.lock_layout().await;
    let before = ctx.before().await;
    if ctx.cluster.standby_nodes().is_empty() {
        let nodes = draw_spare(ctx);
        ctx.cluster.drain(&nodes).await?;
        ctx.cluster.wait_settled(REPLICAS).await?;
    }
    let nodes = ctx.cluster.standby_nodes();
    ctx.cluster.join_standby_nodes().await?;
    if ctx.rng.chance(DIES_PERCENT) {
        sleep(ctx.draw_ms(0, 1_000)).await;
        ctx.cluster.kill(&nodes[..1]).await;
        sleep(DOWNTIME).await;
        ctx.cluster.start_node(nodes[0]).await;
    }
    ctx.cluster.wait_settled(REPLICAS).await?;
    while !ctx.time_left().is_zero() {
        ctx.cluster.set_replicas(REPLICAS_MAX).await?;
        ctx.cluster.set_replicas(REPLICAS).await?;
    }
    ctx.record_recovery().await;
    let mut effects = ctx.since(&before, [REPLICAS_CHANGED]).await;
    effects.push(("nodes_joined", nodes.len() as u64));
    Ok(NemesisContext::report(format!("nodes {nodes:?}"), effects))
}

/// Lets the nodes that stand by join, and waits until they have their replicas.
pub async fn rejoin(cluster: &TestCluster) -> Result<()> {
    cluster.join_standby_nodes().await?;
    cluster.wait_settled(REPLICAS).await
}

/// Draws one or more members that the cluster can do without.
fn draw_spare(ctx: &mut NemesisContext) -> Vec<u16> {
    let mut members = ctx.cluster.members();
    ctx.rng.shuffle(&mut members);
    let count = ctx.rng.between(1, members.len() as u64 - u64::from(REPLICAS));
    members.truncate(count as usize);
    members
}
