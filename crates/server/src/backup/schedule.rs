//! Takes scheduled backups. Each node with `backup.to` competes for a lease (the *turn*) in the system shard, so only
//! one node takes a backup at a time, and another one takes over if that node dies or fails.

use std::{sync::Arc, time::Duration};

use onceward_backup::{
    BackupJob, BackupProgress, BackupSource, ClusterInfo, Error, Location, Manifest, ShardStream, take_backup,
};
use onceward_core::{
    backup::{BackupCommand, BackupReply, CompletedBackup},
    cluster::{NodeId, ShardId},
    command::{Command, Reply},
    system::{SystemCommand, SystemReply},
};
use onceward_http::FrontendState;
use onceward_services::now_ms;
use onceward_settings::{BackupSettings, Settings};
use onceward_shard::{BackupStatus, NodeService, ServiceError, ShardExport};
use onceward_tasks::abort_on_panic;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tracing::{debug, error, info, warn};

use super::{RETRY_TIMEOUT, clear_text_warning, s3_config};

/// The bounds on the lease, which is otherwise as long as the backup interval. Its holder renews it after a third of
/// that time.
const LEASE_S_MIN: u32 = 3;
const LEASE_S_MAX: u32 = 60;
/// The delay before a node tries again to get the lease if the cluster is unavailable.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct BackupSchedule {
    settings: BackupSettings,
    me: NodeId,
    location: Location,
}

impl BackupSchedule {
    /// Returns `None` if the node takes no backups. This doesn't contact the backup location, which may be unreachable
    /// when the node starts.
    pub(crate) fn new(settings: &Settings) -> Result<Option<BackupSchedule>, String> {
        let Some(to) = &settings.backup.to else { return Ok(None) };
        let location =
            Location::open(to, &s3_config(&settings.backup)).map_err(|error| format!("backup.to: {error}"))?;
        Ok(Some(BackupSchedule { settings: settings.backup.clone(), me: NodeId(settings.node.id), location }))
    }

    /// Spawns the task that takes backups until the node stops.
    pub(crate) fn spawn(self, service: Arc<dyn NodeService>, frontend: Arc<FrontendState>) -> JoinHandle<()> {
        tokio::spawn(abort_on_panic(BackupScheduler { schedule: self, service, frontend }.run()))
    }
}

struct BackupScheduler {
    schedule: BackupSchedule,
    service: Arc<dyn NodeService>,
    frontend: Arc<FrontendState>,
}

impl BackupScheduler {
    async fn run(self) {
        let stopping = &self.frontend.stopping;
        while stopping.run_until_cancelled(self.wait_for_lease()).await.is_some() {
            match self.back_up().await {
                Ok(manifest) => _ = stopping.run_until_cancelled(self.prune(&manifest)).await,
                Err(_) if stopping.is_cancelled() => {}
                Err(error) => {
                    self.frontend.metrics.backups_failed.inc();
                    error!(%error, "a scheduled backup has failed");
                    self.service.record_failed_backup(error.to_string());
                    // Wait until the lease has expired, so that a node that can reach the backup location takes over.
                    stopping.run_until_cancelled(sleep(2 * self.lease_duration())).await;
                }
            }
        }
    }

    fn lease_duration(&self) -> Duration {
        Duration::from_secs(self.schedule.settings.every_s.clamp(LEASE_S_MIN, LEASE_S_MAX).into())
    }

    async fn acquire_lease(&self) -> Result<BackupReply, Error> {
        let (every_s, lease_s) = (self.schedule.settings.every_s, self.lease_duration().as_secs() as u32);
        self.submit(BackupCommand::AcquireLease { node: self.schedule.me, every_s, lease_s }).await
    }

    async fn wait_for_lease(&self) {
        loop {
            match self.acquire_lease().await.ok() {
                Some(BackupReply::Done) => return,
                Some(BackupReply::Wait { us }) => sleep(Duration::from_micros(us)).await,
                None => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Keeps renewing the lease, and returns if another node has taken it.
    async fn renew_lease(&self) {
        loop {
            sleep(self.lease_duration() / 3).await;
            if let Ok(BackupReply::Wait { .. }) = self.acquire_lease().await {
                return;
            }
        }
    }

    async fn back_up(&self) -> Result<Manifest, Error> {
        let progress = |progress: BackupProgress<'_>| {
            if let BackupProgress::Retrying(error) = progress {
                debug!(%error, "a step of the backup is repeated");
            }
        };
        let location = &self.schedule.location;
        let plan = BackupJob { source: self, location, scheduled: true, retry_for: RETRY_TIMEOUT, progress: &progress };
        let stop = async { _ = self.frontend.stopping.run_until_cancelled(self.renew_lease()).await };
        let manifest = take_backup(&plan, stop).await?;
        info!(backup = location.display_path(&manifest.id), bytes = manifest.bytes(), "a scheduled backup is stored");
        if let Some(warning) = clear_text_warning(&manifest) {
            warn!("{warning}");
        }
        Ok(manifest)
    }

    async fn prune(&self, newest: &Manifest) {
        if let Err(error) = self.schedule.location.prune(newest, self.schedule.settings.keep).await {
            self.frontend.metrics.backups_failed.inc();
            warn!(%error, "old backups were not deleted");
            self.service.record_failed_retention(newest.began_ms, error.to_string());
        }
    }

    async fn submit(&self, command: BackupCommand) -> Result<BackupReply, Error> {
        let command = Command::System(SystemCommand::Backup(command));
        match self.service.submit(ShardId::SYSTEM, command, request_deadline()).await.map_err(to_backup_error)? {
            Reply::System(SystemReply::Backup(reply)) => Ok(reply),
            _ => Err(to_backup_error(ServiceError::Unknown)),
        }
    }
}

fn request_deadline() -> Instant {
    Instant::now() + CALL_TIMEOUT
}

fn to_backup_error(error: ServiceError) -> Error {
    Error::Unavailable(match error {
        ServiceError::Unavailable { reason, .. } => reason,
        ServiceError::NeedsUpgrade { .. } => error.to_string(),
        ServiceError::Unknown => "the shard's leader did not answer".to_owned(),
    })
}

#[async_trait::async_trait]
impl BackupSource for BackupScheduler {
    async fn cluster(&self) -> Result<ClusterInfo, Error> {
        let BackupStatus { cluster_id, data_shards, .. } =
            self.service.backup_status(request_deadline()).await.map_err(to_backup_error)?;
        let cluster_id = format!("{cluster_id:032x}");
        Ok(ClusterInfo { cluster_id, format: self.service.format(), data_shards, now_ms: now_ms() })
    }

    async fn shard(&self, shard: ShardId) -> Result<ShardStream, Error> {
        let export = self.service.export_shard(shard, self.schedule.settings.bytes_per_s, request_deadline()).await;
        let ShardExport { cluster_id, term, index, chunks } =
            export.map_err(to_backup_error)?.ok_or_else(|| Error::Refused(format!("there is no shard {shard}")))?;
        Ok(ShardStream { cluster_id: format!("{cluster_id:032x}"), term, index, parts: chunks })
    }

    async fn record_backup(&self, manifest: &Manifest) -> Result<(), Error> {
        let backup = CompletedBackup { id: manifest.id.clone(), began_ms: manifest.began_ms, bytes: manifest.bytes() };
        self.submit(BackupCommand::Record { backup, scheduled_by: Some(self.schedule.me) }).await.map(drop)
    }
}
