//! Copies data that every data shard needs from the system shard, where it is written under increasing revisions. A
//! write returns once the copies are made. A shard that could not be reached in time gets its copy as soon as it has a
//! leader.

use std::future::Future;

use futures::future::join_all;
use onceward_core::cluster::ShardId;
use tokio::time::Instant;

use crate::{actor::shard_actor::Shard, routing::router::Router};

/// A kind of data that is copied from the system shard to all data shards, such as the policies.
pub(crate) trait CopiedFromSystemShard {
    /// Returns the newest revision on this node's replica of the system shard.
    fn newest_revision(system: &Shard) -> Option<u64>;

    /// Brings one data shard to `revision` or later. Copying twice does no harm, so an unknown outcome is retried.
    /// Returns the revision that the shard is known to have, or `None` if that isn't known by `deadline`.
    fn copy_to_shard(
        router: &Router,
        shard: ShardId,
        revision: u64,
        deadline: Instant,
    ) -> impl Future<Output = Option<u64>> + Send;
}

/// Brings every data shard to `revision` or later. Returns the shards for which that failed.
pub(crate) async fn copy_to_all<C: CopiedFromSystemShard>(
    router: &Router,
    revision: u64,
    deadline: Instant,
) -> Vec<ShardId> {
    let copied =
        join_all(router.context.manifest.shards().filter(|shard| !shard.is_system()).map(|shard| async move {
            let reached = C::copy_to_shard(router, shard, revision, deadline).await;
            (shard, reached.is_some_and(|reached| reached >= revision))
        }))
        .await;
    copied.into_iter().filter(|(_, done)| !done).map(|(shard, _)| shard).collect()
}
