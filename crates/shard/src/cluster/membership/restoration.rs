//! Builds the data directory of a new cluster's first node from old rows, while no node is running. The rows come from
//! a backup, or from an old cluster's surviving directories ([`survivors`](super::survivors)).
//!
//! The node becomes the only voter of every shard. The other nodes join by themselves, and get their replicas by
//! ordinary moves.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use onceward_consensus::{ConsensusError, restore::bootstrap_single_voter};
use onceward_core::{
    cluster::{Generation, Manifest, MemberId, NodeEntry, NodeId, ShardId},
    format::Format,
    layout::Layout,
    placement::ShardIdAndCount,
    restore::{DataShardRewriter, HighestSyncedRevisions, RestoreRecord, rewrite_system_shard},
    rows::RowsError,
    seams::Entropy,
    system::{Gate, gate_set_if_newer},
    webhooks::{EndpointKey, SecretsPage, list_secrets},
};
use onceward_storage::{DiskSpace, ShardState, SnapshotInstall, StateHash, StorageError, Store};

use crate::{
    cluster::membership::{
        identity::{Identity, Membership},
        known_layout,
    },
    config::PeerConfig,
};

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{0}")]
    Refused(String),
    #[error("corrupt data in {place}: {detail}")]
    Damaged { place: String, detail: String },
    #[error(transparent)]
    Storage(StorageError),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error(transparent)]
    Rows(#[from] RowsError),
}

impl From<StorageError> for RestoreError {
    /// Rewords the storage errors whose advice is meant for a running node, and wouldn't help during a restore.
    fn from(error: StorageError) -> RestoreError {
        match error {
            StorageError::NoSpace { place, free_bytes, wanted_bytes } => RestoreError::Refused(format!(
                "the disk of {place} is too full: {free_bytes} bytes are free, and the next rows need {wanted_bytes} including twice \
                 storage.min_free_bytes. Make room, and repeat the command"
            )),
            StorageError::Corrupt { place, detail } => RestoreError::Damaged { place, detail },
            other => RestoreError::Storage(other),
        }
    }
}

/// The configuration of the cluster that a restore creates.
#[derive(Debug, Clone)]
pub struct RestoreTarget {
    /// The node that is being restored. At first, it is the only one with data.
    pub node: NodeId,
    /// All nodes of the new cluster, including `node`.
    pub peers: BTreeMap<NodeId, PeerConfig>,
    pub replicas: u8,
    /// The format to which the shards are upgraded once they run.
    pub format: Format,
}

/// A restore in progress: a new store that is being filled with the shards of an old cluster.
pub struct Restoration {
    store: Arc<dyn Store>,
    free_space: DiskSpace,
    pub(super) data_shards: u16,
}

/// Loads one shard's snapshot into a restored store, chunk by chunk.
pub struct ShardLoader {
    state: ShardState,
    install: SnapshotInstall,
}

impl ShardLoader {
    pub fn write_chunk(&mut self, chunk: &Bytes) -> Result<(), RestoreError> {
        Ok(self.install.load_chunk(chunk)?)
    }

    /// Completes the load, and returns the hash of the rows as read back from the store.
    pub fn finish(mut self) -> Result<StateHash, RestoreError> {
        self.state.switch_to(self.install.finish()?)?;
        Ok(self.state.rows().freeze()?.hash()?)
    }
}

