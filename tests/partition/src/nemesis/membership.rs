//! Nemeses of membership: a node loses its disk or a part of it, and is replaced while the cluster serves,
//! by an operator or by itself.

use std::time::Duration;

use onceward_tests::damage::Damage;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::turn::{Bite, Turn};

/// How long a replacement may take on a busy machine. The state of every shard must be sent.
const REPLACED_MAX: Duration = Duration::from_secs(60);
/// The time for healing after the last kill. A node that keeps exiting needs several starts.
const HEALED_MAX: Duration = Duration::from_secs(90);
/// How many processes are killed while a node heals.
const KILLS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn replace_node(turn: &mut Turn) -> Bite {
    replace(turn, None).await
}

/// A stopped node loses a part of its write-ahead logs. It must refuse to start.
pub async fn damaged_log(turn: &mut Turn) -> Bite {
    let damage = *turn.draw.pick(&Damage::OF_LOGS);
    replace(turn, Some(damage)).await
}

/// Bits flip in the table files of a stopped node. It must exit when it reads them.
pub async fn damaged_table(turn: &mut Turn) -> Bite {
    replace(turn, Some(Damage::TableBitsFlipped)).await
}

/// Wipes or damages a node's disk, and replaces the node. It acts only while all nodes are up and serve, so that the
/// others have everything that was on the disk.
async fn replace(turn: &mut Turn, damage: Option<Damage>) -> Bite {
    let _layout = turn.arena.take_layout().await;
    let node = turn.draw_node();
    let others = turn.nodes_but(node);
    let _links = turn.arena.take_links().await;
    let _processes = turn.arena.take_processes().await;
    let (nodes, shards) = (turn.arena.nodes(), turn.arena.shards());
    let sound = timeout(REPLACED_MAX, turn.arena.wait_serving(&nodes, &shards)).await.is_ok();
    if !sound {
        return Turn::bite(format!("node {node}: not replaced, because the others did not serve"), []);
    }
    if turn.arena.is_self_healing() {
        return heal(turn, node, damage).await;
    }
    let led = match damage {
        Some(damage) => {
            expect_refusal(turn, node, damage).await;
            Vec::new()
        }
        None => turn.arena.led_by(node),
    };
    let began = Instant::now();
    turn.arena.kill(&[node]).await;
    let loss = turn.lost(began, &led, &others);
    turn.arena.wipe(node).await;
    turn.last().await;
    turn.record_failover(loss).await;
    let asked = request_replacement(turn, node, &others).await;
    turn.arena.start_node(node).await;
    let ready = turn.arena.wait_ready(node).await;
    // The time until the node is ready depends on how much state must be sent.
    turn.undone().await;
    Turn::bite(format!("node {node}"), [("nodes_replaced", u64::from(asked && ready))])
}

/// Wipes or damages a node's disk, and lets the node heal itself. The only help is a restart whenever it exits.
/// Meanwhile, any node may be killed.
async fn heal(turn: &mut Turn, node: u16, damage: Option<Damage>) -> Bite {
    let arena = turn.arena.clone();
    if let Some(damage) = damage {
        stop_for(turn, node, damage).await;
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
        let _ = timeout(turn.draw_ms(300, 5_000), supervise()).await;
        let killed = turn.draw_node();
        arena.kill(&[killed]).await;
        sleep(turn.draw_ms(0, 2_000)).await;
        if killed != node {
            arena.start_node(killed).await;
        }
    }
    let is_healed = timeout(HEALED_MAX, supervise()).await.is_ok();
    if !is_healed {
        arena.give_up(format!("after {damage:?}, node {node} did not heal itself within {HEALED_MAX:?}"));
    }
    arena.start_node(node).await;
    turn.undone().await;
    Turn::bite(format!("node {node}"), [("nodes_healed", u64::from(is_healed))])
}

/// Stops the node, after making sure that it has the files that the damage applies to.
async fn stop_for(turn: &Turn, node: u16, damage: Damage) {
    if damage == Damage::TableBitsFlipped {
        // A start makes table files from the logs.
        turn.arena.terminate(node).await;
        turn.arena.start_node(node).await;
        turn.arena.wait_ready(node).await;
    }
    turn.arena.terminate(node).await;
}

async fn expect_refusal(turn: &Turn, node: u16, damage: Damage) {
    stop_for(turn, node, damage).await;
    if !turn.arena.refuses(node, damage).await {
        turn.arena
            .record_failure(format!("after {damage:?}, node {node} did not exit with the file's name and a way out"));
    }
}

/// Asks one of the other nodes to let the empty node come back.
async fn request_replacement(turn: &Turn, node: u16, others: &[u16]) -> bool {
    let path = format!("/v1/cluster/nodes/{node}/replace");
    let deadline = Instant::now() + REPLACED_MAX;
    while Instant::now() < deadline {
        for other in others {
            let answer = turn.arena.observer_of(*other).try_json("POST", &path, &json!({})).await;
            if answer.is_ok_and(|answer| answer.status == 200) {
                return true;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}
