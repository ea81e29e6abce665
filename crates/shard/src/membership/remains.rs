//! Reads the data directories that are left of a cluster, and finds the most advanced replica of each shard.

use std::{collections::BTreeSet, sync::Arc};

use onceward_consensus::{
    ConsensusError,
    restore::{self, Reached},
};
use onceward_core::{
    cluster::{Manifest, MemberId, NodeId, ShardId},
    codec,
    format::Format,
    layout::Layout,
};
use onceward_storage::{Family, ShardState, StorageError, Store, keys};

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
    /// A sentence for each damaged file or replica.
    pub damage: Vec<String>,
    directories: Vec<Directory>,
}

/// A data directory of the old cluster.
pub struct OldDirectory {
    pub name: String,
    pub store: Arc<dyn Store>,
    /// Why it lacks writes that it had acknowledged.
    pub loss: Option<StorageError>,
}

/// What is left of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRemains {
    /// `None` if no directory has anything of the shard.
    pub best: Option<BestReplica>,
    /// These nodes had voters whose directories are damaged or not among the remains.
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
    has_lost_writes: bool,
    member: MemberId,
    manifest: Manifest,
    layout: Layout,
}

impl Remains {
    /// There must be at least one directory.
    pub fn read(old: Vec<OldDirectory>) -> Result<Remains, RestoreError> {
        let mut directories: Vec<Directory> = Vec::new();
        let mut damage = Vec::new();
        for OldDirectory { name, store, loss } in old {
            let has_lost_writes = loss.is_some();
            damage
                .extend(loss.map(|loss| format!("{name} has lost acknowledged writes: {}.", RestoreError::from(loss))));
            match store.get(Family::RaftMeta, &keys::identity()) {
                Ok(None) if has_lost_writes => continue,
                Err(error) => {
                    damage.push(format!("{name} can't be read: {}.", RestoreError::from(error)));
                    continue;
                }
                Ok(_) => {}
            }
            let new = Directory::read(name, store, has_lost_writes)?;
            directories.iter().try_for_each(|known| known.expect_beside(&new))?;
            directories.push(new);
        }
        let newest = directories.iter().max_by_key(|directory| directory.layout.revision);
        let nothing = || RestoreError::Refused(format!("{} Nothing is left: restore a backup", damage.join(" ")));
        let Directory { manifest, layout, .. } = newest.ok_or_else(nothing)?;
        let shards =
            manifest.shards().map(|shard| ShardRemains::find(&directories, layout, shard, &mut damage)).collect();
        Ok(Remains { cluster_id: manifest.cluster_id, data_shards: manifest.data_shards, shards, damage, directories })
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
    fn find(directories: &[Directory], layout: &Layout, shard: ShardId, damage: &mut Vec<String>) -> ShardRemains {
        let (mut left, mut sound) = (Vec::new(), BTreeSet::new());
        for directory in directories {
            match directory.replica(shard) {
                Ok(replica) => {
                    sound.extend(replica.iter().filter(|_| !directory.has_lost_writes).map(|(member, _)| *member));
                    left.extend(replica);
                }
                Err(error) => damage.push(format!("Shard {shard} can't be read from {}: {error}.", directory.name)),
            }
        }
        let Some((member, Reached { last: (term, index), voters, wall_ms })) =
            left.iter().max_by_key(|(_, at)| at.last)
        else {
            return ShardRemains { best: None, missing: layout.voters(shard).into_iter().collect(), is_whole: false };
        };
        let is_missing = |voter: &&MemberId| !sound.contains(*voter);
        ShardRemains {
            best: Some(BestReplica { node: member.node, term: *term, index: *index, wall_ms: *wall_ms }),
            missing: voters.iter().flatten().filter(is_missing).map(|voter| voter.node).collect(),
            is_whole: voters.iter().all(|set| set.iter().filter(is_missing).count() <= set.len() / 2),
        }
    }
}

impl Directory {
    fn read(name: String, store: Arc<dyn Store>, has_lost_writes: bool) -> Result<Directory, RestoreError> {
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
        Ok(Directory { name, store, has_lost_writes, member, manifest: manifest.clone(), layout })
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

    /// Returns the name of the shard's replica in this directory, and how far that has come. It reads all
    /// rows, so that a damaged replica is never chosen.
    fn replica(&self, shard: ShardId) -> Result<Option<(MemberId, Reached)>, RestoreError> {
        let row = self.store.get(Family::RaftMeta, &keys::replica(shard))?;
        let serial = row.map_or(Ok(Some(0)), |row| codec::decode(&row));
        let serial = serial.map_err(|error| RestoreError::Refused(error.to_string()))?;
        let state = ShardState::open(self.store.clone(), shard)?;
        state.rows().freeze()?.pieces().try_for_each(|piece| piece.map(drop))?;
        let reached = restore::reached(&state).map_err(|error| match error {
            ConsensusError::Storage(error) => RestoreError::from(error),
            error => error.into(),
        })?;
        Ok(serial.map(|serial| self.member.with_serial(serial)).zip(reached))
    }
}
