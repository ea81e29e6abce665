//! The start of a node that may heal itself, and whose data directory may be damaged.

use std::{future::pending, time::Duration};

use onceward_core::cluster::NodeId;
use onceward_settings::Settings;
use onceward_shard::await_order;
use onceward_storage::{Integrity, RocksStore, StorageError, set_aside};
use onceward_transport::Security;
use tokio::time::sleep;
use tracing::{error, warn};

use crate::{descriptors::Budget, node};

/// A node whose store opens despite damage may meet that again as soon as it applies its log, and exit. So it first
/// waits this long for the order to set its files aside. That is enough once the other nodes have verified theirs.
const ORDER_WAIT: Duration = Duration::from_secs(8);
const ROOM_LOOK_EVERY: Duration = Duration::from_secs(10);

/// Opens the store. If that is damaged, this may return an empty one instead, but only with the cluster's permit. If it
/// is too damaged to open, this waits for the permit for as long as it takes.
pub async fn open_store(settings: &Settings, security: &Security, budget: &Budget) -> Result<RocksStore, String> {
    let expect_room = || set_aside::expect_room(&settings.node.data_dir, settings.storage.min_free_bytes);
    let can_run = match node::open_store(settings, budget).await {
        Ok(store) if store.damaged_file().is_none() || expect_room().is_err() => return Ok(store),
        Ok(_) => true,
        Err(error @ StorageError::Corrupt { .. }) => {
            error!(%error, "the data directory doesn't open, so the node waits for the permit to heal itself");
            while let Err(error) = expect_room() {
                warn!(%error, "the node can't heal itself yet");
                sleep(ROOM_LOOK_EVERY).await;
            }
            false
        }
        Err(error) => return Err(error.to_string()),
    };
    let give_up = async { if can_run { sleep(ORDER_WAIT).await } else { pending().await } };
    let network = node::network(settings, security.clone());
    let ordered = await_order(&network, NodeId(settings.node.id), node::max_format(settings), give_up).await;
    if ordered.map_err(|error| error.to_string())? {
        set_aside::begin(&settings.node.data_dir).map_err(|error| error.to_string())?;
    }
    node::open_store(settings, budget).await.map_err(|error| error.to_string())
}
