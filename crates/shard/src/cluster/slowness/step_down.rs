//! Steps down as the leader of shards that other nodes could lead much faster, or more safely because this node has
//! damaged files. The planner moves leaderships back once this node is healthy.

use std::{collections::BTreeSet, mem, sync::Arc};

use futures::future::{join, join_all};
use onceward_core::cluster::NodeId;
use onceward_storage::Store;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::{actor::shard_actor::Shard, cluster::mesh::SAMPLE_INTERVAL, routing::router::Router};

/// Periodically checks whether this node should step down as the leader of any shard, until the node stops.
pub(crate) async fn run(router: Arc<Router>, store: Arc<dyn Store>) {
    let (context, mut unfit) = (&router.context, BTreeSet::new());
    loop {
        let (is_damaged, mut handing_over) = (store.integrity().damaged_file().is_some(), Vec::new());
        // The reports in the link map differ in age, so step down only if two consecutive rounds agree.
        let (unfit_before, mut resigning) = (mem::take(&mut unfit), Vec::new());
        for shard in router.local_shards() {
            let mut successors = Vec::from_iter(shard.better_leaders(context.me.node));
            let healthy = if is_damaged { shard.healthy_successors() } else { BTreeSet::new() };
            shard
                .group
                .set_delays_campaigns(!successors.is_empty() || !healthy.is_empty() || context.speeds.is_slow_now());
            if !healthy.is_empty() && shard.check_leader().is_ok() {
                handing_over.push(hand_over(shard, healthy));
                continue;
            }
            unfit.extend(successors.first().map(|_| shard.id));
            if successors.is_empty() || !unfit_before.contains(&shard.id) {
                continue;
            }
            context.mesh.mark_unfit_to_lead();
            if shard.group.is_elected() {
                // Rotate the successors, so that the shards are spread among them.
                let first = resigning.len() % successors.len();
                successors.rotate_left(first);
                resigning.push(resign(shard, successors));
            }
        }
        join(join_all(resigning), join_all(handing_over)).await;
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Hands a shard over because this node is damaged. Unlike [`resign`], it keeps leading until another replica has
/// caught up.
async fn hand_over(shard: Arc<Shard>, healthy: BTreeSet<NodeId>) {
    match shard.hand_over_to(&healthy).await {
        Ok(()) => warn!(shard = %shard.id, "handed the shard over, because this node is damaged"),
        Err(error) => debug!(shard = %shard.id, %error, "no sound node takes the shard over yet"),
    }
}

async fn resign(shard: Arc<Shard>, successors: Vec<NodeId>) {
    warn!(shard = %shard.id, "giving up the shard, because a majority without this node works far better");
    let _closed = shard.suspend_memory_checks().await;
    if shard.better_leaders(shard.context.me.node).is_empty() {
        return;
    }
    shard.group.resign(&successors).await;
    // Answer no checks from memory until another node leads the shard, or the leader lease has expired.
    let _ = timeout(shard.context.tuning.timing.leader_lease(), shard.wait_for_leadership_change()).await;
}
