//! Soft deletion of policies, so that they can be restored. Each change to a policy name lists the name's restorable
//! policies for the data shards, which keep the rows of those policies until a later change omits them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{PolicyReply, SetOwner, policies, read_owners};
use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    expire::ExpiryAction,
    limits::{
        Policy, PolicyName,
        bounds::{RESTORABLE_MAX, RESTORABLE_US},
    },
    replay,
    rows::{ReadRows, Rows, RowsError, Table, decode, read},
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyDeletionCommand {
    /// Soft-deletes a policy, so that it can be restored.
    Begin { name: PolicyName, wall_ms: u64 },
    /// Restores a deleted policy. If another policy has taken its name, that one is soft-deleted and can be restored in
    /// turn.
    Undo { name: PolicyName, created_revision: u64, wall_ms: u64 },
    /// Permanently removes all deleted policies of this name.
    Finish { name: PolicyName },
    /// Permanently removes one deleted policy of this name.
    Purge { name: PolicyName, created_revision: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedPolicy {
    pub created_revision: u64,
    pub deleted_wall_ms: u64,
    /// Whether the policy was deleted because another policy of the same name was restored.
    pub was_replaced: bool,
    /// Whether no later policy of the same name has been deleted since. It is always false in old rows.
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub is_last: bool,
}

#[derive(Serialize, Deserialize)]
struct DeletedPolicyRow {
    deleted: DeletedPolicy,
    policy: Policy,
    until: ShardTime,
    /// The policy's owner. It is an empty string if there was none, and `None` in old rows, which don't record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
}

/// The configuration section under which the owners of policies are stored.
const SECTION: &str = "policies";

impl PolicyDeletionCommand {
    pub(super) fn apply(&self, rows: &mut dyn Rows, now: ShardTime) -> Result<PolicyReply, RowsError> {
        let (PolicyDeletionCommand::Begin { name, .. }
        | PolicyDeletionCommand::Undo { name, .. }
        | PolicyDeletionCommand::Finish { name }
        | PolicyDeletionCommand::Purge { name, .. }) = self;
        match (self, policies::policy(rows, name.as_str())?) {
            (PolicyDeletionCommand::Begin { .. }, None) => Ok(PolicyReply::NotFound),
            (&PolicyDeletionCommand::Begin { wall_ms, .. }, Some(policy)) => {
                clear_is_last_flags(rows, name)?;
                store_as_restorable(rows, policy, (wall_ms, now), false)?;
                policies::delete(rows, name)
            }
            (&PolicyDeletionCommand::Undo { created_revision, .. }, Some(policy))
                if policy.created_revision == created_revision =>
            {
                Ok(PolicyReply::Stored { policy, created: false })
            }
            (&PolicyDeletionCommand::Undo { created_revision, wall_ms, .. }, live) => {
                let Some(row) = read::<DeletedPolicyRow>(rows, &keys::deleted_policy(name.as_str(), created_revision))?
                else {
                    return Ok(PolicyReply::NotFound);
                };
                let reply = policies::store_with_next_revision(rows, row.policy.clone())?;
                if matches!(reply, PolicyReply::Stored { .. }) {
                    row.remove(rows);
                    live.into_iter().try_for_each(|policy| store_as_restorable(rows, policy, (wall_ms, now), true))?;
                    if let Some(owner) = row.owner {
                        let owner = Some(owner).filter(|owner| !owner.is_empty());
                        SetOwner { section: SECTION.to_owned(), name: name.to_string(), owner }.apply(rows)?;
                    }
                }
                Ok(reply)
            }
            (PolicyDeletionCommand::Finish { .. } | PolicyDeletionCommand::Purge { .. }, _) => {
                let mut all = rows_for_name(rows, name.as_str())?;
                if let &PolicyDeletionCommand::Purge { created_revision, .. } = self {
                    all.retain(|row| row.deleted.created_revision == created_revision);
                }
                if all.is_empty() {
                    return Ok(PolicyReply::NotFound);
                }
                all.iter().for_each(|row| row.remove(rows));
                Ok(PolicyReply::Deleted { revision: policies::bump_revision(rows, name)? })
            }
        }
    }
}

impl DeletedPolicyRow {
    fn key(&self) -> Bytes {
        keys::deleted_policy(self.policy.name.as_str(), self.policy.created_revision)
    }

    fn remove(&self, rows: &mut dyn Rows) {
        rows.delete(Table::Expiry, keys::expiry_entry(self.until, &self.key()));
        rows.delete(Table::State, self.key());
    }
}

/// Stores a deleted policy so that it can be restored. If the name already has too many, the newest of them is dropped.
/// So a script that repeatedly creates and deletes a policy never loses the original.
fn store_as_restorable(
    rows: &mut dyn Rows,
    policy: Policy,
    at: (u64, ShardTime),
    was_replaced: bool,
) -> Result<(), RowsError> {
    rows_for_name(rows, policy.name.as_str())?.iter().skip(RESTORABLE_MAX - 1).for_each(|row| row.remove(rows));
    let (created_revision, deleted_wall_ms) = (policy.created_revision, at.0);
    let owner = read_owners(rows, SECTION)?.remove(policy.name.as_str()).unwrap_or_default();
    let (is_last, owner) =
        if replay::lacks_deletion_order_and_owners(rows)? { (false, None) } else { (!was_replaced, Some(owner)) };
    let deleted = DeletedPolicy { created_revision, deleted_wall_ms, was_replaced, is_last };
    let row = DeletedPolicyRow { deleted, policy, until: at.1.plus_us(RESTORABLE_US), owner };
    rows.put(Table::Expiry, keys::expiry_entry(row.until, &row.key()), Bytes::new());
    rows.put(Table::State, row.key(), codec::encode(&row));
    Ok(())
}

/// Permanently deletes the live policy of this name, without keeping it for a restore.
pub(super) fn purge_live_policy(rows: &mut dyn Rows, name: &PolicyName) -> Result<PolicyReply, RowsError> {
    if policies::policy(rows, name.as_str())?.is_some() {
        clear_is_last_flags(rows, name)?;
    }
    policies::delete(rows, name)
}

/// Clears `is_last` on the deleted policies of this name, because the live policy of that name is about to be deleted.
fn clear_is_last_flags(rows: &mut dyn Rows, name: &PolicyName) -> Result<(), RowsError> {
    for mut row in rows_for_name(rows, name.as_str())?.into_iter().filter(|row| row.deleted.is_last) {
        row.deleted.is_last = false;
        rows.put(Table::State, row.key(), codec::encode(&row));
    }
    Ok(())
}

/// Removes a deleted policy whose restore period has ended, and has the change copied to the data shards.
pub(crate) fn expire_deleted_policy(rows: &mut dyn Rows, key: &Bytes) -> Result<ExpiryAction, RowsError> {
    if let Some(DeletedPolicyRow { policy, .. }) = read(rows, key)? {
        policies::bump_revision(rows, &policy.name)?;
    }
    Ok(ExpiryAction::Remove)
}

fn scan(rows: &dyn ReadRows, prefix: &[u8]) -> Result<Vec<DeletedPolicyRow>, RowsError> {
    rows.scan(Table::State, prefix, None, usize::MAX)?.iter().map(|(key, value)| decode(key, value)).collect()
}

fn rows_for_name(rows: &dyn ReadRows, name: &str) -> Result<Vec<DeletedPolicyRow>, RowsError> {
    scan(rows, &keys::all_generations_prefix(Kind::DeletedPolicy, name))
}

/// Returns the restorable deleted policies of a name, in the order in which they were created.
pub fn deleted_policies(rows: &dyn ReadRows, name: &str) -> Result<Vec<DeletedPolicy>, RowsError> {
    Ok(rows_for_name(rows, name)?.into_iter().map(|row| row.deleted).collect())
}

pub(crate) fn last_deleted_policy(rows: &dyn ReadRows, name: &str) -> Result<Option<Policy>, RowsError> {
    Ok(rows_for_name(rows, name)?.into_iter().find(|row| row.deleted.is_last).map(|row| row.policy))
}

/// Returns the `created_revision` of every restorable policy, grouped by name.
pub(crate) fn all_restorable_revisions(rows: &dyn ReadRows) -> Result<BTreeMap<String, Vec<u64>>, RowsError> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for DeletedPolicyRow { policy, .. } in scan(rows, &Kind::DeletedPolicy.prefix())? {
        all.entry(policy.name.to_string()).or_default().push(policy.created_revision);
    }
    Ok(all)
}
