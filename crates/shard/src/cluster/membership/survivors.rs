//! Reads the surviving data directories of a lost cluster, and finds the most advanced replica of each shard.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use onceward_consensus::{
    ConsensusError,
    restore::{self, ReplicaLogEnd},
};
use onceward_core::{
    cluster::{Manifest, MemberId, NodeId, ShardId},
    codec,
    format::Format,
    layout::Layout,
};
use onceward_storage::{Family, ShardState, StorageError, Store, keys};

use crate::cluster::membership::{
    format1,
    identity::{Identity, Membership},
    known_layout,
    restoration::{Restoration, RestoreError},
    salvage::{RowLossSeverity, Salvager, fill_unreadable_ranges},
};

/// The surviving data directories of a cluster, and what can be recovered from them.
pub struct Survivors {
    pub cluster_id: u128,
    pub data_shards: u16,
    /// The surviving replicas of each shard, indexed by shard id.
    pub shards: Vec<ShardSurvivors>,
    /// A message for each damaged file or replica.
    pub damage: Vec<String>,
    directories: Vec<SurvivingDirectory>,
}

/// A data directory of the old cluster.
pub struct OldDirectory {
    pub name: String,
    /// A working copy of its store, which may be changed.
    pub store: Arc<dyn Store>,
    /// The error that shows that the directory has lost writes that it had acknowledged, if it has.
    pub loss: Option<StorageError>,
}

/// The best surviving replicas of one shard, and whether they have all its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardSurvivors {
    /// The replica to recover from, or `None` if no directory has a usable one.
    pub best: Option<BestReplica>,
    /// A replica that is newer than `best`, but has lost limits or webhooks. The idempotency keys are taken from it.
    pub newer_keys: Option<BestReplica>,
    /// The nodes that had a voter of the shard, and whose directories are damaged or didn't survive.
    pub missing: BTreeSet<NodeId>,
    /// Whether the best replica has every acknowledged write. That requires that the missing voters were no majority.
    pub is_complete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BestReplica {
    pub node: NodeId,
    pub term: u64,
    pub index: u64,
    /// The approximate wall-clock time at which the replica received its last entry.
    pub wall_ms: Option<u64>,
    /// Whether some of its rows are unreadable. They are taken from other replicas that have them.
    pub is_damaged: bool,
    pub lost_rows: RowLossSeverity,
}

struct SurvivingReplica {
    member: MemberId,
    state: ShardState,
    reached: ReplicaLogEnd,
    /// Set if the log is damaged. It is then used only up to the first unreadable entry.
    log_damage: Option<RestoreError>,
}

impl SurvivingReplica {
    fn check_rows_readable(&self) -> Result<(), RestoreError> {
        Ok(self.state.rows().freeze()?.chunks().try_for_each(|chunk| chunk.map(drop))?)
    }
}

struct SurvivingDirectory {
    name: String,
    store: Arc<dyn Store>,
    has_lost_writes: bool,
    member: MemberId,
    manifest: Manifest,
    layout: Layout,
}

