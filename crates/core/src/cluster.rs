//! The members of the cluster, and the placement of data: node and member ids, the manifest, and the shard of each
//! account.

use std::fmt;

use serde::{Deserialize, Serialize};

pub use crate::shard_id::ShardId;
use crate::{
    format::Format,
    id::{AppId, Id},
    names::AppRef,
    placement::hash_to_shard,
};

/// The default number of data shards.
pub const DATA_SHARDS_DEFAULT: u16 = 8;
/// With the supported cluster sizes, more shards than this only add heartbeats.
pub const DATA_SHARDS_MAX: u16 = 64;
/// The numbers of nodes with which a cluster can be bootstrapped. More nodes can join later.
pub const CLUSTER_SIZES: [usize; 3] = [1, 3, 5];
/// The initial number of voters in each shard, in a cluster of three or more nodes.
pub const REPLICATION_FACTOR: usize = 3;

/// A node's number in the configuration, 1 or greater. A replacement for the node keeps the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u16);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Counts the data directories that a node has had. A node that lost its disk comes back with the next generation, as a
/// new Raft member, so it can never vote twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Generation(pub u32);

/// A Raft member: one replica on one generation of a node. It is packed into a `u64` for the Raft library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId {
    pub node: NodeId,
    pub generation: Generation,
    /// The [serial](crate::layout::Replica::serial) of the replica. It is 0 for replicas created at bootstrap.
    pub serial: u16,
}

impl MemberId {
    pub const fn new(node: NodeId, generation: Generation) -> Self {
        MemberId { node, generation, serial: 0 }
    }

    pub const fn with_serial(self, serial: u16) -> Self {
        MemberId { serial, ..self }
    }

    pub const fn to_u64(self) -> u64 {
        ((self.serial as u64) << 48) | ((self.generation.0 as u64) << 16) | self.node.0 as u64
    }

    pub const fn from_u64(id: u64) -> Self {
        MemberId { node: NodeId(id as u16), generation: Generation((id >> 16) as u32), serial: (id >> 48) as u16 }
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node.0, self.generation.0)?;
        if self.serial == 0 { Ok(()) } else { write!(f, ".{}", self.serial) }
    }
}

/// A node as it is listed in the manifest and in the system shard's node registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    pub id: NodeId,
    pub generation: Generation,
    /// A random number, generated when the data directory was created, that identifies this directory uniquely.
    pub incarnation: u128,
    /// The `host:port` at which clients reach the node's HTTP API.
    pub http_address: String,
    /// The `host:port` at which other nodes reach this node.
    pub peer_address: String,
}

/// The cluster's initial configuration. The bootstrap node decides it once, and every member stores it before its first
/// log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub cluster_id: u128,
    pub data_shards: u16,
    /// The nodes, sorted by id.
    pub nodes: Vec<NodeEntry>,
    /// The cluster's storage format when this node became a member. The system shard records any later upgrade.
    #[serde(default, skip_serializing_if = "Format::is_default")]
    pub format: Format,
}

impl Manifest {
    /// All shards, the system shard first.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..=self.data_shards).map(ShardId)
    }

    /// Returns the initial voters of a shard, in order of preference for leadership. The first one initialises the
    /// shard.
    ///
    /// With n nodes, the list for shard g starts at node g mod n, and in every second group of n shards the followers
    /// are listed in reverse. So leaders are spread evenly, even when a node is down.
    pub fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        let count = self.nodes.len();
        let replicas = if count >= REPLICATION_FACTOR { REPLICATION_FACTOR } else { 1 };
        let mut voters: Vec<_> =
            (0..replicas).map(|offset| self.nodes[(shard.0 as usize + offset) % count].id).collect();
        if shard.0 as usize / count % 2 == 1 {
            voters[1..].reverse();
        }
        voters
    }

    /// Returns the nodes that initially hold a replica of a shard: the voters, and for the system shard all other nodes
    /// as learners.
    pub fn replica_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let mut holders = self.voters(shard);
        if shard.is_system() {
            holders
                .extend(self.nodes.iter().map(|node| node.id).filter(|id| !holders.contains(id)).collect::<Vec<_>>());
        }
        holders
    }

    /// Returns the data shard of an account. If the account name is an application id, that is the shard encoded in the
    /// id.
    pub fn account_shard(&self, account: &str) -> ShardId {
        match AppId::parse(account).map(|id| id.shard()) {
            Some(shard) if self.is_data_shard(shard) => shard,
            _ => self.hash_to_data_shard(&[account.as_bytes()]),
        }
    }

    /// Returns the shard for a new application without a uid. `seed` is the request's idempotency key, so that a retry
    /// gets the same shard.
    pub fn unnamed_app_shard(&self, seed: &[u8]) -> ShardId {
        self.hash_to_data_shard(&[seed])
    }

    /// Returns the shard of an application, or `None` if its id is not from this cluster.
    pub fn app_shard(&self, app: &AppRef) -> Option<ShardId> {
        match app {
            AppRef::Operational => Some(ShardId::SYSTEM),
            AppRef::Uid(uid) => Some(self.account_shard(uid.as_str())),
            AppRef::Id(id) => self.id_shard(&id.0),
        }
    }

    /// Returns the data shard that created an id, or `None` if the id is not from this cluster.
    pub fn id_shard(&self, id: &Id) -> Option<ShardId> {
        Some(id.shard()).filter(|shard| self.is_data_shard(*shard))
    }

    fn is_data_shard(&self, shard: ShardId) -> bool {
        !shard.is_system() && shard.0 <= self.data_shards
    }

    fn hash_to_data_shard(&self, parts: &[&[u8]]) -> ShardId {
        hash_to_shard(parts, self.data_shards)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(data_shards: u16, nodes: u16) -> Manifest {
        let node = |id| NodeEntry {
            id: NodeId(id),
            generation: Generation(0),
            incarnation: 0,
            http_address: String::new(),
            peer_address: String::new(),
        };
        Manifest { cluster_id: 1, data_shards, nodes: (1..=nodes).map(node).collect(), format: Format::NEWEST }
    }

    #[test]
    fn account_and_voter_placement_match_golden_values() {
        let manifest = manifest(8, 5);
        let keys = ["key_123", "", "ü", "a_b"];
        assert_eq!(keys.map(|account| manifest.account_shard(account).0), [8, 6, 5, 1]);
        let voters = |shard| manifest.voters(ShardId(shard)).iter().map(|node| node.0).collect::<Vec<_>>();
        assert_eq!([voters(0), voters(1), voters(4)], [[1, 2, 3], [2, 3, 4], [5, 1, 2]]);
        assert_eq!(manifest.replica_nodes(ShardId::SYSTEM).len(), 5);
    }

    #[test]
    fn shards_of_a_failed_leader_are_spread_evenly_over_the_other_nodes() {
        let manifest = manifest(11, 3);
        let followers = |first| {
            let led = manifest.shards().map(|shard| manifest.voters(shard)).filter(move |voters| voters[0] == first);
            led.map(|voters| voters[1]).collect::<Vec<_>>()
        };
        assert_eq!(followers(NodeId(1)), [2, 3, 2, 3].map(NodeId));
        assert_eq!(followers(NodeId(3)), [1, 2, 1, 2].map(NodeId));
    }

    #[test]
    fn member_id_round_trips_through_u64() {
        let member = MemberId::new(NodeId(3), Generation(70_000)).with_serial(40_000);
        assert_eq!(MemberId::from_u64(member.to_u64()), member);
    }
}
