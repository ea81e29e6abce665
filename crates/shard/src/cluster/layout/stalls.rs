//! Reports why replicas aren't moving to a node, and the progress of copying a restored cluster's shards. Only the
//! sending node knows either, so the status queries all nodes.

use crate::routing::router::Router;

/// Returns a notice for each blocked move, replacement or healing, and each running copy after a restore, that this
/// node knows of.
pub(crate) fn local_notices(router: &Router) -> Vec<String> {
    let postponed = router.local_shards().flat_map(|shard| {
        let describe = move |id, node, why| format!("Shard {id} can't be sent to node {node}: {why}.");
        shard.group.postponed_snapshots().into_iter().map(move |(member, why)| describe(shard.id, member.node, why))
    });
    let is_forming = router.context.layout().is_forming;
    let copied = router.local_shards().filter(|_| is_forming).flat_map(|shard| {
        shard.group.snapshot_bytes_sent().into_iter().map(move |(member, sent)| {
            let [sent, all] = [sent, shard.group.state_bytes().max(sent)].map(|bytes| bytes.div_ceil(1 << 20));
            format!("Shard {} is being copied to node {}: {sent} of about {all} MiB.", shard.id, member.node)
        })
    });
    router.context.stats.stalls.current().into_iter().chain(postponed).chain(copied).collect()
}
