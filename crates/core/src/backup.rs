//! The system shard's backup state: the last successful backup, and which node takes the next scheduled one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    cluster::NodeId,
    codec::{self, keys},
    rows::{ReadRows, Rows, RowsError, Table, decode, read},
    sealed::SealedSecret,
    system::Gate,
    time::ShardTime,
    webhooks::secrets_in_endpoint_row,
};

const US_PER_S: u64 = 1_000_000;

/// The state of the cluster's backups, stored as one row of the system shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupState {
    pub last: Option<CompletedBackup>,
    /// When the last successful scheduled backup began.
    scheduled_at: Option<ShardTime>,
    lease: Option<BackupLease>,
}

/// A backup that was stored completely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedBackup {
    pub id: String,
    /// When the backup began, in Unix milliseconds. It contains every write that was acknowledged before then.
    pub began_ms: u64,
    pub bytes: u64,
}

/// A node's exclusive lease on taking the next scheduled backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct BackupLease {
    node: NodeId,
    since: ShardTime,
    until: ShardTime,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Acquires or extends the lease on the next scheduled backup, if a backup is due and no other node holds the
    /// lease.
    #[serde(rename = "TakeTurn")]
    AcquireLease { node: NodeId, every_s: u32, lease_s: u32 },
    /// Records a successful backup. A scheduled backup also releases its node's lease, and the next one is due one
    /// interval after this one began.
    #[serde(rename = "Note")]
    Record { backup: CompletedBackup, scheduled_by: Option<NodeId> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupReply {
    Done,
    /// The lease is not available for this many microseconds.
    Wait {
        us: u64,
    },
}

impl BackupCommand {
    pub(crate) fn apply(&self, rows: &mut dyn Rows, now: ShardTime) -> Result<BackupReply, RowsError> {
        let mut backups = read_backup_state(rows)?;
        match self {
            &BackupCommand::AcquireLease { node, every_s, lease_s } => {
                let due = backups.scheduled_at.map(|at| at.plus_us(u64::from(every_s) * US_PER_S));
                let running = backups.lease.filter(|lease| lease.until > now);
                let free = running.filter(|lease| lease.node != node).map(|lease| lease.until);
                if let Some(at) = due.max(free).filter(|at| *at > now) {
                    return Ok(BackupReply::Wait { us: at.since_us(now) });
                }
                let since = running.map_or(now, |lease| lease.since);
                backups.lease = Some(BackupLease { node, since, until: now.plus_us(u64::from(lease_s) * US_PER_S) });
            }
            BackupCommand::Record { backup, scheduled_by } => {
                backups.last = Some(backup.clone());
                if let Some(lease) = backups.lease.take_if(|lease| Some(lease.node) == *scheduled_by) {
                    backups.scheduled_at = Some(lease.since);
                }
            }
        }
        rows.put(Table::State, keys::BACKUPS.clone(), codec::encode(&backups));
        Ok(BackupReply::Done)
    }
}

pub fn read_backup_state(rows: &(impl ReadRows + ?Sized)) -> Result<BackupState, RowsError> {
    Ok(read(rows, &keys::BACKUPS)?.unwrap_or_default())
}

/// A summary of how the secrets in a set of rows are protected: the secrets of gates, and the secrets, headers and
/// passwords of endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SecretsSummary {
    /// The ids of the encryption keys that are needed to decrypt the secrets.
    pub key_ids: BTreeSet<u32>,
    /// The number of secrets that are stored unencrypted.
    pub clear: u64,
}

impl SecretsSummary {
    /// Adds the secrets of a row to the summary. Rows that can't contain secrets are ignored.
    pub fn add_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), RowsError> {
        let values = match keys::Kind::from_key(key).filter(|_| table == Table::State) {
            Some(keys::Kind::Endpoint) => secrets_in_endpoint_row(key, value)?,
            Some(keys::Kind::Gate) => decode::<Gate>(key, value)?.spec.secrets().cloned().collect(),
            _ => return Ok(()),
        };
        for value in values {
            match value {
                SealedSecret::Clear(_) => self.clear += 1,
                SealedSecret::Encrypted { key, .. } => _ = self.key_ids.insert(key),
            }
        }
        Ok(())
    }
}
