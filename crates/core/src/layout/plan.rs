//! The rebalancer, which chooses the next replica move. It balances zones first, then the number and size of the
//! replicas on each node, and then leaders.
//!
//! Every move that is made only for balance lowers a sum of squares, so rebalancing always terminates.

use std::collections::{BTreeMap, BTreeSet};

use super::{Layout, ReplicaRole, ShardLayout, VOTERS_MAX};
use crate::cluster::{NodeId, ShardId};

/// The maximum number of replicas that are copied at once after a restore. Each copy keeps up to one core of its sender
/// busy.
const PARALLEL_COPIES_MAX: usize = 8;

/// The health, leaders and shard sizes that the nodes report at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterHealthSnapshot {
    /// The nodes that respond and have free disk space.
    pub healthy: BTreeSet<NodeId>,
    /// The nodes whose disks are full. They respond and vote, but get no new replicas.
    pub full: BTreeSet<NodeId>,
    /// The nodes to which leader balancing must not transfer any shard.
    pub on_probation: BTreeSet<NodeId>,
    pub leaders: BTreeMap<ShardId, NodeId>,
    pub bytes: BTreeMap<ShardId, u64>,
}

impl ClusterHealthSnapshot {
    pub fn is_up(&self, node: NodeId) -> bool {
        self.healthy.contains(&node) || self.full.contains(&node)
    }
}

/// A membership change in which a shard gains a voter, loses one, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaMove {
    pub shard: ShardId,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
}

/// The priority of a candidate move. Fields are compared in order, and the lowest rank is chosen first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MoveRank {
    only_balances: bool,
    leaves_non_draining_node: bool,
    leaves_live_node: bool,
    leaves_healthy_node: bool,
    /// `zones` and `load` measure how the move changes two sums of squares: of the shard's voters in each zone, and of
    /// the replicas on each node. Negative values improve the balance.
    zones: i64,
    load: i64,
    /// The bytes stored on the target node, minus those on the source node.
    bytes: i128,
}

impl Layout {
    /// Returns the next move to begin, if any. Only one shard moves at a time, but a shard without a leader doesn't
    /// block the others.
    pub fn next_move(&self, health: &ClusterHealthSnapshot) -> Option<ReplicaMove> {
        let led = || self.shard_ids().filter(|shard| health.leaders.contains_key(shard));
        if led().any(|shard| self.shard(shard).is_moving()) {
            return None;
        }
        let may_balance = self.nodes.keys().all(|node| health.is_up(*node));
        let ranked =
            led().flat_map(|shard| self.possible_moves(shard, health)).map(|it| (self.rank_move(it, health), it));
        let useful =
            ranked.filter(|(rank, _)| !rank.only_balances || (may_balance && (rank.zones, rank.load) < (0, 0)));
        useful.min_by(|(a, _), (b, _)| a.cmp(b)).map(|(_, chosen)| chosen)
    }

    /// Returns a further replica to copy in parallel with the running moves. Only a restored cluster does this, while
    /// it is still forming and so isn't ready yet.
    pub fn next_parallel_copy(&self, health: &ClusterHealthSnapshot) -> Option<ReplicaMove> {
        if !self.is_forming || self.shards.iter().filter(|shard| shard.is_moving()).count() >= PARALLEL_COPIES_MAX {
            return None;
        }
        let idle = self.shard_ids().filter(|id| health.leaders.contains_key(id) && !self.shard(*id).is_moving());
        let copies = idle.flat_map(|shard| self.possible_moves(shard, health)).filter(|it| it.from.is_none());
        copies.min_by_key(|copy| self.rank_move(*copy, health))
    }

