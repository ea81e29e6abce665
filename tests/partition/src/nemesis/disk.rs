//! Nemeses of disks, made with failpoints: one that is full, some that are slow, and one that fails. There are also
//! constant snapshots.

use std::time::Duration;

use onceward_tests::links::Condition;
use tokio::time::{Instant, sleep};

use super::{
    network::across,
    turn::{Bite, Turn},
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
pub async fn disk_full(turn: &mut Turn) -> Bite {
    let node = turn.draw_leader().await;
    turn.arena.fail(node, |failpoints| failpoints.free_bytes = Some(0)).await;
    let mut told = 0;
    while !turn.left().is_zero() {
        turn.last_for(POLL_INTERVAL).await;
        told += u64::from(turn.arena.says_disk_full(node).await);
    }
    turn.arena.fail(node, |failpoints| failpoints.free_bytes = None).await;
    turn.undone().await;
    Turn::bite(format!("node {node}"), [("told_by_readyz", told)])
}

/// Every fsync takes longer on all nodes except one, so every majority has a slow disk.
pub async fn slow_fsync(turn: &mut Turn) -> Bite {
    let (spared, delay) = (turn.draw_node(), turn.draw_ms(SLOW_MS.0, SLOW_MS.1));
    let slow = turn.nodes_but(spared);
    for node in &slow {
        turn.arena.fail(*node, |failpoints| failpoints.sync_delay_ms = delay.as_millis() as u64).await;
    }
    let shards: Vec<u16> = turn.arena.shards().into_iter().filter(|shard| *shard > 0).collect();
    let through = vec![turn.arena.observer_of(spared).clone()];
    let tally = turn.wait_probing_latency(Duration::MAX, through, &shards, delay).await;
    for node in &slow {
        turn.arena.fail(*node, |failpoints| failpoints.sync_delay_ms = 0).await;
    }
    turn.undone().await;
    // Some answers are slow on any busy machine.
    let answers = if tally.slow() * 2 > tally.served() + tally.refused() { tally.slow() } else { 0 };
    Turn::bite(format!("nodes {slow:?} by {delay:?}"), [("slow_answers", answers)])
}

/// Makes every fsync of one leader far slower than on the other nodes. The node must report that, and hand its shards
/// over.
pub async fn slow_disk(turn: &mut Turn) -> Bite {
    let (node, delay_ms) = (turn.draw_leader().await, *turn.draw.pick(&ONE_SLOW_MS));
    let before = turn.before().await;
    turn.arena.fail(node, |failpoints| failpoints.sync_delay_ms = delay_ms).await;
    let mut told = 0;
    while !turn.left().is_zero() {
        turn.last_for(POLL_INTERVAL).await;
        told += u64::from(turn.arena.says_disk_slow(node).await);
    }
    let moved = turn.since(&before, ["leaders_changed"]).await;
    turn.arena.fail(node, |failpoints| failpoints.sync_delay_ms = 0).await;
    turn.undone().await;
    Turn::bite(format!("node {node} by {delay_ms} ms"), moved.into_iter().chain([("told_by_metrics", told)]))
}

/// Makes an fsync of a leader fail. The process must exit, because the state of its disk is unknown. Then it is
/// restarted, as an operator would do.
pub async fn fsync_error(turn: &mut Turn) -> Bite {
    let _processes = turn.arena.take_processes().await;
    let node = turn.draw_leader().await;
    let led = turn.arena.led_by(node);
    turn.arena.expect_exit(node);
    turn.arena.fail(node, |failpoints| failpoints.sync_fails = true).await;
    let (other, shard) = (turn.member_but(node), turn.arena.data_shards());
    let ended = tokio::select! {
        ended = turn.arena.wait_exit(node, EXIT_MAX) => ended,
        // This makes sure that there is something to sync.
        () = turn.arena.press(other, shard) => false,
    };
    let lost = if ended { led } else { Vec::new() };
    let loss = turn.lost(Instant::now(), &lost, &turn.nodes_but(node));
    turn.arena.fail(node, |failpoints| failpoints.sync_fails = false).await;
    turn.last().await;
    turn.record_failover(loss).await;
    turn.arena.start_node(node).await;
    turn.undone().await;
    Turn::bite(format!("node {node}"), [("processes_ended", u64::from(ended))])
}

/// A replica is cut off for so long that the log no longer has what it missed, so it needs a snapshot. The settings of
/// the whole run keep little log, so that nodes that other nemeses took away get snapshots, too.
pub async fn snapshots(turn: &mut Turn) -> Bite {
    let _cut = turn.arena.take_links().await;
    let shard = turn.draw.between(1, turn.arena.data_shards().into()) as u16;
    let away = *turn.draw.pick(&turn.arena.voters(shard));
    let others = turn.nodes_but(away);
    turn.arena.lay(turn.layer, &across(&[away], &others), Condition::hold()).await;
    tokio::select! {
        () = turn.last() => {}
        () = turn.arena.press(turn.member_but(away), shard) => {}
    }
    let mut before = turn.arena.snapshots_installed(away).await;
    turn.arena.lift(turn.layer).await;
    turn.undone().await;
    let deadline = Instant::now() + INSTALLED_MAX;
    let mut installed = 0;
    while installed == 0 && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let now = turn.arena.snapshots_installed(away).await;
        // Another nemesis may restart the node, which then counts from 0.
        before = before.min(now);
        installed = now - before;
    }
    Turn::bite(format!("node {away}, behind in shard {shard}"), [("snapshots_installed", installed)])
}
