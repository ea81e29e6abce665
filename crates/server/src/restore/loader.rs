//! Loads the shards of a backup in parallel, one per core, and prints the progress.

use std::{
    cmp::Reverse,
    num::NonZero,
    sync::{
        OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use onceward_backup::{Backup, ShardFile};
use onceward_shard::Restoration;
use tokio::{runtime::Handle, task::block_in_place};
use tokio_util::sync::CancellationToken;

use super::{cancel_on_stop_signal, to_process_error};
use crate::process::ProcessError;

/// The maximum number of loader threads. More would only wait for the store, which takes one write at a time.
const THREADS_MAX: usize = 8;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Loads all shards unchanged, and compares their hashes with those that the old cluster computed. When it returns, no
/// thread is writing to the store.
pub(super) fn load_shards(backup: &Backup, restoration: &Restoration) -> Result<(), ProcessError> {
    let mut files = Vec::from_iter(&backup.manifest.shards);
    files.sort_by_key(|file| Reverse(file.bytes));
    let (taken, progress) = (AtomicUsize::new(0), LoadProgress::new(files.iter().map(|file| file.bytes).sum()));
    let load_some = async || {
        while let Some(file) = files.get(taken.fetch_add(1, Relaxed)) {
            load_shard(backup, file, restoration, &progress).await?;
        }
        Ok(())
    };
    let (runtime, others, failure) = (Handle::current(), CancellationToken::new(), OnceLock::new());
    let work = || {
        if let Some(Err(error)) = runtime.block_on(others.run_until_cancelled(cancel_on_stop_signal(load_some()))) {
            failure.get_or_init(|| error);
            others.cancel();
        }
    };
    let threads = thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX);
    block_in_place(|| thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work)))));
    failure.into_inner().map_or(Ok(()), Err)
}

async fn load_shard(
    backup: &Backup,
    file: &ShardFile,
    into: &Restoration,
    progress: &LoadProgress,
) -> Result<(), ProcessError> {
    let (manifest, shard) = (&backup.manifest, file.shard);
    let of_shard = |error| to_process_error(format!("shard {shard} of the backup {}: {error}", manifest.id));
    let (mut chunks, mut loading) = (
        backup.open_shard(shard).await.map_err(to_process_error)?,
        into.shard_loader(shard).map_err(to_process_error)?,
    );
    while let Some(chunk) = chunks.next_chunk().await.map_err(to_process_error)? {
        loading.write_chunk(&chunk).map_err(of_shard)?;
        progress.add(chunk.len() as u64);
    }
    let hash = loading.finish().map_err(of_shard)?.to_string();
    if hash != file.hash {
        let expected = &file.hash;
        return Err(to_process_error(format!(
            "the backup is damaged: shard {shard} has the hash {hash}, and should have {expected}"
        )));
    }
    eprintln!("shard {shard} of {}: {} rows at entry {}, hash {hash}", manifest.data_shards, file.rows, file.index);
    Ok(())
}

struct LoadProgress {
    began: Instant,
    total_bytes: u64,
    loaded_bytes: AtomicU64,
    /// The number of progress intervals that had elapsed when the last line was printed.
    shown: AtomicU64,
}

impl LoadProgress {
    fn new(total_bytes: u64) -> LoadProgress {
        LoadProgress { began: Instant::now(), total_bytes, loaded_bytes: 0.into(), shown: 0.into() }
    }

    fn add(&self, bytes: u64) {
        let (loaded, seconds) = (self.loaded_bytes.fetch_add(bytes, Relaxed) + bytes, self.began.elapsed().as_secs());
        let interval = seconds / PROGRESS_INTERVAL.as_secs();
        if self.shown.fetch_max(interval, Relaxed) < interval {
            let left_s = self.total_bytes.saturating_sub(loaded) / (loaded / seconds).max(1);
            let [loaded, total] = [loaded, self.total_bytes].map(|bytes| bytes.div_ceil(1 << 20));
            eprintln!("loaded {loaded} of {total} MiB in {seconds} s, about {left_s} s left");
        }
    }
}
