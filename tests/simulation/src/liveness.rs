//! The liveness phase of a run. Random faults of links, disks and processes begin together and stay. A random majority
//! of the nodes, and the links between them, are left healthy, so that there is something that must serve.

use std::time::Duration;

use futures::future::BoxFuture;
use onceward_checkers::history::{Effect, LastingFault, Nemesis, Record};
use onceward_core::cluster::NodeId;
use onceward_partition::availability::{self, ProbeClient};
use onceward_tests::rng::SeededRng;
use tokio::time::{sleep, timeout};

use crate::{
    cluster::{ClusterHandle, MachineCommand},
    nemesis::{heal, links_of},
    net::DirectedLink,
};

pub const NAME: &str = "lasting-faults";
/// A call counts as served within this time, which is the default timeout of a check.
const CALL_MAX: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy)]
enum LinkFault {
    Cut,
    Firewall,
    Narrow { bytes_max: usize },
    Slow { ms: u64 },
}

impl LinkFault {
    fn draw(draw: &mut SeededRng) -> LinkFault {
        let (bytes_max, ms) = (*draw.pick(&[500, 1_400, 8_000]), *draw.pick(&[150, 300, 700, 2_500]));
        *draw.pick(&[LinkFault::Cut, LinkFault::Firewall, LinkFault::Narrow { bytes_max }, LinkFault::Slow { ms }])
    }

    fn inflict(self, controls: &ClusterHandle, way: DirectedLink) {
        match self {
            LinkFault::Cut => controls.net.cut([way]),
            LinkFault::Firewall => controls.net.firewall(way),
            LinkFault::Narrow { bytes_max } => controls.net.narrow(way, bytes_max),
            LinkFault::Slow { ms } => controls.net.slow(way, ms, ms),
        }
    }
}

/// Inflicts the faults, probes the shards, and heals the cluster.
pub async fn run(controls: &ClusterHandle, mut draw: SeededRng) {
    let voters = settled_voters(controls).await;
    let (from_us, changes) = (controls.world.now_us(), controls.leader_changes());
    let mut fault = LastingFault { from_us, nemesis: NAME.to_owned(), voters, ..LastingFault::default() };
    let mut nodes = controls.nodes.clone();
    draw.shuffle(&mut nodes);
    let done: Vec<_> =
        nodes[..nodes.len() / 2].iter().flat_map(|it| inject_fault(controls, *it, &mut fault, &mut draw)).collect();
    let callers: Vec<_> = nodes.iter().map(|node| (node.0, DirectCaller { controls, node: *node })).collect();
    availability::probe(fault, &callers, &controls.recorder).await;
    heal(controls);
    let effects = vec![Effect { name: "leaders_changed".to_owned(), count: controls.leader_changes() - changes }];
    let (until_us, name, target) = (controls.world.now_us(), NAME.to_owned(), done.join(", "));
    controls.recorder.record(Record::Nemesis(Nemesis { from_us, until_us, name, target, effects }));
}

/// Injects a random fault into a node or its links, adds it to `fault`, and returns its description.
fn inject_fault(controls: &ClusterHandle, node: NodeId, fault: &mut LastingFault, draw: &mut SeededRng) -> Vec<String> {
    let (mut ways, drawn) = (links_of(controls, node), LinkFault::draw(draw));
    let common = draw.chance(60).then_some(drawn);
    let (_, other) = ways[2 * draw.below(ways.len() as u64 / 2) as usize];
    match draw.below(9) {
        0 => {
            controls.command(node, MachineCommand::Crash { power_loss: draw.chance(50) });
            fault.dead.push(node.0);
            return vec![format!("{node} dead")];
        }
        1 => {
            controls.command(node, MachineCommand::SyncSpike { ms: draw.between(600, 4_000) });
            fault.slow.push(node.0);
            return vec![format!("{node} with a slow disk")];
        }
        2 => ways.retain(|(from, _)| *from == node),
        3 => ways.retain(|(_, to)| *to == node),
        4 | 5 => ways.retain(|(from, to)| *from != other && *to != other),
        6 | 7 => ways.retain(|_| draw.chance(40)),
        _ => {}
    }
    let inflict = |way @ (from, to): DirectedLink| {
        let kind = common.unwrap_or_else(|| LinkFault::draw(draw));
        kind.inflict(controls, way);
        fault.links.push((from.0, to.0));
        format!("{from} to {to} {kind:?}")
    };
    ways.into_iter().map(inflict).collect()
}

/// Waits until no replica moves, and returns the voters of each shard.
pub async fn settled_voters(controls: &ClusterHandle) -> Vec<Vec<u16>> {
    loop {
        if let Some(layout) = controls.status(controls.nodes[0]).await.and_then(|status| status.layout)
            && layout.is_stable()
            && layout.replicas == controls.replicas
        {
            return layout.shard_ids().map(|shard| layout.voters(shard).iter().map(|node| node.0).collect()).collect();
        }
        sleep(Duration::from_millis(200)).await;
    }
}

struct DirectCaller<'c> {
    controls: &'c ClusterHandle,
    node: NodeId,
}

impl ProbeClient for DirectCaller<'_> {
    fn call(&self, method: &'static str, path: &'static str, body: String) -> BoxFuture<'_, Option<(u16, String)>> {
        Box::pin(async move {
            timeout(CALL_MAX, self.controls.call(self.node, method, path.to_owned(), body).await?).await.ok()?.ok()
        })
    }
}
