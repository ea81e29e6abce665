//! The map of all links between nodes, and the choice of relays and leaders that is based on it.
//!
//! Every decision compares a low estimate of the current choice's latency with a high estimate of the alternative's. So
//! nothing changes if all links are slow, or if load could explain the difference.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use onceward_core::cluster::NodeId;
use serde::{Deserialize, Serialize};

use super::window::STALLED_MS;

/// The round-trip time that stands for a link that doesn't respond.
pub(super) const UNREACHABLE_MS: u16 = u16::MAX;
/// A round trip that is faster than this never causes a relay or a change of leader. Two of them fit into the default
/// timeout of a check.
pub(super) const SLOW_MS: u16 = 100;
/// How many times faster another majority must be for a leader to step down, and a relay for calls to use it.
const LEADER_SPEEDUP_MIN: u16 = 5;
const RELAY_SPEEDUP_MIN: u16 = 2;
/// From this round-trip time on, queued calls miss their deadlines. A leader then steps down for a majority that is
/// only twice as fast.
const TOO_SLOW_MS: u16 = 250;
/// The round-trip time that is assumed for a node while it is far slower than the others.
const SLOW_NODE_MS: u16 = 1_000;

/// A node's report of its own health and links, which is spread by gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeHealth {
    /// The node's measurements of its link to each other member.
    pub links: BTreeMap<NodeId, LinkLatency>,
    /// How much the node's own load adds to a round trip.
    pub load_ms: u16,
    /// Whether the node has just started, so that measurements of its links may date from when it was down.
    pub is_starting: bool,
    /// Whether the node's disk, or even its best link, is currently far slower than those of the others.
    pub is_slow: bool,
    /// Whether the node wants no leaderships, because its disk is nearly full or it is stopping.
    pub declines_shards: bool,
    /// Whether the node has been up and healthy only briefly, so that leader balancing skips it.
    pub is_on_probation: bool,
    pub drops_log_lines: bool,
    /// A file in which the node has found damage, and which it still has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged_file: Option<String>,
}

/// The round-trip times of a link over the last few seconds, for its slowest traffic class.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinkLatency {
    /// A low estimate of the round trip, without the delay that the nodes' load explains.
    pub least_ms: u16,
    /// A high estimate of the round trip, including the delay from load.
    pub most_ms: u16,
    pub fault: Option<LinkFault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LinkFault {
    Silent,
    OnlyHeartbeats,
}

/// The latest health report of each node that this node hears from or about, including itself.
#[derive(Debug, Default)]
pub(crate) struct LinkMap(pub BTreeMap<NodeId, NodeHealth>);

fn is_far_slower(ms: u16, gain: u16, other_ms: u16) -> bool {
    ms >= SLOW_MS && ms / gain >= other_ms
}

fn is_too_slow_to_lead(ms: u16, other_ms: u16) -> bool {
    is_far_slower(ms, if ms >= TOO_SLOW_MS { RELAY_SPEEDUP_MIN } else { LEADER_SPEEDUP_MIN }, other_ms)
}

impl LinkMap {
    pub(crate) fn node_health_matches(&self, node: NodeId, what: impl Fn(&NodeHealth) -> bool) -> bool {
        self.0.get(&node).is_some_and(what)
    }

    /// Returns the node through which `from` should call `to`, or `None` if it should call it directly.
    pub(super) fn choose_relay(&self, from: NodeId, to: NodeId) -> Option<NodeId> {
        let relays = |node: NodeId| self.node_health_matches(node, |health| !health.links.is_empty());
        let third = self.0.keys().copied().filter(|via| ![from, to].contains(via) && relays(*via) && relays(to));
        let (ms, via) = third.map(|via| (self.most_ms(from, via).saturating_add(self.most_ms(via, to)), via)).min()?;
        is_far_slower(self.least_ms(from, to), RELAY_SPEEDUP_MIN, ms).then_some(via)
    }

