//! Self-healing: replaces a node's lost or damaged data directory without an operator.
//!
//! The leader of the system shard grants a *permit* ([`permit_grant`]), which stands in for an operator's `onceward
//! replace`, and the usual replacement follows. Before that, it queries the other members as [`witnesses`]. A damaged
//! node moves its files into [`quarantine`] only when that leader orders it to, and then restarts with an empty data
//! directory.

pub(crate) mod permit_grant;
pub(crate) mod quarantine;
pub(crate) mod witnesses;

use std::sync::Arc;

use onceward_core::{
    cluster::{Generation, NodeId, ShardId},
    system::ReplaceState,
    time::ShardTime,
};
use tokio::time::{Duration, sleep};
use tracing::warn;

use crate::{
    background::run_blocking,
    cluster::membership::{local_node::LocalNode, replacement},
    routing::router::Router,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the status and the metrics report a healing. It is a whole day, because the node's disk may be failing.
const HEALING_REPORTED_FOR_US: u64 = 86_400_000_000;

/// Runs until the node stops. It deletes this node's quarantined files once they are no longer needed, and grants
/// healing permits while the node leads the system shard.
pub(crate) async fn run(node: Arc<LocalNode>, router: Arc<Router>) {
    let mut may_have_old_files = router.context.me.generation > Generation(0);
    loop {
        sleep(POLL_INTERVAL).await;
        if may_have_old_files && is_replacement_complete(&router) {
            may_have_old_files = false;
            let store = node.config.store.clone();
            if let Err(error) = run_blocking(move || store.integrity().delete_quarantined()).await {
                warn!(%error, "the damaged files are no longer needed, but could not be deleted");
            }
        }
        if router.local_replica(ShardId::SYSTEM).is_some_and(|system| system.check_leader().is_ok()) {
            permit_grant::run_round(&node, &router).await;
        }
    }
}

/// Returns whether this generation of the node has replaced its predecessor in all shards.
fn is_replacement_complete(router: &Router) -> bool {
    let me = router.context.me;
    let mut records = replacement::read_node_registry(router).into_iter();
    records.any(|it| (it.entry.id, it.entry.generation, it.replace) == (me.node, me.generation, ReplaceState::No))
}

/// Returns the nodes that have healed themselves within the last day.
pub(crate) fn recently_healed_nodes(router: &Router) -> Vec<NodeId> {
    let (records, now) = (replacement::member_records(router), system_shard_time(router));
    records.iter().filter(|it| it.healing.was_used_within(HEALING_REPORTED_FOR_US, now)).map(|it| it.entry.id).collect()
}

/// Returns the time of the system shard, against which healing permits expire.
fn system_shard_time(router: &Router) -> ShardTime {
    let system = router.local_replica(ShardId::SYSTEM);
    system.map_or(ShardTime::ZERO, |it| it.group.shard_clock().unwrap_or_else(|| it.group.estimate_shard_time()))
}
