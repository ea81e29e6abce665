//! Nemeses that move replicas: nodes are drained and join, and the number of replicas changes. They go on for all their
//! time, so that other nemeses meet the moves.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::turn::{Bite, REPLICAS_CHANGED, Turn};
use crate::arena::{Arena, REPLICAS};

/// The other number of replicas that a shard can have.
const REPLICAS_MAX: u8 = 5;
/// The probability, in percent, that a node is killed while it is drained or joins.
const DIES_PERCENT: u64 = 25;
/// How long a killed joining node stays down. After this time, the cluster has reversed a replica move to it.
const DEAD: Duration = Duration::from_secs(12);

/// Drains random nodes. They stand by afterwards, so the next nemeses act on a smaller cluster.
pub async fn drain(turn: &mut Turn) -> Result<Bite> {
    let _layout = turn.arena.take_layout().await;
    let before = turn.before().await;
    let mut drained = Vec::new();
    while drained.is_empty() || !turn.left().is_zero() {
        if turn.arena.members().len() == usize::from(REPLICAS) {
            rejoin(&turn.arena).await?;
        }
        let nodes = draw_spare(turn);
        let dies = turn.draw.chance(DIES_PERCENT);
        if dies {
            turn.arena.kill(&nodes[..1]).await;
        }
        turn.arena.drain(&nodes).await?;
        if dies {
            turn.arena.start_node(nodes[0]).await;
        }
        turn.arena.wait_settled(REPLICAS).await?;
        drained.extend(nodes);
    }
    turn.undone().await;
    let mut effects = turn.since(&before, [REPLICAS_CHANGED]).await;
    effects.push(("nodes_drained", drained.len() as u64));
    Ok(Turn::bite(format!("nodes {drained:?}"), effects))
}

/// Lets the standby nodes join, after draining some if there are none. Once all are members, the shards get five
/// replicas and then three again.
pub async fn join(turn: &mut Turn) -> Result<Bite> {
    let _layout = turn.arena.take_layout().await;
    let before = turn.before().await;
    if turn.arena.outsiders().is_empty() {
        let nodes = draw_spare(turn);
        turn.arena.drain(&nodes).await?;
        turn.arena.wait_settled(REPLICAS).await?;
    }
    let nodes = turn.arena.outsiders();
    turn.arena.admit_outsiders().await?;
    if turn.draw.chance(DIES_PERCENT) {
        sleep(turn.draw_ms(0, 1_000)).await;
        turn.arena.kill(&nodes[..1]).await;
        sleep(DEAD).await;
        turn.arena.start_node(nodes[0]).await;
    }
    turn.arena.wait_settled(REPLICAS).await?;
    while !turn.left().is_zero() {
        turn.arena.set_replicas(REPLICAS_MAX).await?;
        turn.arena.set_replicas(REPLICAS).await?;
    }
    turn.undone().await;
    let mut effects = turn.since(&before, [REPLICAS_CHANGED]).await;
    effects.push(("nodes_joined", nodes.len() as u64));
    Ok(Turn::bite(format!("nodes {nodes:?}"), effects))
}

/// Lets the nodes that stand by join, and waits until they have their replicas.
pub async fn rejoin(arena: &Arena) -> Result<()> {
    arena.admit_outsiders().await?;
    arena.wait_settled(REPLICAS).await
}

/// Draws one or more members that the cluster can do without.
fn draw_spare(turn: &mut Turn) -> Vec<u16> {
    let mut members = turn.arena.members();
    turn.draw.shuffle(&mut members);
    let count = turn.draw.between(1, members.len() as u64 - u64::from(REPLICAS));
    members.truncate(count as usize);
    members
}
