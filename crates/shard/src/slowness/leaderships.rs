//! Gives up the shards that other nodes could lead far better. The planner brings shards back once this node is well.

use std::{collections::BTreeSet, mem, sync::Arc};

use futures::future::join_all;
use onceward_core::cluster::NodeId;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::{actor::shard_actor::Shard, mesh::LOOK_EVERY, routing::router::Router};

/// Runs until the node stops.
pub(crate) async fn run(router: Arc<Router>) {
    let (context, mut unfit) = (&router.context, BTreeSet::new());
    loop {
        sleep(LOOK_EVERY).await;
        // The parts of the map differ in age, so one look is not enough.
        let (unfit_before, mut resigning) = (mem::take(&mut unfit), Vec::new());
        for shard in router.local_shards() {
            let mut heirs = Vec::from_iter(shard.better_leaders(context.me.node));
            shard.group.stand_back(!heirs.is_empty() || context.speeds.is_slow_now());
            unfit.extend(heirs.first().map(|_| shard.id));
            if heirs.is_empty() || !unfit_before.contains(&shard.id) {
                continue;
            }
            context.mesh.note_unfit();
            if shard.group.holds_office() {
                // Taking turns spreads the shards.
                let first = resigning.len() % heirs.len();
                heirs.rotate_left(first);
                resigning.push(resign(shard, heirs));
            }
        }
        join_all(resigning).await;
    }
}

async fn resign(shard: Arc<Shard>, heirs: Vec<NodeId>) {
    warn!(shard = %shard.id, "giving up the shard, because a majority without this node works far better");
    let _closed = shard.close().await;
    if shard.better_leaders(shard.context.me.node).is_empty() {
        return;
    }
    shard.group.resign(&heirs).await;
    // The shard stays closed until another node leads it, or the lease is over.
    let _ = timeout(shard.context.tuning.timing.leader_lease(), shard.leadership_change()).await;
}
