//! Brings a cluster whose format is older than [`Format::FLOOR`] up to that format.
//!
//! # Problem
//!
//! This build can replay the log of any older format, but serves only from the floor on. A directory can't be upgraded
//! offline, because its node doesn't know which of its last entries are committed.
//!
//! # Technique
//!
//! 1. The node opens only its links, and waits until a majority of the system shard's voters runs a build that knows
//!    this rule. So far it has stored nothing that keeps its former version from opening the directory again.
//! 2. It marks the directory, which locks older builds out, and starts Raft. The replicas replay their logs.
//! 3. The leader of each shard proposes the upgrade, and nothing else until that is applied. See
//!    `Shard::has_served_format`.
//!
//! # Invariants
//!
//! - A replica gets the upgrade's entry only after its directory is marked.
//! - Only the row of a shard's format says whether it may serve. A marked directory may still have old entries to
//!   apply.
//! - Below the floor, the node has no link to a build that would lead a shard without upgrading it.
//!
//! # Example
//!
//! Three nodes have format 5. Node 1 starts with this build, refuses the other two, and waits. Once node 2 has it too,
//! both mark their directories, elect leaders, and serve at format 9. When node 3 follows, it catches up from their
//! logs.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use itertools::Itertools;
use onceward_core::{
    cluster::{Manifest, NodeId, ShardId},
    format::Format,
};
use onceward_transport::Hello;
use tokio::time::sleep;
use tracing::warn;

use crate::{
    background::run_blocking,
    cluster::{
        layout::watcher,
        membership::{format_upgrade, format1, known_layout, local_node::LocalNode},
    },
    config::StartError,
    protocol::wire,
};

const STOP_ALL_NODES: &str =
    "stop all nodes, copy their data directories, and start them with the new version, which can't be undone";
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Refuses a peer whose build can't share a cluster with this node. `format` is the cluster's, as far as this node
/// knows.
pub(crate) fn check_build(peer: &Hello, format: Format) -> Result<(), String> {
    let (node, build, floor) = (peer.node, peer.build(), Format::FLOOR);
    let version = build.version_string();
    if build.max_format < floor {
        return Err(format!(
            "node {node} (version {version}) supports formats up to {}, and a rolling upgrade needs format {floor}: \
             {STOP_ALL_NODES}",
            build.max_format
        ));
    }
    // The release whose newest format is the floor serves the format before it, and waits for `upgrade finish`.
    if format < floor && build.max_format == floor {
        return Err(format!(
            "the cluster has format {format}, and a rolling upgrade needs format {floor}: go back to version {version}, \
             which node {node} has, and run `onceward upgrade finish`; or {STOP_ALL_NODES}"
        ));
    }
    Ok(())
}

/// Refuses to become a member of a cluster that older builds serve below the floor. A node with an empty directory
/// learns the cluster's format only from this manifest.
pub(crate) fn check_adoption(node: &LocalNode, from: &Hello, manifest: &Manifest) -> Result<(), String> {
    let checked = check_build(from, manifest.format);
    *node.refused_adoption.lock() = checked.clone().err();
    checked
}

/// Waits until enough nodes run a new build, and then makes this node's directory one of the floor's format.
pub(crate) async fn upgrade_directory(node: &Arc<LocalNode>, manifest: &Manifest) -> Result<(), StartError> {
    let layout = known_layout::load(node.config.store.as_ref(), manifest)?;
    if !layout.nodes.contains_key(&node.config.node) {
        // The node was drained, so it won't start.
        return Ok(());
    }
    if layout.is_stored() {
        watcher::update_peers(node, None, &layout);
    }
    wait_for_majority(node, manifest.cluster_id, &layout.voters(ShardId::SYSTEM)).await;
    if node.config.store.format() == Format::ONE {
        let (store, id) = (node.config.store.clone(), node.config.node);
        *node.start_blocker.lock() = Some("converting the data directory from format 1".to_owned());
        run_blocking(move || format1::convert(&store, id)).await?;
    }
    format_upgrade::write_format_marker(node, Format::FLOOR).await.map_err(StartError::Config)
}

async fn wait_for_majority(node: &LocalNode, cluster_id: u128, voters: &[NodeId]) {
    // The handshake has refused all older builds, so each member that responds has a new one.
    let is_missing = async |id: &NodeId| {
        let is_here = *id == node.config.node
            || wire::probe(node.links().as_ref(), *id).await.is_some_and(|it| it.cluster_id == Some(cluster_id));
        (!is_here).then_some(*id)
    };
    loop {
        let missing: Vec<NodeId> = join_all(voters.iter().map(is_missing)).await.into_iter().flatten().collect();
        if voters.len() - missing.len() > voters.len() / 2 {
            return;
        }
        let why = waiting_message(node, &missing);
        if node.start_blocker.lock().replace(why.clone()).as_ref() != Some(&why) {
            warn!("{why}");
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Returns why a node that doesn't serve yet has just refused a configured peer's build or an adoption, if it has.
pub(crate) fn recent_refusal(node: &LocalNode) -> Option<String> {
    let recent = node.config.peers.keys().filter_map(|id| node.handshakes.latest(*id, node.config.clock.as_ref()));
    let of_peer = recent.map(|peer| check_build(&peer, node.config.store.format())).find_map(Result::err);
    of_peer.or_else(|| node.refused_adoption.lock().clone())
}

fn waiting_message(node: &LocalNode, missing: &[NodeId]) -> String {
    let advice = recent_refusal(node).unwrap_or_else(|| format!("if they run an older version, {STOP_ALL_NODES}"));
    format!(
        "the data directory has format {}, and stays as it is until most nodes run this version. Missing are the nodes \
         {}; {advice}",
        node.config.store.format(),
        missing.iter().join(", ")
    )
}

#[cfg(test)]
mod tests {
    use onceward_core::cluster::Generation;
    use onceward_transport::{BuildInfo, Introduction, PROTOCOL_VERSION};

    use super::*;

    fn hello(minor: u16, max_format: u16) -> Hello {
        let build = BuildInfo { version: [0, minor, 0], max_format: Format(max_format) };
        Hello {
            version: PROTOCOL_VERSION,
            cluster_id: Some(1),
            node: NodeId(2),
            generation: Generation(0),
            incarnation: 1,
            introduction: (minor > 1).then_some(Introduction { build, start: 1, start_seen: None }),
        }
    }

    #[test]
    fn only_builds_that_serve_the_floor_are_admitted_and_below_it_only_those_that_upgrade() {
        for format in (1..=9).map(Format) {
            for minor in 1..=7 {
                let refusal = check_build(&hello(minor, minor + 1), format).unwrap_err();
                assert!(refusal.contains(&format!("(version 0.{minor}.0)")) && refusal.contains("stop all nodes"));
            }
            assert!(check_build(&hello(8, 8), format).is_err(), "it is held back by node.max_format");
            assert_eq!(check_build(&hello(8, 9), format).is_ok(), format == Format::FLOOR);
            assert_eq!(check_build(&hello(8, 10), format), Ok(()));
        }
    }
}
