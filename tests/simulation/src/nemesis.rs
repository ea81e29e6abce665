//! Fault injection for the simulation. Several tasks act at the same time, each injecting and undoing one fault after
//! the other. The seed decides all of it.

use std::{sync::atomic::Ordering, time::Duration};

use onceward_checkers::history::{Effect, Nemesis, Record};
use onceward_core::cluster::NodeId;
use onceward_tests::rng::SeededRng;
use tokio::time::{sleep, sleep_until, timeout};

use crate::{
    cluster::{ClusterHandle, MachineCommand},
    net::DirectedLink,
};

/// How far wall clocks jump: one hour.
const JUMP_MS: i64 = 3_600_000;
/// One step in a hundred, which is the assumed drift of monotonic clocks.
const DRIFT_EVERY: u64 = 100;
/// The timeout of a request to replace a node. A node that crashes never responds.
const REPLACE_ASK_MAX: Duration = Duration::from_secs(5);
const REPLACE_ASK_EVERY: Duration = Duration::from_millis(100);
const HEALED_ASK_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    PowerLoss,
    PowerLossOfLeader,
    PowerLossOfAll,
    Kill,
    Isolated,
    LeaderIsolated,
    OneWay,
    SlowLinks,
    Frozen,
    WallClock,
    Drift,
    SlowSync,
    ReplaceNode,
}

impl FaultKind {
    pub const ALL: [FaultKind; 13] = [
        FaultKind::PowerLoss,
        FaultKind::PowerLossOfLeader,
        FaultKind::PowerLossOfAll,
        FaultKind::Kill,
        FaultKind::Isolated,
        FaultKind::LeaderIsolated,
        FaultKind::OneWay,
        FaultKind::SlowLinks,
        FaultKind::Frozen,
        FaultKind::WallClock,
        FaultKind::Drift,
        FaultKind::SlowSync,
        FaultKind::ReplaceNode,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            FaultKind::PowerLoss => "power-loss",
            FaultKind::PowerLossOfLeader => "power-loss-of-leader",
            FaultKind::PowerLossOfAll => "power-loss-of-all",
            FaultKind::Kill => "kill-one",
            FaultKind::Isolated => "isolated",
            FaultKind::LeaderIsolated => "leader-isolated",
            FaultKind::OneWay => "one-way",
            FaultKind::SlowLinks => "slow-links",
            FaultKind::Frozen => "frozen",
            FaultKind::WallClock => "wall-clock",
            FaultKind::Drift => "drift",
            FaultKind::SlowSync => "slow-sync",
            FaultKind::ReplaceNode => "replace-node",
        }
    }
}

/// Injects one random fault after the other until `until`.
pub async fn inject_faults(controls: ClusterHandle, mut rng: SeededRng, until: tokio::time::Instant) {
    loop {
        sleep(Duration::from_millis(rng.between(50, 2_000))).await;
        let left = until.saturating_duration_since(tokio::time::Instant::now());
        if left.is_zero() {
            return;
        }
        let kind = *rng.pick(&FaultKind::ALL);
        let lasts = Duration::from_millis(length_ms(&mut rng)).min(left);
        let (from_us, changes, held) = (controls.world.now_us(), controls.leader_changes(), controls.net.held_up());
        let target = inflict(&controls, kind, lasts, &mut rng).await;
        let effect = |name: &str, count| Effect { name: name.to_owned(), count };
        controls.recorder.record(Record::Nemesis(Nemesis {
            from_us,
            until_us: controls.world.now_us(),
            name: kind.name().to_owned(),
            target,
            effects: vec![
                effect("leaders_changed", controls.leader_changes() - changes),
                effect("packets_held_up", controls.net.held_up() - held),
            ],
        }));
    }
}

/// Wipes or damages one disk `within` this time, and waits until its node has another one. No operator helps.
pub async fn wipe_or_damage_disk(controls: ClusterHandle, mut rng: SeededRng, within: Duration) {
    controls.has_lost_disk.store(true, Ordering::Relaxed);
    sleep(Duration::from_millis(rng.below(within.as_millis() as u64))).await;
    let (from_us, node, is_lost) = (controls.world.now_us(), *rng.pick(&controls.nodes), rng.chance(40));
    if is_lost {
        controls.command(node, MachineCommand::LoseDisk);
        controls.command(node, MachineCommand::Start);
    } else {
        controls.command(node, MachineCommand::Damage);
    }
    loop {
        if let Some(answer) = controls.call(node, "GET", "/metrics".to_owned(), String::new()).await
            && answer.await.is_ok_and(|(_, metrics)| metrics.contains("\nonceward_nodes_healed 1"))
        {
            break;
        }
        sleep(HEALED_ASK_EVERY).await;
    }
    controls.recorder.record(Record::Nemesis(Nemesis {
        from_us,
        until_us: controls.world.now_us(),
        name: if is_lost { "lost-disk" } else { "damaged-disk" }.to_owned(),
        target: format!("node {node}"),
        effects: vec![Effect { name: "nodes_healed".to_owned(), count: 1 }],
    }));
}

/// A random length. Most are about as long as an election, and some are so long that connections die.
fn length_ms(rng: &mut SeededRng) -> u64 {
    match rng.below(10) {
        0..5 => rng.between(50, 1_500),
        5..9 => rng.between(1_000, 5_000),
        _ => rng.between(8_000, 14_000),
    }
}

