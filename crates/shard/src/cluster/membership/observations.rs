//! What a node remembers about its peers' addresses and its own file checks, as evidence for replacing a peer.

use std::{collections::BTreeMap, time::Duration};

use onceward_core::{cluster::NodeId, seams::Clock};
use onceward_storage::Integrity;
use onceward_transport::Hello;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A node that is refused is dialled again within a second.
const HANDSHAKE_COUNTS_FOR_US: u64 = 3_000_000;
/// A verification is forgotten when nobody has asked about it for this long. A node that keeps exiting is asked about
/// only after each start, and Kubernetes waits up to five minutes between those.
const ROUND_KEPT_FOR: Duration = Duration::from_secs(900);

/// For each damaged directory, the round of verification that began for it, and when it was last asked about.
#[derive(Default)]
pub(crate) struct Verifications(Mutex<BTreeMap<u128, (u64, Instant)>>);

impl Verifications {
    pub(crate) fn has_ended(&self, damaged: u128, integrity: &dyn Integrity) -> bool {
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
