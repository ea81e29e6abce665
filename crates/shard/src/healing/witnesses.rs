//! What each member contributes to the decision about another one: who answers at that node's address, whether its
//! former process still calls, and whether the member's own files are sound.

use std::{collections::BTreeMap, time::Duration};

use onceward_core::{cluster::NodeId, seams::Clock};
use onceward_storage::Integrity;
use onceward_transport::Hello;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    membership::local_node::LocalNode,
    protocol::wire::{self, Method},
};

/// A node that is refused is dialled again within a second.
const HANDSHAKE_COUNTS_FOR_US: u64 = 3_000_000;
/// A verification is forgotten when nobody has asked about it for this long. A node that keeps exiting is asked about
/// only after each start, and Kubernetes waits up to five minutes between those.
const ROUND_KEPT_FOR: Duration = Duration::from_secs(900);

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

/// For each damaged directory, the round of verification that began for it, and when it was last asked about.
#[derive(Default)]
pub(crate) struct Verifications(Mutex<BTreeMap<u128, (u64, Instant)>>);

impl Verifications {
    fn has_ended(&self, damaged: u128, integrity: &dyn Integrity) -> bool {
        let mut rounds = self.0.lock();
        rounds.retain(|_, (_, asked)| asked.elapsed() < ROUND_KEPT_FOR);
        let (round, asked) = rounds.entry(damaged).or_insert_with(|| (integrity.begin_verifying(), Instant::now()));
        *asked = Instant::now();
        integrity.has_verified(*round)
    }
}

/// Who has last answered at the address of each node, even if this one has then refused it.
#[derive(Default)]
pub(crate) struct Handshakes(Mutex<BTreeMap<NodeId, (Hello, u64)>>);

impl Handshakes {
    pub(crate) fn note(&self, hello: Hello, clock: &dyn Clock) {
        self.0.lock().insert(hello.node, (hello, clock.monotonic_us()));
    }

    pub(crate) fn latest(&self, node: NodeId, clock: &dyn Clock) -> Option<Hello> {
        self.0
            .lock()
            .get(&node)
            .filter(|(_, at_us)| clock.monotonic_us() < at_us + HANDSHAKE_COUNTS_FOR_US)
            .map(|(hello, _)| *hello)
    }
}
