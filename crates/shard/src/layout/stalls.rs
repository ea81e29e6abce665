//! Says why replicas don't reach a node. Only the node that tries knows the reason, so a status asks all.

use std::{collections::BTreeMap, time::Duration};

use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::routing::router::Router;

/// A reason that is not noted again for this long is gone.
const LASTS: Duration = Duration::from_secs(3);

/// The reasons that the leader of the system shard has found, by the node that waits.
#[derive(Debug, Default)]
pub(crate) struct Stalls(Mutex<BTreeMap<NodeId, (String, Instant)>>);

impl Stalls {
    pub(crate) fn note(&self, node: NodeId, sentence: String) {
        self.0.lock().insert(node, (sentence, Instant::now()));
    }
}

/// Returns a sentence for each reason that this node knows.
pub(crate) fn here(router: &Router) -> Vec<String> {
    let mut noted = router.surroundings.stats.stalls.0.lock();
    noted.retain(|_, (_, at)| at.elapsed() < LASTS);
    let postponed = router.local_shards().flat_map(|shard| {
        let tell = move |id, node, why| format!("Shard {id} can't be sent to node {node}: {why}.");
        shard.group.postponed().into_iter().map(move |(member, why)| tell(shard.id, member.node, why))
    });
    noted.values().map(|(sentence, _)| sentence.clone()).chain(postponed).collect()
}
