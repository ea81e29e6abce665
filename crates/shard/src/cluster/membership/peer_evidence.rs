//! The evidence that a node keeps for replacing a peer: the latest handshake at each peer's address, and the
//! verifications of its own files.

use std::{collections::BTreeMap, time::Duration};

use onceward_core::{cluster::NodeId, seams::Clock};
use onceward_storage::StoreIntegrity;
use onceward_transport::Hello;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a handshake counts as recent. That is long enough, because a rejected node is dialled again within a
/// second.
const HANDSHAKE_TTL_US: u64 = 3_000_000;
/// How long a file verification is remembered after the last request about it. A node in a crash loop causes a request
/// only after each start, and Kubernetes waits up to five minutes between restarts.
const VERIFICATION_TTL: Duration = Duration::from_secs(900);

/// The verifications of this node's files that were started for the healing of a peer. It maps the incarnation of the
/// peer's damaged directory to the verification round and the time of the last request.
#[derive(Default)]
pub(crate) struct FileVerifications(Mutex<BTreeMap<u128, (u64, Instant)>>);

impl FileVerifications {
    pub(crate) fn start_or_poll(&self, damaged: u128, integrity: &dyn StoreIntegrity) -> bool {
        let mut rounds = self.0.lock();
        rounds.retain(|_, (_, requested_at)| requested_at.elapsed() < VERIFICATION_TTL);
        let (round, requested_at) =
            rounds.entry(damaged).or_insert_with(|| (integrity.start_verification(), Instant::now()));
        *requested_at = Instant::now();
        integrity.has_verified(*round)
    }
}

/// The latest handshake received from each node's address, even if this node then rejected it.
#[derive(Default)]
pub(crate) struct RecentHandshakes(Mutex<BTreeMap<NodeId, (Hello, u64)>>);

impl RecentHandshakes {
    pub(crate) fn record(&self, hello: Hello, clock: &dyn Clock) {
        self.0.lock().insert(hello.node, (hello, clock.monotonic_us()));
    }

    pub(crate) fn latest(&self, node: NodeId, clock: &dyn Clock) -> Option<Hello> {
        self.0
            .lock()
            .get(&node)
            .filter(|(_, at_us)| clock.monotonic_us() < at_us + HANDSHAKE_TTL_US)
            .map(|(hello, _)| *hello)
    }
}
