//! Deletes old backups. It never touches those of another cluster, nor files that a backup doesn't write.

use crate::{Error, Manifest, Place, name};

/// A backup without a manifest may still be running for this long.
const RUNNING_MS_MAX: u64 = 24 * 3_600_000;

impl Place {
    /// Keeps `newest`, which was just taken, and as many scheduled backups of its cluster as make `keep` with it. Returns
    /// the ids of those that it deleted. A backup with a missing or shortened file doesn't count, and stays.
    pub async fn prune(&self, newest: &Manifest, keep: u32) -> Result<Vec<String>, Error> {
        let (mut kept, mut deleted) = (1, Vec::new());
        for listed in self.list().await?.into_iter().rev() {
            let Ok(manifest) = listed.manifest else { continue };
            let is_candidate =
                manifest.scheduled && manifest.cluster_id == newest.cluster_id && manifest.id != newest.id;
            if !is_candidate || !self.has_files(&listed.folder, &manifest).await? {
                continue;
            }
            kept += 1;
            if kept > keep {
                self.delete(&listed.folder).await?;
                deleted.push(manifest.id);
            }
        }
        Ok(deleted)
    }

    /// Deletes what killed backups of this cluster have left.
    pub(crate) async fn sweep(&self, cluster_id: &str, now_ms: u64) -> Result<(), Error> {
        let before = name::compact_time(now_ms.saturating_sub(RUNNING_MS_MAX));
        for listed in self.list().await? {
            let is_old = |(time, cluster): (&str, &str)| time < before.as_str() && cluster_id.starts_with(cluster);
            if listed.is_cut_off() && name::parts(&listed.folder).is_some_and(is_old) {
                self.delete(&listed.folder).await?;
            }
        }
        Ok(())
    }

    /// Whether the folder has all files of the manifest, each with its size.
    pub(crate) async fn has_files(&self, folder: &str, manifest: &Manifest) -> Result<bool, Error> {
        let sizes = self.files.list(folder).await?.files;
        Ok(manifest.shards.iter().all(|file| sizes.get(&name::shard_file(file.shard)) == Some(&file.bytes)))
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
