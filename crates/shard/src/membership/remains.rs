//! Reads the data directories that are left of a cluster, and finds the most advanced replica of each shard.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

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
    patchwork::{LostRows, Patchwork},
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
    /// Some of its rows can't be read, and are taken from other replicas if those have them.
    pub is_damaged: bool,
    pub lost_rows: LostRows,
}

struct Replica {
    member: MemberId,
    state: ShardState,
    reached: Reached,
}

impl Replica {
    fn read_rows(&self) -> Result<(), RestoreError> {
        Ok(self.state.rows().freeze()?.pieces().try_for_each(|piece| piece.map(drop))?)
    }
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
    /// `damage` tells of the directories that did not open.
    pub fn read(old: Vec<OldDirectory>, mut damage: Vec<String>) -> Result<Remains, RestoreError> {
        let mut directories: Vec<Directory> = Vec::new();
        for OldDirectory { name, store, loss } in old {
            let has_lost_writes = loss.is_some();
            damage
                .extend(loss.map(|loss| format!("{name} has lost acknowledged writes: {}.", RestoreError::from(loss))));
            let new = match Directory::read(name.clone(), store, has_lost_writes) {
                Ok(Some(new)) => new,
                Ok(None) if has_lost_writes => continue,
                Ok(None) => {
                    return Err(RestoreError::Refused(format!(
                        "{name} was never the data directory of a member of a cluster"
                    )));
                }
                Err(error @ RestoreError::Refused(_)) => return Err(error),
                Err(error) => {
                    damage.push(format!("{name} can't be read: {error}."));
                    continue;
                }
            };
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
        let old = ShardState::open_to_read(from.clone(), shard)?;
        if best.is_damaged {
            let others = self.directories.iter().filter(|directory| directory.member.node != best.node);
            let others: Vec<Replica> = others.filter_map(|directory| directory.replica(shard).ok()?).collect();
            let patchwork = Patchwork::new(&old, others.iter().map(|replica| &replica.state));
            patchwork.copy(&mut into.open(shard)?, best.wall_ms.unwrap_or_default())?;
        } else {
            let mut loading = into.load(shard)?;
            for piece in old.rows().freeze()?.pieces() {
                loading.take(&piece?.0.into())?;
            }
            loading.finish()?;
        }
        Ok(restore::replay(from, &mut into.open(shard)?, into.data_shards)?)
    }
}

impl ShardRemains {
    fn find(directories: &[Directory], layout: &Layout, shard: ShardId, damage: &mut Vec<String>) -> ShardRemains {
        let mut replicas = Vec::new();
        for directory in directories {
            let mut note = |error| damage.push(format!("Shard {shard} is damaged in {}: {error}.", directory.name));
            if let Ok(Some(replica)) = directory.replica(shard).map_err(&mut note) {
                let is_damaged = replica.read_rows().map_err(note).is_err();
                replicas.push((replica, is_damaged, directory.has_lost_writes));
            }
        }
        let (mut left, mut sound) = (Vec::new(), BTreeSet::new());
        for (Replica { member, state, reached }, is_damaged, has_lost_writes) in &replicas {
            let patchwork = Patchwork::new(state, replicas.iter().map(|(other, ..)| &other.state));
            let Ok(lost_rows) = (if *is_damaged { patchwork.lost_rows() } else { Ok(LostRows::None) }) else {
                continue;
            };
            let (&Reached { last: (term, index), wall_ms, .. }, is_damaged) = (reached, *is_damaged);
            if lost_rows == LostRows::None || shard != ShardId::SYSTEM {
                left.push((
                    BestReplica { node: member.node, term, index, wall_ms, is_damaged, lost_rows },
                    &reached.voters,
                ));
            }
            sound.extend((lost_rows == LostRows::None && !has_lost_writes).then_some(*member));
        }
        let best = left.into_iter().max_by_key(|(it, _)| (Reverse(it.lost_rows), it.term, it.index, !it.is_damaged));
        let Some((best, voters)) = best else {
            return ShardRemains { best: None, missing: layout.voters(shard).into_iter().collect(), is_whole: false };
        };
        let is_missing = |voter: &&MemberId| !sound.contains(*voter);
        ShardRemains {
            best: Some(best),
            missing: voters.iter().flatten().filter(is_missing).map(|voter| voter.node).collect(),
            is_whole: voters.iter().all(|set| set.iter().filter(is_missing).count() <= set.len() / 2),
        }
    }
}

impl Directory {
    /// Returns `None` if it is not that of a member.
    fn read(name: String, store: Arc<dyn Store>, has_lost_writes: bool) -> Result<Option<Directory>, RestoreError> {
        let refused = |why: &str| RestoreError::Refused(format!("{name} {why}"));
        if store.format() == Format::ONE {
            return Err(refused(
                "has format 1: start a node on a copy of it, which converts that, and recover from the copy",
            ));
        }
        let identity = store.get(Family::RaftMeta, &keys::identity())?.map(|row| codec::decode::<Identity>(&row));
        let identity = identity.transpose().map_err(|error| refused(&format!("has a corrupt identity: {error}")))?;
        let Some(identity @ Identity { membership: Membership::Member { manifest }, .. }) = &identity else {
            return Ok(None);
        };
        let (member, layout) =
            (MemberId::new(identity.node, identity.generation()), known_layout::load(store.as_ref(), manifest)?);
        Ok(Some(Directory { name, store, has_lost_writes, member, manifest: manifest.clone(), layout }))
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

    fn replica(&self, shard: ShardId) -> Result<Option<Replica>, RestoreError> {
        let row = self.store.get(Family::RaftMeta, &keys::replica(shard))?;
        let serial = row.map_or(Ok(Some(0)), |row| codec::decode(&row));
        let serial = serial.map_err(|error| RestoreError::Refused(error.to_string()))?;
        let state = ShardState::open_to_read(self.store.clone(), shard)?;
        let reached = restore::reached(&state).map_err(|error| match error {
            ConsensusError::Storage(error) => RestoreError::from(error),
            error => error.into(),
        })?;
        Ok(serial.zip(reached).map(|(serial, reached)| Replica {
            member: self.member.with_serial(serial),
            state,
            reached,
        }))
    }
}