impl Survivors {
    /// Examines the old data directories. `damage` has a message for each further directory that couldn't be opened.
    pub fn read(old: Vec<OldDirectory>, mut damage: Vec<String>) -> Result<Survivors, RestoreError> {
        let mut directories: Vec<SurvivingDirectory> = Vec::new();
        for OldDirectory { name, store, loss } in old {
            let has_lost_writes = loss.is_some();
            damage
                .extend(loss.map(|loss| format!("{name} has lost acknowledged writes: {}.", RestoreError::from(loss))));
            let new = match SurvivingDirectory::read(name.clone(), store, has_lost_writes) {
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
            directories.iter().try_for_each(|known| known.check_compatible_with(&new))?;
            directories.push(new);
        }
        let newest = directories.iter().max_by_key(|directory| directory.layout.revision);
        let nothing = || RestoreError::Refused(format!("{} Nothing is left: restore a backup", damage.join(" ")));
        let SurvivingDirectory { manifest, layout, .. } = newest.ok_or_else(nothing)?;
        let shards =
            manifest.shards().map(|shard| ShardSurvivors::find(&directories, layout, shard, &mut damage)).collect();
        Ok(Survivors {
            cluster_id: manifest.cluster_id,
            data_shards: manifest.data_shards,
            shards,
            damage,
            directories,
        })
    }

    /// Loads the best replica of a shard into the new cluster, and replays its whole log. The stores in `intact_tables`
    /// may supply rows that are otherwise lost to damage.
    pub fn load_best_replica(
        &self,
        shard: ShardId,
        into: &Restoration,
        intact_tables: &[Arc<dyn Store>],
    ) -> Result<(), RestoreError> {
        let ShardSurvivors { best: Some(best), newer_keys, .. } = self.shards[usize::from(shard.0)] else {
            return Ok(());
        };
        let mut replicas: Vec<SurvivingReplica> =
            self.directories.iter().filter_map(|it| it.open_replica(shard).ok()?).collect();
        replicas.sort_by_key(|replica| Reverse(replica.reached.last));
        let find = |node| {
            let gone = || RestoreError::Refused(format!("the replica of node {node} can't be read again"));
            replicas.iter().find(|replica| replica.member.node == node).ok_or_else(gone)
        };
        let (base, states) = (newer_keys.unwrap_or(best), replicas.iter().map(|replica| &replica.state));
        let old = find(base.node)?;
        if base.is_damaged {
            let mut new = into.open_shard(shard)?;
            let holes = Salvager::new(&old.state, states.clone()).copy_readable_rows(&mut new, base.lost_rows)?;
            let older: Vec<_> =
                intact_tables.iter().flat_map(|it| ShardState::open_to_read(it.clone(), shard)).collect();
            if base.lost_rows != RowLossSeverity::None {
                fill_unreadable_ranges(
                    &Vec::from_iter(replicas.iter().map(|it| &it.state).chain(&older)),
                    &holes,
                    &mut new,
                    base.wall_ms.unwrap_or_default(),
                )?;
            }
        } else {
            let mut loading = into.shard_loader(shard)?;
            for chunk in old.state.rows().freeze()?.chunks() {
                loading.write_chunk(&chunk?.0.into())?;
            }
            loading.finish()?;
        }
        restore::replay_unapplied_entries(
            old.state.rows().store(),
            &mut into.open_shard(shard)?,
            into.data_shards,
            old.log_damage.is_some(),
        )?;
        if newer_keys.is_some() {
            Salvager::new(&find(best.node)?.state, states).copy_limits_and_webhooks(&mut into.open_shard(shard)?)?;
        }
        Ok(())
    }
}

impl ShardSurvivors {
    fn find(
        directories: &[SurvivingDirectory],
        layout: &Layout,
        shard: ShardId,
        damage: &mut Vec<String>,
    ) -> ShardSurvivors {
        let mut replicas = Vec::new();
        for directory in directories {
            let mut report_damage =
                |error| damage.push(format!("Shard {shard} is damaged in {}: {error}.", directory.name));
            if let Ok(Some(mut replica)) = directory.open_replica(shard).map_err(&mut report_damage) {
                let has_lost_writes =
                    replica.log_damage.take().map(&mut report_damage).is_some() || directory.has_lost_writes;
                let is_damaged = replica.check_rows_readable().map_err(report_damage).is_err();
                replicas.push((replica, is_damaged, has_lost_writes));
            }
        }
        let (mut left, mut intact) = (Vec::new(), BTreeSet::new());
        for (SurvivingReplica { member, state, reached, .. }, is_damaged, has_lost_writes) in &replicas {
            let salvager = Salvager::new(state, replicas.iter().map(|(other, ..)| &other.state));
            let Ok(lost_rows) = (if *is_damaged { salvager.lost_rows() } else { Ok(RowLossSeverity::None) }) else {
                continue;
            };
            let (&ReplicaLogEnd { last: (term, index), wall_ms, .. }, is_damaged) = (reached, *is_damaged);
            if lost_rows == RowLossSeverity::None || shard != ShardId::SYSTEM {
                left.push((
                    BestReplica { node: member.node, term, index, wall_ms, is_damaged, lost_rows },
                    &reached.voters,
                ));
            }
            intact.extend((lost_rows == RowLossSeverity::None && !has_lost_writes).then_some(*member));
        }
        let is_missing = |voter: &&MemberId| !intact.contains(*voter);
        let candidates = left.into_iter().map(|(best, voters)| ShardSurvivors {
            best: Some(best),
            newer_keys: None,
            missing: voters.iter().flatten().filter(is_missing).map(|voter| voter.node).collect(),
            is_complete: best.lost_rows == RowLossSeverity::None
                && voters.iter().all(|set| set.iter().filter(is_missing).count() <= set.len() / 2),
        });
        let newest_with = |lost_max| {
            let fit = candidates.clone().filter(|it| it.best.is_some_and(|best| best.lost_rows <= lost_max));
            fit.max_by_key(|it| it.best.map(|it| (it.term, it.index, Reverse(it.lost_rows), !it.is_damaged)))
        };
        newest_with(RowLossSeverity::None)
            .filter(|it| it.is_complete)
            .or_else(|| {
                let newest = newest_with(RowLossSeverity::LimitsAndWebhooks)?.best;
                newest_with(RowLossSeverity::SomeKeys)
                    .map(|it| ShardSurvivors { newer_keys: newest.filter(|_| newest != it.best), ..it })
            })
            .or_else(|| newest_with(RowLossSeverity::LimitsAndWebhooks))
            .unwrap_or_else(|| ShardSurvivors {
                best: None,
                newer_keys: None,
                missing: layout.voters(shard).into_iter().collect(),
                is_complete: false,
            })
    }
}

impl SurvivingDirectory {
    /// Reads a data directory's identity and layout. Returns `None` if it never belonged to a member of a cluster.
    fn read(
        name: String,
        store: Arc<dyn Store>,
        has_lost_writes: bool,
    ) -> Result<Option<SurvivingDirectory>, RestoreError> {
        let refused = |why: &str| RestoreError::Refused(format!("{name} {why}"));
        let identity = store.get(Family::RaftMeta, &keys::identity())?.map(|row| codec::decode::<Identity>(&row));
        let identity = identity.transpose().map_err(|error| refused(&format!("has a corrupt identity: {error}")))?;
        let Some(identity @ Identity { membership: Membership::Member { manifest }, .. }) = &identity else {
            return Ok(None);
        };
        if store.format() == Format::ONE {
            format1::convert(&store, identity.node).map_err(|error| refused(&format!("is not usable: {error}")))?;
        }
        let (member, layout) =
            (MemberId::new(identity.node, identity.generation()), known_layout::load(store.as_ref(), manifest)?);
        Ok(Some(SurvivingDirectory { name, store, has_lost_writes, member, manifest: manifest.clone(), layout }))
    }

    fn check_compatible_with(&self, other: &SurvivingDirectory) -> Result<(), RestoreError> {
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

    fn open_replica(&self, shard: ShardId) -> Result<Option<SurvivingReplica>, RestoreError> {
        let row = self.store.get(Family::RaftMeta, &keys::replica(shard))?;
        let serial = row.map_or(Ok(Some(0)), |row| codec::decode(&row));
        let serial = serial.map_err(|error| RestoreError::Refused(error.to_string()))?;
        let state = ShardState::open_to_read(self.store.clone(), shard)?;
        let reached = |is_damaged| {
            restore::log_end(&state, is_damaged).map_err(|error| match error {
                ConsensusError::Storage(error) => RestoreError::from(error),
                error => error.into(),
            })
        };
        let (reached, log_damage) = match reached(false) {
            Ok(reached) => (reached, None),
            Err(error) => (reached(true)?, Some(error)),
        };
        let member = serial.map(|serial| self.member.with_serial(serial));
        Ok(member.zip(reached).map(|(member, reached)| SurvivingReplica { member, state, reached, log_damage }))
    }
}
