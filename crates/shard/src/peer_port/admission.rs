//! Decides which nodes may connect to this one, and which cluster may adopt it.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::cluster::{DATA_SHARDS_MAX, Manifest, NodeId};
use onceward_transport::{
    BuildInfo, CallRefusal, Hello, InboundRequest, Introduction, NodeStart, PROTOCOL_VERSION, PeerAuthorizer,
    RefusalCode,
};

use super::{PeerRequestHandler, STOPPED};
use crate::{
    background::run_blocking,
    cluster::{
        admission_rules::{admit_to_cluster, check_same_cluster},
        membership::{floor, identity::Identity, known_layout, local_node::LocalNode},
        startup::start_as_member,
    },
    protocol::wire::{self, Adoption},
};

pub(super) fn local_hello(node: &LocalNode) -> Hello {
    let (identity, build) = (node.identity.lock(), BuildInfo::of_this_binary(node.config.tuning.max_format));
    Hello {
        version: PROTOCOL_VERSION,
        cluster_id: identity.joined_cluster_id(),
        node: identity.node,
        generation: identity.generation(),
        incarnation: identity.incarnation,
        introduction: Some(Introduction { build, start: node.starts.current.number, start_seen: None }),
    }
}

impl PeerAuthorizer for PeerRequestHandler {
    fn hello(&self) -> Hello {
        self.node.upgrade().map_or(self.last_hello, |node| local_hello(&node))
    }

    fn admit(&self, peer: &Hello) -> Result<(), String> {
        let Some(node) = self.node.upgrade() else { return Err(STOPPED.to_owned()) };
        // Reject an unlisted node only if neither side is a member yet. A joining node's settings list no other node,
        // and the members' settings don't list it.
        if !node.config.peers.contains_key(&peer.node) && peer.cluster_id.is_none() && node.serving.load().is_none() {
            return Err(format!("node {} is not among the configured nodes of the cluster", peer.node));
        }
        check_same_cluster(&node, peer)?;
        if node.has_left_cluster() {
            return Err(known_layout::drained_message(node.config.node));
        }
        if !node.config.tuning.accepts_old_copy {
            node.starts.check_not_stale_copy(peer).inspect_err(|why| (node.config.on_fatal)(why.clone()))?;
        }
        match node.serving.load().as_ref() {
            Some(serving) => admit_to_cluster(&serving.router, peer),
            // An older member may refuse this node's own connections, so only this handshake tells its build.
            None => floor::check_build(peer, node.config.store.format()).inspect_err(|_| self.on_peer_reached(peer)),
        }
    }

    fn on_peer_reached(&self, peer: &Hello) {
        self.node.upgrade().inspect(|node| node.handshakes.record(*peer, node.config.clock.as_ref()));
    }

    fn start_seen(&self, node: NodeId) -> Option<NodeStart> {
        self.node.upgrade()?.starts.seen(node)
    }

    fn on_admitted(&self, peer: &Hello) -> BoxFuture<'_, Result<(), String>> {
        let peer = *peer;
        Box::pin(async move {
            let node = self.node.upgrade().ok_or(STOPPED)?;
            let Some(start) = node.starts.unrecorded_peer_start(&peer) else { return Ok(()) };
            run_blocking(move || node.starts.record_peer_start(peer.node, start))
                .await
                .map_err(|error| error.to_string())
        })
    }
}

pub(super) async fn handle_adoption(node: &Arc<LocalNode>, request: InboundRequest) -> Result<Bytes, CallRefusal> {
    let Adoption { manifest, layout } =
        wire::decode(&request.body).map_err(|error| CallRefusal::new(RefusalCode::Invalid, error))?;
    validate_adoption(&node.identity.lock(), &request.from.hello, &manifest)
        .map_err(|why| CallRefusal::new(RefusalCode::WrongMember, why))?;
    floor::check_adoption(node, &request.from.hello, &manifest)
        .map_err(|why| CallRefusal::new(RefusalCode::WrongMember, why))?;
    if layout.as_ref().is_some_and(|layout| layout.shards.len() != manifest.shards().count()) {
        return Err(CallRefusal::new(RefusalCode::Invalid, "the layout has other shards than the manifest"));
    }
    // Run in a separate task, so that the adoption isn't cancelled half-way if the caller disconnects.
    let entering = node.clone();
    let entered = tokio::spawn(async move { start_as_member(&entering, manifest, layout).await }).await;
    let failed = match entered {
        Ok(Ok(())) => return Ok(Bytes::new()),
        Ok(Err(error)) => error.to_string(),
        Err(crashed) => crashed.to_string(),
    };
    // The node is already stored as a member, so it won't be adopted again, but it isn't serving. Exit, so that a
    // restart tries again.
    (node.config.on_fatal)(format!("entering the cluster: {failed}"));
    Err(CallRefusal::new(RefusalCode::Unavailable, failed))
}

/// Checks a request to adopt this node. It must come from a member of the cluster, with a manifest that names this data
/// directory.
fn validate_adoption(own: &Identity, from: &Hello, manifest: &Manifest) -> Result<(), &'static str> {
    if from.cluster_id != Some(manifest.cluster_id) {
        return Err("the sender doesn't belong to the cluster it speaks for");
    }
    if own.cluster_id().is_some_and(|id| id != manifest.cluster_id) {
        return Err("this node belongs to another cluster");
    }
    if !(1..=DATA_SHARDS_MAX).contains(&manifest.data_shards) {
        return Err("the manifest names no possible number of shards");
    }
    if !manifest.nodes.iter().any(|entry| entry.id == own.node && entry.incarnation == own.incarnation) {
        return Err("the cluster expects another data directory for this node");
    }
    Ok(())
}
