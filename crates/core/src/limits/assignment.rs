//! An assignment gives a key its plan and the anchor of its periods. It is a row beside the key's counter, and never expires. It
//! goes with its policy.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Allowance, Anchor, Meter, Refusal,
    bounds::ASSIGNMENTS_MAX,
    chain::PolicyChain,
    counter::{Counter, Subject},
    turn::{Turn, View, read_chain},
};
use crate::{
    codec::{self, keys},
    rows::{ReadRows, RowsError, Table, corrupt, decode, read},
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub plan: Option<String>,
    pub anchor: Option<Anchor>,
}

/// Changes the assignments of keys on this shard, all or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignCommand {
    pub policy: String,
    /// A shard that still has an earlier policy of this name refuses the command.
    pub created_revision: u64,
    pub changes: Vec<AssignmentChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentChange {
    pub key: String,
    pub plan: Change<String>,
    pub anchor: Change<Anchor>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change<T> {
    Keep,
    Remove,
    Set(T),
}

/// Reads the assignments of a policy on one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentsQuery {
    pub policy: String,
    pub which: WhichAssignments,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WhichAssignments {
    Key(String),
    /// In the order of their keys.
    Page {
        after: Option<String>,
        limit: u32,
    },
}

impl<T: Clone> Change<T> {
    fn apply(&self, value: &mut Option<T>) {
        match self {
            Change::Keep => {}
            Change::Remove => *value = None,
            Change::Set(new) => *value = Some(new.clone()),
        }
    }
}

impl AssignCommand {
    /// Returns why nothing was changed.
    pub(crate) fn apply(&self, turn: &mut Turn<'_>) -> Result<Option<Refusal>, RowsError> {
        let policy = || self.policy.clone();
        let Some(chain) = turn.chain(&self.policy)? else {
            return Ok(Some(Refusal::PolicyNotFound { policy: policy() }));
        };
        for change in &self.changes {
            if chain.created_revision != self.created_revision || !turn.has(&chain, &self.policy, &change.key) {
                return Ok(Some(Refusal::Misplaced { policy: policy() }));
            }
            if let Change::Set(plan) = &change.plan
                && !chain.newest().spec.more.plans.contains_key(plan)
            {
                return Ok(Some(Refusal::PlanNotFound { policy: policy(), plan: plan.clone() }));
            }
        }
        for change in &self.changes {
            change.apply(turn, Subject { chain: &chain, policy: &self.policy, key: &change.key })?;
        }
        Ok(None)
    }
}

impl AssignmentChange {
    fn apply(&self, turn: &mut Turn<'_>, of: Subject<'_>) -> Result<(), RowsError> {
        let row = keys::assignment(of.policy, of.chain.created_revision, of.key);
        let before: Assignment = read(turn.rows, &row)?.unwrap_or_default();
        let mut after = before.clone();
        self.plan.apply(&mut after.plan);
        self.anchor.apply(&mut after.anchor);
        if after == before {
            return Ok(());
        }
        let newest = of.chain.newest();
        let mut found = turn.view().counter_under(of, newest.spec.more.known(before.plan.as_deref()), &before)?;
        match after == Assignment::default() {
            true => turn.rows.delete(Table::State, row),
            false => turn.rows.put(Table::State, row, codec::encode(&after)),
        }
        let plan = newest.spec.more.known(after.plan.as_deref());
        // A bucket whose key is denied now goes on refilling under the plan that it had. A new anchor changes no plan either.
        let is_denied = newest.counted(of.key, plan) == Allowance::Deny && matches!(found.value, Counter::Bucket(_));
        let plan = if is_denied || after.plan == before.plan { found.value.plan() } else { plan }.map(str::to_owned);
        turn.view().switch(of, &mut found.value, plan.as_deref())?;
        if let (Counter::Quota(quota), Meter::Quota(calendar)) = (&mut found.value, &newest.spec.more.meter) {
            quota.catch_up(turn.view(), calendar, after.anchor, of.terms(plan.as_deref()).burst())?;
        }
        let terms = of.terms(plan.as_deref());
        turn.note_switch(&found.row);
        if found.exists || found.value.left(&terms) < terms.burst() {
            turn.put_counter(of, found);
        }
        Ok(())
    }
}

impl View<'_> {
    pub(super) fn assignment(&self, of: Subject<'_>) -> Result<Assignment, RowsError> {
        if !of.chain.may_have_assignments() {
            return Ok(Assignment::default());
        }
        Ok(read(self.rows, &keys::assignment(of.policy, of.chain.created_revision, of.key))?.unwrap_or_default())
    }
}

impl AssignmentsQuery {
    pub(crate) fn answer(&self, rows: &dyn ReadRows) -> Result<Vec<(String, Assignment)>, RowsError> {
        let Some(chain) = read_chain(rows, &self.policy)? else { return Ok(Vec::new()) };
        let row = |key: &str| keys::assignment(&self.policy, chain.created_revision, key);
        match &self.which {
            WhichAssignments::Key(key) => Ok(read(rows, &row(key))?.map(|it| (key.clone(), it)).into_iter().collect()),
            WhichAssignments::Page { after, limit } => {
                let (prefix, limit) = (row(""), (*limit as usize).min(ASSIGNMENTS_MAX + 1));
                let found = rows.scan(Table::State, &prefix, after.as_deref().map(row).as_deref(), limit)?;
                let key = |row: &Bytes| String::from_utf8_lossy(&row[prefix.len()..]).into_owned();
                found.iter().map(|(row, value)| Ok((key(row), decode(row, value)?))).collect()
            }
        }
    }
}

impl Turn<'_> {
    /// Has the assignments of a policy that is gone removed, piece by piece.
    pub(super) fn begin_clearing(&mut self, policy: &str, chain: &PolicyChain) -> Result<(), RowsError> {
        let prefix = keys::assignment(policy, chain.created_revision, "");
        if !self.rows.scan(Table::State, &prefix, None, 1)?.is_empty() {
            self.rows.put(Table::Expiry, keys::due(self.now.plus_us(1), &prefix), Bytes::new());
        }
        Ok(())
    }

    /// Removes the assignments behind the row `after`, and files the last of them so that the next piece goes on there. Returns
    /// how many it removed.
    pub(crate) fn clear_assignments(&mut self, after: &Bytes) -> Result<usize, RowsError> {
        let prefix = keys::assignments_of(after).ok_or_else(|| corrupt(Table::Expiry, after, "no assignment's key"))?;
        let found = self.rows.scan(Table::State, prefix, Some(after), ASSIGNMENTS_MAX)?;
        if let Some((last, _)) = found.last() {
            self.rows.put(Table::Expiry, keys::due(self.now.plus_us(1), last), Bytes::new());
        }
        found.iter().for_each(|(row, _)| self.rows.delete(Table::State, row.clone()));
        Ok(found.len())
    }
}