impl Restoration {
    pub fn begin(store: Arc<dyn Store>, data_shards: u16, min_free_bytes: u64) -> Result<Restoration, RestoreError> {
        Ok(Restoration { free_space: DiskSpace::new(store.clone(), min_free_bytes), store, data_shards })
    }

    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..=self.data_shards).map(ShardId)
    }

    pub fn shard_loader(&self, shard: ShardId) -> Result<ShardLoader, RestoreError> {
        let mut state = self.open_shard(shard)?;
        Ok(ShardLoader { install: state.begin_install(self.free_space.clone()), state })
    }

    /// Returns the secret values of a loaded shard's next page of endpoints, starting after `after`.
    pub fn endpoint_secrets_page(
        &self,
        shard: ShardId,
        after: Option<EndpointKey>,
    ) -> Result<SecretsPage, RestoreError> {
        Ok(list_secrets(&self.open_shard(shard)?, after)?)
    }

    /// Returns the gates of the loaded system shard.
    pub fn gates(&self) -> Result<Vec<Gate>, RestoreError> {
        Ok(gate_set_if_newer(&self.open_shard(ShardId::SYSTEM)?, 0)?.map(|set| set.gates).unwrap_or_default())
    }

    /// Rewrites the loaded rows for the new cluster, and gives the store a member's identity. A shard that was not
    /// loaded starts empty. Returns the new cluster's id, and the record of the restore that its system shard keeps.
    pub fn finish(
        self,
        cluster: &RestoreTarget,
        mut restored: RestoreRecord,
        entropy: &dyn Entropy,
    ) -> Result<(u128, RestoreRecord), RestoreError> {
        for shard in self.shards() {
            let format = Format::load(&self.open_shard(shard)?)?;
            cluster.check_format_supported(format)?;
            self.store.upgrade_format(format)?;
        }
        let mut system = self.open_shard(ShardId::SYSTEM)?;
        inherit_earlier_restore(&mut restored, RestoreRecord::load(&system)?)?;
        let mut identity = Identity::new(cluster.node, Membership::Empty, entropy);
        let (manifest, layout) = cluster.manifest_and_layout(identity.incarnation, self.data_shards, entropy.nonce());
        let me = MemberId::new(cluster.node, Generation(0));

        let mut copied = HighestSyncedRevisions::default();
        for shard in self.shards().skip(1) {
            copied.raise_to_shard(&self.open_shard(shard)?)?;
        }
        let copies = rewrite_system_shard(&mut system, &manifest, &layout, copied, &restored)?;
        for shard in self.shards().skip(1) {
            let (mut state, shard_and_count) =
                (self.open_shard(shard)?, ShardIdAndCount { shard, data_shards: self.data_shards });
            let mut rewrite = DataShardRewriter::begin(&mut state, shard_and_count, &restored, &copies)?;
            restored.indeterminate += loop {
                match rewrite.next_batch(&mut state)? {
                    Some(done) => break done.indeterminate,
                    None => state.flush()?,
                }
            };
            bootstrap_single_voter(&mut state, me)?;
        }
        restored.store(&mut system);
        bootstrap_single_voter(&mut system, me)?;

        known_layout::save(self.store.as_ref(), &layout)?;
        let cluster_id = manifest.cluster_id;
        identity.membership = Membership::Member { manifest };
        identity.save(self.store.as_ref())?;
        Ok((cluster_id, restored))
    }

    pub(super) fn open_shard(&self, shard: ShardId) -> Result<ShardState, StorageError> {
        ShardState::open(self.store.clone(), shard)
    }
}

impl RestoreTarget {
    /// Fails if the data has a newer format than the restored cluster would have.
    pub fn check_format_supported(&self, format: Format) -> Result<(), RestoreError> {
        if format <= self.format {
            return Ok(());
        }
        let advice = if format > Format::NEWEST { "use a newer version" } else { "remove node.max_format" };
        Err(RestoreError::Refused(format!("a restored cluster has format {format}: {advice}")))
    }

    fn manifest_and_layout(&self, incarnation: u128, data_shards: u16, cluster_id: u128) -> (Manifest, Layout) {
        let PeerConfig { peer_address, http_address } = self.peers[&self.node].clone();
        let own = NodeEntry { id: self.node, generation: Generation(0), incarnation, http_address, peer_address };
        let manifest = Manifest { cluster_id, data_shards, nodes: vec![own], format: self.format };
        let others = self.peers.iter().filter(|(id, _)| **id != self.node);
        let others = others.map(|(id, peer)| (*id, peer.peer_address.clone())).collect();
        let layout = Layout::restored(&manifest, self.replicas, others);
        (manifest, layout)
    }
}

/// Carries over the state of an earlier restore of the old cluster. If that still treats unknown idempotency keys as
/// indeterminate, so does the new one. Fails unless the new floor for fencing tokens is above the earlier one.
fn inherit_earlier_restore(restored: &mut RestoreRecord, earlier: Option<RestoreRecord>) -> Result<(), RestoreError> {
    let Some(earlier) = earlier else { return Ok(()) };
    if earlier.token_and_sequence_floor() >= restored.token_and_sequence_floor() {
        let why = "this machine's clock is behind that of the old cluster's own restore, so fencing tokens could be given twice";
        return Err(RestoreError::Refused(why.to_owned()));
    }
    if earlier.doubts_keys {
        restored.doubts_keys = true;
        restored.lost_from_wall_ms = restored.lost_from_wall_ms.min(earlier.lost_from_wall_ms);
    }
    Ok(())
}
