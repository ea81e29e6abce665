//! The cluster layout: which nodes the cluster has, and which of them hold the replicas of each shard.
//!
//! The layout is one row of the system shard, and is always replaced as a whole. Operators edit it through [`changes`],
//! and [`plan`] chooses the replica moves that follow. A cluster whose layout never changed has no such row, and
//! derives its layout from the manifest.

mod changes;
mod plan;

use std::collections::BTreeMap;

pub use changes::{LayoutChange, LayoutChangeError};
pub use plan::{ClusterHealthSnapshot, ReplicaMove};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{Manifest, MemberId, NodeEntry, NodeId, REPLICATION_FACTOR, ShardId},
    faults::{self, Fault},
    system::NodeRecord,
};

/// The maximum number of nodes. Every node has connections to all others, and a replica of the system shard.
pub const NODES_MAX: usize = 32;
/// The supported replication factors.
pub const REPLICA_COUNTS: [u8; 2] = [3, 5];
/// The maximum number of voters in a shard, except during a move.
pub const VOTERS_MAX: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The version of the layout, incremented by each change. The layout that is derived from the manifest has revision
    /// 0.
    pub revision: u64,
    /// The replication factor: how many replicas each data shard should have, if there are enough nodes.
    pub replicas: u8,
    pub nodes: BTreeMap<NodeId, LayoutNode>,
    /// The nodes that are expected to join, with their peer addresses. Each is admitted once it responds at that
    /// address with an empty data directory.
    pub awaited: BTreeMap<NodeId, String>,
    /// The replicas of each shard, indexed by shard id.
    pub shards: Vec<ShardLayout>,
    /// Whether the cluster was restored on one node, and its shards have yet to be copied to the others.
    pub is_forming: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutNode {
    /// The node's identity and addresses. If the node was replaced, the node registry has a later generation.
    pub entry: NodeEntry,
    /// The node's availability zone, or empty if it has none configured.
    pub zone: String,
    /// Whether the node is moving all its replicas to other nodes, after which it leaves the cluster.
    pub is_draining: bool,
    /// Whether the node joined after bootstrap. Its peer address is then the one that the operator gave when adding it,
    /// not the one that the node advertises.
    pub has_joined: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLayout {
    pub replicas: Vec<Replica>,
    /// The serial of the newest replica that the shard has had.
    last_serial: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub node: NodeId,
    /// A number that is unique within the shard, and is part of the replica's Raft member id. So if a shard returns to
    /// a node, it doesn't reuse an id whose votes were deleted.
    pub serial: u16,
    /// The replica's election priority. Voters campaign in ascending order of this number.
    pub election_rank: u8,
    pub role: ReplicaRole,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRole {
    Voter,
    /// The replica is being added, and becomes a voter once it has caught up.
    Joining,
    /// The replica stops voting once the joining replicas have caught up. Its node keeps it until the move is finished.
    Leaving,
    /// The replica never votes. Only the system shard has such replicas.
    Learner,
}

impl ReplicaRole {
    /// Returns whether the replica votes after the move that is under way.
    pub fn is_voter_after_move(self) -> bool {
        matches!(self, ReplicaRole::Voter | ReplicaRole::Joining)
    }
}

impl ShardLayout {
    pub fn replica_on(&self, node: NodeId) -> Option<Replica> {
        self.replicas.iter().copied().find(|replica| replica.node == node)
    }

    /// Returns the nodes whose replicas have this role.
    pub fn nodes_with_role(&self, role: ReplicaRole) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().filter(move |replica| replica.role == role).map(|replica| replica.node)
    }

    pub fn is_moving(&self) -> bool {
        self.replicas.iter().any(|replica| matches!(replica.role, ReplicaRole::Joining | ReplicaRole::Leaving))
    }

    /// Adds a replica with a new serial and the first free election priority.
    fn add_replica(&mut self, node: NodeId, role: ReplicaRole) {
        if !faults::active(Fault::ReuseReplicaName) {
            self.last_serial += 1;
        }
        let is_free = |election_rank: &u8| {
            self.replicas
                .iter()
                .all(|other| other.election_rank != *election_rank || other.role == ReplicaRole::Leaving)
        };
        let election_rank = (0..u8::MAX).find(is_free).expect("there are few replicas");
        self.replicas.push(Replica { node, serial: self.last_serial, election_rank, role });
    }

    fn has_serials_left(&self) -> bool {
        self.last_serial < u16::MAX
    }
}

impl Layout {
    /// Returns the layout with which the cluster was bootstrapped.
    pub fn initial(manifest: &Manifest) -> Layout {
        let shard = |id| {
            let voters = manifest.voters(id);
            let replica = |(election_rank, node)| Replica {
                node,
                serial: 0,
                election_rank,
                role: if voters.contains(&node) { ReplicaRole::Voter } else { ReplicaRole::Learner },
            };
            ShardLayout { replicas: (0..).zip(manifest.replica_nodes(id)).map(replica).collect(), last_serial: 0 }
        };
        let node = |entry: &NodeEntry| {
            (entry.id, LayoutNode { entry: entry.clone(), zone: String::new(), is_draining: false, has_joined: false })
        };
        Layout {
            revision: 0,
            replicas: REPLICATION_FACTOR as u8,
            nodes: manifest.nodes.iter().map(node).collect(),
            awaited: BTreeMap::new(),
            shards: manifest.shards().map(shard).collect(),
            is_forming: false,
        }
    }

    /// Returns the first layout of a restored cluster. `manifest` names the one node that has the data, and the
    /// `others` join automatically.
    pub fn restored(manifest: &Manifest, replicas: u8, others: BTreeMap<NodeId, String>) -> Layout {
        Layout { revision: 1, replicas, is_forming: !others.is_empty(), awaited: others, ..Layout::initial(manifest) }
    }

    pub fn is_stored(&self) -> bool {
        self.revision > 0
    }

    pub fn shard(&self, shard: ShardId) -> &ShardLayout {
        &self.shards[usize::from(shard.0)]
    }

    pub fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards.len() as u16).map(ShardId)
    }

    /// Returns the nodes that may lead a shard now.
    pub fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        let replicas = self.shard(shard).replicas.iter();
        replicas.filter(|replica| replica.role != ReplicaRole::Learner).map(|replica| replica.node).collect()
    }

    /// Returns how many replicas of data shards a node has.
    pub fn data_replica_count(&self, node: NodeId) -> usize {
        self.shards[1..].iter().filter(|shard| shard.replica_on(node).is_some()).count()
    }

    /// Returns a copy of the layout in which each node has its newest generation from the node registry.
    pub fn with_latest_generations(&self, records: &[NodeRecord]) -> Layout {
        let mut layout = self.clone();
        for NodeRecord { entry, .. } in records {
            if let Some(node) = layout.nodes.get_mut(&entry.id).filter(|node| node.entry.generation < entry.generation)
            {
                let peer_address = if node.has_joined { &node.entry.peer_address } else { &entry.peer_address };
                node.entry = NodeEntry { peer_address: peer_address.clone(), ..entry.clone() };
            }
        }
        layout
    }

    /// Returns the Raft members that a shard should have after the move that is under way: its voters, and its
    /// learners.
    pub fn target_members(&self, shard: ShardId) -> (Vec<MemberId>, Vec<MemberId>) {
        let named = |wanted: &dyn Fn(ReplicaRole) -> bool| {
            let replicas = self.shard(shard).replicas.iter().filter(|replica| wanted(replica.role));
            let name = |replica: &Replica| {
                Some(
                    MemberId::new(replica.node, self.nodes.get(&replica.node)?.entry.generation)
                        .with_serial(replica.serial),
                )
            };
            replicas.filter_map(name).collect()
        };
        (named(&ReplicaRole::is_voter_after_move), named(&|role| shard.is_system() && !role.is_voter_after_move()))
    }

    /// Makes a node that was expected to join a member, and gives it a replica of the system shard.
    pub fn admit_node(&mut self, entry: NodeEntry, zone: String) {
        self.awaited.remove(&entry.id);
        self.shards[0].add_replica(entry.id, ReplicaRole::Learner);
        self.nodes.insert(entry.id, LayoutNode { entry, zone, is_draining: false, has_joined: true });
    }

    /// Removes the draining nodes that no longer vote in any shard, and returns their ids.
    pub fn remove_drained_nodes(&mut self) -> Vec<NodeId> {
        let votes = |node| {
            self.shards.iter().any(|shard| shard.replica_on(node).is_some_and(|it| it.role != ReplicaRole::Learner))
        };
        let drained = self.nodes.iter().filter(|(id, node)| node.is_draining && !votes(**id));
        let drained: Vec<NodeId> = drained.map(|(id, _)| *id).collect();
        self.nodes.retain(|id, _| !drained.contains(id));
        self.shards[0].replicas.retain(|replica| !drained.contains(&replica.node));
        drained
    }

    pub fn begin_move(&mut self, ReplicaMove { shard: id, from, to }: ReplicaMove) {
        let shard = &mut self.shards[usize::from(id.0)];
        for replica in &mut shard.replicas {
            if Some(replica.node) == from {
                replica.role = ReplicaRole::Leaving;
            } else if Some(replica.node) == to {
                replica.role = ReplicaRole::Joining;
            }
        }
        if let Some(to) = to.filter(|to| shard.replica_on(*to).is_none()) {
            shard.add_replica(to, ReplicaRole::Joining);
        }
    }

    /// Reverses the move that is under way. That is always safe, because both nodes keep their replicas until the move
    /// is finished.
    pub fn reverse_move(&mut self, shard: ShardId) {
        for replica in &mut self.shards[usize::from(shard.0)].replicas {
            replica.role = match replica.role {
                ReplicaRole::Joining => ReplicaRole::Leaving,
                ReplicaRole::Leaving => ReplicaRole::Joining,
                other => other,
            };
        }
    }

    /// Completes a move. Call it once the shard has committed the membership that [`Layout::target_members`] returns.
    pub fn finish_move(&mut self, shard: ShardId) {
        let replicas = &mut self.shards[usize::from(shard.0)].replicas;
        replicas.retain(|replica| shard.is_system() || replica.role.is_voter_after_move());
        for replica in replicas {
            replica.role = if replica.role.is_voter_after_move() { ReplicaRole::Voter } else { ReplicaRole::Learner };
        }
    }

    /// Returns the nodes that are not being drained.
    fn non_draining_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| !node.is_draining).map(|(id, _)| *id)
    }
}
