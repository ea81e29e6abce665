//! Deletes old backups. It never touches those of another cluster, nor files that a backup doesn't write.

use tracing::warn;

use crate::{Error, Location, Manifest, name};

/// A backup without a manifest may still be running for this long.
const RUNNING_MS_MAX: u64 = 24 * 3_600_000;

impl Location {
    /// Keeps `newest`, which was just taken, and as many scheduled backups of its cluster as make `keep` with it.
    /// Returns the ids of those that it deleted. A backup that is damaged or can't be read doesn't count, and stays.
    pub async fn prune(&self, newest: &Manifest, keep: u32) -> Result<Vec<String>, Error> {
        let (mut kept, mut deleted) = (1, Vec::new());
        for listed in self.list().await?.into_iter().rev() {
            let Ok(manifest) = listed.manifest else { continue };
            let is_candidate =
                manifest.scheduled && manifest.cluster_id == newest.cluster_id && manifest.id != newest.id;
            if !is_candidate || self.expect_files(&listed.folder, &manifest).await.is_err() {
                continue;
            }
            kept += 1;
            if kept > keep && self.try_delete(&listed.folder).await {
                deleted.push(manifest.id);
            }
        }
        Ok(deleted)
    }

    /// Deletes what killed backups of this cluster have left.
    pub(crate) async fn sweep(&self, cluster_id: &str, now_ms: u64) -> Result<(), Error> {
        let before = name::compact_time(now_ms.saturating_sub(RUNNING_MS_MAX));
        for listed in self.list().await? {
            let is_old = name::parts(&listed.folder).is_some_and(|(time, _)| time < before.as_str());
            if listed.is_cut_off() && listed.is_of(cluster_id) && is_old {
                self.try_delete(&listed.folder).await;
            }
        }
        Ok(())
    }

    /// Returns whether the backup is gone. One that is locked must not keep the others.
    async fn try_delete(&self, folder: &str) -> bool {
        self.delete(folder).await.inspect_err(|error| warn!(%error, "an old backup was not deleted")).is_ok()
    }

    /// The manifest goes first, so that what is left after an interruption is not taken for a backup.
    pub(crate) async fn delete(&self, folder: &str) -> Result<(), Error> {
        self.files.remove(folder, name::MANIFEST).await?;
        for file in self.files.list(folder).await?.files.into_keys() {
            if name::is_own_file(&file) {
                self.files.remove(folder, &file).await?;
            }
        }
        Ok(())
    }
}
