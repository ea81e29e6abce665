//! Changes the Raft members of the shards that this node leads to match the layout, and then marks each move as
//! finished.

use std::{collections::BTreeSet, error::Error, sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::{MemberId, ShardId},
    layout::Layout,
};
use tokio::time::{Instant, timeout};
use tracing::{debug, info};

use crate::{
    actor::shard_actor::Shard,
    cluster::layout::{IDLE_INTERVAL, STEP_TIMEOUT, compare_and_swap, read_from_leader},
    routing::router::Router,
};

/// How often a leader checks whether a new replica has caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of one membership step. A step that can't reach a majority is abandoned, because the layout may have
/// changed meanwhile.
const MEMBERSHIP_STEP_TIMEOUT: Duration = Duration::from_secs(8);

/// Reconfigures the shards that this node leads, until the node stops.
pub(crate) async fn run(router: Arc<Router>) {
    let mut changes = router.context.layout.subscribe();
    loop {
        let layout = changes.borrow_and_update().clone();
        let mut interval = IDLE_INTERVAL;
        let differing =
            router.local_shards().filter(|shard| layout.is_stored() && needs_reconfiguration(&layout, shard));
        let (here, led): (Vec<_>, Vec<_>) = differing.partition(|shard| shard.check_leader().is_err());
        // Poll quickly, because the leader of a moving shard may hand it over to this node at any moment.
        if here.iter().any(|shard| layout.shard(shard.id).is_moving()) {
            interval = CATCH_UP_POLL_INTERVAL;
        }
        for (shard, stepped) in led.iter().zip(
            join_all(led.iter().map(|shard| timeout(MEMBERSHIP_STEP_TIMEOUT, reconfigure_shard(&router, shard)))).await,
        ) {
            match stepped.unwrap_or_else(|late| Err(late.into())) {
                Ok(()) => interval = CATCH_UP_POLL_INTERVAL,
                Err(error) => debug!(shard = %shard.id, %error, "the shard doesn't have its members yet"),
            }
        }
        // Either the layout has changed, or the time is up.
        let _ = timeout(interval, changes.changed()).await;
    }
}

fn target_members(layout: &Layout, shard: ShardId) -> (BTreeSet<MemberId>, BTreeSet<MemberId>) {
    let (voters, learners) = layout.target_members(shard);
    (voters.into_iter().collect(), learners.into_iter().collect())
}

fn needs_reconfiguration(layout: &Layout, shard: &Shard) -> bool {
    let status = shard.group.status();
    layout.shard(shard.id).is_moving()
        || status.joint
        || (status.voters, status.learners) != target_members(layout, shard.id)
}

/// Moves the shard's Raft membership one step toward the layout. This node's copy of the layout may be stale, and could
/// bring back deleted replicas. So it reads the layout from the system shard's leader, and confirms that it led in the
/// same term before and after.
async fn reconfigure_shard(router: &Router, shard: &Shard) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (group, me) = (&shard.group, shard.group.me());
    let term = group.status().term;
    let mut layout = read_from_leader(router, Instant::now() + STEP_TIMEOUT).await?;
    group.read_index().await?;
    let tuning = &router.context.tuning;
    group.set_move_rate_limit(match layout.is_forming {
        true => tuning.restore_bytes_per_s.unwrap_or(u64::MAX),
        false => tuning.timing.move_bytes_per_s,
    });
    let (mut voters, mut learners) = target_members(&layout, shard.id);
    let stays = voters.contains(&me);
    if !stays {
        let successors: BTreeSet<_> = voters.intersection(&group.status().voters).map(|voter| voter.node).collect();
        if !successors.is_empty() {
            return Ok(shard.hand_over_to(&successors).await?);
        }
        // The only voter stays for now, because it needs another voter to hand over to.
        voters.insert(me);
        learners.remove(&me);
    }
    if group.reconcile_members(term, &voters, &learners).await? && stays && layout.shard(shard.id).is_moving() {
        layout.finish_move(shard.id);
        if compare_and_swap(router, layout, Instant::now() + STEP_TIMEOUT).await? {
            info!(shard = %shard.id, "a replica has moved");
        }
    }
    Ok(())
}
