//! Deletes old backups. It never touches another cluster's backups, files that no backup wrote, or a backup that has a
//! locked file.

use tracing::{debug, info};

use crate::{Error, Location, Manifest, name};

/// A backup without a manifest is assumed to be still running until it is this old.
const RUNNING_MS_MAX: u64 = 24 * 3_600_000;

impl Location {
    /// Deletes all but `keep` of the cluster's scheduled backups, and returns the deleted ids. `newest`, which was just
    /// taken, is always kept and counts toward `keep`. A damaged or unreadable backup is neither counted nor deleted.
    pub async fn prune(&self, newest: &Manifest, keep: u32) -> Result<Vec<String>, Error> {
        let (mut kept, mut surplus) = (1, Vec::new());
        for listed in self.list().await?.into_iter().rev() {
            let Ok(manifest) = listed.manifest else { continue };
            let is_candidate =
                manifest.scheduled && manifest.cluster_id == newest.cluster_id && manifest.id != newest.id;
            if !is_candidate || self.check_file_sizes(&listed.folder, &manifest).await.is_err() {
                continue;
            }
            kept += 1;
            if kept > keep {
                surplus.push(listed.folder);
            }
        }
        self.delete_all(surplus).await
    }

    /// Deletes the files that interrupted backups of this cluster have left behind.
    pub(crate) async fn delete_abandoned(&self, cluster_id: &str, now_ms: u64) -> Result<(), Error> {
        let before = name::compact_time(now_ms.saturating_sub(RUNNING_MS_MAX));
        let mut listed = self.list().await?;
        listed.retain(|it| {
            let is_old = name::parse_id(&it.folder).is_some_and(|(time, _)| time < before.as_str());
            it.is_incomplete() && it.belongs_to(cluster_id) && is_old
        });
        self.delete_all(listed.into_iter().map(|it| it.folder).collect()).await.map(drop)
    }

    /// Deletes the backups that aren't locked, and returns their ids. After a failure, it still tries the others, and
    /// then returns the first error.
    async fn delete_all(&self, ids: Vec<String>) -> Result<Vec<String>, Error> {
        let (mut deleted, mut failure) = (Vec::new(), None);
        for id in ids {
            match self.delete_unless_locked(&id).await {
                Ok(true) => {
                    info!(id, "an old backup is deleted");
                    deleted.push(id);
                }
                Ok(false) => debug!(id, "an old backup is locked"),
                Err(error) => _ = failure.get_or_insert(error),
            }
        }
        failure.map_or(Ok(deleted), Err)
    }

    /// Deletes a backup and returns `true`, or leaves all its files if any is locked. The manifest goes first, so that
    /// the files left after an interruption are not mistaken for a complete backup.
    pub(crate) async fn delete_unless_locked(&self, folder: &str) -> Result<bool, Error> {
        let files = self.files.list(folder).await?.files.into_keys();
        let files: Vec<String> = files.filter(|file| name::is_backup_file(file)).collect();
        if self.files.is_any_locked(folder, &files).await? {
            return Ok(false);
        }
        self.files.remove(folder, name::MANIFEST).await?;
        for file in files.iter().filter(|file| *file != name::MANIFEST) {
            self.files.remove(folder, file).await?;
        }
        Ok(true)
    }
}
