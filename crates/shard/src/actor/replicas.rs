//! Opens, runs, stops and deletes this node's replicas, as the cluster's layout assigns them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_consensus::{ConsensusError, Group, GroupConfig};
use onceward_core::{
    cluster::ShardId,
    codec,
    layout::{Layout, Replica, ReplicaRole, VOTERS_MAX},
};
use onceward_storage::{Family, StorageError, Store, WriteSet, erase_shard, keys};
use parking_lot::Mutex;
use ractor::{Actor, ActorRef};
use tokio::{task::JoinHandle, time::timeout};
use tracing::info;

use crate::{
    actor::{
        shard_actor::Shard,
        slot::ReplicaSlot,
        supervisor::{self, Supervisor},
    },
    background::run_blocking,
    config::{NodeConfig, StartError},
    context::MemberContext,
};

/// How long stopping a replica waits for its actor to exit.
const ACTOR_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The supervisor of one replica's actor, and the handle with which to wait for its exit.
type SupervisorHandle = (ActorRef<supervisor::StartActor>, JoinHandle<()>);

pub(crate) struct ReplicaManager {
    config: NodeConfig,
    context: Arc<MemberContext>,
    /// One slot for each shard of the cluster, indexed by shard id. It is empty if this node has no replica of that
    /// shard.
    pub slots: Vec<Arc<ReplicaSlot>>,
    supervisors: Mutex<BTreeMap<ShardId, SupervisorHandle>>,
}

impl ReplicaManager {
    /// Opens the replicas that the cluster's layout assigns to this node. They don't take part in Raft until their
    /// groups are run.
    pub(crate) async fn open(config: &NodeConfig, context: Arc<MemberContext>) -> Result<ReplicaManager, StartError> {
        let layout = context.layout();
        let slots = layout.shard_ids().map(|_| Arc::default()).collect();
        let replicas = ReplicaManager { config: config.clone(), context, slots, supervisors: Mutex::default() };
        for id in layout.shard_ids() {
            replicas.open_replica(&layout, id).await?;
        }
        Ok(replicas)
    }

    /// Adapts to a new layout: it deletes the replicas that have moved away from this node, and starts those that have
    /// moved here.
    pub(crate) async fn apply_layout(&self, layout: &Layout) -> Result<(), StartError> {
        for (id, slot) in layout.shard_ids().zip(&self.slots) {
            let (wanted, present) = (layout.shard(id).replica_on(self.context.me.node), slot.get());
            if let Some(shard) = &present {
                shard.set_settled(is_settled(id, wanted));
            }
            // Every node needs its replica of the system shard for as long as it serves, so that is never deleted here.
            if id.is_system() || wanted.map(|it| it.serial) == present.as_ref().map(|shard| shard.group.me().serial) {
                continue;
            }
            if let Some(shard) = present {
                slot.set(None);
                self.stop_replica(&shard).await;
                info!(shard = %id, "the replica here is deleted");
            }
            if let Some(shard) = self.open_replica(layout, id).await? {
                shard.group.run();
            }
        }
        Ok(())
    }

    /// Stops all replicas. The caller should first hand over the shards that this node leads.
    pub(crate) async fn stop(&self) {
        let shards: Vec<_> = self.slots.iter().filter_map(|slot| slot.get()).collect();
        join_all(shards.iter().map(|shard| self.stop_replica(shard))).await;
    }

    async fn open_replica(&self, layout: &Layout, id: ShardId) -> Result<Option<Arc<Shard>>, StartError> {
        let wanted = layout.shard(id).replica_on(self.context.me.node);
        if layout.is_stored() {
            let store = self.config.store.clone();
            run_blocking(move || erase_unless_serial_matches(store.as_ref(), id, wanted.map(|replica| replica.serial)))
                .await?;
        }
        let Some(replica) = wanted else { return Ok(None) };
        let shard = Shard::new(id, self.open_group(id, replica).await?, self.context.clone());
        shard.set_settled(is_settled(id, wanted));
        let supervisor = Actor::spawn(None, Supervisor, shard.clone()).await;
        self.supervisors.lock().insert(id, supervisor.map_err(|error| StartError::Actor(error.to_string()))?);
        self.slots[usize::from(id.0)].set(Some(shard.clone()));
        Ok(Some(shard))
    }

    async fn open_group(&self, id: ShardId, replica: Replica) -> Result<Group, ConsensusError> {
        let ReplicaManager { config, context, .. } = self;
        let tuning = &context.tuning;
        let mut group = GroupConfig::new(id, context.me.with_serial(replica.serial));
        group.voter_index = usize::from(replica.election_rank) % VOTERS_MAX;
        group.data_shards = context.manifest.data_shards;
        group.timing = tuning.timing.clone();
        group.snapshot_every_entries = tuning.snapshot_every_entries;
        group.snapshot_every_bytes = tuning.snapshot_every_bytes;
        group.keep_entries = tuning.keep_entries;
        group.keep_bytes = tuning.keep_bytes;
        group.accepts_log_loss = tuning.accepts_old_copy;
        group.min_free_bytes = tuning.min_free_bytes;
        let (links, clock) = (context.links.clone(), context.clock.clone());
        Group::open(group, config.store.clone(), config.log_writer.clone(), links, clock, config.on_fatal.clone()).await
    }

    async fn stop_replica(&self, shard: &Shard) {
        let supervisor = self.supervisors.lock().remove(&shard.id);
        if let Some((supervisor, ended)) = supervisor {
            supervisor.stop(None);
            let _ = timeout(ACTOR_STOP_TIMEOUT, ended).await;
        }
        shard.group.stop().await;
    }
}

/// Returns whether a replica is a stable member of its shard. One that is moving in or out may hear nothing from the
/// leader although the shard is healthy.
fn is_settled(shard: ShardId, replica: Option<Replica>) -> bool {
    shard.is_system() || replica.is_some_and(|replica| replica.role == ReplicaRole::Voter)
}

/// Erases a shard's data from the store unless it belongs to the replica numbered `serial`. So a replica that moves
/// back to this node never starts from the leftovers of an earlier one.
fn erase_unless_serial_matches(store: &dyn Store, shard: ShardId, serial: Option<u16>) -> Result<(), StorageError> {
    let corrupt = |error: codec::DecodeError| StorageError::Corrupt {
        place: format!("the replica row of shard {shard}"),
        detail: error.to_string(),
    };
    let row = store.get(Family::RaftMeta, &keys::replica(shard))?;
    if row.map_or(Ok(Some(0)), |row| codec::decode(&row)).map_err(corrupt)? == serial {
        return Ok(());
    }
    let mut set = WriteSet::new();
    erase_shard(store, shard, &mut set)?;
    set.put(Family::RaftMeta, keys::replica(shard), codec::encode(&serial));
    store.write(&set)?;
    store.sync()
}
