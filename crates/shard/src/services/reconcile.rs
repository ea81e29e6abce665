//! Updates data shards that missed a copy from the system shard.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::cluster::ShardId;
use tokio::time::{Instant, interval};

use crate::{
    actor::shard_actor::Shard,
    routing::router::Router,
    services::{copies::CopiedFromSystemShard, operational::OperationalEndpoints, policies::Policies},
};

/// How often the leader of the system shard checks whether a data shard lags. It sends nothing while none does.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of one round of copying to the lagging data shards.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(2);

/// While this node leads the system shard, brings lagging data shards to the newest revisions, and drops tombstones
/// that every data shard has seen.
pub(crate) async fn reconcile(router: Arc<Router>) {
    let Some(system) = router.local_replica(ShardId::SYSTEM) else { return };
    let (mut policies, mut operational) = (ShardRevisions::default(), ShardRevisions::default());
    let mut forgotten = 0;
    let mut ticks = interval(RECONCILE_INTERVAL);
    loop {
        ticks.tick().await;
        if system.check_leader().is_err() {
            continue;
        }
        let deadline = Instant::now() + RECONCILE_TIMEOUT;
        let (through, _) = tokio::join!(
            policies.update_lagging_shards::<Policies>(&router, &system, deadline),
            operational.update_lagging_shards::<OperationalEndpoints>(&router, &system, deadline),
        );
        if through > forgotten && Policies::delete_tombstones(&router, through, deadline).await {
            forgotten = through;
        }
    }
}

/// The revision that each data shard is known to have. Revisions only grow, so a shard that is up to date needn't be
/// queried again.
#[derive(Default)]
struct ShardRevisions(BTreeMap<ShardId, u64>);

impl ShardRevisions {
    /// Copies the newest revision to the data shards that lag. Returns the revision that all of them are then known to
    /// have.
    async fn update_lagging_shards<C: CopiedFromSystemShard>(
        &mut self,
        router: &Router,
        system: &Shard,
        deadline: Instant,
    ) -> u64 {
        if let Some(head) = C::newest_revision(system) {
            let shards = router.context.manifest.shards().filter(|shard| !shard.is_system());
            let lagging: Vec<_> =
                shards.filter(|shard| self.0.get(shard).is_none_or(|revision| *revision < head)).collect();
            let copied = join_all(lagging.iter().map(|shard| C::copy_to_shard(router, *shard, head, deadline))).await;
            let known = lagging.into_iter().zip(copied).filter_map(|(shard, reached)| Some((shard, reached?)));
            self.0.extend(known);
        }
        let all_known = self.0.len() == usize::from(router.context.manifest.data_shards);
        self.0.values().copied().min().filter(|_| all_known).unwrap_or(0)
    }
}
