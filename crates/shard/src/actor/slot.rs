//! Holds the replica of one shard. The router and the dispatcher keep the slot while replicas come and go.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use crate::actor::shard_actor::Shard;

/// The replica of one shard on this node, while there is one.
#[derive(Default)]
pub(crate) struct Slot {
    shard: ArcSwapOption<Shard>,
    changes: watch::Sender<()>,
}

impl Slot {
    pub(crate) fn get(&self) -> Option<Arc<Shard>> {
        self.shard.load_full()
    }

    /// Returns a watch that is told when a replica comes or goes.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(super) fn set(&self, shard: Option<Arc<Shard>>) {
        self.shard.store(shard);
        self.changes.send_replace(());
    }
}
