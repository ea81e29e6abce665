//! Nemeses of disks, made with failpoints: one that is full, some that are slow, and one that fails. There are also
//! constant snapshots.

use std::time::Duration;

use onceward_tests::links::LinkCondition;
use tokio::time::{Instant, sleep};

use super::{
    context::{NemesisContext, NemesisReport},
    network::flows_between,
};

/// How long a node may take to end after its fsync failed. If it doesn't end, this nemesis has no effect, and the run
/// fails.
const EXIT_MAX: Duration = Duration::from_secs(10);
const SLOW_MS: (u64, u64) = (60, 200);
/// The fsync delays for a single slow disk. With the first, calls are slow. With the second, they fail.
const ONE_SLOW_MS: [u64; 2] = [300, 4_000];
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long installing a snapshot may take, for a small state on a busy machine.
const INSTALLED_MAX: Duration = Duration::from_secs(10);

/// A leader's disk has no free space. The leader refuses writes that need space, and says why.
pub async fn disk_full(ctx: &mut NemesisContext) -> NemesisReport {
    let node = ctx.draw_leader().await;
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.free_bytes = Some(0)).await;
    let mut told = 0;
    while !ctx.time_left().is_zero() {
        ctx.wait_at_most(POLL_INTERVAL).await;
        told += u64::from(ctx.cluster.reports_disk_full(node).await);
    }
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.free_bytes = None).await;
    ctx.record_recovery().await;
    NemesisContext::report(format!("node {node}"), [("told_by_readyz", told)])
}

/// Every fsync takes longer on all nodes except one, so every majority has a slow disk.
pub async fn slow_fsync(ctx: &mut NemesisContext) -> NemesisReport {
    let (spared, delay) = (ctx.draw_node(), ctx.draw_ms(SLOW_MS.0, SLOW_MS.1));
    let slow = ctx.nodes_except(spared);
    for node in &slow {
        ctx.cluster.update_failpoints(*node, |failpoints| failpoints.sync_delay_ms = delay.as_millis() as u64).await;
    }
    let shards: Vec<u16> = ctx.cluster.shards().into_iter().filter(|shard| *shard > 0).collect();
    let through = vec![ctx.cluster.direct_client(spared).clone()];
    let tally = ctx.wait_probing_latency(Duration::MAX, through, &shards, delay).await;
    for node in &slow {
        ctx.cluster.update_failpoints(*node, |failpoints| failpoints.sync_delay_ms = 0).await;
    }
    ctx.record_recovery().await;
    // Some answers are slow on any busy machine.
    let answers = if tally.slow() * 2 > tally.served() + tally.refused() { tally.slow() } else { 0 };
    NemesisContext::report(format!("nodes {slow:?} by {delay:?}"), [("slow_answers", answers)])
}

/// Makes every fsync of one leader far slower than on the other nodes. The node must report that, and hand its shards
/// over.
pub async fn slow_disk(ctx: &mut NemesisContext) -> NemesisReport {
    let (node, delay_ms) = (ctx.draw_leader().await, *ctx.rng.pick(&ONE_SLOW_MS));
    let before = ctx.before().await;
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.sync_delay_ms = delay_ms).await;
    let mut told = 0;
    while !ctx.time_left().is_zero() {
        ctx.wait_at_most(POLL_INTERVAL).await;
        told += u64::from(ctx.cluster.reports_disk_slow(node).await);
    }
    let moved = ctx.since(&before, ["leaders_changed"]).await;
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.sync_delay_ms = 0).await;
    ctx.record_recovery().await;
    NemesisContext::report(
        format!("node {node} by {delay_ms} ms"),
        moved.into_iter().chain([("told_by_metrics", told)]),
    )
}

/// Makes an fsync of a leader fail. The process must exit, because the state of its disk is unknown. Then it is
/// restarted, as an operator would do.
pub async fn fsync_error(ctx: &mut NemesisContext) -> NemesisReport {
    let _processes = ctx.cluster.lock_processes().await;
    let node = ctx.draw_leader().await;
    let led = ctx.cluster.led_by(node);
    ctx.cluster.expect_exit(node);
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.sync_fails = true).await;
    let (other, shard) = (ctx.member_except(node), ctx.cluster.data_shards());
    let ended = tokio::select! {
        ended = ctx.cluster.wait_exit(node, EXIT_MAX) => ended,
        // This makes sure that there is something to sync.
        () = ctx.cluster.keep_busy(other, shard) => false,
    };
    let lost = if ended { led } else { Vec::new() };
    let loss = ctx.start_failover_timer(Instant::now(), &lost, &ctx.nodes_except(node));
    ctx.cluster.update_failpoints(node, |failpoints| failpoints.sync_fails = false).await;
    ctx.wait_until_end().await;
    ctx.record_failover(loss).await;
    ctx.cluster.start_node(node).await;
    ctx.record_recovery().await;
    NemesisContext::report(format!("node {node}"), [("processes_ended", u64::from(ended))])
}

/// A replica is cut off for so long that the log no longer has what it missed, so it needs a snapshot. The settings of
/// the whole run keep little log, so that nodes that other nemeses took away get snapshots, too.
pub async fn snapshots(ctx: &mut NemesisContext) -> NemesisReport {
    let _cut = ctx.cluster.lock_links().await;
    let shard = ctx.rng.between(1, ctx.cluster.data_shards().into()) as u16;
    let away = *ctx.rng.pick(&ctx.cluster.voters(shard));
    let others = ctx.nodes_except(away);
    ctx.cluster.add_layer(ctx.layer, &flows_between(&[away], &others), LinkCondition::hold()).await;
    tokio::select! {
        () = ctx.wait_until_end() => {}
        () = ctx.cluster.keep_busy(ctx.member_except(away), shard) => {}
    }
    let mut before = ctx.cluster.snapshots_installed(away).await;
    ctx.cluster.remove_layer(ctx.layer).await;
    ctx.record_recovery().await;
    let deadline = Instant::now() + INSTALLED_MAX;
    let mut installed = 0;
    while installed == 0 && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let now = ctx.cluster.snapshots_installed(away).await;
        // Another nemesis may restart the node, which then counts from 0.
        before = before.min(now);
        installed = now - before;
    }
    NemesisContext::report(format!("node {away}, behind in shard {shard}"), [("snapshots_installed", installed)])
}
