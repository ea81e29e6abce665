//! Converts a data directory of format 1 before its replicas open, and makes the replicas identical afterwards. Each
//! step of the conversion is one atomic write that records its own progress, so an interrupted one resumes.

use std::{sync::Arc, time::Duration};

use onceward_consensus::format1::convert_log;
use onceward_core::{
    cluster::{Manifest, NodeId, ShardId},
    format::Format,
    replay::conversion::{ConversionStats, REPLICAS_SYNCED, convert_batch, dry_run_conversion},
    rows::RowsError,
};
use onceward_storage::{ShardState, Store};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::{
    cluster::membership::identity::{Identity, Membership},
    config::{NodeConfig, StartError},
    routing::router::Router,
};

/// The format that a converted directory's manifest names. The first release can't read a manifest that names one.
const MANIFEST_FORMAT: Format = Format::THREE;
/// How many times a converted row may be on disk at once: in the write-ahead log, in a new table file, and in the
/// output of a compaction.
const COPIES: u64 = 3;
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node looks for replicas to sync while it has a converted shard. Otherwise it uses [`IDLE_INTERVAL`].
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails unless all data can be converted, and the disk has space for that. It changes nothing.
pub(crate) fn check(config: &NodeConfig, manifest: &Manifest) -> Result<(), StartError> {
    let store = &config.store;
    info!("the data directory has format 1: checking that it can be converted");
    let all = dry_run(store, &shards_on(config.node, manifest))?;
    let (free_bytes, wanted_bytes) = (store.free_bytes()?, COPIES * all.bytes + config.tuning.min_free_bytes);
    if free_bytes < wanted_bytes {
        return Err(StartError::Conversion(format!(
            "it needs {wanted_bytes} free bytes including storage.min_free_bytes, and {} has {free_bytes}. Make room, \
             and start the node again",
            store.location()
        )));
    }
    info!(rows = all.rows, bytes = all.bytes, "the data directory can be converted");
    Ok(())
}

/// Converts the store of `node`, and marks it with [`Format::FLOOR`].
pub(crate) fn convert(store: &Arc<dyn Store>, node: NodeId) -> Result<(), StartError> {
    let mut shards = Vec::new();
    if let Some(mut identity) = Identity::load(store.as_ref(), node)?
        && let Membership::Member { manifest } = &mut identity.membership
    {
        shards = shards_on(node, manifest);
        // This keeps the first release from starting on converted rows.
        manifest.format = MANIFEST_FORMAT;
        identity.save(store.as_ref())?;
    }
    info!("converting the data directory");
    let (mut rows, mut logged_at) = (0, Instant::now());
    for shard in shards {
        let mut state = ShardState::open(store.clone(), shard)?;
        store.write(&convert_log(store.as_ref(), shard, state.applied())?)?;
        while let Some(batch) = convert_batch(&mut state).map_err(unreadable_rows_error(shard))? {
            state.flush()?;
            rows += batch.rows;
            if logged_at.elapsed() >= PROGRESS_LOG_INTERVAL {
                info!(rows, "still converting");
                logged_at = Instant::now();
            }
        }
        state.flush()?;
    }
    store.sync()?;
    store.upgrade_format(Format::FLOOR)?;
    info!(rows, "the data directory is converted");
    Ok(())
}

/// Sends the rows of each converted shard that this node leads to its other replicas. Once all have them, it records
/// that in the shard.
pub(crate) async fn sync_replicas(router: Arc<Router>) {
    loop {
        let unsynced: Vec<_> = router.local_shards().filter(|shard| shard.group.has_unsynced_replicas()).collect();
        // Sync one shard at a time, because each snapshot takes disk space on both the sender and the receiver.
        for shard in &unsynced {
            if shard.check_leader().is_ok() && shard.group.sync_after_migration().await {
                shard.execute(REPLICAS_SYNCED.into(), Instant::now() + COMMAND_TIMEOUT).await;
            }
        }
        let interval = if unsynced.is_empty() { IDLE_INTERVAL } else { SYNC_POLL_INTERVAL };
        drop(unsynced);
        sleep(interval).await;
    }
}

fn shards_on(node: NodeId, manifest: &Manifest) -> Vec<ShardId> {
    manifest.shards().filter(|shard| manifest.replica_nodes(*shard).contains(&node)).collect()
}

/// Runs the whole conversion without storing anything, and returns how many rows and bytes it would write.
fn dry_run(store: &Arc<dyn Store>, shards: &[ShardId]) -> Result<ConversionStats, StartError> {
    let mut all = ConversionStats::default();
    for &shard in shards {
        let state = ShardState::open(store.clone(), shard)?;
        let rows = dry_run_conversion(&state).map_err(unreadable_rows_error(shard))?;
        all.rows += rows.rows;
        all.bytes += rows.bytes + convert_log(store.as_ref(), shard, state.applied())?.bytes() as u64;
    }
    Ok(all)
}

fn unreadable_rows_error(shard: ShardId) -> impl Fn(RowsError) -> StartError {
    move |error| StartError::Conversion(format!("shard {shard}: {error}"))
}
