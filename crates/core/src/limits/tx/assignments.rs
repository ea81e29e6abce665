//! Assignments, which give a key its plan and the anchor of its periods. An assignment is a separate row on the shard
//! of the key's counter. It never expires, and is deleted with its policy.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LimitsTx, LimitsView, read_chain};
use crate::codec::keys::{self, Kind};
use crate::limits::bounds::ASSIGNMENTS_MAX;
use crate::limits::counter::KeyWithPolicy;
use crate::limits::policy::{PeriodAnchor, PolicyChain};
use crate::rows::{ReadRows, RowsError, Table, corruption_error, decode, read};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub plan: Option<String>,
    pub anchor: Option<PeriodAnchor>,
}

/// A query for the assignments of a policy on one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentsQuery {
    pub policy: String,
    pub which: AssignmentSelector,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssignmentSelector {
    Key(String),
    /// One page of assignments, sorted by key.
    Page {
        after: Option<String>,
        limit: u32,
    },
}

impl LimitsView<'_> {
    pub(crate) fn assignment(&self, key_with_policy: &KeyWithPolicy<'_>) -> Result<Assignment, RowsError> {
        if !key_with_policy.chain.may_have_assignments() {
            return Ok(Assignment::default());
        }
        Ok(read(
            self.rows,
            &keys::assignment(key_with_policy.policy, key_with_policy.chain.created_revision, key_with_policy.key),
        )?
        .unwrap_or_default())
    }
}

impl AssignmentsQuery {
    pub(crate) fn answer(&self, rows: &dyn ReadRows) -> Result<Vec<(String, Assignment)>, RowsError> {
        let Some(chain) = read_chain(rows, &self.policy)? else { return Ok(Vec::new()) };
        let row = |key: &str| keys::assignment(&self.policy, chain.created_revision, key);
        match &self.which {
            AssignmentSelector::Key(key) => {
                Ok(read(rows, &row(key))?.map(|it| (key.clone(), it)).into_iter().collect())
            }
            AssignmentSelector::Page { after, limit } => {
                let (prefix, limit) = (row(""), (*limit as usize).min(ASSIGNMENTS_MAX + 1));
                let found = rows.scan(Table::State, &prefix, after.as_deref().map(row).as_deref(), limit)?;
                let key = |row: &Bytes| String::from_utf8_lossy(&row[prefix.len()..]).into_owned();
                found.iter().map(|(row, value)| Ok((key(row), decode(row, value)?))).collect()
            }
        }
    }
}

impl LimitsTx<'_> {
    /// Schedules the removal, in batches, of those rows of a purged policy that don't expire by themselves.
    pub(crate) fn schedule_policy_purge(&mut self, policy: &str, chain: &PolicyChain) -> Result<(), RowsError> {
        self.record_purge(policy, chain)?;
        for kind in Kind::DELETED_WITH_POLICY {
            let prefix = keys::generation_key(kind, policy, chain.created_revision, &[]);
            if !self.rows.scan(Table::State, &prefix, None, 1)?.is_empty() {
                self.rows.put(Table::Expiry, keys::expiry_entry(self.now.plus_us(1), &prefix), Bytes::new());
            }
        }
        Ok(())
    }

    /// Removes the next batch of a purged policy's rows after the row `after`, and schedules the following batch.
    /// Returns how many it removed.
    pub(crate) fn purge_batch(&mut self, after: &Bytes) -> Result<usize, RowsError> {
        let prefix =
            keys::generation_prefix(after).ok_or_else(|| corruption_error(Table::Expiry, after, "names no policy"))?;
        let found = self.rows.scan(Table::State, prefix, Some(after), ASSIGNMENTS_MAX)?;
        if let Some((last, _)) = found.last() {
            self.rows.put(Table::Expiry, keys::expiry_entry(self.now.plus_us(1), last), Bytes::new());
        }
        found.iter().for_each(|(row, _)| self.rows.delete(Table::State, row.clone()));
        Ok(found.len())
    }
}