    /// Returns the total number of voters in all shards, and the number needed once all expected nodes have joined.
    pub fn current_and_target_voter_counts(&self) -> (usize, usize) {
        let wanted = (self.non_draining_nodes().count() + self.awaited.len()).min(self.replicas.into());
        let present = self.shards.iter().map(|shard| {
            shard.replicas.iter().filter(|it| matches!(it.role, ReplicaRole::Voter | ReplicaRole::Leaving))
        });
        (present.map(|voters| voters.count().min(wanted)).sum(), wanted * self.shards.len())
    }

    /// Returns a data shard whose leader leads too many shards, and the voter that should take it over.
    pub fn next_handover(&self, health: &ClusterHealthSnapshot) -> Option<(ShardId, NodeId)> {
        let led = || health.leaders.iter().filter(|(shard, _)| !shard.is_system());
        let leads = |node: NodeId| led().filter(|(_, leader)| **leader == node).count();
        if !self.nodes.keys().all(|node| health.healthy.contains(node)) || led().count() + 1 < self.shards.len() {
            return None;
        }
        led().find_map(|(shard, leader)| {
            let candidates = self
                .shard(*shard)
                .nodes_with_role(ReplicaRole::Voter)
                .filter(|node| !health.on_probation.contains(node));
            let least = candidates.min_by_key(|node| leads(*node))?;
            (leads(least) + 1 < leads(*leader)).then_some((*shard, least))
        })
    }

    /// Returns whether no node is joining or draining, and no replica has to move.
    pub fn is_stable(&self) -> bool {
        let all_healthy = ClusterHealthSnapshot {
            healthy: self.nodes.keys().copied().collect(),
            leaders: self.shard_ids().map(|shard| (shard, NodeId(0))).collect(),
            ..ClusterHealthSnapshot::default()
        };
        !self.is_stored()
            || (self.awaited.is_empty()
                && self.non_draining_nodes().count() == self.nodes.len()
                && !self.shards.iter().any(ShardLayout::is_moving)
                && self.next_move(&all_healthy).is_none())
    }

    /// Returns the shards that would lose their quorum without `node`, given which other nodes are `live`. During a
    /// move, both the old and the new set of voters need a majority.
    pub fn shards_losing_quorum_without(&self, node: NodeId, live: &BTreeSet<NodeId>) -> Vec<ShardId> {
        let needs = |shard: ShardId, moving: ReplicaRole| {
            let voters = || {
                self.shard(shard).nodes_with_role(ReplicaRole::Voter).chain(self.shard(shard).nodes_with_role(moving))
            };
            let left = voters().filter(|voter| *voter != node && live.contains(voter)).count();
            voters().any(|voter| voter == node) && left <= voters().count() / 2
        };
        self.shard_ids()
            .filter(|shard| needs(*shard, ReplicaRole::Leaving) || needs(*shard, ReplicaRole::Joining))
            .collect()
    }

    /// Returns the shards in which `node` votes, and none of the `others` does.
    pub fn shards_only_on(&self, node: NodeId, others: &BTreeSet<NodeId>) -> Vec<ShardId> {
        let votes = |shard: ShardId, node: NodeId| {
            self.shard(shard)
                .replica_on(node)
                .is_some_and(|it| matches!(it.role, ReplicaRole::Voter | ReplicaRole::Leaving))
        };
        self.shard_ids()
            .filter(|shard| votes(*shard, node) && !others.iter().any(|other| votes(*shard, *other)))
            .collect()
    }

    /// Returns the zones whose loss would leave some shard without a majority, each with those shards.
    pub fn critical_zones(&self) -> BTreeMap<&str, Vec<ShardId>> {
        let mut vital = BTreeMap::<_, Vec<_>>::new();
        for shard in self.shard_ids() {
            let zones: Vec<&str> = self.voters(shard).iter().map(|node| self.nodes[node].zone.as_str()).collect();
            let is_vital = |zone: &&str| 2 * zones.iter().filter(|other| *other == zone).count() >= zones.len();
            for zone in zones.iter().copied().filter(is_vital).collect::<BTreeSet<_>>() {
                vital.entry(zone).or_default().push(shard);
            }
        }
        vital
    }

