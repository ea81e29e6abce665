//! Bootstraps a new cluster. An operator runs `init` on one node, the *bootstrap node*. It waits until every configured
//! node responds from an empty data directory, writes the manifest, and adopts those nodes as members.

use std::time::Duration;

use futures::future::join_all;
use onceward_core::{
    cluster::{CLUSTER_SIZES, DATA_SHARDS_MAX, Generation, Manifest, NodeId, ShardId},
    format::Format,
    layout::Layout,
    seams::Entropy,
};
use onceward_storage::{StorageError, Store};
use onceward_transport::{CallError, Request, TrafficClass};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::{
    cluster::membership::{
        identity::{Identity, IdentityError, Membership},
        local_node::LocalNode,
    },
    config::NodeConfig,
    context::MemberContext,
    protocol::wire::{self, Adoption, Method},
};

/// The interval between two rounds of probes while some nodes haven't responded yet.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const ADOPT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("{0}")]
    Directory(String),
    #[error("data_shards is {0}, allowed are 1 to {DATA_SHARDS_MAX}")]
    DataShards(u16),
    #[error("no cluster was created: {0}")]
    Settings(&'static str),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The cluster that `onceward init` has created, or has found in the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InitializedCluster {
    pub cluster_id: u128,
    pub data_shards: u16,
    /// False if the directory belonged to this cluster already.
    pub is_new: bool,
}

/// Implements `onceward init`: marks the data directory as that of the bootstrap node, unless it already belongs to a
/// cluster. With an `objection`, it founds none.
pub fn init_cluster(
    node: NodeId,
    store: &dyn Store,
    data_shards: u16,
    objection: Option<&'static str>,
    entropy: &dyn Entropy,
) -> Result<InitializedCluster, BootstrapError> {
    if !(1..=DATA_SHARDS_MAX).contains(&data_shards) {
        return Err(BootstrapError::DataShards(data_shards));
    }
    let identity = Identity::load(store, node).map_err(|error| match error {
        IdentityError::Storage(error) => BootstrapError::Storage(error),
        other => BootstrapError::Directory(other.to_string()),
    })?;
    match identity.map(|identity| identity.membership) {
        Some(
            Membership::Founder { cluster_id, data_shards }
            | Membership::Member { manifest: Manifest { cluster_id, data_shards, .. } },
        ) => Ok(InitializedCluster { cluster_id, data_shards, is_new: false }),
        Some(Membership::Empty) | None if let Some(why) = objection => Err(BootstrapError::Settings(why)),
        Some(Membership::Empty) | None => {
            let cluster_id = entropy.nonce();
            Identity::new(node, Membership::Founder { cluster_id, data_shards }, entropy).save(store)?;
            Ok(InitializedCluster { cluster_id, data_shards, is_new: true })
        }
    }
}

/// Checks the configured nodes before anything else starts.
pub(crate) fn validate_configured_nodes(config: &NodeConfig) -> Result<(), String> {
    let count = config.peers.len();
    if !config.peers.contains_key(&config.node) {
        return Err(format!("node {} is not among the configured nodes of the cluster", config.node));
    }
    if !CLUSTER_SIZES.contains(&count) {
        return Err(format!("a cluster has 1, 3 or 5 nodes; {count} are configured"));
    }
    Ok(())
}

/// Probes all other nodes until each has responded, and returns the manifest, with the newest format that all support.
/// Any member that connects to them later adopts them, see [`adopt_admitted_nodes`]. Returns `None` if a member of an
/// existing cluster has accepted this node's connection.
pub(crate) async fn probe_nodes_for_manifest(node: &LocalNode, cluster_id: u128, data_shards: u16) -> Option<Manifest> {
    let (links, own) = (node.links().as_ref(), node.probe_response().to_node_entry(node.config.node, Generation(0)));
    let others: Vec<NodeId> = node.config.peers.keys().copied().filter(|id| *id != own.id).collect();
    loop {
        if others.iter().any(|node| links.peer_hello(*node).is_some_and(|hello| hello.cluster_id.is_some())) {
            return None;
        }
        let probe = async |node| Some((wire::probe(links, node).await?, links.peer_hello(node)?.build()));
        let responses = join_all(others.iter().map(|node| async move { (*node, probe(*node).await) })).await;
        let missing: Vec<String> =
            responses.iter().filter(|(_, response)| response.is_none()).map(|(node, _)| node.to_string()).collect();
        if !missing.is_empty() {
            info!(waiting_for = missing.join(", "), "founding the cluster once every node answers");
            *node.start_blocker.lock() =
                Some(format!("waiting for the other nodes of the cluster: {}", missing.join(", ")));
            sleep(PROBE_INTERVAL).await;
            continue;
        }
        let mut nodes = vec![own.clone()];
        let (mut obstacle, mut format) = (None, node.config.tuning.max_format);
        for (id, (probed, build)) in responses.into_iter().filter_map(|(id, probed)| Some((id, probed?))) {
            obstacle = obstacle.or(match probed.cluster_id {
                Some(_) => Some(format!(
                    "`onceward init` has run on node {id}, too, and must run on one node only. Stop all nodes but one, delete their \
                     data directories, and start them without it"
                )),
                None => node.check_peer_encryption_keys(id).await.err(),
            });
            format = format.min(build.max_format);
            nodes.push(probed.to_node_entry(id, Generation(0)));
        }
        node.start_blocker.lock().clone_from(&obstacle);
        let Some(why) = obstacle else {
            nodes.sort_by_key(|entry| entry.id);
            return Some(Manifest { cluster_id, data_shards, nodes, format });
        };
        warn!(why, "the cluster is not founded");
        sleep(PROBE_INTERVAL * 4).await;
    }
}

/// Sends the manifest and the layout to each standby node whose data directory is the one that the layout names, which
/// makes it a member. Every member does this.
pub(crate) async fn adopt_admitted_nodes(context: &MemberContext, layout: &Layout, format: Format) {
    let nodes = layout.nodes.values().map(|node| node.entry.clone()).collect();
    let manifest = Manifest { nodes, format, ..context.manifest };
    for expected in manifest.nodes.iter().filter(|entry| entry.id != context.me.node) {
        let Some(hello) = context.links.peer_hello(expected.id) else { continue };
        if hello.cluster_id.is_some() || hello.incarnation != expected.incarnation {
            continue;
        }
        let request = Request {
            class: TrafficClass::Control,
            method: Method::Adoption.code(),
            shard: ShardId::SYSTEM,
            body: wire::encode(&Adoption {
                manifest: manifest.clone(),
                layout: layout.is_stored().then(|| layout.clone()),
            }),
            timeout: ADOPT_TIMEOUT,
        };
        match context.links.call(expected.id, request).await {
            Ok(_) => info!(node = %expected.id, "took the node into the cluster"),
            Err(error @ CallError::Refused { .. }) => warn!(node = %expected.id, %error, "could not take the node in"),
            // This is expected, because a node drops its connections when the first member adopts it.
            Err(error) => debug!(node = %expected.id, %error, "the node did not answer its adoption"),
        }
        // The adopted node must reconnect to identify itself as a member.
        context.links.drop_connections_of(expected.id);
    }
}
