//! Nemeses of membership: a node loses its disk or a part of it, and is replaced while the cluster serves,
//! by an operator or by itself.

use std::time::Duration;

use onceward_tests::damage::Damage;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::context::{NemesisContext, NemesisReport};

/// How long a replacement may take on a busy machine. The state of every shard must be sent.
const REPLACED_MAX: Duration = Duration::from_secs(60);
/// The time for healing after the last kill. A node that keeps exiting needs several starts.
const HEALED_MAX: Duration = Duration::from_secs(90);
/// How many processes are killed while a node heals.
const KILLS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn replace_node(ctx: &mut NemesisContext) -> NemesisReport {
    replace(ctx, None).await
}

/// A stopped node loses a part of its write-ahead logs. It must refuse to start.
pub async fn damaged_log(ctx: &mut NemesisContext) -> NemesisReport {
    let damage = *ctx.rng.pick(&Damage::WAL_KINDS);
    replace(ctx, Some(damage)).await
}

/// Bits flip in the table files of a stopped node. It must exit when it reads them.
pub async fn damaged_table(ctx: &mut NemesisContext) -> NemesisReport {
    replace(ctx, Some(Damage::TableBitsFlipped)).await
}

/// Wipes or damages a node's disk, and replaces the node. It acts only while all nodes are up and serve, so that the
/// others have everything that was on the disk.
async fn replace(ctx: &mut NemesisContext, damage: Option<Damage>) -> NemesisReport {
    let _layout = ctx.cluster.lock_layout().await;
    let node = ctx.draw_node();
    let others = ctx.nodes_except(node);
    let _links = ctx.cluster.lock_links().await;
    let _processes = ctx.cluster.lock_processes().await;
    let (nodes, shards) = (ctx.cluster.nodes(), ctx.cluster.shards());
    let sound = timeout(REPLACED_MAX, ctx.cluster.wait_serving(&nodes, &shards)).await.is_ok();
    if !sound {
        return NemesisContext::report(format!("node {node}: not replaced, because the others did not serve"), []);
    }
    if ctx.cluster.is_self_healing() {
        return heal(ctx, node, damage).await;
    }
    let led = match damage {
        Some(damage) => {
            expect_refusal(ctx, node, damage).await;
            Vec::new()
        }
        None => ctx.cluster.led_by(node),
    };
    let began = Instant::now();
    ctx.cluster.kill(&[node]).await;
    let loss = ctx.start_failover_timer(began, &led, &others);
    ctx.cluster.wipe(node).await;
    ctx.wait_until_end().await;
    ctx.record_failover(loss).await;
    let asked = request_replacement(ctx, node, &others).await;
    ctx.cluster.start_node(node).await;
    let ready = ctx.cluster.wait_ready(node).await;
    // The time until the node is ready depends on how much state must be sent.
    ctx.record_recovery().await;
    NemesisContext::report(format!("node {node}"), [("nodes_replaced", u64::from(asked && ready))])
}

/// Wipes or damages a node's disk, and lets the node heal itself. The only help is a restart whenever it exits.
/// Meanwhile, any node may be killed.
async fn heal(ctx: &mut NemesisContext, node: u16, damage: Option<Damage>) -> NemesisReport {
    let cluster = ctx.cluster.clone();
    if let Some(damage) = damage {
        stop_for(ctx, node, damage).await;
        cluster.damage(node, damage).await;
    } else {
        cluster.kill(&[node]).await;
        cluster.wipe(node).await;
    }
    let supervise = async || {
        cluster.supervise(node).await;
        while !cluster.is_ready(node).await {
            sleep(POLL_INTERVAL).await;
            cluster.supervise(node).await;
        }
    };
    for _ in 0..KILLS {
        // If the node has healed by then, the kill tests its new state.
        let _ = timeout(ctx.draw_ms(300, 5_000), supervise()).await;
        let killed = ctx.draw_node();
        cluster.kill(&[killed]).await;
        sleep(ctx.draw_ms(0, 2_000)).await;
        if killed != node {
            cluster.start_node(killed).await;
        }
    }
    let is_healed = timeout(HEALED_MAX, supervise()).await.is_ok();
    if !is_healed {
        cluster.abort_run(format!("after {damage:?}, node {node} did not heal itself within {HEALED_MAX:?}"));
    }
    cluster.start_node(node).await;
    ctx.record_recovery().await;
    NemesisContext::report(format!("node {node}"), [("nodes_healed", u64::from(is_healed))])
}

/// Stops the node, after making sure that it has the files that the damage applies to.
async fn stop_for(ctx: &NemesisContext, node: u16, damage: Damage) {
    if damage == Damage::TableBitsFlipped {
        // A start makes table files from the logs.
        ctx.cluster.terminate(node).await;
        ctx.cluster.start_node(node).await;
        ctx.cluster.wait_ready(node).await;
    }
    ctx.cluster.terminate(node).await;
}

async fn expect_refusal(ctx: &NemesisContext, node: u16, damage: Damage) {
    stop_for(ctx, node, damage).await;
    if !ctx.cluster.refuses_to_start_with(node, damage).await {
        ctx.cluster
            .record_failure(format!("after {damage:?}, node {node} did not exit with the file's name and a way out"));
    }
}

/// Asks one of the other nodes to let the empty node come back.
async fn request_replacement(ctx: &NemesisContext, node: u16, others: &[u16]) -> bool {
    let path = format!("/v1/cluster/nodes/{node}/replace");
    let deadline = Instant::now() + REPLACED_MAX;
    while Instant::now() < deadline {
        for other in others {
            let answer = ctx.cluster.direct_client(*other).try_json("POST", &path, &json!({})).await;
            if answer.is_ok_and(|answer| answer.status == 200) {
                return true;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}
