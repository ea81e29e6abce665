//! Converts a data directory of format 1 before the node starts. Each step is one atomic write that records its own
//! progress, so an interrupted conversion resumes at the next start.

use std::{sync::Arc, time::Duration};

use onceward_consensus::format1::convert_log;
use onceward_core::{
    cluster::ShardId,
    format::Format,
    replay::conversion::{ConversionStats, convert_batch, dry_run_conversion},
    rows::RowsError,
};
use onceward_storage::{ShardState, Store};
use tracing::info;

use crate::{
    cluster::membership::identity::{Identity, Membership},
    config::{NodeConfig, StartError},
};

/// The format to which a directory is converted. It skips format 2, because the release of that format would not make
/// the converted replicas identical.
const TARGET: Format = Format::THREE;
/// How many times a converted row may be on disk at once: in the write-ahead log, in a new table file, and in the
/// output of a compaction.
const COPIES: u64 = 3;
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn convert(config: &NodeConfig) -> Result<(), StartError> {
    let store = &config.store;
    if config.tuning.max_format < TARGET {
        return Err(StartError::Config(format!("format 1 is converted to format {TARGET}: remove node.max_format")));
    }
    let Some(mut identity) = Identity::load(store.as_ref(), config.node)? else {
        return Ok(store.upgrade_format(TARGET)?);
    };
    let Membership::Member { manifest } = &mut identity.membership else { return Ok(store.upgrade_format(TARGET)?) };
    let shards: Vec<ShardId> =
        manifest.shards().filter(|shard| manifest.replica_nodes(*shard).contains(&config.node)).collect();

    info!("the data directory has format 1: checking that it can be converted");
    let all = dry_run(store, &shards)?;
    let (free_bytes, wanted_bytes) = (store.free_bytes()?, COPIES * all.bytes + config.tuning.min_free_bytes);
    if free_bytes < wanted_bytes {
        return Err(StartError::Conversion(format!(
            "it needs {wanted_bytes} free bytes including storage.min_free_bytes, and {} has {free_bytes}. Make room, \
             and start the node again",
            store.location()
        )));
    }
    // The release of format 1 can't read this identity, so it won't start on converted rows.
    manifest.format = TARGET;
    identity.save(store.as_ref())?;

    info!(rows = all.rows, bytes = all.bytes, "converting the data directory");
    let (mut done, mut logged_us) = (0, config.clock.monotonic_us());
    for shard in shards {
        let mut state = ShardState::open(store.clone(), shard)?;
        store.write(&convert_log(store.as_ref(), shard, state.applied())?)?;
        while let Some(batch) = convert_batch(&mut state).map_err(unreadable_rows_error(shard))? {
            state.flush()?;
            done += batch.rows;
            let now_us = config.clock.monotonic_us();
            if Duration::from_micros(now_us - logged_us) >= PROGRESS_LOG_INTERVAL {
                info!(done, rows = all.rows, "converted {} %", 100 * done / all.rows);
                logged_us = now_us;
            }
        }
        state.flush()?;
    }
    store.sync()?;
    store.upgrade_format(TARGET)?;
    info!(format = %TARGET, "the data directory is converted");
    Ok(())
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
