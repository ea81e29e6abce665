//! The handle through which the server uses the node.

use std::sync::Arc;

use bytes::Bytes;
use onceward_core::{
    cluster::{Manifest, ShardId},
    format::Format,
};
use tracing::info;

use crate::{
    actor::dispatch_handle::DispatchHandle,
    background::run_blocking,
    cluster::{
        membership::{
            bootstrap, floor, format1,
            identity::{Identity, Membership},
            local_node::LocalNode,
            serving::ServingNode,
            start_history::StartHistory,
        },
        startup::start_as_member,
    },
    config::{NodeConfig, StartError},
    peer_port::PeerRequestHandler,
    protocol::outcome::ServiceError,
    status, watermark,
};

/// A handle to the node that runs in this process.
#[derive(Clone)]
pub struct Node {
    pub(crate) local: Arc<LocalNode>,
}

impl Node {
    /// Loads the node's identity and opens its links. The node serves once it is a member.
    pub async fn start(config: NodeConfig) -> Result<Node, StartError> {
        bootstrap::validate_configured_nodes(&config).map_err(StartError::Config)?;
        let format = config.store.format();
        // A node that is held at the floor acts like the last release, which upgrades no older cluster by itself.
        let is_held_back = format < Format::FLOOR && config.tuning.max_format == Format::FLOOR;
        if format > config.tuning.max_format || is_held_back {
            return Err(StartError::Config(format!("the data directory has format {format}: remove node.max_format")));
        }
        let store = config.store.as_ref();
        let identity = match Identity::load(store, config.node)? {
            Some(identity) => identity,
            None => {
                let identity = Identity::new(config.node, Membership::Empty, config.entropy.as_ref());
                identity.save(store)?;
                identity
            }
        };
        match identity.membership.clone() {
            Membership::Member { manifest } if format == Format::ONE => {
                let config = config.clone();
                run_blocking(move || format1::check(&config, &manifest)).await?;
            }
            Membership::Member { .. } => {}
            // Without shards, there is nothing that an older build could want back.
            Membership::Founder { .. } | Membership::Empty => store.upgrade_format(Format::FLOOR)?,
        }
        let (store, accepts_old_copy) = (config.store.clone(), config.tuning.accepts_old_copy);
        let starts = StartHistory::record_own_start(
            config.node,
            identity.incarnation,
            store,
            config.entropy.as_ref(),
            accepts_old_copy,
        )?;
        let local = Arc::new(LocalNode::new(config, identity.clone(), starts));
        watch_disk(&local);
        let port = Arc::new(PeerRequestHandler::new(&local));
        local.set_links(local.config.network.open(port.clone(), port).await?);
        match identity.membership {
            Membership::Member { manifest } if local.outdated_format().is_some() => {
                local.background.spawn(start_after_upgrade(local.clone(), manifest));
            }
            Membership::Member { manifest } => start_as_member(&local, manifest, None).await?,
            Membership::Founder { cluster_id, data_shards } => {
                local.background.spawn(bootstrap_cluster(local.clone(), cluster_id, data_shards));
            }
            Membership::Empty => info!(
                "the data directory is empty: standing by until a founder (`onceward init` on one node) takes this node in"
            ),
        }
        Ok(Node { local })
    }

    /// Wakes all calls that are waiting for an idempotency key or for webhook messages, so that they return before the
    /// node stops.
    pub fn cancel_waiting_calls(&self) {
        if let Some(serving) = self.local.serving.load().as_ref() {
            serving.idempotency.cancel_waiting_calls();
            serving.webhooks.cancel_long_polls();
        }
    }

    /// Waits until the node serves, and returns the webhook dispatcher's handle to each data shard. The handles work
    /// until the node stops.
    pub async fn dispatch_handles(&self) -> Vec<DispatchHandle> {
        self.local.serving_started.wait().await;
        let serving = self.local.serving.load();
        let slots = serving.iter().flat_map(|serving| (0..).zip(&serving.replicas.slots).skip(1));
        slots.map(|(id, slot)| DispatchHandle::new(ShardId(id), slot.clone())).collect()
    }

    /// Waits until the node serves, and fails if most members use an encryption key that this node is missing.
    pub async fn check_encryption_keys(&self) -> Result<(), String> {
        self.local.serving_started.wait().await;
        let Some(serving) = self.local.serving.load_full() else { return Ok(()) };
        status::check_majority_encryption_keys(&serving.router).await
    }

    /// Waits until the node has decided to quarantine its damaged store. The caller must then stop the node and start
    /// it again.
    pub async fn wait_for_quarantine(&self) {
        self.local.quarantined.wait().await;
    }

    /// Sets the handler with which this node responds to [`crate::ClusterCalls::query_all_nodes`]. Only the first call
    /// has an effect.
    pub fn set_broadcast_handler(&self, answer: impl Fn(&[u8]) -> Bytes + Send + Sync + 'static) {
        let _ = self.local.broadcast_handler.set(Box::new(answer));
    }

    /// Hands this node's leaderships over, then stops everything. The store is released when the last handle to the
    /// node is dropped.
    pub async fn stop(&self) {
        self.local.stop().await;
        info!("the node has stopped");
    }

    pub(crate) fn serving_node(&self) -> Result<Arc<ServingNode>, ServiceError> {
        let serving = self.local.serving.load_full().filter(|serving| serving.router.has_format(Format::FLOOR));
        serving.ok_or_else(|| ServiceError::Unavailable {
            reason: status::readiness(&self.local).detail,
            retry_after_ms: 1_000,
        })
    }
}

fn watch_disk(local: &Arc<LocalNode>) {
    let node = Arc::downgrade(local);
    let router = move || Some(node.upgrade()?.serving.load_full()?.router.clone());
    local.background.spawn(watermark::watch_free_space(local.disk.clone(), local.config.store.clone(), router));
}

/// Upgrades an outdated directory once most nodes run a new build, and starts serving as a member.
async fn start_after_upgrade(local: Arc<LocalNode>, manifest: Manifest) {
    let started = async {
        floor::upgrade_directory(&local, &manifest).await?;
        start_as_member(&local, manifest.clone(), None).await
    };
    if let Err(error) = started.await {
        (local.config.on_fatal)(format!("upgrading the data directory: {error}"));
    }
}

/// Bootstraps the cluster once every other node responds, and starts serving as its member.
async fn bootstrap_cluster(local: Arc<LocalNode>, cluster_id: u128, data_shards: u16) {
    let manifest = bootstrap::probe_nodes_for_manifest(&local, cluster_id, data_shards).await;
    let entered = match manifest {
        Some(manifest) => {
            info!(cluster_id = format!("{cluster_id:032x}"), "the cluster is founded");
            start_as_member(&local, manifest, None).await
        }
        None => local.reset_to_standby().await,
    };
    if let Err(error) = entered {
        (local.config.on_fatal)(format!("founding the cluster: {error}"));
    }
}

#[cfg(test)]
mod tests;