    /// Returns how many voters a shard should have. Four would survive no more failures than three. The system shard
    /// gets five if there are enough nodes, unless five voters couldn't survive the loss of any one zone while the
    /// replication factor of the data shards could.
    fn voters_wanted(&self, shard: ShardId) -> usize {
        let (nodes, replicas) = (self.non_draining_nodes().count(), usize::from(self.replicas));
        let has_five = shard.is_system()
            && nodes >= VOTERS_MAX
            && (self.can_spread_across_zones(VOTERS_MAX) || !self.can_spread_across_zones(replicas));
        nodes.min(if has_five { VOTERS_MAX } else { replicas })
    }

    /// Returns whether this odd number of voters can be placed so that no zone has a majority.
    fn can_spread_across_zones(&self, voters: usize) -> bool {
        let mut sizes = BTreeMap::<&str, usize>::new();
        self.non_draining_nodes().for_each(|node| *sizes.entry(&self.nodes[&node].zone).or_default() += 1);
        sizes.values().map(|size| *size.min(&(voters / 2))).sum::<usize>() >= voters
    }

    /// Returns the moves that keep a shard's number of voters or bring it closer to the target, and that leave a
    /// majority of its voters up.
    fn possible_moves(&self, id: ShardId, health: &ClusterHealthSnapshot) -> Vec<ReplicaMove> {
        let shard = self.shard(id);
        let voters: Vec<NodeId> = shard.nodes_with_role(ReplicaRole::Voter).collect();
        let wanted = self.voters_wanted(id);
        let free = self.non_draining_nodes().filter(|node| health.healthy.contains(node) && !voters.contains(node));
        let free = free.filter(|_| shard.has_serials_left());
        let tos: Vec<_> = if voters.len() > wanted { vec![None] } else { free.map(Some).collect() };
        let froms: Vec<_> = if voters.len() < wanted { vec![None] } else { voters.iter().copied().map(Some).collect() };
        let moves = froms.iter().flat_map(|&from| tos.iter().map(move |&to| ReplicaMove { shard: id, from, to }));
        let keeps_majority = |ReplicaMove { from, to, .. }: &ReplicaMove| {
            let after = || voters.iter().filter(|node| Some(**node) != *from).chain(to);
            after().filter(|node| health.is_up(**node)).count() > after().count() / 2
        };
        moves.filter(keeps_majority).collect()
    }

    fn rank_move(&self, ReplicaMove { shard, from, to }: ReplicaMove, health: &ClusterHealthSnapshot) -> MoveRank {
        let zone = |node: NodeId| &self.nodes[&node].zone;
        let others = || self.shard(shard).nodes_with_role(ReplicaRole::Voter).filter(|node| Some(*node) != from);
        let in_zone = |node: NodeId| others().filter(|other| zone(*other) == zone(node)).count() as i64;
        let load = |node: NodeId| match shard.is_system() {
            true => 0,
            false => self.data_replica_count(node) as i64 - i64::from(Some(node) == from),
        };
        let bytes = |node: NodeId| -> i128 {
            let held = health.bytes.iter().filter(|(shard, _)| self.shard(**shard).replica_on(node).is_some());
            held.map(|(_, bytes)| i128::from(*bytes)).sum()
        };
        let leaves_non_draining_node = from.is_some_and(|node| !self.nodes[&node].is_draining);
        MoveRank {
            only_balances: leaves_non_draining_node && to.is_some(),
            leaves_non_draining_node,
            leaves_live_node: from.is_some_and(|node| health.is_up(node)),
            leaves_healthy_node: from.is_some_and(|node| health.healthy.contains(&node)),
            zones: to.map_or(0, in_zone) - from.map_or(0, in_zone),
            load: to.map_or(0, load) - from.map_or(0, load),
            bytes: to.map_or(0, bytes) - from.map_or(0, bytes),
        }
    }
}