    /// Returns the nodes that should lead instead of `leader`: those in majorities that are far faster than any
    /// majority that includes it. A majority is any `quorum` of the `voters`, and is as slow as its slowest node or
    /// link.
    pub(crate) fn better_leaders(&self, leader: NodeId, voters: &[NodeId], quorum: usize) -> BTreeSet<NodeId> {
        let time = |nodes: &[NodeId], link_ms: fn(&LinkMap, NodeId, NodeId) -> u16| {
            let slow =
                nodes.iter().any(|node| self.node_health_matches(*node, |it| it.is_slow)).then_some(SLOW_NODE_MS);
            nodes.iter().array_combinations().map(|[a, b]| link_ms(self, *a, *b)).chain(slow).max().unwrap_or(0)
        };
        let (own, others): (Vec<_>, Vec<_>) =
            voters.iter().copied().combinations(quorum).partition(|it| it.contains(&leader));
        let own_ms = own.iter().map(|nodes| time(nodes, LinkMap::least_ms)).min().unwrap_or(0);
        let best_ms = others.iter().map(|nodes| time(nodes, LinkMap::most_ms)).min().unwrap_or(0);
        let is_better = |ms| is_too_slow_to_lead(own_ms, ms) && !is_too_slow_to_lead(ms, best_ms);
        let better = others.into_iter().filter(|nodes| is_better(time(nodes, LinkMap::most_ms))).flatten();
        let (declining, willing): (BTreeSet<_>, BTreeSet<_>) =
            better.partition(|it| self.node_health_matches(*it, |it| it.declines_shards));
        // A leader with a nearly full disk is worse than a slow one, but better than none.
        if willing.is_empty() && own_ms == UNREACHABLE_MS { declining } else { willing }
    }

    /// Returns whether calls are stalled between any two nodes that are up.
    pub(super) fn has_stalled_link(&self) -> bool {
        self.0.keys().array_combinations().any(|[a, b]| self.most_ms(*a, *b) >= STALLED_MS)
    }

    pub(crate) fn carries_only_heartbeats(&self, a: NodeId, b: NodeId) -> bool {
        self.links_between(a, b).any(|link| link.fault == Some(LinkFault::OnlyHeartbeats))
            && !self.is_either_starting(a, b)
    }

    /// Returns a message for each link that fails although both its nodes are up. The `callers` have recently called
    /// this node, so they count as up even if no node can reach them.
    pub(super) fn broken_links(&self, callers: &[NodeId]) -> Vec<String> {
        let message = |(from, to): (&NodeId, &NodeId)| {
            Some(match self.0[from].links.get(to).filter(|_| !self.is_either_starting(*from, *to))?.fault? {
                LinkFault::Silent => {
                    format!(
                        "Node {from} can't reach node {to}, which is up: check routes, and firewalls on its peer port."
                    )
                }
                LinkFault::OnlyHeartbeats => {
                    format!(
                        "Node {from} reaches node {to} only with small messages: check the MTU and the bandwidth between them."
                    )
                }
            })
        };
        self.0.keys().cartesian_product(self.0.keys().chain(callers).unique()).filter_map(message).collect()
    }

    /// Returns a message for each link that works, but is far slower than the best one. It skips the links of slow
    /// nodes, which are reported separately.
    pub(crate) fn slow_links(&self) -> Vec<String> {
        let pairs = || self.0.keys().copied().array_combinations();
        let best_ms = pairs().map(|[a, b]| self.most_ms(a, b)).min().unwrap_or(0);
        let message = |[a, b]: [NodeId; 2]| {
            let ms = self.least_ms(a, b);
            let works =
                self.most_ms(a, b) < UNREACHABLE_MS && self.links_between(a, b).all(|link| link.fault.is_none());
            (works && is_too_slow_to_lead(ms, best_ms) && !self.0[&a].is_slow && !self.0[&b].is_slow)
                .then(|| format!("The link between node {a} and node {b} is slow: a round trip takes {ms} ms."))
        };
        pairs().filter_map(message).collect()
    }

    fn least_ms(&self, a: NodeId, b: NodeId) -> u16 {
        self.links_between(a, b).map(|link| link.least_ms).max().filter(|_| !self.is_either_starting(a, b)).unwrap_or(0)
    }

