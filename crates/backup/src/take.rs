//! Takes a backup: the data shards one after the other, then the system shard, then the manifest.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{TryStreamExt, stream::BoxStream};
use onceward_core::{
    backup::SecretsSummary,
    cluster::{DATA_SHARDS_MAX, ShardId},
    format::Format,
    sha256::Sha256,
};
use onceward_storage::SnapshotReader;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::{
    Error, Location, Manifest, ShardFile,
    manifest::{hex, is_cluster_id},
    name,
};

const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// A step gets this many attempts however long they take, because in a large shard two failures can be far apart.
const ATTEMPTS_MIN: u32 = 3;
/// The time limit for removing the files of a failed backup.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster to back up. A call that fails with [`Error::Unavailable`] is retried.
#[async_trait]
pub trait BackupSource: Sync {
    async fn cluster(&self) -> Result<ClusterInfo, Error>;
    /// Starts to stream a shard's snapshot, which includes every write that was acknowledged before the call.
    async fn shard(&self, shard: ShardId) -> Result<ShardStream, Error>;
    /// Records in the cluster that this backup is complete.
    async fn record_backup(&self, manifest: &Manifest) -> Result<(), Error>;
}

#[derive(Debug, Clone, serde::Deserialize)]
pub struct ClusterInfo {
    pub cluster_id: String,
    pub format: Format,
    pub data_shards: u16,
    /// The current wall-clock time of one of the nodes.
    pub now_ms: u64,
}

pub struct ShardStream {
    pub cluster_id: String,
    pub term: u64,
    pub index: u64,
    /// The shard's snapshot, in parts of any size.
    pub parts: BoxStream<'static, Result<Bytes, String>>,
}

pub enum BackupProgress<'a> {
    /// A shard is being copied, and `bytes` of it have been written.
    Copying { shard: ShardId, bytes: u64 },
    /// A shard's file is complete. That makes `done` of `all` shards.
    Stored { file: &'a ShardFile, done: usize, all: usize },
    /// A step has failed and will be retried.
    Retrying(&'a Error),
}

pub struct BackupJob<'a> {
    pub source: &'a dyn BackupSource,
    pub location: &'a Location,
    pub scheduled: bool,
    /// How long a step is retried while the cluster is unavailable, counted from its first failure.
    pub retry_for: Duration,
    pub progress: &'a (dyn Fn(BackupProgress<'_>) + Sync),
}

/// Takes a backup, which is cancelled if `stop` completes first. A backup that fails or is cancelled tries to remove
/// its files.
pub async fn take_backup(plan: &BackupJob<'_>, stop: impl Future<Output = ()>) -> Result<Manifest, Error> {
    let mut stop = std::pin::pin!(stop);
    let stopped = || Error::Refused("the backup was stopped before its end".to_owned());
    let cluster = tokio::select! {
        cluster = plan.with_retries(|| plan.source.cluster()) => cluster?,
        () = &mut stop => return Err(stopped()),
    };
    validate_cluster(&cluster)?;
    let random = getrandom::u32().map_err(|error| Error::Refused(format!("no random numbers: {error}")))?;
    let id = name::new_id(cluster.now_ms, &cluster.cluster_id, random);
    let written = tokio::select! {
        written = plan.write_backup(&cluster, &id) => written,
        () = &mut stop => Err(stopped()),
    };
    if written.is_err() {
        // If the clean-up fails, the remaining files either have no manifest or are a complete backup.
        let _ = timeout(CLEAN_UP_TIMEOUT, plan.location.delete_unless_locked(&id)).await;
    }
    let manifest = written?;
    let recorded = tokio::select! {
        biased;
        recorded = plan.with_retries(|| plan.source.record_backup(&manifest)) => recorded,
        () = &mut stop => Err(Error::Refused("the command was stopped".to_owned())),
    };
    let not_recorded =
        |error| format!("{} is complete, but the cluster has not noted it: {error}", plan.location.display_path(&id));
    recorded.map(|()| manifest).map_err(|error| Error::Unavailable(not_recorded(error)))
}

fn validate_cluster(cluster: &ClusterInfo) -> Result<(), Error> {
    if cluster.format > Format::NEWEST {
        return Err(Error::Refused(format!(
            "the cluster has format {}, and this program knows formats up to {}: use the version that the nodes run",
            cluster.format,
            Format::NEWEST
        )));
    }
    let is_possible = is_cluster_id(&cluster.cluster_id) && (1..=DATA_SHARDS_MAX).contains(&cluster.data_shards);
    if is_possible { Ok(()) } else { Err(Error::Refused("the answer describes no cluster of Onceward".to_owned())) }
}

