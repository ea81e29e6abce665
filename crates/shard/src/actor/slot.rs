//! A stable reference to a shard's replica on this node, which the router and the dispatcher can keep while replicas
//! move in and out.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use crate::actor::shard_actor::Shard;

/// Holds this node's current replica of one shard, or nothing.
#[derive(Default)]
pub(crate) struct ReplicaSlot {
    shard: ArcSwapOption<Shard>,
    changes: watch::Sender<()>,
}

impl ReplicaSlot {
    pub(crate) fn get(&self) -> Option<Arc<Shard>> {
        self.shard.load_full()
    }

    /// Returns a receiver that is notified whenever the replica is added, replaced or removed.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(super) fn set(&self, shard: Option<Arc<Shard>>) {
        self.shard.store(shard);
        self.changes.send_replace(());
    }
}
