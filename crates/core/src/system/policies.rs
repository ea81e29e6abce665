//! The policies on the system shard. They are stored by name, with a revision that increases with every write. A
//! deleted policy leaves a tombstone until every data shard has seen it.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        self,
        keys::{self, Kind},
    },
    format::Format,
    limits::{Policy, PolicyChange, PolicyName, PolicySpec, bounds::POLICIES_MAX},
    placement::Placement,
    rows::{ReadRows, Rows, RowsError, Table, read},
};

/// The maximum total size of all encoded policies.
pub const POLICIES_BYTES_MAX: u64 = 16 << 20;
/// The number of rows that one scan reads when policies are listed.
const CHUNK_ROWS: usize = 64;
/// The maximum size of one page of policies, so that the answer fits into a frame between nodes.
const PAGE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyReply {
    /// The policy was stored. `created` is true if there was no policy of this name. Storing the same specification
    /// again keeps the revision.
    Stored {
        policy: Policy,
        created: bool,
    },
    Deleted {
        revision: u64,
    },
    NotFound,
    /// The write would exceed a limit. `what` names the limited resource, and `max` is the limit.
    LimitReached {
        what: String,
        max: u64,
    },
    /// The policy is a quota that keeps closed periods, and the new algorithm would lose them. Nothing was stored.
    KeepsPeriods,
    /// The [`WriteCondition`] doesn't hold, so nothing was stored.
    Changed,
}

/// The precondition of a conditional write, on the policy that it replaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteCondition {
    Absent,
    Present,
    /// The policy exists, and has one of these revisions.
    Revisions(Vec<u64>),
}

impl WriteCondition {
    pub fn is_satisfied_by(&self, stored: Option<&Policy>) -> bool {
        match self {
            WriteCondition::Absent => stored.is_none(),
            WriteCondition::Present => stored.is_some(),
            WriteCondition::Revisions(revisions) => stored.is_some_and(|policy| revisions.contains(&policy.revision)),
        }
    }
}

/// The row stored under a policy's name: the policy, or a tombstone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum PolicyRow {
    Live(Policy),
    Deleted { revision: u64 },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PolicyTotals {
    /// The newest revision.
    revision: u64,
    live: u64,
    deleted: u64,
    /// The encoded size of the live policies.
    bytes: u64,
}

impl PolicyTotals {
    fn read(rows: &(impl ReadRows + ?Sized)) -> Result<PolicyTotals, RowsError> {
        Ok(read(rows, &keys::POLICY_TOTALS)?.unwrap_or_default())
    }

    fn write(self, rows: &mut dyn Rows) {
        rows.put(Table::State, keys::POLICY_TOTALS.clone(), codec::encode(&self));
    }

    /// Removes a row from the totals, and its revision from the index.
    fn remove_row(&mut self, rows: &mut dyn Rows, row: &PolicyRow) {
        rows.delete(Table::State, keys::revision(row.revision()));
        match row {
            PolicyRow::Live(policy) => {
                self.live = self.live.saturating_sub(1);
                self.bytes = self.bytes.saturating_sub(size_of_policy(policy));
            }
            PolicyRow::Deleted { .. } => self.deleted = self.deleted.saturating_sub(1),
        }
    }

    /// Stores a row by name and by revision, and adds it to the totals.
    fn add_row(&mut self, rows: &mut dyn Rows, name: &PolicyName, row: &PolicyRow) {
        match row {
            PolicyRow::Live(policy) => {
                self.live = self.live.saturating_add(1);
                self.bytes = self.bytes.saturating_add(size_of_policy(policy));
            }
            PolicyRow::Deleted { .. } => self.deleted = self.deleted.saturating_add(1),
        }
        rows.put(Table::State, keys::policy(name.as_str()), codec::encode(row));
        rows.put(Table::State, keys::revision(row.revision()), codec::encode(name));
    }
}

impl PolicyRow {
    fn revision(&self) -> u64 {
        match self {
            PolicyRow::Live(policy) => policy.revision,
            PolicyRow::Deleted { revision } => *revision,
        }
    }
}

fn size_of_policy(policy: &Policy) -> u64 {
    codec::encode(policy).len() as u64
}

pub(super) fn put(rows: &mut dyn Rows, name: &PolicyName, spec: &PolicySpec) -> Result<PolicyReply, RowsError> {
    let before: Option<PolicyRow> = read(rows, &keys::policy(name.as_str()))?;
    let revision = PolicyTotals::read(rows)?.revision.saturating_add(1);
    let (created_revision, placement) = match &before {
        Some(PolicyRow::Live(policy)) if policy.spec == *spec => {
            return Ok(PolicyReply::Stored { policy: policy.clone(), created: false });
        }
        Some(PolicyRow::Live(policy)) if policy.spec.keep_periods() > 0 && spec.kind.calendar().is_none() => {
            return Ok(PolicyReply::KeepsPeriods);
        }
        Some(PolicyRow::Live(policy)) => (policy.created_revision, policy.placement),
        _ => (revision, Placement::for_format(Format::load(rows)?)),
    };
    store_with_next_revision(
        rows,
        Policy { name: name.clone(), revision, created_revision, spec: spec.clone(), placement },
    )
}

