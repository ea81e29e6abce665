//! Polls the free disk space, about once a second. When it falls below the watermark, this node hands its leaderships
//! over to nodes that have enough free space, and refuses commands that add data.
//!
//! A full disk would crash the process. The space below the watermark is reserved for work that must continue: votes,
//! log entries, outcomes, expiry, deletions, and the storage engine's own work.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_consensus::spawn_blocking_or_inline;
use onceward_core::cluster::NodeId;
use onceward_storage::{StorageError, Store};
use onceward_transport::Links;
use tokio::time::{Instant, sleep};
use tracing::{debug, error, info, warn};

use crate::{
    context::MemberContext,
    disk::{DiskWatermark, POLL_INTERVAL_MAX},
    protocol::wire::{self, ProbeResponse},
    routing::router::Router,
};

/// How often the Raft logs are purged while the disk is nearly full. The store then frees their space.
const LOG_PURGE_INTERVAL: Duration = Duration::from_secs(6);

/// Watches the disk until the node stops. `router` is `None` until the node serves.
pub(crate) async fn watch_free_space(
    disk: Arc<DiskWatermark>,
    store: Arc<dyn Store>,
    router: impl Fn() -> Option<Arc<Router>>,
) {
    let mut interval = Duration::ZERO;
    let mut purged_at: Option<Instant> = None;
    loop {
        sleep(interval).await;
        interval = POLL_INTERVAL_MAX;
        let Some(free_bytes) = poll_free_bytes(&store).await else { continue };
        disk.record_free_bytes(free_bytes);
        let (was_low, is_low) = (disk.is_low(), disk.counts_as_low(free_bytes));
        if is_low && let Some(router) = router() {
            // Hand over before refusing any command. If other nodes have free space, clients then notice nothing.
            hand_over_leaderships(&router).await;
            if purged_at.is_none_or(|at| at.elapsed() >= LOG_PURGE_INTERVAL) {
                router.local_shards().for_each(|shard| shard.group.request_log_purge());
                purged_at = Some(Instant::now());
            }
        }
        disk.set_low(is_low);
        match (was_low, is_low) {
            (false, true) => error!(free_bytes, min_free_bytes = disk.min_free_bytes, "the disk is nearly full"),
            (true, false) => info!(free_bytes, "the disk has room again"),
            _ => {}
        }
        interval = disk.poll_interval(free_bytes);
    }
}

async fn poll_free_bytes(store: &Arc<dyn Store>) -> Option<u64> {
    let store = store.clone();
    let polled = spawn_blocking_or_inline(move || {
        if let Err(error) = store.ensure_reserve() {
            debug!(%error, "there is no room kept for a start on a full disk");
        }
        store.free_bytes()
    })
    .await;
    match polled {
        Ok(Ok(free_bytes)) => Some(free_bytes),
        Ok(Err(error)) => {
            warn_free_space_unknown(&error);
            None
        }
        // The runtime is shutting down.
        Err(_) => None,
    }
}

fn warn_free_space_unknown(error: &StorageError) {
    warn!(%error, "it isn't known how much of the disk is free");
}

/// Hands this node's leaderships over to nodes that have enough free space. It is called repeatedly, because an
/// election may bring a leadership back: a leader with a full disk is better than none.
async fn hand_over_leaderships(router: &Router) {
    let led: Vec<_> = router.local_shards().filter(|shard| shard.check_leader().is_ok()).collect();
    if led.is_empty() {
        return;
    }
    let candidates = nodes_with_free_space(&router.context).await;
    if candidates.is_empty() {
        return;
    }
    join_all(led.iter().map(|shard| async {
        let successors = shard.eligible_leaders(&candidates);
        if !successors.is_empty()
            && let Err(error) = shard.hand_over_to(&successors).await
        {
            debug!(shard = %shard.id, %error, "no other node takes the shard over");
        }
    }))
    .await;
}

/// Returns the other nodes that respond and report enough free disk space.
async fn nodes_with_free_space(context: &MemberContext) -> BTreeSet<NodeId> {
    let links: &dyn Links = context.links.as_ref();
    let others = context.other_members().into_iter();
    let probes = others.map(|node| async move { (node, wire::probe(links, node).await) });
    let has_free_space =
        |(node, probed): (NodeId, Option<ProbeResponse>)| probed.filter(|probed| !probed.disk_is_low).map(|_| node);
    join_all(probes).await.into_iter().filter_map(has_free_space).collect()
}