impl BackupJob<'_> {
    async fn write_backup(&self, cluster: &ClusterInfo, id: &str) -> Result<Manifest, Error> {
        let began = Instant::now();
        // Fail before reading any shard if the location can't be listed. A location that only refuses deletions is
        // still usable.
        self.location.files.list("").await?;
        if let Err(error) = self.location.delete_abandoned(&cluster.cluster_id, cluster.now_ms).await {
            warn!(%error, "the files of interrupted backups were not removed");
        }
        let (mut shards, mut secrets) = (Vec::new(), SecretsSummary::default());
        for shard in (1..=cluster.data_shards).chain([0]).map(ShardId) {
            let (file, found) = self.with_retries(|| self.copy_shard(cluster, id, shard)).await?;
            let (done, all) = (shards.len() + 1, usize::from(cluster.data_shards) + 1);
            (self.progress)(BackupProgress::Stored { file: &file, done, all });
            shards.push(file);
            secrets.key_ids.extend(found.key_ids);
            secrets.clear += found.clear;
        }
        shards.rotate_right(1);
        if self.with_retries(|| self.source.cluster()).await?.format != cluster.format {
            return Err(Error::Refused("the cluster's format rose during the backup: take another".to_owned()));
        }
        let manifest = Manifest {
            format: cluster.format,
            id: id.to_owned(),
            cluster_id: cluster.cluster_id.clone(),
            data_shards: cluster.data_shards,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            began_ms: cluster.now_ms,
            ended_ms: cluster.now_ms.saturating_add(began.elapsed().as_millis() as u64),
            scheduled: self.scheduled,
            key_ids: secrets.key_ids,
            clear_secrets: secrets.clear,
            shards,
        };
        if let Err(error) = self.location.check_file_sizes(id, &manifest).await {
            let detail = "files of the backup were removed or changed while it was taken".to_owned();
            return Err(if error.is_damage() {
                Error::Store { location: self.location.display_path(id), detail }
            } else {
                error
            });
        }
        let mut file = self.location.files.create(id, name::MANIFEST).await?;
        file.write(manifest.encode().into()).await?;
        file.finish().await?;
        Ok(manifest)
    }

    /// Copies a shard's snapshot into its file. Each chunk is verified as it passes, and the file is finished only if
    /// the snapshot is complete.
    async fn copy_shard(
        &self,
        cluster: &ClusterInfo,
        id: &str,
        shard: ShardId,
    ) -> Result<(ShardFile, SecretsSummary), Error> {
        let ShardStream { cluster_id, term, index, mut parts } = self.source.shard(shard).await?;
        if cluster_id != cluster.cluster_id {
            return Err(Error::Refused("the nodes that were asked belong to different clusters".to_owned()));
        }
        let broken = |why: String| Error::Unavailable(format!("shard {shard} did not arrive whole: {why}"));
        let mut file = self.location.files.create(id, &name::shard_file(shard)).await?;
        let (mut reader, mut secrets) = (SnapshotReader::new(shard), SecretsSummary::default());
        let (mut sha256, mut bytes) = (Sha256::default(), 0);
        loop {
            let chunk =
                reader.next_chunk(|table, key, value| secrets.add_row(table, key, value).map_err(|e| e.to_string()));
            let Some(chunk) = chunk.map_err(broken)? else {
                let part = parts.try_next().await.map_err(broken)?;
                reader.push(&part.ok_or_else(|| broken("the node stopped sending".to_owned()))?);
                continue;
            };
            sha256.update(&chunk);
            bytes += chunk.len() as u64;
            file.write(chunk).await?;
            (self.progress)(BackupProgress::Copying { shard, bytes });
            if let Some((rows, hash)) = reader.verified_totals() {
                file.finish().await?;
                let (hash, sha256) = (hash.to_string(), hex(&sha256.finalize()));
                return Ok((ShardFile { shard, index, term, rows, hash, bytes, sha256 }, secrets));
            }
        }
    }

    async fn with_retries<T, F: Future<Output = Result<T, Error>>>(&self, step: impl Fn() -> F) -> Result<T, Error> {
        let (mut first_failure, mut attempts) = (None, 0);
        loop {
            attempts += 1;
            match step().await {
                Err(error @ Error::Unavailable(_))
                    if first_failure.get_or_insert_with(Instant::now).elapsed() < self.retry_for
                        || attempts < ATTEMPTS_MIN =>
                {
                    (self.progress)(BackupProgress::Retrying(&error));
                }
                outcome => return outcome,
            }
            sleep(RETRY_BACKOFF).await;
        }
    }
}
