//! The identity of a data directory. It is made once, synced to disk, and checked in every handshake.

use onceward_core::{
    cluster::{Generation, Manifest, NodeId},
    codec,
    seams::Entropy,
};
use onceward_storage::{Family, StorageError, Store, WriteSet, keys};
use serde::{Deserialize, Serialize};

use crate::config::StartError;

/// A data directory's identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub node: NodeId,
    /// A random number, drawn when the directory was created.
    pub incarnation: u128,
    pub membership: Membership,
}

/// Whether the node belongs to a cluster yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Membership {
    /// An empty directory that waits to be adopted. It never founds or joins a cluster by itself.
    Empty,
    /// `onceward init` ran here: this node founds the cluster once every configured node has answered.
    Founder { cluster_id: u128, data_shards: u16 },
    /// A member, with the manifest as of its adoption. The manifest has this node's generation.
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

    /// A founder names no cluster in handshakes. So the members of one that exists already can take it for the
    /// replacement of a lost disk.
    pub(crate) fn member_of(&self) -> Option<u128> {
        self.cluster_id().filter(|_| matches!(self.membership, Membership::Member { .. }))
    }

    /// 0 for a node of the founding that was never replaced.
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
