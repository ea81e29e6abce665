//! Says why replicas don't reach a node. Only the node that tries knows the reason, so a status asks all.

use crate::routing::router::Router;

/// Returns a sentence for each reason that this node knows.
pub(crate) fn here(router: &Router) -> Vec<String> {
    let postponed = router.local_shards().flat_map(|shard| {
        let tell = move |id, node, why| format!("Shard {id} can't be sent to node {node}: {why}.");
        shard.group.postponed().into_iter().map(move |(member, why)| tell(shard.id, member.node, why))
    });
    router.context.stats.stalls.current().into_iter().chain(postponed).collect()
}
