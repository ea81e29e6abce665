//! What the system shard knows of backups: the last good one, and which node takes the next scheduled one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    cluster::NodeId,
    codec::{self, keys},
    rows::{ReadRows, Rows, RowsError, Table, decode, read},
    sealed::Sealed,
    system::Gate,
    time::ShardTime,
    webhooks::sealed_values,
};

const US_PER_S: u64 = 1_000_000;

/// The row of the system shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    pub last: Option<GoodBackup>,
    /// The last good backup of the schedule began at this time.
    scheduled_at: Option<ShardTime>,
    turn: Option<BackupLease>,
}

/// A backup that was stored completely.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoodBackup {
    pub id: String,
    /// The backup has everything that was acknowledged before this wall time.
    pub began_ms: u64,
    pub bytes: u64,
}

/// A lease on the next scheduled backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct BackupLease {
    node: NodeId,
    since: ShardTime,
    until: ShardTime,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Takes or extends the turn, if a backup is due and no other node has the turn.
    TakeTurn { node: NodeId, every_s: u32, lease_s: u32 },
    /// Notes a good backup. A scheduled one ends its node's turn, and the next one is due an interval after it began.
    Note { backup: GoodBackup, scheduled_by: Option<NodeId> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupReply {
    Done,
    /// The turn can't be had for this long.
    Wait {
        us: u64,
    },
}

impl BackupCommand {
    pub(crate) fn apply(&self, rows: &mut dyn Rows, now: ShardTime) -> Result<BackupReply, RowsError> {
        let mut backups = backups(rows)?;
        match self {
            &BackupCommand::TakeTurn { node, every_s, lease_s } => {
                let due = backups.scheduled_at.map(|at| at.plus_us(u64::from(every_s) * US_PER_S));
                let running = backups.turn.filter(|turn| turn.until > now);
                let free = running.filter(|turn| turn.node != node).map(|turn| turn.until);
                if let Some(at) = due.max(free).filter(|at| *at > now) {
                    return Ok(BackupReply::Wait { us: at.since_us(now) });
                }
                let since = running.map_or(now, |turn| turn.since);
                backups.turn = Some(BackupLease { node, since, until: now.plus_us(u64::from(lease_s) * US_PER_S) });
            }
            BackupCommand::Note { backup, scheduled_by } => {
                backups.last = Some(backup.clone());
                if let Some(turn) = backups.turn.take_if(|turn| Some(turn.node) == *scheduled_by) {
                    backups.scheduled_at = Some(turn.since);
                }
            }
        }
        rows.put(Table::State, keys::BACKUPS.clone(), codec::encode(&backups));
        Ok(BackupReply::Done)
    }
}

pub fn backups(rows: &(impl ReadRows + ?Sized)) -> Result<Backups, RowsError> {
    Ok(read(rows, &keys::BACKUPS)?.unwrap_or_default())
}

/// How the secrets of gates, and the secrets, headers and passwords of endpoints, are protected in a set of rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Secrets {
    /// The ids of the keys that are needed to read them.
    pub key_ids: BTreeSet<u32>,
    /// This many are not encrypted.
    pub clear: u64,
}

impl Secrets {
    /// Takes note of a row of any kind.
    pub fn note(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), RowsError> {
        let values = match keys::Kind::of(key).filter(|_| table == Table::State) {
            Some(keys::Kind::Endpoint) => sealed_values(key, value)?,
            Some(keys::Kind::Gate) => decode::<Gate>(key, value)?.spec.secrets().cloned().collect(),
            _ => return Ok(()),
        };
        for value in values {
            match value {
                Sealed::Clear(_) => self.clear += 1,
                Sealed::Encrypted { key, .. } => _ = self.key_ids.insert(key),
            }
        }
        Ok(())
    }
}
