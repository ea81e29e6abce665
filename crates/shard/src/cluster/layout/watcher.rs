//! Applies each new layout to this node: dials the members, and opens and deletes replicas. The layout comes from the
//! node's replica of the system shard.
//!
//! After a crash, that replica may show an older layout for a while. So the node stores its own copy of the newest
//! layout before it acts on it, and never reopens a replica that it has deleted.

use std::sync::Arc;

use onceward_core::{cluster::ShardId, layout::Layout};
use tokio::time::timeout;
use tracing::warn;

use crate::{
    background::run_blocking,
    cluster::{
        layout::IDLE_INTERVAL,
        membership::{
            known_layout::{corrupt_layout_error, drained_message, newest, save},
            local_node::LocalNode,
            serving::ServingNode,
        },
    },
    config::StartError,
};

/// Dials the nodes of `layout`, and stops dialling those that it no longer contains. An address in the settings takes
/// precedence over the one in the layout.
pub(crate) fn update_peers(node: &LocalNode, before: Option<&Layout>, layout: &Layout) {
    let members = layout.nodes.iter().map(|(id, member)| (id, &member.entry.peer_address));
    for (id, address) in members.chain(&layout.awaited) {
        let configured = node.config.peers.get(id);
        node.links().set_peer(*id, configured.map_or(address, |peer| &peer.peer_address).clone());
    }
    let known = before.iter().flat_map(|before| before.nodes.keys().chain(before.awaited.keys()));
    for id in known.chain(node.config.peers.keys()) {
        if !layout.nodes.contains_key(id) && !layout.awaited.contains_key(id) {
            node.links().forget_peer(*id);
        }
    }
}

/// Applies each new layout until the node stops or is drained.
pub(crate) async fn run(node: Arc<LocalNode>, serving: Arc<ServingNode>) {
    match apply_layout_changes(&node, &serving).await {
        Ok(()) => {
            warn!("{}", drained_message(node.config.node));
            node.stop_after_removal().await;
        }
        Err(error) => (node.config.on_fatal)(format!("following the layout: {error}")),
    }
}

async fn apply_layout_changes(node: &LocalNode, serving: &ServingNode) -> Result<(), StartError> {
    let ServingNode { router, replicas, .. } = serving;
    let (context, me) = (&router.context, node.config.node);
    let mut applied =
        router.local_replica(ShardId::SYSTEM).expect("every member has the system shard").group.applied_index();
    loop {
        let (before, layout) = (context.layout(), Arc::new(newest(router).map_err(corrupt_layout_error)?.0));
        if layout.revision > before.revision {
            let (store, layout) = (node.config.store.clone(), layout.clone());
            run_blocking(move || save(store.as_ref(), &layout)).await?;
        }
        if layout != before {
            if layout.is_stored() {
                update_peers(node, Some(&before), &layout);
            }
            context.layout.send_replace(layout.clone());
            replicas.apply_layout(&layout).await?;
        }
        // A node that was drained while it was down never receives the layout without itself. It finds out when a peer
        // rejects it.
        let reports_drained =
            |other| node.links().last_refusal(other).is_some_and(|why| why.contains(&drained_message(me)));
        if !layout.nodes.contains_key(&me) || context.other_members().into_iter().any(reports_drained) {
            return Ok(());
        }
        if let Ok(Err(_)) = timeout(IDLE_INTERVAL, applied.changed()).await {
            // The Raft group has stopped, so the node is stopping too.
            std::future::pending::<()>().await;
        }
    }
}
