//! How the nodes and replicas of a running cluster change.
//!
//! People give [`orders`]. The leader of the system shard asks all nodes for a [`survey`], and [`planning`] puts the
//! next move into the layout. Each node opens and closes its replicas by [`following`] the layout, and the leader of
//! each shard brings its Raft members in line by [`reshaping`]. All of them start from what is stored, so any node may
//! die at any step.

pub(crate) mod following;
pub(crate) mod orders;
pub(crate) mod planning;
pub(crate) mod reshaping;
pub(crate) mod stalls;
pub(crate) mod survey;

use std::time::Duration;

use onceward_core::{
    cluster::ShardId,
    format::Capability,
    layout::Layout,
    query::Query,
    system::{NodeRecord, SystemCommand},
};
use tokio::time::Instant;

use crate::{cluster::membership::formats, protocol::outcome::ServiceError, routing::router::Router};

const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The leaders look at the layout this often while there is nothing to do.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the layout as the leader of the system shard has it.
async fn read(router: &Router, deadline: Instant) -> Result<Layout, ServiceError> {
    let (stored, records): (Option<Box<Layout>>, Vec<NodeRecord>) =
        router.query(ShardId::SYSTEM, Query::Layout, deadline).await.into_result()?;
    Ok(stored.map_or_else(|| Layout::founded(&router.context.manifest), |stored| *stored).with_registry(&records))
}

/// Stores a changed layout, unless another change came first.
async fn put(router: &Router, mut changed: Layout, deadline: Instant) -> Result<bool, ServiceError> {
    if !changed.is_stored() {
        // From here on no node founds a shard, so all must exist.
        formats::raise_data_shards(router, Capability::MovingReplicas.format(), deadline).await?;
    }
    changed.revision += 1;
    router.submit(ShardId::SYSTEM, SystemCommand::PutLayout(Box::new(changed)), deadline).await.answer().into_result()
}
