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

use crate::cluster::membership::{
    identity::{Identity, Membership},
    known_layout,
    patchwork::{LostRows, Patchwork, fill},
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
    /// A newer replica that has lost limits or webhooks. The idempotency keys are taken from it.
    pub newer_keys: Option<BestReplica>,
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
    /// With this, its log ends before the first entry that can't be read.
    log_damage: Option<RestoreError>,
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

    /// Loads the best replica of a shard with all entries of its log. `sound_tables` may have rows that damage hides.
    pub fn load(
        &self,
        shard: ShardId,
        into: &Restoration,
        sound_tables: &[Arc<dyn Store>],
    ) -> Result<(), RestoreError> {
        let ShardRemains { best: Some(best), newer_keys, .. } = self.shards[usize::from(shard.0)] else {
            return Ok(());
        };
        let mut replicas: Vec<Replica> = self.directories.iter().filter_map(|it| it.replica(shard).ok()?).collect();
        replicas.sort_by_key(|replica| Reverse(replica.reached.last));
        let find = |node| {
            let gone = || RestoreError::Refused(format!("the replica of node {node} can't be read again"));
            replicas.iter().find(|replica| replica.member.node == node).ok_or_else(gone)
        };
        let (base, states) = (newer_keys.unwrap_or(best), replicas.iter().map(|replica| &replica.state));
        let old = find(base.node)?;
        if base.is_damaged {
            let mut new = into.open(shard)?;
            let holes = Patchwork::new(&old.state, states.clone()).copy(&mut new, base.lost_rows)?;
            let older: Vec<_> =
                sound_tables.iter().flat_map(|it| ShardState::open_to_read(it.clone(), shard)).collect();
            if base.lost_rows != LostRows::None {
                fill(
                    &Vec::from_iter(replicas.iter().map(|it| &it.state).chain(&older)),
                    &holes,
                    &mut new,
                    base.wall_ms.unwrap_or_default(),
                )?;
            }
        } else {
            let mut loading = into.load(shard)?;
            for piece in old.state.rows().freeze()?.pieces() {
                loading.take(&piece?.0.into())?;
            }
            loading.finish()?;
        }
        restore::replay(old.state.rows().store(), &mut into.open(shard)?, into.data_shards, old.log_damage.is_some())?;
        if newer_keys.is_some() {
            Patchwork::new(&find(best.node)?.state, states).lend_limits_and_webhooks(&mut into.open(shard)?)?;
        }
        Ok(())
    }
}

impl ShardRemains {
    fn find(directories: &[Directory], layout: &Layout, shard: ShardId, damage: &mut Vec<String>) -> ShardRemains {
        let mut replicas = Vec::new();
        for directory in directories {
            let mut note = |error| damage.push(format!("Shard {shard} is damaged in {}: {error}.", directory.name));
            if let Ok(Some(mut replica)) = directory.replica(shard).map_err(&mut note) {
                let has_lost_writes = replica.log_damage.take().map(&mut note).is_some() || directory.has_lost_writes;
                let is_damaged = replica.read_rows().map_err(note).is_err();
                replicas.push((replica, is_damaged, has_lost_writes));
            }
        }
        let (mut left, mut sound) = (Vec::new(), BTreeSet::new());
        for (Replica { member, state, reached, .. }, is_damaged, has_lost_writes) in &replicas {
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
        let is_missing = |voter: &&MemberId| !sound.contains(*voter);
        let remains = left.into_iter().map(|(best, voters)| ShardRemains {
            best: Some(best),
            newer_keys: None,
            missing: voters.iter().flatten().filter(is_missing).map(|voter| voter.node).collect(),
            is_whole: best.lost_rows == LostRows::None
                && voters.iter().all(|set| set.iter().filter(is_missing).count() <= set.len() / 2),
        });
        let newest_with = |lost_max| {
            let fit = remains.clone().filter(|it| it.best.is_some_and(|best| best.lost_rows <= lost_max));
            fit.max_by_key(|it| it.best.map(|it| (it.term, it.index, Reverse(it.lost_rows), !it.is_damaged)))
        };
        newest_with(LostRows::None)
            .filter(|it| it.is_whole)
            .or_else(|| {
                let newest = newest_with(LostRows::LimitsAndWebhooks)?.best;
                newest_with(LostRows::SomeKeys)
                    .map(|it| ShardRemains { newer_keys: newest.filter(|_| newest != it.best), ..it })
            })
            .or_else(|| newest_with(LostRows::LimitsAndWebhooks))
            .unwrap_or_else(|| ShardRemains {
                best: None,
                newer_keys: None,
                missing: layout.voters(shard).into_iter().collect(),
                is_whole: false,
            })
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
        let reached = |is_damaged| {
            restore::reached(&state, is_damaged).map_err(|error| match error {
                ConsensusError::Storage(error) => RestoreError::from(error),
                error => error.into(),
            })
        };
        let (reached, log_damage) = match reached(false) {
            Ok(reached) => (reached, None),
            Err(error) => (reached(true)?, Some(error)),
        };
        let member = serial.map(|serial| self.member.with_serial(serial));
        Ok(member.zip(reached).map(|(member, reached)| Replica { member, state, reached, log_damage }))
    }
}
