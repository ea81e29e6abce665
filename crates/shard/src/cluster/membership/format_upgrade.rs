//! Upgrades the cluster's format, the version number of everything that two builds must agree on.
//!
//! An operator finishes an upgrade. Every member then marks its data directory, so that older builds refuse to open it,
//! and after that the system shard is upgraded. The leader of each data shard then upgrades it by itself, so it doesn't
//! matter if the node that got the request dies.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::{NodeId, ShardId},
    format::{Format, RaiseFormat},
};
use onceward_storage::Store;
use onceward_transport::{BuildInfo, Request, TrafficClass};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::{
    actor::shard_actor::Shard,
    background::run_blocking,
    cluster::membership::local_node::LocalNode,
    context::MemberContext,
    protocol::{
        outcome::{CommandOutcome, ServiceError},
        wire::{self, Method},
    },
    routing::router::Router,
};

/// How often a node polls while one of its replicas is behind the cluster's format. Otherwise it uses
/// [`IDLE_INTERVAL`].
const UPGRADE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of finishing an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradeOutcome {
    Finished {
        from: Format,
        to: Format,
    },
    /// These members block the upgrade. Each comes with its build, if it is reachable.
    Blocked {
        to: Format,
        members: Vec<(NodeId, Option<BuildInfo>)>,
    },
}

/// Returns the build of a member, if it is connected.
pub(crate) fn member_build_info(context: &MemberContext, node: NodeId) -> Option<BuildInfo> {
    if node == context.me.node {
        return Some(BuildInfo::of_this_binary(context.tuning.max_format));
    }
    context.links.peer_hello(node).map(|hello| hello.build())
}

/// Upgrades the shards that this node leads to the cluster's format. It runs until all local replicas have the newest
/// format that this node supports.
pub(crate) async fn upgrade_led_shards(router: Arc<Router>, store: Arc<dyn Store>) {
    let lags = |shard: &Shard, target| shard.group.format().is_ok_and(|format| format < target);
    let newest = router.context.tuning.max_format;
    while router.local_shards().any(|shard| lags(&shard, newest)) {
        let target = router.cluster_format();
        let led: Vec<_> =
            router.local_shards().filter(|shard| shard.check_leader().is_ok() && lags(shard, target)).collect();
        for shard in led {
            if let CommandOutcome::Applied(format) =
                upgrade_shard(&router, shard.id, target, Instant::now() + STEP_TIMEOUT).await
            {
                info!(shard = %shard.id, %format, "the shard is upgraded");
            }
        }
        let is_upgrading = router.local_shards().any(|shard| lags(&shard, target));
        sleep(if is_upgrading { UPGRADE_POLL_INTERVAL } else { IDLE_INTERVAL }).await;
    }
    // Mark the directory here too, because a node that joined during the upgrade got no request to do so.
    if let Err(error) = run_blocking(move || store.upgrade_format(newest)).await {
        (router.context.on_fatal)(error.to_string());
    }
}

async fn upgrade_shard(router: &Router, shard: ShardId, to: Format, deadline: Instant) -> CommandOutcome<Format> {
    router.submit_idempotent(shard, RaiseFormat { to }, deadline).await.0
}

/// Upgrades the cluster to the newest format that all members support, provided that they are all up.
pub(crate) async fn finish_upgrade(
    node: &LocalNode,
    router: &Router,
    deadline: Instant,
) -> Result<UpgradeOutcome, ServiceError> {
    let from = router.cluster_format();
    if from >= Format::NEWEST {
        return Ok(UpgradeOutcome::Finished { from, to: from });
    }
    let context = router.context.as_ref();
    let layout = context.layout();
    let members = || layout.nodes.keys().copied();
    let builds = join_all(members().map(|member| async move {
        // Probe the node, because one that hangs still looks connected.
        let is_up = member == context.me.node || wire::probe(context.links.as_ref(), member).await.is_some();
        (member, member_build_info(context, member).filter(|_| is_up))
    }));
    let mut blocking = builds.await;
    let common = blocking.iter().filter_map(|(_, build)| Some(build.as_ref()?.max_format)).min();
    let to = common.filter(|common| *common > from).unwrap_or(Format::NEWEST);
    blocking.retain(|(_, build)| build.is_none_or(|build| build.max_format < to));
    if blocking.is_empty() {
        let marked =
            join_all(members().map(|member| async move { (member, request_format_marker(node, member, to).await) }))
                .await;
        blocking.extend(marked.into_iter().filter(|(_, is_marked)| !is_marked).map(|(member, _)| (member, None)));
    }
    if !blocking.is_empty() {
        return Ok(UpgradeOutcome::Blocked { to, members: blocking });
    }
    upgrade_shard(router, ShardId::SYSTEM, to, deadline).await.into_result()?;
    // The leaders would do this by themselves in a moment. Doing it here makes the new features available when the call
    // returns.
    upgrade_data_shards(router, to, deadline).await.map_err(|_| ServiceError::Unknown)?;
    Ok(UpgradeOutcome::Finished { from, to })
}

/// Upgrades all data shards to the format `to`, and returns when they have it. The system shard must already have it.
pub(crate) async fn upgrade_data_shards(router: &Router, to: Format, deadline: Instant) -> Result<(), ServiceError> {
    let data_shards = router.context.manifest.shards().filter(|shard| !shard.is_system());
    let upgraded = join_all(data_shards.map(|shard| upgrade_shard(router, shard, to, deadline))).await;
    upgraded.into_iter().try_for_each(|outcome| outcome.into_result().map(drop))
}

async fn request_format_marker(node: &LocalNode, member: NodeId, format: Format) -> bool {
    if member == node.config.node {
        return write_format_marker(node, format).await.is_ok();
    }
    let (method, body) = (Method::MarkFormat.code(), wire::encode(&format));
    let request = Request { class: TrafficClass::Control, method, shard: ShardId::SYSTEM, body, timeout: STEP_TIMEOUT };
    node.links().call(member, request).await.is_ok()
}

/// Marks the node's data directory with `format`, so that builds that don't support it refuse to open the directory.
pub(crate) async fn write_format_marker(node: &LocalNode, format: Format) -> Result<(), String> {
    let (store, max_format) = (node.config.store.clone(), node.config.tuning.max_format);
    if format > max_format {
        return Err(format!("this node supports formats up to {max_format}, not {format}"));
    }
    run_blocking(move || store.upgrade_format(format)).await.map_err(|error| error.to_string())
}
