//! Opens the store of a node that has self-healing enabled, and whose data directory may be damaged.

use std::{future::pending, time::Duration};

use onceward_core::cluster::NodeId;
use onceward_settings::Settings;
use onceward_shard::await_quarantine_order;
use onceward_storage::{RocksStore, StorageError, StoreIntegrity, quarantine};
use onceward_transport::PeerAuth;
use tokio::time::sleep;
use tracing::{error, warn};

use crate::{file_descriptors::DescriptorBudget, node};

/// How long a node whose store opens despite damage waits for the order to quarantine its files. If it started at once,
/// it could hit the damage again while applying its log, and exit. The wait is long enough once the other nodes have
/// verified their own files.
const QUARANTINE_ORDER_TIMEOUT: Duration = Duration::from_secs(8);
const FREE_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Opens the store. If it is damaged and the cluster permits healing, this returns an empty one instead. If it is too
/// damaged to open, this waits for the permit indefinitely.
pub async fn open_store(
    settings: &Settings,
    security: &PeerAuth,
    budget: &DescriptorBudget,
) -> Result<RocksStore, String> {
    let check_free_space = || quarantine::check_space(&settings.node.data_dir, settings.storage.min_free_bytes);
    let can_run = match node::open_store(settings, budget).await {
        Ok(store) if store.damaged_file().is_none() || check_free_space().is_err() => return Ok(store),
        Ok(_) => true,
        Err(error @ StorageError::Corrupt { .. }) => {
            error!(%error, "the data directory doesn't open, so the node waits for the permit to heal itself");
            while let Err(error) = check_free_space() {
                warn!(%error, "the node can't heal itself yet");
                sleep(FREE_SPACE_POLL_INTERVAL).await;
            }
            false
        }
        Err(error) => return Err(error.to_string()),
    };
    let give_up = async { if can_run { sleep(QUARANTINE_ORDER_TIMEOUT).await } else { pending().await } };
    let network = node::peer_network_config(settings, security.clone());
    let ordered = await_quarantine_order(&network, NodeId(settings.node.id), node::max_format(settings), give_up).await;
    if ordered.map_err(|error| error.to_string())? {
        quarantine::mark_pending(&settings.node.data_dir).map_err(|error| error.to_string())?;
    }
    node::open_store(settings, budget).await.map_err(|error| error.to_string())
}
