//! Reads the data directories that are left of a cluster, and finds the most advanced replica of each shard.

use std::{collections::BTreeSet, sync::Arc};

use onceward_consensus::restore::{self, Reached};
use onceward_core::{
    cluster::{Manifest, MemberId, NodeId, ShardId},
    codec,
    format::Format,
    layout::Layout,
};
use onceward_storage::{Family, ShardState, Store, keys};

use crate::membership::{
    identity::{Identity, Membership},
    known_layout,
    restoring::{Restoration, RestoreError},
};

/// The data directories that are left of one cluster.
pub struct Remains {
    pub cluster_id: u128,
    pub data_shards: u16,
    /// The index is the shard's id.
    pub shards: Vec<ShardRemains>,
    directories: Vec<Directory>,
}

/// What is left of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRemains {
    /// `None` if no directory has anything of the shard.
    pub best: Option<BestReplica>,
    /// These nodes had voters whose directories are not among the remains.
    pub missing: BTreeSet<NodeId>,
    /// The missing voters were no majority, so the best replica has everything that was acknowledged.
    pub is_whole: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BestReplica {
    pub node: NodeId,
    pub term: u64,
    pub index: u64,
    /// It took entries until about this wall time.
    pub wall_ms: Option<u64>,
}

struct Directory {
    name: String,
    store: Arc<dyn Store>,
    member: MemberId,
    manifest: Manifest,
    layout: Layout,
}

impl Remains {
    /// Each store comes with the name of its directory. There must be at least one.
    pub fn read(stores: Vec<(String, Arc<dyn Store>)>) -> Result<Remains, RestoreError> {
        let mut directories: Vec<Directory> = Vec::new();
        for (name, store) in stores {
            let new = Directory::read(name, store)?;
            directories.iter().try_for_each(|known| known.expect_beside(&new))?;
            directories.push(new);
        }
        let newest = directories.iter().max_by_key(|directory| directory.layout.revision);
        let Directory { manifest, layout, .. } = newest.expect("there is a directory");
        let shards = manifest.shards().map(|shard| ShardRemains::find(&directories, layout, shard));
        let shards = shards.collect::<Result<_, _>>()?;
        Ok(Remains { cluster_id: manifest.cluster_id, data_shards: manifest.data_shards, shards, directories })
    }

    /// Loads the best replica of a shard with all entries of its log.
    pub fn load(&self, shard: ShardId, into: &Restoration) -> Result<(), RestoreError> {
        let Some(best) = self.shards[usize::from(shard.0)].best else { return Ok(()) };
        let from = self.directories.iter().find(|directory| directory.member.node == best.node);
        let from = &from.expect("the best replica was found in a directory").store;
        let old = ShardState::open(from.clone(), shard)?;
        let mut loading = into.load(shard)?;
        for piece in old.rows().freeze()?.pieces() {
            loading.take(&piece?.0.into())?;
        }
        loading.finish()?;
        Ok(restore::replay(from, &mut into.open(shard)?, into.data_shards)?)
    }
}

impl ShardRemains {
    fn find(directories: &[Directory], layout: &Layout, shard: ShardId) -> Result<ShardRemains, RestoreError> {
        let mut left = Vec::new();
        for directory in directories {
            left.extend(directory.replica(shard)?);
        }
        let Some((member, Reached { last: (term, index), voters, wall_ms })) =
            left.iter().max_by_key(|(_, at)| at.last)
        else {
            return Ok(ShardRemains {
                best: None,
                missing: layout.voters(shard).into_iter().collect(),
                is_whole: false,
            });
        };
        let is_missing = |voter: &&MemberId| left.iter().all(|(member, _)| member != *voter);
        Ok(ShardRemains {
            best: Some(BestReplica { node: member.node, term: *term, index: *index, wall_ms: *wall_ms }),
            missing: voters.iter().flatten().filter(is_missing).map(|voter| voter.node).collect(),
            is_whole: voters.iter().all(|set| set.iter().filter(is_missing).count() <= set.len() / 2),
        })
    }
}

impl Directory {
    fn read(name: String, store: Arc<dyn Store>) -> Result<Directory, RestoreError> {
        let refused = |why: &str| RestoreError::Refused(format!("{name} {why}"));
        if store.format() == Format::ONE {
            return Err(refused(
                "has format 1: start a node on a copy of it, which converts that, and recover from the copy",
            ));
        }
        let identity = store.get(Family::RaftMeta, &keys::identity())?.map(|row| codec::decode::<Identity>(&row));
        let identity = identity.transpose().map_err(|error| refused(&format!("has a corrupt identity: {error}")))?;
        let Some(identity @ Identity { membership: Membership::Member { manifest }, .. }) = &identity else {
            return Err(refused("was never the data directory of a member of a cluster"));
        };
        let (member, layout) =
            (MemberId::new(identity.node, identity.generation()), known_layout::load(store.as_ref(), manifest)?);
        Ok(Directory { name, store, member, manifest: manifest.clone(), layout })
    }

    fn expect_beside(&self, other: &Directory) -> Result<(), RestoreError> {
        let (one, two) = (self.manifest.cluster_id, other.manifest.cluster_id);
        let why = if one != two {
            format!("are of different clusters, {one:032x} and {two:032x}")
        } else if self.member.node == other.member.node {
            format!("are both of node {}: name only the one that it used last", self.member.node)
        } else {
            return Ok(());
        };
        Err(RestoreError::Refused(format!("{} and {} {why}", self.name, other.name)))
    }

    /// Returns the name of the shard's replica in this directory, and how far that has come.
    fn replica(&self, shard: ShardId) -> Result<Option<(MemberId, Reached)>, RestoreError> {
        let unreadable = |error: &dyn std::fmt::Display| RestoreError::Refused(format!("{}: {error}", self.name));
        let row = self.store.get(Family::RaftMeta, &keys::replica(shard))?;
        let serial = row.map_or(Ok(Some(0)), |row| codec::decode(&row)).map_err(|error| unreadable(&error))?;
        let reached =
            restore::reached(&ShardState::open(self.store.clone(), shard)?).map_err(|error| unreadable(&error))?;
        Ok(serial.map(|serial| self.member.with_serial(serial)).zip(reached))
    }
}