/// Writes a policy if `condition` holds. A write that would change nothing always succeeds, so it is safe to retry.
pub(super) fn put_if(
    rows: &mut dyn Rows,
    name: &PolicyName,
    spec: &PolicySpec,
    condition: &WriteCondition,
) -> Result<PolicyReply, RowsError> {
    let stored = policy(rows, name.as_str())?;
    match condition.is_satisfied_by(stored.as_ref()) || stored.is_some_and(|policy| policy.spec == *spec) {
        true => put(rows, name, spec),
        false => Ok(PolicyReply::Changed),
    }
}

/// Stores a policy under the next revision.
pub(super) fn store_with_next_revision(rows: &mut dyn Rows, mut policy: Policy) -> Result<PolicyReply, RowsError> {
    let mut totals = PolicyTotals::read(rows)?;
    let before: Option<PolicyRow> = read(rows, &keys::policy(policy.name.as_str()))?;
    policy.revision = totals.revision.saturating_add(1);
    if let Some(limit) = check_capacity(&totals, before.as_ref(), &policy) {
        return Ok(limit);
    }
    if let Some(row) = &before {
        totals.remove_row(rows, row);
    }
    totals.revision = policy.revision;
    let row = PolicyRow::Live(policy.clone());
    totals.add_row(rows, &policy.name, &row);
    totals.write(rows);
    Ok(PolicyReply::Stored { created: policy.created_revision == policy.revision, policy })
}

/// Assigns the next revision to a policy name, so that it is copied to the data shards again. Returns that revision.
pub(super) fn bump_revision(rows: &mut dyn Rows, name: &PolicyName) -> Result<u64, RowsError> {
    let mut totals = PolicyTotals::read(rows)?;
    let before: Option<PolicyRow> = read(rows, &keys::policy(name.as_str()))?;
    before.iter().for_each(|row| totals.remove_row(rows, row));
    totals.revision = totals.revision.saturating_add(1);
    let row = match before {
        Some(PolicyRow::Live(policy)) => PolicyRow::Live(Policy { revision: totals.revision, ..policy }),
        _ => PolicyRow::Deleted { revision: totals.revision },
    };
    totals.add_row(rows, name, &row);
    totals.write(rows);
    Ok(totals.revision)
}

fn check_capacity(totals: &PolicyTotals, before: Option<&PolicyRow>, policy: &Policy) -> Option<PolicyReply> {
    let (live, bytes) = match before {
        Some(PolicyRow::Live(old)) => (totals.live, totals.bytes.saturating_sub(size_of_policy(old))),
        _ => (totals.live.saturating_add(1), totals.bytes),
    };
    let reached = |what: &str, max| Some(PolicyReply::LimitReached { what: what.to_owned(), max });
    if live > POLICIES_MAX {
        return reached("policies", POLICIES_MAX);
    }
    if bytes.saturating_add(size_of_policy(policy)) > POLICIES_BYTES_MAX {
        return reached("bytes of policies in all", POLICIES_BYTES_MAX);
    }
    // Tombstones are kept while a shard is unavailable, so limit how many repeated creates and deletes can leave.
    if before.is_none() && totals.deleted >= POLICIES_MAX {
        return reached("deleted policies that some shard has not seen yet", POLICIES_MAX);
    }
    None
}

pub(super) fn delete(rows: &mut dyn Rows, name: &PolicyName) -> Result<PolicyReply, RowsError> {
    let Some(row @ PolicyRow::Live(_)) = read(rows, &keys::policy(name.as_str()))? else {
        return Ok(PolicyReply::NotFound);
    };
    let mut totals = PolicyTotals::read(rows)?;
    totals.remove_row(rows, &row);
    totals.revision = totals.revision.saturating_add(1);
    totals.add_row(rows, name, &PolicyRow::Deleted { revision: totals.revision });
    totals.write(rows);
    Ok(PolicyReply::Deleted { revision: totals.revision })
}

/// Drops the tombstones up to revision `through`.
pub(super) fn drop_tombstones(rows: &mut dyn Rows, through: u64) -> Result<(), RowsError> {
    let mut totals = PolicyTotals::read(rows)?;
    if totals.deleted == 0 {
        return Ok(());
    }
    let mut changes = RevisionCursor::after(0);
    while let Some((revision, name)) = changes.next(rows)? {
        if revision > through {
            break;
        }
        if let Some(row @ PolicyRow::Deleted { .. }) = read(rows, &keys::policy(name.as_str()))? {
            totals.remove_row(rows, &row);
            rows.delete(Table::State, keys::policy(name.as_str()));
        }
    }
    totals.write(rows);
    Ok(())
}

