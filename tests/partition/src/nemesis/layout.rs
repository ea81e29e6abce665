//! Nemeses that move replicas: nodes are drained and join, and the number of replicas changes. They go on for all their
//! time, so that other nemeses meet the moves.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::context::{Bite, NemesisContext, REPLICAS_CHANGED};
use crate::arena::{Arena, REPLICAS};

/// The other number of replicas that a shard can have.
const REPLICAS_MAX: u8 = 5;
/// The probability, in percent, that a node is killed while it is drained or joins.
const DIES_PERCENT: u64 = 25;
/// How long a killed joining node stays down. After this time, the cluster has reversed a replica move to it.
const DEAD: Duration = Duration::from_secs(12);

/// Drains random nodes. They stand by afterwards, so the next nemeses act on a smaller cluster.
pub async fn drain(ctx: &mut NemesisContext) -> Result<Bite> {
    let _layout = ctx.arena.take_layout().await;
    let before = ctx.before().await;
    let mut drained = Vec::new();
    while drained.is_empty() || !ctx.left().is_zero() {
        if ctx.arena.members().len() == usize::from(REPLICAS) {
            rejoin(&ctx.arena).await?;
        }
        let nodes = draw_spare(ctx);
        let dies = ctx.draw.chance(DIES_PERCENT);
        if dies {
            ctx.arena.kill(&nodes[..1]).await;
        }
        ctx.arena.drain(&nodes).await?;
        if dies {
            ctx.arena.start_node(nodes[0]).await;
        }
        ctx.arena.wait_settled(REPLICAS).await?;
        drained.extend(nodes);
    }
    ctx.undone().await;
    let mut effects = ctx.since(&before, [REPLICAS_CHANGED]).await;
    effects.push(("nodes_drained", drained.len() as u64));
    Ok(NemesisContext::bite(format!("nodes {drained:?}"), effects))
}

/// Lets the standby nodes join, after draining some if there are none. Once all are members, the shards get five
/// replicas and then three again.
pub async fn join(ctx: &mut NemesisContext) -> Result<Bite> {
    let _layout = ctx.arena.take_layout().await;
    let before = ctx.before().await;
    if ctx.arena.outsiders().is_empty() {
        let nodes = draw_spare(ctx);
        ctx.arena.drain(&nodes).await?;
        ctx.arena.wait_settled(REPLICAS).await?;
    }
    let nodes = ctx.arena.outsiders();
    ctx.arena.admit_outsiders().await?;
    if ctx.draw.chance(DIES_PERCENT) {
        sleep(ctx.draw_ms(0, 1_000)).await;
        ctx.arena.kill(&nodes[..1]).await;
        sleep(DEAD).await;
        ctx.arena.start_node(nodes[0]).await;
    }
    ctx.arena.wait_settled(REPLICAS).await?;
    while !ctx.left().is_zero() {
        ctx.arena.set_replicas(REPLICAS_MAX).await?;
        ctx.arena.set_replicas(REPLICAS).await?;
    }
    ctx.undone().await;
    let mut effects = ctx.since(&before, [REPLICAS_CHANGED]).await;
    effects.push(("nodes_joined", nodes.len() as u64));
    Ok(NemesisContext::bite(format!("nodes {nodes:?}"), effects))
}

/// Lets the nodes that stand by join, and waits until they have their replicas.
pub async fn rejoin(arena: &Arena) -> Result<()> {
    arena.admit_outsiders().await?;
    arena.wait_settled(REPLICAS).await
}

/// Draws one or more members that the cluster can do without.
fn draw_spare(ctx: &mut NemesisContext) -> Vec<u16> {
    let mut members = ctx.arena.members();
    ctx.draw.shuffle(&mut members);
    let count = ctx.draw.between(1, members.len() as u64 - u64::from(REPLICAS));
    members.truncate(count as usize);
    members
}
