//! Lists the backups in a location, and chooses the one to read.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};

use crate::{Backup, Error, Location, Manifest, name};

/// The size limit for a manifest. The manifest of 65 shards needs about a fiftieth of it.
const MANIFEST_BYTES_MAX: usize = 1 << 20;
const CONCURRENT_MANIFEST_READS: usize = 8;

/// One backup in the listing of a location. Only its manifest has been read, and a failure to read that doesn't affect
/// the other backups.
pub struct CatalogEntry {
    /// The name of the backup's folder. It is empty if the location itself is that folder.
    pub folder: String,
    pub manifest: Result<Manifest, Error>,
}

impl CatalogEntry {
    pub fn id(&self) -> &str {
        self.manifest.as_ref().map_or(&self.folder, |manifest| &manifest.id)
    }

    /// Returns whether the backup belongs to the given cluster. Without a readable manifest, only the prefix of the
    /// cluster id in the folder's name can be compared.
    pub(crate) fn belongs_to(&self, cluster_id: &str) -> bool {
        match &self.manifest {
            Ok(manifest) => manifest.cluster_id == cluster_id,
            Err(_) => name::parse_id(&self.folder).is_none_or(|(_, start)| cluster_id.starts_with(start)),
        }
    }

    /// Returns whether the backup has no manifest, because it was interrupted or is still being written.
    pub fn is_incomplete(&self) -> bool {
        matches!(self.manifest, Err(Error::Incomplete { .. }))
    }
}

impl Location {
    /// Returns all backups, oldest first. If the location is itself the folder of a backup, returns only that backup.
    pub async fn list(&self) -> Result<Vec<CatalogEntry>, Error> {
        let contents = self.files.list("").await?;
        let mut folders: Vec<String> = contents.folders.into_iter().filter(|it| name::parse_id(it).is_some()).collect();
        if folders.is_empty() && contents.files.keys().any(|file| name::is_backup_file(file)) {
            folders.push(String::new());
        }
        let reading: Vec<_> = folders.into_iter().map(|folder| self.read_entry(folder)).collect();
        let listed: Vec<_> = stream::iter(reading).buffered(CONCURRENT_MANIFEST_READS).collect().await;
        let mut listed: Vec<CatalogEntry> = listed.into_iter().flatten().collect();
        // The time in an id has a resolution of one second, so `began_ms` breaks ties.
        listed.sort_by_cached_key(|it| {
            let time = name::parse_id(it.id()).map(|(time, _)| time.to_owned());
            (time, it.manifest.as_ref().map_or(u64::MAX, |manifest| manifest.began_ms))
        });
        Ok(listed)
    }

    /// Returns the backup with the given `id`, or without an `id` the cluster's newest complete backup. It never falls
    /// back to an older backup if that one is damaged. It fails if the location has backups of several clusters and
    /// neither argument selects one.
    pub async fn select_backup(&self, id: Option<&str>, cluster_id: Option<&str>) -> Result<Backup, Error> {
        let mut listed = self.list().await?;
        listed.retain(|it| id.is_none_or(|id| it.id() == id));
        // Full cluster ids are inserted after the prefixes, so that an error shows the full id if any manifest has it.
        let prefixes = listed.iter().filter_map(|it| name::parse_id(it.id())).map(|(_, start)| (start, start));
        let manifests = listed.iter().filter_map(|it| it.manifest.as_ref().ok());
        let full_ids = manifests.filter_map(|it| Some((name::parse_id(&it.id)?.1, it.cluster_id.as_str())));
        let clusters: BTreeMap<&str, &str> = prefixes.chain(full_ids).collect();
        let (count, shown) = (clusters.len(), clusters.into_values().collect::<Vec<_>>().join(", "));
        if let Some(cluster_id) = cluster_id {
            listed.retain(|it| it.belongs_to(cluster_id));
            if listed.is_empty() && count > 0 {
                return Err(Error::Refused(format!(
                    "{self} has only backups of another cluster: {shown}, not {cluster_id}"
                )));
            }
        } else if count > 1 {
            return Err(Error::Refused(format!(
                "{self} has backups of {count} clusters ({shown}): choose with --cluster-id, or with --backup and an id from \
                 `onceward backup list`"
            )));
        }
        match listed.into_iter().max_by_key(|it| !it.is_incomplete()) {
            Some(CatalogEntry { folder, manifest }) => {
                Ok(Backup { manifest: manifest?, location: self.clone(), folder })
            }
            None => Err(Error::Refused(match id {
                Some(id) => format!("there is no backup {id} in {self}: `onceward backup list` shows all"),
                None => format!("there is no backup in {self}"),
            })),
        }
    }

    /// Checks that every file in the manifest exists and has the recorded size.
    pub async fn check_file_sizes(&self, folder: &str, manifest: &Manifest) -> Result<(), Error> {
        let sizes = self.files.list(folder).await?.files;
        let mut files = manifest.shards.iter().map(|file| (name::shard_file(file.shard), file.bytes));
        match files.find(|(name, bytes)| sizes.get(name) != Some(bytes)) {
            None => Ok(()),
            Some((name, bytes)) => Err(Error::Damaged {
                backup: self.display_path(folder),
                detail: format!("{name} is missing, or hasn't {bytes} bytes"),
            }),
        }
    }

    /// Returns `None` for a backup that is deleted.
    async fn read_entry(&self, folder: String) -> Option<CatalogEntry> {
        let entry = CatalogEntry { manifest: self.manifest(&folder).await, folder };
        let is_deleted = entry.is_incomplete() && self.files.is_deleted(&entry.folder).await;
        (!is_deleted).then_some(entry)
    }

    async fn manifest(&self, folder: &str) -> Result<Manifest, Error> {
        let backup = self.display_path(folder);
        let Some(mut parts) = self.files.read(folder, name::MANIFEST).await? else {
            let detail = format!("it has no {}, so it was interrupted or is still being written", name::MANIFEST);
            return Err(Error::Incomplete { backup, detail });
        };
        let mut bytes = Vec::new();
        while bytes.len() <= MANIFEST_BYTES_MAX
            && let Some(part) = parts.try_next().await?
        {
            bytes.extend_from_slice(&part);
        }
        Manifest::decode(&bytes, &backup)
    }
}
