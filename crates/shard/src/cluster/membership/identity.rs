//! The identity of a data directory. It is created once, synced to disk, and checked in every handshake.

use onceward_core::{
    cluster::{Generation, Manifest, NodeId},
    codec,
    seams::Entropy,
};
use onceward_storage::{Family, StorageError, Store, WriteSet, keys};
use serde::{Deserialize, Serialize};

use crate::config::StartError;

/// The stored record that says which node and which cluster a data directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub node: NodeId,
    /// A random number that identifies this data directory. It is generated when the directory is created.
    pub incarnation: u128,
    pub membership: Membership,
}

/// Whether the node belongs to a cluster yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Membership {
    /// An empty directory that waits for a member to adopt it. It never bootstraps or joins a cluster by itself.
    Empty,
    /// `onceward init` ran on this directory, so the node bootstraps the cluster once every configured node has
    /// responded.
    Founder { cluster_id: u128, data_shards: u16 },
    /// A member of a cluster, with the manifest as it was when the node joined. The manifest includes this node's
    /// generation.
    Member { manifest: Manifest },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the identity record of the data directory is corrupt: {0}")]
    Corrupt(String),
    #[error("the data directory belongs to node {found}, but the configuration says node {configured}")]
    OtherNode { found: NodeId, configured: NodeId },
}

impl Identity {
    pub(crate) fn new(node: NodeId, membership: Membership, entropy: &dyn Entropy) -> Identity {
        Identity { node, incarnation: entropy.nonce(), membership }
    }

    pub(crate) fn load(store: &dyn Store, node: NodeId) -> Result<Option<Identity>, IdentityError> {
        let Some(bytes) = store.get(Family::RaftMeta, &keys::identity())? else { return Ok(None) };
        let identity: Identity = codec::decode(&bytes).map_err(|error| IdentityError::Corrupt(error.to_string()))?;
        if identity.node != node {
            return Err(IdentityError::OtherNode { found: identity.node, configured: node });
        }
        Ok(Some(identity))
    }

    /// Stores the identity and waits until it is on disk.
    pub(crate) fn save(&self, store: &dyn Store) -> Result<(), StorageError> {
        let mut set = WriteSet::new();
        set.put(Family::RaftMeta, keys::identity(), codec::encode(self));
        store.write(&set)?;
        store.sync()
    }

    pub(crate) fn cluster_id(&self) -> Option<u128> {
        match &self.membership {
            Membership::Empty => None,
            Membership::Founder { cluster_id, .. } => Some(*cluster_id),
            Membership::Member { manifest } => Some(manifest.cluster_id),
        }
    }

    /// Returns the cluster id to send in handshakes, which is `None` until the node is a member. A bootstrap node sends
    /// none either, so that an existing cluster can accept it as the replacement of a lost disk.
    pub(crate) fn joined_cluster_id(&self) -> Option<u128> {
        self.cluster_id().filter(|_| matches!(self.membership, Membership::Member { .. }))
    }

    /// Returns the node's generation, which is 0 for an original node of the cluster that was never replaced.
    pub(crate) fn generation(&self) -> Generation {
        match &self.membership {
            Membership::Member { manifest } => {
                let own = manifest.nodes.iter().find(|entry| entry.id == self.node);
                own.map_or(Generation(0), |entry| entry.generation)
            }
            _ => Generation(0),
        }
    }
}

impl From<IdentityError> for StartError {
    fn from(error: IdentityError) -> Self {
        match error {
            IdentityError::Storage(error) => StartError::Storage(error),
            other => StartError::Identity(other.to_string()),
        }
    }
}
