//! Deletes old backups. It never touches another cluster's backups, or files that no backup wrote.

use tracing::warn;

use crate::{Error, Location, Manifest, name};

/// A backup without a manifest is assumed to be still running until it is this old.
const RUNNING_MS_MAX: u64 = 24 * 3_600_000;

impl Location {
    /// Deletes all but `keep` of the cluster's scheduled backups, and returns the deleted ids. `newest`, which was just
    /// taken, is always kept and counts toward `keep`. A damaged or unreadable backup is neither counted nor deleted.
    pub async fn prune(&self, newest: &Manifest, keep: u32) -> Result<Vec<String>, Error> {
        let (mut kept, mut deleted) = (1, Vec::new());
        for listed in self.list().await?.into_iter().rev() {
            let Ok(manifest) = listed.manifest else { continue };
            let is_candidate =
                manifest.scheduled && manifest.cluster_id == newest.cluster_id && manifest.id != newest.id;
            if !is_candidate || self.check_file_sizes(&listed.folder, &manifest).await.is_err() {
                continue;
            }
            kept += 1;
            if kept > keep && self.try_delete(&listed.folder).await {
                deleted.push(manifest.id);
            }
        }
        Ok(deleted)
    }

    /// Deletes the files that interrupted backups of this cluster have left behind.
    pub(crate) async fn delete_abandoned(&self, cluster_id: &str, now_ms: u64) -> Result<(), Error> {
        let before = name::compact_time(now_ms.saturating_sub(RUNNING_MS_MAX));
        for listed in self.list().await? {
            let is_old = name::parse_id(&listed.folder).is_some_and(|(time, _)| time < before.as_str());
            if listed.is_incomplete() && listed.belongs_to(cluster_id) && is_old {
                self.try_delete(&listed.folder).await;
            }
        }
        Ok(())
    }

    /// Deletes a backup, and returns whether that succeeded. A failure is only logged, so that one locked backup
    /// doesn't prevent the deletion of others.
    async fn try_delete(&self, folder: &str) -> bool {
        self.delete(folder).await.inspect_err(|error| warn!(%error, "an old backup was not deleted")).is_ok()
    }

    /// Deletes a backup, manifest first, so that the files left after an interruption are not mistaken for a complete
    /// backup.
    pub(crate) async fn delete(&self, folder: &str) -> Result<(), Error> {
        self.files.remove(folder, name::MANIFEST).await?;
        for file in self.files.list(folder).await?.files.into_keys() {
            if name::is_backup_file(&file) {
                self.files.remove(folder, &file).await?;
            }
        }
        Ok(())
    }
}
