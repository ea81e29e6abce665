//! Reads the shards of a backup, and checks them against its manifest.

use bytes::Bytes;
use futures::TryStreamExt;
use onceward_core::{cluster::ShardId, sha256::Sha256};
use onceward_storage::SnapshotReader;

use crate::{Error, Location, Manifest, ShardFile, location::ByteStream, manifest::hex, name};

/// A backup with a valid manifest. Its shard files are verified as they are read.
pub struct Backup {
    pub manifest: Manifest,
    pub(crate) location: Location,
    pub(crate) folder: String,
}

impl Backup {
    /// Reads all files, and checks their sizes, checksums and hashes.
    pub async fn verify(&self) -> Result<(), Error> {
        for file in &self.manifest.shards {
            let mut reader = self.open_shard(file.shard).await?;
            while reader.next_chunk().await?.is_some() {}
        }
        Ok(())
    }

    /// Opens a shard's snapshot file for reading.
    pub async fn open_shard(&self, shard: ShardId) -> Result<ShardFileReader, Error> {
        let (backup, name) = (self.location.display_path(&self.folder), name::shard_file(shard));
        let expected = self.manifest.shards.get(usize::from(shard.0)).cloned();
        let (Some(expected), Some(parts)) = (expected, self.location.files.read(&self.folder, &name).await?) else {
            return Err(Error::Incomplete { backup, detail: format!("{name} is missing") });
        };
        Ok(ShardFileReader {
            backup,
            expected,
            parts,
            reader: SnapshotReader::new(shard),
            sha256: Sha256::default(),
            bytes: 0,
        })
    }
}

/// Reads one shard's snapshot file chunk by chunk, and verifies it. Only a few chunks are in memory at a time.
pub struct ShardFileReader {
    backup: String,
    expected: ShardFile,
    parts: ByteStream,
    reader: SnapshotReader,
    sha256: Sha256,
    bytes: u64,
}

impl ShardFileReader {
    /// Returns the header, the chunks of rows, the footer and then `None`. The footer is returned only if the complete
    /// file matches the manifest.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        while self.reader.verified_totals().is_none() {
            let Some(chunk) = self.reader.next_chunk(|_, _, _| Ok(())).map_err(|why| self.damage_error(&why))? else {
                if !self.read_more().await? {
                    return Err(self.truncation_error());
                }
                continue;
            };
            if let Some((rows, hash)) = self.reader.verified_totals() {
                self.read_more().await?;
                let ShardFile { bytes, sha256, .. } = &self.expected;
                if (self.bytes, &hex(&self.sha256.clone().finalize())) != (*bytes, sha256) {
                    return Err(self.damage_error("its size or checksum is not the one in the manifest"));
                }
                if (rows, &hash.to_string()) != (self.expected.rows, &self.expected.hash) {
                    return Err(self.damage_error("its rows are not those that the manifest names"));
                }
            }
            return Ok(Some(chunk));
        }
        Ok(None)
    }

    /// Reads more bytes from the file. Returns `false` at its end.
    async fn read_more(&mut self) -> Result<bool, Error> {
        let Some(part) = self.parts.try_next().await? else { return Ok(false) };
        self.bytes += part.len() as u64;
        self.sha256.update(&part);
        self.reader.push(&part);
        Ok(true)
    }

    fn truncation_error(&self) -> Error {
        let ShardFile { shard, bytes, .. } = self.expected;
        if self.bytes >= bytes {
            return self.damage_error("a piece is longer than the file");
        }
        let detail = format!("{} has {} of its {bytes} bytes", name::shard_file(shard), self.bytes);
        Error::Incomplete { backup: self.backup.clone(), detail }
    }

    fn damage_error(&self, why: &str) -> Error {
        let detail = format!("{}: {why}", name::shard_file(self.expected.shard));
        Error::Damaged { backup: self.backup.clone(), detail }
    }
}
