//! What each member contributes to the decision about another one: who answers at that node's address, whether its
//! former process still calls, and whether the member's own files are sound.

use onceward_core::cluster::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    cluster::membership::local_node::LocalNode,
    protocol::wire::{self, Method},
};

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Question {
    pub about: NodeId,
    /// The incarnation of a damaged directory. The first question that names it begins a verification.
    pub verify_for: Option<u128>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// A serving member with that id has just called the witness.
    pub hears_it: bool,
    pub is_damaged: bool,
    /// The verification has ended, and the witness knows of no damage.
    pub has_verified: bool,
}

pub(super) async fn ask(node: &LocalNode, witness: NodeId, question: &Question) -> Option<Answer> {
    if witness == node.config.node {
        return Some(answer(node, question));
    }
    wire::decode(&wire::call_with(node.links().as_ref(), witness, Method::Witness, wire::encode(question)).await.ok()?)
        .ok()
}

pub(crate) fn answer(node: &LocalNode, question: &Question) -> Answer {
    let integrity = node.config.store.integrity();
    let has_ended = question.verify_for.is_some_and(|damaged| node.verifications.has_ended(damaged, integrity));
    let is_damaged = integrity.damaged_file().is_some();
    Answer {
        hears_it: node.mesh.gossip.askers().contains(&question.about),
        is_damaged,
        has_verified: has_ended && !is_damaged,
    }
}
