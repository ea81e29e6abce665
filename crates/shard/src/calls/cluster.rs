//! The calls about the cluster, its shards and this node.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use onceward_core::{
    cluster::{NodeId, ShardId},
    command::{Command, Reply},
    format::Format,
    idempotency::{bounds::PAGE_MAX, list_unsettled},
    layout::{Layout, LayoutChange, LayoutChangeError},
    query::{Answer, Query},
    system::NodeReply,
};
use onceward_transport::{BuildInfo, Request, TrafficClass};
use tokio::time::Instant;

use super::ResponseFuture;
use crate::{
    cluster::{
        healing,
        layout::{change_requests, stalls},
        membership::{
            format_upgrade::{self, UpgradeOutcome},
            replacement,
        },
        speeds::SlowComponent,
    },
    node::Node,
    problems::FailedBackup,
    protocol::wire::Method,
    services::export::{self, BackupStatus, ShardExport},
    stats::NodeStats,
    status::{self, ClusterStatus, Readiness, ShardStatus},
};

/// How long the other nodes may take to respond to [`ClusterCalls::query_all_nodes`].
const BROADCAST_TIMEOUT: Duration = Duration::from_millis(500);

pub trait ClusterCalls {
    /// Returns the cluster's status as this node sees it. With `state_hash`, it also hashes every local replica. If
    /// that takes long, the hashes are omitted, and a later call returns them.
    fn cluster_status(&self, state_hash: bool) -> BoxFuture<'_, ClusterStatus>;
    /// Allows `node` to rejoin with an empty data directory, after it has lost its disk. The inner error names the
    /// shards that need the node for their majority.
    fn replace_node(&self, node: NodeId, deadline: Instant) -> ResponseFuture<'_, Result<NodeReply, String>>;
    /// Cancels the replacement of `node`, unless it has already rejoined with an empty data directory.
    fn cancel_replacement(&self, node: NodeId, deadline: Instant) -> ResponseFuture<'_, NodeReply>;
    /// Changes the nodes or replicas that the cluster should have, and returns the layout. The moves follow later.
    fn change_layout(
        &self,
        change: LayoutChange,
        deadline: Instant,
    ) -> ResponseFuture<'_, Result<Layout, LayoutChangeError>>;
    /// Sends one command to the leader of a shard.
    fn submit(&self, shard: ShardId, command: Command, deadline: Instant) -> ResponseFuture<'_, Reply>;
    /// Sends a query to the leader of a shard.
    fn query(&self, shard: ShardId, query: Query, deadline: Instant) -> ResponseFuture<'_, Answer>;
    /// Returns the cluster's format as far as this node knows, and at least [`Format::FLOOR`]. Features of a newer
    /// format must not be used yet.
    fn format(&self) -> Format;
    /// Upgrades the cluster to the newest format that all its nodes support. After that, no node can roll back to an
    /// older build.
    fn finish_upgrade(&self, deadline: Instant) -> ResponseFuture<'_, UpgradeOutcome>;
    /// Returns the cluster's id and shards, which a backup needs, and the last successful backup.
    fn backup_status(&self, deadline: Instant) -> ResponseFuture<'_, BackupStatus>;
    /// Records why a scheduled backup has failed on this node. The status shows the reason until the cluster's next
    /// successful backup.
    fn record_failed_backup(&self, why: String);
    /// Records why this node could not delete old backups after the one that began at `began_ms`. The status shows the
    /// reason until the cluster's next successful backup.
    fn record_failed_retention(&self, began_ms: u64, why: String);
    /// Starts reading a shard for a backup, or returns `None` if there is no such shard. The deadline applies only to
    /// finding the shard's leader.
    fn export_shard(
        &self,
        shard: ShardId,
        bytes_per_s: u64,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<ShardExport>>;
    /// Returns the status of each shard from this node's own knowledge, without calling other nodes.
    fn shard_statuses(&self) -> Vec<ShardStatus>;
    /// Sends a request to all nodes, including this one, and returns the responses that arrive within a short timeout.
    fn query_all_nodes(&self, payload: Bytes) -> BoxFuture<'_, BTreeMap<NodeId, Bytes>>;
    /// The wall clock of this node, in milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    fn readiness(&self) -> Readiness;
    fn stats(&self) -> NodeStats;
}

impl ClusterCalls for Node {
    fn cluster_status(&self, state_hash: bool) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(async move {
            match self.local.serving.load_full() {
                Some(serving) => status::cluster_status(&self.local, &serving.router, state_hash).await,
                None => ClusterStatus::for_standby_node(&self.local),
            }
        })
    }

