//! A backup's manifest: a JSON file that lists the backup's contents and carries its own checksum.

use std::collections::BTreeSet;

use onceward_core::{
    cluster::{DATA_SHARDS_MAX, ShardId},
    format::Format,
    sha256::Sha256,
};
use serde::{Deserialize, Serialize};

use crate::{Error, name};

/// Stands in for the checksum while that is computed: the checksum is the SHA-256 of the file with these zeros in the
/// checksum field.
const CHECKSUM_PLACEHOLDER: &str = "0000000000000000000000000000000000000000000000000000000000000000";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: Format,
    pub id: String,
    /// The id of the cluster, as 32 hex digits.
    pub cluster_id: String,
    pub data_shards: u16,
    /// The version of the program that wrote the backup.
    pub version: String,
    /// The wall-clock time at which the backup began. It contains every write that was acknowledged before then.
    pub began_ms: u64,
    pub ended_ms: u64,
    /// Whether the backup schedule took this backup. Retention deletes only scheduled backups.
    pub scheduled: bool,
    /// The ids of the `webhooks.keys` that are needed to read the secrets of endpoints.
    pub key_ids: BTreeSet<u32>,
    /// The number of endpoint secrets, headers and passwords that the backup contains unencrypted.
    pub clear_secrets: u64,
    /// The snapshot file of each shard, indexed by shard id.
    pub shards: Vec<ShardFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardFile {
    pub shard: ShardId,
    /// The index of the last log entry that the snapshot includes. `term` is that entry's term.
    pub index: u64,
    pub term: u64,
    pub rows: u64,
    /// The hash of the rows, which was the same on every replica at that log index.
    pub hash: String,
    /// The size of the file.
    pub bytes: u64,
    pub sha256: String,
}

#[derive(Serialize)]
struct ChecksummedManifest<'a> {
    checksum: &'a str,
    #[serde(flatten)]
    manifest: &'a Manifest,
}

/// The fields that a manifest has in every format version.
#[derive(Deserialize)]
struct ManifestHeader {
    checksum: String,
    format: Format,
    version: String,
}

impl Manifest {
    /// Returns [`Manifest::began_ms`] as RFC 3339.
    pub fn began_rfc3339(&self) -> String {
        name::rfc3339_time(self.began_ms)
    }

    /// Returns the total size of the shard files.
    pub fn bytes(&self) -> u64 {
        self.shards.iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    pub(crate) fn encode(&self) -> String {
        let stored = ChecksummedManifest { checksum: CHECKSUM_PLACEHOLDER, manifest: self };
        let text = serde_json::to_string_pretty(&stored).expect("strings and numbers are JSON") + "\n";
        text.replacen(CHECKSUM_PLACEHOLDER, &hex(&Sha256::hash_parts([text.as_bytes()])), 1)
    }

    /// Parses and validates a manifest. `backup` names the backup in error messages.
    pub(crate) fn decode(bytes: &[u8], backup: &str) -> Result<Manifest, Error> {
        let damaged = |detail: &dyn std::fmt::Display| Error::Damaged {
            backup: backup.to_owned(),
            detail: format!("{}: {detail}", name::MANIFEST),
        };
        let text = str::from_utf8(bytes).map_err(|error| damaged(&error))?;
        let ManifestHeader { checksum, format, version } =
            serde_json::from_str(text).map_err(|error| damaged(&error))?;
        if hex(&Sha256::hash_parts([text.replacen(&checksum, CHECKSUM_PLACEHOLDER, 1).as_bytes()])) != checksum {
            return Err(damaged(&"its checksum is wrong"));
        }
        if format > Format::NEWEST {
            return Err(Error::Refused(format!(
                "the backup {backup} has format {format}, and this program reads formats up to {}: use version {} or a later one",
                Format::NEWEST,
                version.escape_debug()
            )));
        }
        let manifest: Manifest = serde_json::from_str(text).map_err(|error| damaged(&error))?;
        let has_all = manifest.shards.iter().map(|file| file.shard.0).eq(0..=manifest.data_shards);
        if !has_all || !(1..=DATA_SHARDS_MAX).contains(&manifest.data_shards) {
            return Err(damaged(&"it doesn't name each shard once"));
        }
        if name::parse_id(&manifest.id).is_none() || !is_cluster_id(&manifest.cluster_id) {
            return Err(damaged(&"it has an id that is none"));
        }
        Ok(manifest)
    }
}

pub(crate) fn is_cluster_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