    pub(crate) fn most_ms(&self, a: NodeId, b: NodeId) -> u16 {
        let are_known = self.0.contains_key(&a) && self.0.contains_key(&b);
        if are_known { self.links_between(a, b).map(|link| link.most_ms).max().unwrap_or(0) } else { UNREACHABLE_MS }
    }

    fn is_either_starting(&self, a: NodeId, b: NodeId) -> bool {
        [a, b].into_iter().any(|node| self.node_health_matches(node, |health| health.is_starting))
    }

    fn links_between(&self, a: NodeId, b: NodeId) -> impl Iterator<Item = &LinkLatency> {
        [(a, b), (b, a)].into_iter().filter_map(|(from, to)| self.0.get(&from)?.links.get(&to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 5] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)];

    fn map(nodes: &[NodeId], ms: impl Fn(NodeId, NodeId) -> (u16, u16)) -> LinkMap {
        let health = |from: NodeId| {
            let link =
                |to: &NodeId| (*to, LinkLatency { least_ms: ms(from, *to).0, most_ms: ms(from, *to).1, fault: None });
            NodeHealth { links: nodes.iter().filter(|to| **to != from).map(link).collect(), ..NodeHealth::default() }
        };
        LinkMap(nodes.iter().map(|node| (*node, health(*node))).collect())
    }

    #[test]
    fn one_handover_finds_a_well_connected_leader_for_any_link_failures_among_five_nodes() {
        let pairs: Vec<[NodeId; 2]> = NODES.into_iter().array_combinations().collect();
        for (bad, ms) in pairs.iter().powerset().cartesian_product([300, UNREACHABLE_MS]) {
            let map = map(&NODES, |from, to| if bad.contains(&&[from, to]) { (ms, ms) } else { (1, 3) });
            let works = |a: NodeId, b: NodeId| !bad.contains(&&[a.min(b), a.max(b)]);
            let is_sound = |nodes: &Vec<NodeId>| nodes.iter().all(|a| nodes.iter().all(|b| works(*a, *b)));
            let sound: BTreeSet<NodeId> = NODES.into_iter().combinations(3).filter(is_sound).flatten().collect();
            for leader in NODES {
                let expected = if sound.contains(&leader) { BTreeSet::new() } else { sound.clone() };
                assert_eq!(map.better_leaders(leader, &NODES, 3), expected, "{bad:?}");
            }
            for (from, to) in sound.iter().copied().cartesian_product(sound.iter().copied()) {
                let via = map.choose_relay(from, to).unwrap_or(to);
                assert!(works(from, via) && works(via, to) && (via == to) == works(from, to), "{bad:?}");
            }
        }
    }

    #[test]
    fn distant_leader_steps_down_for_a_faster_majority_even_if_that_is_slow_too() {
        for (near_ms, far_ms, successors) in [(90, 420, 2), (70, 300, 2), (70, 200, 0), (250, 420, 0)] {
            let map = map(&NODES[..3], |from, _| if from == NODES[0] { (far_ms, far_ms) } else { (near_ms, near_ms) });
            assert_eq!(
                (map.better_leaders(NODES[0], &NODES[..3], 2).len(), map.slow_links().len()),
                (successors, successors)
            );
        }
    }

    #[test]
    fn latency_that_load_explains_causes_no_relay_or_leader_change() {
        let map = map(&NODES[..3], |from, _| if from == NODES[0] { (400, 900) } else { (0, 300) });
        assert!(
            map.better_leaders(NODES[0], &NODES[..3], 2).is_empty() && map.choose_relay(NODES[0], NODES[1]).is_none()
        );
    }

    #[test]
    fn nodes_with_full_disks_take_over_only_from_an_unreachable_leader() {
        for (ms, successors) in [(300, 0), (UNREACHABLE_MS, 2)] {
            let mut map = map(&NODES[..3], |from, _| if from == NODES[0] { (ms, ms) } else { (1, 1) });
            map.0.values_mut().skip(1).for_each(|health| health.declines_shards = true);
            assert_eq!(map.better_leaders(NODES[0], &NODES[..3], 2).len(), successors);
        }
    }
}