    fn replace_node(&self, node: NodeId, deadline: Instant) -> ResponseFuture<'_, Result<NodeReply, String>> {
        Box::pin(async move {
            let serving = self.serving_node()?;
            let reply = replacement::begin(&serving.router, node, deadline).await?;
            // The node may already be connected with its empty directory. It is only admitted on a new connection, so
            // drop the existing ones.
            if reply.is_ok() {
                self.local.links().drop_connections_of(node);
            }
            Ok(reply)
        })
    }

    fn cancel_replacement(&self, node: NodeId, deadline: Instant) -> ResponseFuture<'_, NodeReply> {
        Box::pin(async move { replacement::cancel(&self.serving_node()?.router, node, deadline).await })
    }

    fn change_layout(
        &self,
        change: LayoutChange,
        deadline: Instant,
    ) -> ResponseFuture<'_, Result<Layout, LayoutChangeError>> {
        Box::pin(
            async move { change_requests::submit(&self.local, &self.serving_node()?.router, &change, deadline).await },
        )
    }

    fn submit(&self, shard: ShardId, command: Command, deadline: Instant) -> ResponseFuture<'_, Reply> {
        Box::pin(
            async move { self.serving_node()?.router.submit_untyped(shard, &command, deadline).await.into_result() },
        )
    }

    fn query(&self, shard: ShardId, query: Query, deadline: Instant) -> ResponseFuture<'_, Answer> {
        Box::pin(async move { self.serving_node()?.router.query_untyped(shard, query, deadline).await.into_result() })
    }

    fn format(&self) -> Format {
        self.local.serving.load().as_ref().map_or(Format::FLOOR, |it| it.router.cluster_format().max(Format::FLOOR))
    }

    fn finish_upgrade(&self, deadline: Instant) -> ResponseFuture<'_, UpgradeOutcome> {
        Box::pin(
            async move { format_upgrade::finish_upgrade(&self.local, &self.serving_node()?.router, deadline).await },
        )
    }

    fn backup_status(&self, deadline: Instant) -> ResponseFuture<'_, BackupStatus> {
        Box::pin(async move { export::backup_status(&self.serving_node()?.router, deadline).await })
    }

    fn record_failed_backup(&self, why: String) {
        let last_good_ms = self.serving_node().ok().and_then(|serving| status::last_backup_ms(&serving.router));
        let notice = format!("The last scheduled backup of node {} has failed: {why}.", self.local.config.node);
        *self.local.stats.failed_backup.lock() = Some(FailedBackup { notice, last_good_ms });
    }

    fn record_failed_retention(&self, began_ms: u64, why: String) {
        let notice = format!("Node {} can't delete old backups: {why}.", self.local.config.node);
        *self.local.stats.failed_backup.lock() = Some(FailedBackup { notice, last_good_ms: Some(began_ms) });
    }

    fn export_shard(
        &self,
        shard: ShardId,
        bytes_per_s: u64,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<ShardExport>> {
        Box::pin(async move {
            let serving = self.serving_node()?;
            export::begin(serving.router.clone(), serving.exports.clone(), shard, bytes_per_s, deadline).await
        })
    }

    fn shard_statuses(&self) -> Vec<ShardStatus> {
        self.local.serving.load().as_ref().map_or_else(Vec::new, |serving| status::shards(&serving.router))
    }

    fn query_all_nodes(&self, payload: Bytes) -> BoxFuture<'_, BTreeMap<NodeId, Bytes>> {
        Box::pin(async move {
            let (me, links) = (self.local.config.node, self.local.links());
            let own = self.local.broadcast_handler.get().map(|answer| (me, answer(&payload)));
            let others = self.serving_node().map(|serving| serving.router.context.other_members()).unwrap_or_default();
            let ask = |node| {
                let request = Request {
                    class: TrafficClass::Data,
                    method: Method::Broadcast.code(),
                    shard: ShardId::SYSTEM,
                    body: payload.clone(),
                    timeout: BROADCAST_TIMEOUT,
                };
                async move { Some((node, links.call(node, request).await.ok()?)) }
            };
            join_all(others.into_iter().map(ask)).await.into_iter().flatten().chain(own).collect()
        })
    }

    fn wall_ms(&self) -> u64 {
        self.local.config.clock.wall_ms()
    }

    fn readiness(&self) -> Readiness {
        status::readiness(&self.local)
    }

    fn stats(&self) -> NodeStats {
        let mut stats = self.local.stats.snapshot();
        stats.log_writer = self.local.config.log_writer.stats();
        stats.sync_times = self.local.config.log_writer.sync_times();
        stats.store = self.local.config.store.stats();
        stats.disk_free_bytes = self.local.disk.free_bytes();
        stats.build = Some(BuildInfo::of_this_binary(self.local.config.tuning.max_format));
        stats.disk_is_low = self.local.disk.is_low();
        stats.disk_is_damaged = self.local.config.store.integrity().damaged_file().is_some();
        let readiness = self.readiness();
        (stats.is_ready, stats.shards_waiting) = (readiness.ready, readiness.waiting_shards.len() as u64);
        if let Some(serving) = self.local.serving.load().as_ref() {
            stats.nodes = serving.router.context.layout().nodes.len() as u64;
            stats.shards = serving.router.context.manifest.shards().count() as u64;
            stats.nodes_healed = healing::recently_healed_nodes(&serving.router).len() as u64;
            stats.format = Some(serving.router.cluster_format());
            let is_slow = |part| serving.router.context.speeds.slowness_message(self.local.config.node, part).is_some();
            (stats.disk_is_slow, stats.links_are_slow) = (is_slow(SlowComponent::Disk), is_slow(SlowComponent::Links));
            stats.links_broken = self.local.mesh.broken_links().len() as u64;
            stats.stalls = stalls::local_notices(&serving.router).len() as u64;
            if let Some(restored) = status::read_restore_record(&serving.router) {
                (stats.holds_deliveries, stats.doubts_keys) = (restored.holds_deliveries, restored.doubts_keys);
            }
            stats.last_backup_ms = status::last_backup_ms(&serving.router);
            for shard in serving.router.local_shards() {
                let leadership = *shard.group.leadership().borrow();
                stats.commands_queued += shard.queue_len() as u64;
                stats.shards_led += u64::from(shard.check_leader().is_ok());
                if leadership.am_leader {
                    let found = shard.group.read(|rows| list_unsettled(rows, PAGE_MAX));
                    stats.keys_indeterminate += found.map_or(0, |keys| keys.len() as u64);
                    stats.closing_late = stats.closing_late.max(shard.closing_lag().unwrap_or_default());
                }
                stats.terms += leadership.term;
                let applying = shard.group.apply_stats();
                stats.apply_time += applying.time;
                stats.apply_engine_reads += applying.engine_reads;
                stats.expiry_late = stats.expiry_late.max(shard.expiry_lag().unwrap_or_default());
                stats.log_kept_bytes += shard.group.log_bytes();
                stats.replicas_left_behind += shard.group.forced_purges();
                stats.checks_lease_expired += shard.group.lease_expired_count();
            }
        }
        stats
    }
}
