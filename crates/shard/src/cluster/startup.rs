//! Starts a node as a member of its cluster: stores its membership, opens its replicas, and spawns a member's
//! background tasks.

use std::{
    sync::{Arc, atomic::Ordering},
    thread::available_parallelism,
};

use onceward_core::{
    cluster::{Manifest, MemberId},
    layout::Layout,
};
use tokio::sync::{Semaphore, watch};
use tracing::warn;

use crate::{
    background::run_blocking,
    cluster::{
        healing,
        layout::{planner, reconfiguration, watcher},
        membership::{
            format_upgrade, format1, identity::Membership, known_layout, local_node::LocalNode, serving::ServingNode,
        },
        mesh::prober,
        slowness::{measurement, step_down},
        speeds::LatencyReports,
    },
    config::StartError,
    context::MemberContext,
};

/// Makes the node a member and starts serving. Does nothing if it has done so before. `layout` is the one sent by the
/// member that adopts this node, if any.
pub(crate) async fn start_as_member(
    node: &Arc<LocalNode>,
    manifest: Manifest,
    layout: Option<Layout>,
) -> Result<(), StartError> {
    let _entering = node.membership_lock.lock().await;
    if node.serving_started.initialized() || node.has_left_cluster() {
        return Ok(());
    }
    format_upgrade::write_format_marker(node, manifest.format).await.map_err(StartError::Config)?;
    let identity = {
        let mut identity = node.identity.lock();
        identity.membership = Membership::Member { manifest: manifest.clone() };
        identity.clone()
    };
    let me = MemberId::new(identity.node, identity.generation());
    let store = node.config.store.clone();
    run_blocking({
        let store = store.clone();
        move || {
            layout
                .map_or(Ok(()), |layout| known_layout::save(store.as_ref(), &layout))
                .and_then(|()| identity.save(store.as_ref()))
        }
    })
    .await?;
    let layout = known_layout::load(store.as_ref(), &manifest)?;
    if !layout.nodes.contains_key(&me.node) {
        node.left.store(true, Ordering::Release);
        warn!("{}", node.standby_reason());
        return Ok(());
    }
    node.peer_config_warnings(&layout).iter().for_each(|warning| warn!("{warning}"));
    if layout.is_stored() {
        watcher::update_peers(node, None, &layout);
    }
    let context = Arc::new(new_member_context(node, me, manifest, layout));
    let serving = Arc::new(ServingNode::start(&node.config, context.clone()).await?);
    node.serving.store(Some(serving.clone()));
    // Reconnect to all peers, because this node now identifies itself as a member, and checks their data directories in
    // the handshake.
    context.other_members().into_iter().for_each(|other| context.links.drop_connections_of(other));
    serving.run().await?;
    node.background.spawn(prober::run(node.clone(), context.clone()));
    node.background.spawn(measurement::run(context, node.config.log_writer.clone(), store.location()));
    node.background.spawn(step_down::run(serving.router.clone(), store));
    node.background.spawn(reconfiguration::run(serving.router.clone()));
    node.background.spawn(format_upgrade::upgrade_led_shards(serving.router.clone(), node.config.store.clone()));
    node.background.spawn(format1::sync_replicas(serving.router.clone()));
    node.background.spawn(planner::run(node.clone(), serving.router.clone()));
    node.background.spawn(healing::run(node.clone(), serving.router.clone()));
    node.background.spawn(watcher::run(node.clone(), serving));
    node.serving_started.set(()).expect("a node becomes a member once");
    Ok(())
}

fn new_member_context(node: &LocalNode, me: MemberId, manifest: Manifest, layout: Layout) -> MemberContext {
    MemberContext {
        me,
        manifest,
        layout: watch::Sender::new(Arc::new(layout)),
        links: node.links().clone(),
        clock: node.config.clock.clone(),
        entropy: node.config.entropy.clone(),
        stats: node.stats.clone(),
        disk: node.disk.clone(),
        mesh: node.mesh.clone(),
        speeds: LatencyReports::default(),
        background: node.background.clone(),
        list_readers: Arc::new(Semaphore::new(max_concurrent_list_queries())),
        tuning: node.config.tuning.clone(),
        on_fatal: node.config.on_fatal.clone(),
    }
}

/// Returns how many list queries a node runs at once, each on its own thread. It is a quarter of the processors, which
/// leaves the rest for other work.
fn max_concurrent_list_queries() -> usize {
    available_parallelism().map_or(1, |processors| processors.get().div_ceil(4))
}