/// Returns the newest revision and all policies, for a restore. If a data shard has `copied` revisions that the system
/// shard has lost, the policies first get new revisions above those.
pub(crate) fn policies_for_restore(rows: &mut dyn Rows, copied: u64) -> Result<(u64, Vec<Policy>), RowsError> {
    let (_, changes, _) = policy_changes(rows, 0, u32::MAX)?;
    let mut policies: Vec<Policy> = changes.into_iter().filter_map(|change| change.policy).collect();
    let mut totals = PolicyTotals::read(rows)?;
    if copied > totals.revision {
        totals.revision = copied;
        for policy in &mut policies {
            totals.remove_row(rows, &PolicyRow::Live(policy.clone()));
            totals.revision = totals.revision.saturating_add(1);
            policy.revision = totals.revision;
            totals.add_row(rows, &policy.name, &PolicyRow::Live(policy.clone()));
        }
        totals.write(rows);
    }
    Ok((totals.revision, policies))
}

/// A cursor that reads the revision index in order, one batch at a time.
struct RevisionCursor {
    after: bytes::Bytes,
    chunk: std::vec::IntoIter<crate::rows::Row>,
}

impl RevisionCursor {
    fn after(revision: u64) -> RevisionCursor {
        RevisionCursor { after: keys::revision(revision), chunk: Vec::new().into_iter() }
    }

    fn next(&mut self, rows: &(impl ReadRows + ?Sized)) -> Result<Option<(u64, PolicyName)>, RowsError> {
        if self.chunk.len() == 0 {
            let prefix = Kind::Revision.prefix();
            self.chunk = rows.scan(Table::State, &prefix, Some(&self.after), CHUNK_ROWS)?.into_iter();
        }
        let Some((key, value)) = self.chunk.next() else { return Ok(None) };
        let corrupt = |detail: String| RowsError::Corrupt { table: Table::State, key: key.to_vec(), detail };
        let revision = keys::parse_revision(&key).ok_or_else(|| corrupt("not a revision's key".into()))?;
        let name = codec::decode(&value).map_err(|error| corrupt(error.to_string()))?;
        self.after = key;
        Ok(Some((revision, name)))
    }
}

pub(crate) fn policy(rows: &dyn ReadRows, name: &str) -> Result<Option<Policy>, RowsError> {
    Ok(match read(rows, &keys::policy(name))? {
        Some(PolicyRow::Live(policy)) => Some(policy),
        _ => None,
    })
}

/// Returns a page of live policies in name order after `after`, and whether more follow. The page has at most `limit`
/// policies and about [`PAGE_BYTES_MAX`] bytes.
pub(crate) fn list_policies(
    rows: &dyn ReadRows,
    after: Option<&str>,
    limit: u32,
) -> Result<(Vec<Policy>, bool), RowsError> {
    let mut policies = Vec::new();
    let mut bytes = 0;
    let mut after = after.map(keys::policy);
    loop {
        let chunk = rows.scan(Table::State, &Kind::Policy.prefix(), after.as_deref(), CHUNK_ROWS)?;
        let last_chunk = chunk.len() < CHUNK_ROWS;
        for (key, value) in chunk {
            let row = codec::decode(&value).map_err(|error| RowsError::Corrupt {
                table: Table::State,
                key: key.to_vec(),
                detail: error.to_string(),
            })?;
            if let PolicyRow::Live(policy) = row {
                bytes += value.len();
                let page_is_full = bytes > PAGE_BYTES_MAX && !policies.is_empty();
                if policies.len() >= limit as usize || page_is_full {
                    return Ok((policies, true));
                }
                policies.push(policy);
            }
            after = Some(key);
        }
        if last_chunk {
            return Ok((policies, false));
        }
    }
}

/// Reads the policy changes after revision `since`, in order. Returns the last revision that they cover, the changes,
/// and the newest revision.
pub(crate) fn policy_changes(
    rows: &dyn ReadRows,
    since: u64,
    bytes_max: u32,
) -> Result<(u64, Vec<PolicyChange>, u64), RowsError> {
    let head = PolicyTotals::read(rows)?.revision;
    let mut changes: Vec<PolicyChange> = Vec::new();
    let mut bytes = 0;
    let mut index = RevisionCursor::after(since);
    while let Some((revision, name)) = index.next(rows)? {
        let name = name.as_str().to_owned();
        let restorable = super::deleted_policies(rows, &name)?.iter().map(|it| it.created_revision).collect();
        let change = PolicyChange { policy: policy(rows, &name)?, name, revision, restorable };
        bytes += codec::encode(&change).len();
        if let Some(last) = changes.last()
            && bytes > bytes_max as usize
        {
            return Ok((last.revision, changes, head));
        }
        changes.push(change);
    }
    Ok((head.max(since), changes, head))
}
