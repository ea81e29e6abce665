//! Adds and drains nodes, and moves replicas between them while the cluster serves.
//!
//! # Problem
//!
//! Moving a replica involves the node that gets it, the node that gives it up, and the shard's leader. Any of them may
//! crash at any step, or act on stale information. The shard must keep its majority, and a deleted replica must never
//! vote again.
//!
//! # Technique
//!
//! This is desired-state reconciliation, as in a Kubernetes controller. The desired state is the *layout*: one row of
//! the system shard that lists the nodes and each shard's replicas. It has a revision, and changes only by
//! compare-and-swap. Commands such as `onceward join` and `onceward drain` only edit that row. A move then takes four
//! steps:
//!
//! 1. The *planner*, on the leader of the system shard, collects a health report from every node and chooses a move.
//!    Required moves, such as those of a drain, come before those that balance zones and replica counts. It marks the
//!    new replica as *joining* and the old one as *leaving*.
//! 2. The target node sees the new layout, and opens an empty replica.
//! 3. The shard's leader adds that replica as a learner, which doesn't vote, and sends it a rate-limited snapshot. When
//!    the learner is at most 64 entries behind, the leader changes the voters by Raft's joint consensus, and then
//!    clears the marks in the layout. A leader that is itself leaving first hands the shard over.
//! 4. The source node sees that the layout no longer has its replica, and deletes it. Only the system shard stays, as a
//!    learner, because every node has a replica of it.
//!
//! Normally one shard moves at a time. Each step starts from stored state, so it resumes after a crash. If the target
//! node is down or low on disk space for 10 s, the planner reverses the move by swapping the two marks.
//!
//! Until the first change, the layout is derived from the cluster's initial nodes.
//!
//! # Invariants
//!
//! - Both nodes keep their replicas until the marks are cleared, so reversing a move is always safe.
//! - A Raft member id is never reused. It includes a *serial*, which the layout increments for each new replica of a
//!   shard.
//! - A node never goes back to an older layout. Its replica of the system shard may lag after a crash, so it syncs its
//!   own copy of each layout to disk before acting on it.
//! - A shard's leader doesn't trust its local layout. Before each step, it reads the layout from the leader of the
//!   system shard, and then confirms that it still leads in the same term.
//!
//! # Example
//!
//! Shard 2 has 320 MiB, and voters on nodes 1, 2 and 3. An operator adds node 4 and drains node 3. Revision 7 of the
//! layout marks node 4 as joining and node 3 as leaving. At the default 32 MiB/s, the snapshot takes about 10 s, while
//! nodes 1, 2 and 3 still vote. The voters then become 1, 2 and 4, and revision 8 clears the marks. Node 3 deletes its
//! replica. Once it votes in no shard, the planner removes it from the cluster.
//!
//! # Files
//!
//! - [`change_requests`] records an operator's requests in the layout.
//! - [`planner`] starts and reverses moves, and balances the leaders, from the reports that [`survey`] collects. The
//!   rules for choosing a move are in `core`.
//! - [`watcher`] opens and deletes this node's replicas, and [`reconfiguration`] changes a shard's Raft members.
//! - [`stalls`] reports why a move makes no progress.

pub(crate) mod change_requests;
pub(crate) mod planner;
pub(crate) mod reconfiguration;
pub(crate) mod stalls;
pub(crate) mod survey;
pub(crate) mod watcher;

use std::time::Duration;

use onceward_core::{
    cluster::ShardId,
    format::Format,
    layout::Layout,
    query::Query,
    system::{NodeRecord, SystemCommand},
};
use tokio::time::Instant;

use crate::{cluster::membership::format_upgrade, protocol::outcome::ServiceError, routing::router::Router};

const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the layout tasks poll while there is nothing to do.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the current layout from the leader of the system shard.
async fn read_from_leader(router: &Router, deadline: Instant) -> Result<Layout, ServiceError> {
    let (stored, records): (Option<Box<Layout>>, Vec<NodeRecord>) =
        router.query(ShardId::SYSTEM, Query::Layout, deadline).await.into_result()?;
    Ok(stored
        .map_or_else(|| Layout::initial(&router.context.manifest), |stored| *stored)
        .with_latest_generations(&records))
}

/// Stores a changed layout by compare-and-swap. Returns false if another change came first.
async fn compare_and_swap(router: &Router, mut changed: Layout, deadline: Instant) -> Result<bool, ServiceError> {
    if !changed.is_stored() {
        // Once a layout is stored, no node bootstraps a shard any more. So make sure that all shards exist.
        format_upgrade::upgrade_data_shards(router, Format::FLOOR, deadline).await?;
    }
    changed.revision += 1;
    router.submit(ShardId::SYSTEM, SystemCommand::PutLayout(Box::new(changed)), deadline).await.downcast().into_result()
}
