//! Hands the leaderships of this node over while it is slow, and asks for them again when it is well.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::cluster::{NodeId, ShardId};
use tokio::time::sleep;
use tracing::debug;

use super::LOOK_EVERY;
use crate::{layout::planning::ask_to_hand_over, routing::router::Router, watermark};

/// A node that did not get a shard back asks again after this time. Its replica may have to catch up first.
const ASK_AGAIN: Duration = Duration::from_secs(3);

/// Runs until the node stops.
pub(crate) async fn run(router: Arc<Router>) {
    let (context, mut lent) = (&router.context, BTreeSet::new());
    for round in 0.. {
        sleep(LOOK_EVERY).await;
        if context.is_slow() {
            lent.extend(hand_over(&router, round).await);
        } else if let Some(&shard) = lent.iter().nth(round % lent.len().max(1)).filter(|_| !context.disk.is_low()) {
            if take_back(&router, shard).await {
                lent.remove(&shard);
            } else {
                sleep(ASK_AGAIN).await;
            }
        }
    }
}

/// Returns the shards that this node led. It keeps one whose majority needs a slow node: no leader would be faster, and
/// the election would wait for a slow vote.
async fn hand_over(router: &Router, round: usize) -> Vec<ShardId> {
    let led: Vec<_> = router.local_shards().filter(|shard| shard.leads().is_ok()).collect();
    if led.is_empty() {
        return Vec::new();
    }
    let (roomy, mut fast) = (watermark::with_room(&router.context).await, router.context.speeds.fast());
    fast.retain(|node| router.context.links.connected(*node));
    let handed = led.iter().zip(round..).filter_map(|(shard, turn)| {
        let voters: BTreeSet<NodeId> = shard.group.status().voters.iter().map(|voter| voter.node).collect();
        let fast = &voters & &fast;
        // Taking turns spreads the shards, and gets past a node that can't take one.
        let heirs = &fast & &roomy;
        let heir = *heirs.iter().nth(turn % heirs.len().max(1)).filter(|_| fast.len() > voters.len() / 2)?;
        Some(async move {
            if let Err(error) = shard.hand_over_to(&[heir].into()).await {
                debug!(shard = %shard.id, %heir, %error, "the shard was not handed over");
            }
        })
    });
    join_all(handed).await;
    led.iter().map(|shard| shard.id).collect()
}

/// Returns whether this node leads the shard again, or no longer should.
async fn take_back(router: &Router, shard: ShardId) -> bool {
    let me = router.context.me.node;
    match router.believed_leader(shard) {
        _ if !router.context.layout().voters(shard).contains(&me) => true,
        Some(leader) => leader == me || ask_to_hand_over(router, shard, leader, me).await,
        None => false,
    }
}
