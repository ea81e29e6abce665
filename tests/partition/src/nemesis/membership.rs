//! Nemeses of membership: a node loses its disk or a part of it, and is replaced while the cluster serves,
//! by an operator or by itself.

use std::time::Duration;

use onceward_tests::damage::Damage;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::context::{Bite, NemesisContext};

/// How long a replacement may take on a busy machine. The state of every shard must be sent.
const REPLACED_MAX: Duration = Duration::from_secs(60);
/// The time for healing after the last kill. A node that keeps exiting needs several starts.
const HEALED_MAX: Duration = Duration::from_secs(90);
/// How many processes are killed while a node heals.
const KILLS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn replace_node(ctx: &mut NemesisContext) -> Bite {
    replace(ctx, None).await
}

/// A stopped node loses a part of its write-ahead logs. It must refuse to start.
pub async fn damaged_log(ctx: &mut NemesisContext) -> Bite {
    let damage = *ctx.draw.pick(&Damage::OF_LOGS);
    replace(ctx, Some(damage)).await
}

/// Bits flip in the table files of a stopped node. It must exit when it reads them.
pub async fn damaged_table(ctx: &mut NemesisContext) -> Bite {
    replace(ctx, Some(Damage::TableBitsFlipped)).await
}

/// Wipes or damages a node's disk, and replaces the node. It acts only while all nodes are up and serve, so that the
/// others have everything that was on the disk.
async fn replace(ctx: &mut NemesisContext, damage: Option<Damage>) -> Bite {
    let _layout = ctx.arena.take_layout().await;
    let node = ctx.draw_node();
    let others = ctx.nodes_but(node);
    let _links = ctx.arena.take_links().await;
    let _processes = ctx.arena.take_processes().await;
    let (nodes, shards) = (ctx.arena.nodes(), ctx.arena.shards());
    let sound = timeout(REPLACED_MAX, ctx.arena.wait_serving(&nodes, &shards)).await.is_ok();
    if !sound {
        return NemesisContext::bite(format!("node {node}: not replaced, because the others did not serve"), []);
    }
    if ctx.arena.is_self_healing() {
        return heal(ctx, node, damage).await;
    }
    let led = match damage {
        Some(damage) => {
            expect_refusal(ctx, node, damage).await;
            Vec::new()
        }
        None => ctx.arena.led_by(node),
    };
    let began = Instant::now();
    ctx.arena.kill(&[node]).await;
    let loss = ctx.lost(began, &led, &others);
    ctx.arena.wipe(node).await;
    ctx.last().await;
    ctx.record_failover(loss).await;
    let asked = request_replacement(ctx, node, &others).await;
    ctx.arena.start_node(node).await;
    let ready = ctx.arena.wait_ready(node).await;
    // The time until the node is ready depends on how much state must be sent.
    ctx.undone().await;
    NemesisContext::bite(format!("node {node}"), [("nodes_replaced", u64::from(asked && ready))])
}

/// Wipes or damages a node's disk, and lets the node heal itself. The only help is a restart whenever it exits.
/// Meanwhile, any node may be killed.
async fn heal(ctx: &mut NemesisContext, node: u16, damage: Option<Damage>) -> Bite {
    let arena = ctx.arena.clone();
    if let Some(damage) = damage {
        stop_for(ctx, node, damage).await;
        arena.damage(node, damage).await;
    } else {
        arena.kill(&[node]).await;
        arena.wipe(node).await;
    }
    let supervise = async || {
        arena.supervise(node).await;
        while !arena.is_ready(node).await {
            sleep(POLL_INTERVAL).await;
            arena.supervise(node).await;
        }
    };
    for _ in 0..KILLS {
        // If the node has healed by then, the kill tests its new state.
        let _ = timeout(ctx.draw_ms(300, 5_000), supervise()).await;
        let killed = ctx.draw_node();
        arena.kill(&[killed]).await;
        sleep(ctx.draw_ms(0, 2_000)).await;
        if killed != node {
            arena.start_node(killed).await;
        }
    }
    let is_healed = timeout(HEALED_MAX, supervise()).await.is_ok();
    if !is_healed {
        arena.give_up(format!("after {damage:?}, node {node} did not heal itself within {HEALED_MAX:?}"));
    }
    arena.start_node(node).await;
    ctx.undone().await;
    NemesisContext::bite(format!("node {node}"), [("nodes_healed", u64::from(is_healed))])
}

/// Stops the node, after making sure that it has the files that the damage applies to.
async fn stop_for(ctx: &NemesisContext, node: u16, damage: Damage) {
    if damage == Damage::TableBitsFlipped {
        // A start makes table files from the logs.
        ctx.arena.terminate(node).await;
        ctx.arena.start_node(node).await;
        ctx.arena.wait_ready(node).await;
    }
    ctx.arena.terminate(node).await;
}

async fn expect_refusal(ctx: &NemesisContext, node: u16, damage: Damage) {
    stop_for(ctx, node, damage).await;
    if !ctx.arena.refuses(node, damage).await {
        ctx.arena
            .record_failure(format!("after {damage:?}, node {node} did not exit with the file's name and a way out"));
    }
}

/// Asks one of the other nodes to let the empty node come back.
async fn request_replacement(ctx: &NemesisContext, node: u16, others: &[u16]) -> bool {
    let path = format!("/v1/cluster/nodes/{node}/replace");
    let deadline = Instant::now() + REPLACED_MAX;
    while Instant::now() < deadline {
        for other in others {
            let answer = ctx.arena.observer_of(*other).try_json("POST", &path, &json!({})).await;
            if answer.is_ok_and(|answer| answer.status == 200) {
                return true;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}
