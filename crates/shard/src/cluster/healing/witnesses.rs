//! The evidence that each member gives before another node may heal itself: whether that node's previous process still
//! calls it, and whether the member's own files are intact.

use onceward_core::cluster::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    cluster::membership::local_node::LocalNode,
    protocol::wire::{self, Method},
};

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WitnessRequest {
    pub about: NodeId,
    /// The incarnation of the damaged data directory, if there is one. The first request that names it makes the
    /// witness start verifying its own files.
    pub verify_for: Option<u128>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WitnessResponse {
    /// Whether a serving member with the node's id has recently called the witness.
    pub hears_it: bool,
    pub is_damaged: bool,
    /// Whether the witness has finished verifying its files, and knows of no damage.
    pub has_verified: bool,
}

pub(super) async fn query_witness(
    node: &LocalNode,
    witness: NodeId,
    request: &WitnessRequest,
) -> Option<WitnessResponse> {
    if witness == node.config.node {
        return Some(handle_witness_request(node, request));
    }
    wire::decode(
        &wire::call_with_body(node.links().as_ref(), witness, Method::Witness, wire::encode(request)).await.ok()?,
    )
    .ok()
}

pub(crate) fn handle_witness_request(node: &LocalNode, request: &WitnessRequest) -> WitnessResponse {
    let integrity = node.config.store.integrity();
    let has_ended = request.verify_for.is_some_and(|damaged| node.verifications.start_or_poll(damaged, integrity));
    let is_damaged = integrity.damaged_file().is_some();
    WitnessResponse {
        hears_it: node.mesh.gossip.recent_requesters().contains(&request.about),
        is_damaged,
        has_verified: has_ended && !is_damaged,
    }
}
