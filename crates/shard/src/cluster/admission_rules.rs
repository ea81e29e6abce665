//! The rules by which a member admits another node's data directory. The peer port enforces them, and the status says
//! which one a node fails.

use onceward_core::{
    cluster::{Generation, NodeId},
    system::ReplaceState,
};
use onceward_transport::Hello;

use crate::{
    cluster::{
        healing::quarantine::UNOPENED_INCARNATION,
        membership::{floor, known_layout, local_node::LocalNode},
    },
    routing::router::Router,
};

/// Returns why this member rejects the process that recently sent a handshake as node `id`, or `None` if it doesn't.
pub(crate) fn rejection_reason(node: &LocalNode, router: &Router, id: NodeId) -> Option<String> {
    let peer = node.handshakes.latest(id, node.config.clock.as_ref())?;
    check_same_cluster(node, &peer).and_then(|()| admit_to_cluster(router, &peer)).err()
}

pub(crate) fn check_same_cluster(node: &LocalNode, peer: &Hello) -> Result<(), String> {
    match (node.identity.lock().joined_cluster_id(), peer.cluster_id) {
        (Some(own), Some(other)) if own != other => {
            Err(format!("this node belongs to cluster {own:032x}, node {} to {other:032x}", peer.node))
        }
        _ => Ok(()),
    }
}

/// Admits only the data directory that the cluster knows for the node, or an empty one if the node joins or is being
/// replaced.
pub(crate) fn admit_to_cluster(router: &Router, peer: &Hello) -> Result<(), String> {
    let (layout, records) = known_layout::newest(router).map_err(|error| error.to_string())?;
    let (node, build, format) = (peer.node, peer.build(), router.cluster_format());
    floor::check_build(peer, format)?;
    if build.max_format < format {
        return Err(format!(
            "the cluster has format {format}, and node {node} (version {}) supports formats up to {}: upgrade it",
            build.version_string(),
            build.max_format
        ));
    }
    let Some(known) = layout.nodes.get(&node).map(|member| &member.entry) else {
        let previous = records.iter().find(|record| record.entry.id == node).filter(|_| layout.is_stored());
        return match peer.cluster_id {
            None if layout.awaited.contains_key(&node) => Ok(()),
            Some(_) if previous.is_some_and(|previous| previous.entry.generation >= peer.generation) => {
                Err(known_layout::drained_message(node))
            }
            // This node may not have heard yet that the other one has joined.
            Some(_) if peer.generation > Generation(0) => Ok(()),
            _ => Err(format!("node {node} is no member of the cluster: `onceward join` makes it one")),
        };
    };
    if known.incarnation == peer.incarnation {
        return Ok(());
    }
    let awaited = records.iter().any(|record| record.entry.id == node && record.replace == ReplaceState::Awaited);
    match peer.cluster_id {
        None if awaited => Ok(()),
        None if peer.incarnation == UNOPENED_INCARNATION => Err(format!(
            "node {node} has a damaged data directory, and no permit to heal itself yet: see `onceward status`"
        )),
        None => Err(format!(
            "node {node} comes with an empty data directory, but the cluster knows it with another one. If its disk is \
             lost, `onceward replace {node}` (POST /v1/cluster/nodes/{node}/replace) brings it back; otherwise give it \
             its data directory"
        )),
        // This node may not have heard yet that the other one was replaced.
        Some(_) if peer.generation > known.generation => Ok(()),
        Some(_) => Err(format!(
            "node {node} was replaced by another data directory; this one must not come back. If a volume was mounted \
             over the other one, unmount it. Or run `onceward replace {node}`, and start the node with an empty data \
             directory"
        )),
    }
}
