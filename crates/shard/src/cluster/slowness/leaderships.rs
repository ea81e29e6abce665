//! Gives up the shards that other nodes could lead far better, or more safely because this one is damaged. The planner
//! brings shards back once this node is well.

use std::{collections::BTreeSet, mem, sync::Arc};

use futures::future::{join, join_all};
use onceward_core::cluster::NodeId;
use onceward_storage::Store;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::{actor::shard_actor::Shard, cluster::mesh::LOOK_EVERY, routing::router::Router};

/// Runs until the node stops.
pub(crate) async fn run(router: Arc<Router>, store: Arc<dyn Store>) {
    let (context, mut unfit) = (&router.context, BTreeSet::new());
    loop {
        let (is_damaged, mut handing_over) = (store.integrity().damaged_file().is_some(), Vec::new());
        // The parts of the map differ in age, so one look is not enough.
        let (unfit_before, mut resigning) = (mem::take(&mut unfit), Vec::new());
        for shard in router.local_shards() {
            let mut heirs = Vec::from_iter(shard.better_leaders(context.me.node));
            let sound = if is_damaged { shard.sound_leaders() } else { BTreeSet::new() };
            shard.group.stand_back(!heirs.is_empty() || !sound.is_empty() || context.speeds.is_slow_now());
            if !sound.is_empty() && shard.leads().is_ok() {
                handing_over.push(hand_over(shard, sound));
                continue;
            }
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
        join(join_all(resigning), join_all(handing_over)).await;
        sleep(LOOK_EVERY).await;
    }
}

/// Unlike [`resign`], this keeps the shard until another replica has caught up.
async fn hand_over(shard: Arc<Shard>, sound: BTreeSet<NodeId>) {
    match shard.hand_over_to(&sound).await {
        Ok(()) => warn!(shard = %shard.id, "handed the shard over, because this node is damaged"),
        Err(error) => debug!(shard = %shard.id, %error, "no sound node takes the shard over yet"),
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
