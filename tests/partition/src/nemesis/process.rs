//! Nemeses of processes: they are killed, frozen or restarted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::context::{KILLED_WITH_UNAPPLIED, NemesisContext, NemesisReport};

/// How long a killed leader stays dead. Other leaders are elected and serve.
const DEAD_MS: (u64, u64) = (3_000, 5_000);
/// How long a leader stays frozen: much longer than its lease and the election of a successor.
const PAUSED_MS: (u64, u64) = (3_500, 6_000);
/// The pause between faults on two leaders, so that shards serve again before the next one is lost.
const PAUSE_BETWEEN_LEADERS: Duration = Duration::from_secs(2);

pub async fn kill_one(ctx: &mut NemesisContext) -> NemesisReport {
    let node = ctx.draw_node();
    let _processes = ctx.cluster.lock_processes().await;
    kill_for(ctx, node, Duration::MAX).await;
    NemesisContext::report(format!("node {node}"), [("processes_killed", 1)])
}

pub async fn kill_leader(ctx: &mut NemesisContext) -> NemesisReport {
    let _processes = ctx.cluster.lock_processes().await;
    let before = ctx.before().await;
    let mut killed = Vec::new();
    while ctx.time_left() > PAUSE_BETWEEN_LEADERS {
        let (leader, time) = (ctx.draw_leader().await, ctx.draw_ms(DEAD_MS.0, DEAD_MS.1));
        // Kill the leader while it has answered checks that it has not applied, because then it has the most to lose.
        let leader = ctx.cluster.wait_unapplied(leader).await;
        kill_for(ctx, leader, time).await;
        killed.push(leader.to_string());
        sleep(PAUSE_BETWEEN_LEADERS.min(ctx.time_left())).await;
    }
    let effects = ctx.since(&before, ["leaders_changed", KILLED_WITH_UNAPPLIED]).await;
    NemesisContext::report(format!("leaders {}", killed.join(", ")), effects)
}

/// Kills a node, and starts it again after some time.
async fn kill_for(ctx: &NemesisContext, node: u16, time: Duration) {
    let (led, began) = (ctx.cluster.led_by(node), Instant::now());
    ctx.cluster.kill(&[node]).await;
    let loss = ctx.start_failover_timer(began, &led, &ctx.nodes_except(node));
    ctx.wait_at_most(time).await;
    ctx.record_failover(loss).await;
    ctx.cluster.start_node(node).await;
    ctx.record_recovery().await;
}

/// Kills all nodes at once, as if a rack lost power, except that the page cache survives.
pub async fn kill_all(ctx: &mut NemesisContext) -> NemesisReport {
    let _processes = ctx.cluster.lock_processes().await;
    // This catches running requests in all possible states.
    let (mut rounds, nodes) = (0, ctx.cluster.nodes());
    while !ctx.time_left().is_zero() {
        ctx.cluster.kill(&nodes).await;
        sleep(ctx.draw_ms(200, 1_500)).await;
        for node in &nodes {
            ctx.cluster.start_node(*node).await;
        }
        ctx.record_recovery().await;
        rounds += 1;
        ctx.wait_at_most(PAUSE_BETWEEN_LEADERS).await;
    }
    NemesisContext::report("all nodes", [("processes_killed", rounds * nodes.len() as u64)])
}

/// A leader is frozen until its lease has ended. When it continues, it doesn't know its successor.
pub async fn pause_leader(ctx: &mut NemesisContext) -> NemesisReport {
    let _processes = ctx.cluster.lock_processes().await;
    let before = ctx.before().await;
    let mut paused = Vec::new();
    while ctx.time_left() > PAUSE_BETWEEN_LEADERS {
        let (leader, time) = (ctx.draw_leader().await, ctx.draw_ms(PAUSED_MS.0, PAUSED_MS.1));
        let (led, began) = (ctx.cluster.led_by(leader), Instant::now());
        ctx.cluster.pause(leader).await;
        let loss = ctx.start_failover_timer(began, &led, &ctx.nodes_except(leader));
        ctx.wait_at_most(time).await;
        ctx.record_failover(loss).await;
        ctx.cluster.resume(leader).await;
        ctx.record_recovery().await;
        paused.push(leader.to_string());
        sleep(PAUSE_BETWEEN_LEADERS.min(ctx.time_left())).await;
    }
    let effects = ctx.since(&before, ["leaders_changed"]).await;
    NemesisContext::report(format!("leaders {}", paused.join(", ")), effects)
}

/// Restarts one node after the other and waits for each, as for an upgrade.
pub async fn rolling_restart(ctx: &mut NemesisContext) -> NemesisReport {
    let _processes = ctx.cluster.lock_processes().await;
    let (mut restarted, mut killed) = (0, 0);
    for node in ctx.cluster.nodes() {
        if ctx.cluster.terminate(node).await {
            restarted += 1;
        } else {
            killed += 1;
        }
        ctx.cluster.start_node(node).await;
        ctx.record_recovery().await;
        ctx.cluster.wait_ready(node).await;
    }
    NemesisContext::report("all nodes", [("restarted", restarted), ("killed_as_too_slow", killed)])
}