/// Undoes all faults, so that all machines run and all links are open.
pub fn heal(controls: &ClusterHandle) {
    controls.net.heal_all();
    for node in &controls.nodes {
        controls.command(*node, MachineCommand::Thaw);
        controls.command(*node, MachineCommand::Drift { every: 0 });
        controls.command(*node, MachineCommand::SyncSpike { ms: 0 });
        controls.command(*node, MachineCommand::Start);
    }
}

async fn inflict(controls: &ClusterHandle, kind: FaultKind, lasts: Duration, rng: &mut SeededRng) -> String {
    let any = *rng.pick(&controls.nodes);
    let leaders = controls.leaders();
    let leader = if leaders.is_empty() { any } else { *rng.pick(&leaders) };
    let over = tokio::time::Instant::now() + lasts;
    let target = |node: NodeId| format!("node {node}");
    match kind {
        FaultKind::PowerLoss | FaultKind::Kill => {
            crash(controls, &[any], kind == FaultKind::PowerLoss, over).await;
            target(any)
        }
        FaultKind::PowerLossOfLeader => {
            crash(controls, &[leader], true, over).await;
            target(leader)
        }
        FaultKind::PowerLossOfAll => {
            crash(controls, &controls.nodes, true, over).await;
            "all nodes".to_owned()
        }
        FaultKind::Isolated | FaultKind::LeaderIsolated => {
            let node = if kind == FaultKind::Isolated { any } else { leader };
            cut(controls, links_of(controls, node), over).await;
            target(node)
        }
        FaultKind::OneWay => {
            let mut ways = links_of(controls, any);
            let outwards = rng.chance(50);
            ways.retain(|(from, _)| (*from == any) == outwards);
            cut(controls, ways, over).await;
            format!("{} node {any}", if outwards { "from" } else { "to" })
        }
        FaultKind::SlowLinks => {
            let ms = rng.between(10, 400);
            links_of(controls, any).into_iter().for_each(|way| controls.net.slow(way, 0, ms));
            sleep_until(over).await;
            links_of(controls, any).into_iter().for_each(|way| controls.net.slow(way, 0, 0));
            format!("up to {ms} ms around node {any}")
        }
        FaultKind::Frozen => {
            controls.command(leader, MachineCommand::Freeze);
            sleep_until(over).await;
            controls.command(leader, MachineCommand::Thaw);
            target(leader)
        }
        FaultKind::WallClock => {
            let ms = if rng.chance(50) { JUMP_MS } else { -JUMP_MS };
            controls.command(any, MachineCommand::WallOffset { ms });
            sleep_until(over).await;
            // Sometimes the clock stays wrong.
            if rng.chance(50) {
                controls.command(any, MachineCommand::WallOffset { ms: 0 });
            }
            format!("node {any} by {ms} ms")
        }
        FaultKind::Drift => {
            let every = i64::try_from(DRIFT_EVERY).expect("a small number") * if rng.chance(50) { 1 } else { -1 };
            controls.command(any, MachineCommand::Drift { every });
            sleep_until(over).await;
            controls.command(any, MachineCommand::Drift { every: 0 });
            format!("node {any}, one in {every} milliseconds")
        }
        FaultKind::SlowSync => {
            let ms = rng.between(20, 500);
            controls.command(any, MachineCommand::SyncSpike { ms });
            sleep_until(over).await;
            controls.command(any, MachineCommand::SyncSpike { ms: 0 });
            format!("up to {ms} ms on node {any}")
        }
        FaultKind::ReplaceNode if controls.has_lost_disk.swap(true, Ordering::Relaxed) => {
            "nothing, because a node has lost its disk before".to_owned()
        }
        FaultKind::ReplaceNode => {
            controls.command(any, MachineCommand::LoseDisk);
            sleep_until(over).await;
            controls.command(any, MachineCommand::Start);
            replace(controls, any).await;
            target(any)
        }
    }
}

async fn crash(controls: &ClusterHandle, nodes: &[NodeId], power_loss: bool, over: tokio::time::Instant) {
    nodes.iter().for_each(|node| controls.command(*node, MachineCommand::Crash { power_loss }));
    sleep_until(over).await;
    nodes.iter().for_each(|node| controls.command(*node, MachineCommand::Start));
}

/// Asks the other nodes to take in the one with the empty disk, until one of them does.
async fn replace(controls: &ClusterHandle, lost: NodeId) {
    let others = controls.nodes.iter().filter(|node| **node != lost);
    for node in others.cycle() {
        let path = format!("/v1/cluster/nodes/{lost}/replace");
        let answer = controls.call(*node, "POST", path, String::new()).await;
        if let Some(answer) = answer
            && let Ok(Ok((200, _))) = timeout(REPLACE_ASK_MAX, answer).await
        {
            return;
        }
        sleep(REPLACE_ASK_EVERY).await;
    }
}

async fn cut(controls: &ClusterHandle, ways: Vec<DirectedLink>, over: tokio::time::Instant) {
    controls.net.cut(ways.clone());
    sleep_until(over).await;
    controls.net.heal(ways);
}

/// Returns both directions of every link of a node.
pub(crate) fn links_of(controls: &ClusterHandle, node: NodeId) -> Vec<DirectedLink> {
    let others = controls.nodes.iter().copied().filter(|other| *other != node);
    others.flat_map(|other| [(node, other), (other, node)]).collect()
}
