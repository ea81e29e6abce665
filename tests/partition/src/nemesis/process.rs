//! Nemeses of processes: they are killed, frozen or restarted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::context::{Bite, KILLED_WITH_UNAPPLIED, NemesisContext};

/// How long a killed leader stays dead. Other leaders are elected and serve.
const DEAD_MS: (u64, u64) = (3_000, 5_000);
/// How long a leader stays frozen: much longer than its lease and the election of a successor.
const PAUSED_MS: (u64, u64) = (3_500, 6_000);
/// The pause between faults on two leaders, so that shards serve again before the next one is lost.
const APART: Duration = Duration::from_secs(2);

pub async fn kill_one(ctx: &mut NemesisContext) -> Bite {
    let node = ctx.draw_node();
    let _processes = ctx.arena.take_processes().await;
    dead_for(ctx, node, Duration::MAX).await;
    NemesisContext::bite(format!("node {node}"), [("processes_killed", 1)])
}

pub async fn kill_leader(ctx: &mut NemesisContext) -> Bite {
    let _processes = ctx.arena.take_processes().await;
    let before = ctx.before().await;
    let mut killed = Vec::new();
    while ctx.left() > APART {
        let (leader, time) = (ctx.draw_leader().await, ctx.draw_ms(DEAD_MS.0, DEAD_MS.1));
        // Kill the leader while it has answered checks that it has not applied, because then it has the most to lose.
        let leader = ctx.arena.wait_unapplied(leader).await;
        dead_for(ctx, leader, time).await;
        killed.push(leader.to_string());
        sleep(APART.min(ctx.left())).await;
    }
    let effects = ctx.since(&before, ["leaders_changed", KILLED_WITH_UNAPPLIED]).await;
    NemesisContext::bite(format!("leaders {}", killed.join(", ")), effects)
}

/// Kills a node, and starts it again after some time.
async fn dead_for(ctx: &NemesisContext, node: u16, time: Duration) {
    let (led, began) = (ctx.arena.led_by(node), Instant::now());
    ctx.arena.kill(&[node]).await;
    let loss = ctx.lost(began, &led, &ctx.nodes_but(node));
    ctx.last_for(time).await;
    ctx.record_failover(loss).await;
    ctx.arena.start_node(node).await;
    ctx.undone().await;
}

/// Kills all nodes at once, as if a rack lost power, except that the page cache survives.
pub async fn kill_all(ctx: &mut NemesisContext) -> Bite {
    let _processes = ctx.arena.take_processes().await;
    // This catches running requests in all possible states.
    let (mut rounds, nodes) = (0, ctx.arena.nodes());
    while !ctx.left().is_zero() {
        ctx.arena.kill(&nodes).await;
        sleep(ctx.draw_ms(200, 1_500)).await;
        for node in &nodes {
            ctx.arena.start_node(*node).await;
        }
        ctx.undone().await;
        rounds += 1;
        ctx.last_for(APART).await;
    }
    NemesisContext::bite("all nodes", [("processes_killed", rounds * nodes.len() as u64)])
}

/// A leader is frozen until its lease has ended. When it continues, it doesn't know its successor.
pub async fn pause_leader(ctx: &mut NemesisContext) -> Bite {
    let _processes = ctx.arena.take_processes().await;
    let before = ctx.before().await;
    let mut paused = Vec::new();
    while ctx.left() > APART {
        let (leader, time) = (ctx.draw_leader().await, ctx.draw_ms(PAUSED_MS.0, PAUSED_MS.1));
        let (led, began) = (ctx.arena.led_by(leader), Instant::now());
        ctx.arena.pause(leader).await;
        let loss = ctx.lost(began, &led, &ctx.nodes_but(leader));
        ctx.last_for(time).await;
        ctx.record_failover(loss).await;
        ctx.arena.resume(leader).await;
        ctx.undone().await;
        paused.push(leader.to_string());
        sleep(APART.min(ctx.left())).await;
    }
    let effects = ctx.since(&before, ["leaders_changed"]).await;
    NemesisContext::bite(format!("leaders {}", paused.join(", ")), effects)
}

/// Restarts one node after the other and waits for each, as for an upgrade.
pub async fn rolling_restart(ctx: &mut NemesisContext) -> Bite {
    let _processes = ctx.arena.take_processes().await;
    let (mut restarted, mut killed) = (0, 0);
    for node in ctx.arena.nodes() {
        if ctx.arena.terminate(node).await {
            restarted += 1;
        } else {
            killed += 1;
        }
        ctx.arena.start_node(node).await;
        ctx.undone().await;
        ctx.arena.wait_ready(node).await;
    }
    NemesisContext::bite("all nodes", [("restarted", restarted), ("killed_as_too_slow", killed)])
}
