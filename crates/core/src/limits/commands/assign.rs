//! Changes the plans and the period anchors that are assigned to keys.

use serde::{Deserialize, Serialize};

use crate::codec::keys;
use crate::limits::counter::{Counter, KeyWithPolicy, PlanState};
use crate::limits::policy::{EffectiveRule, PeriodAnchor};
use crate::limits::results::LimitRefusal;
use crate::limits::tx::{Assignment, LimitsTx, LimitsTxError};
use crate::rows::{RowsError, Table, read};

/// Changes the assignments of keys on this shard, all or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignCommand {
    pub policy: String,
    /// The revision that created the policy. A shard that still has an earlier policy of this name refuses the command.
    pub created_revision: u64,
    pub changes: Vec<AssignmentChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentChange {
    pub key: String,
    pub plan: AssignmentUpdate<String>,
    pub anchor: AssignmentUpdate<PeriodAnchor>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssignmentUpdate<T> {
    Keep,
    Remove,
    Set(T),
}

impl<T: Clone> AssignmentUpdate<T> {
    fn apply(&self, value: &mut Option<T>) {
        match self {
            AssignmentUpdate::Keep => {}
            AssignmentUpdate::Remove => *value = None,
            AssignmentUpdate::Set(new) => *value = Some(new.clone()),
        }
    }
}

impl AssignCommand {
    /// Applies all changes, or returns the reason why none was applied.
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<Option<LimitRefusal>, RowsError> {
        self.assign(tx).err().map(LimitsTxError::into_refusal).transpose()
    }

    fn assign(&self, tx: &mut LimitsTx<'_>) -> Result<(), LimitsTxError> {
        let (policy, mut keys_with_policy) = (|| self.policy.clone(), Vec::new());
        tx.policy_chain(&self.policy)?.ok_or_else(|| LimitRefusal::PolicyNotFound { policy: policy() })?;
        for change in &self.changes {
            let key_with_policy = tx.local_key_with_policy(&self.policy, &change.key)?;
            match &change.plan {
                _ if key_with_policy.chain.created_revision != self.created_revision => {
                    Err(LimitRefusal::Misplaced { policy: policy() })
                }
                AssignmentUpdate::Set(plan) if !key_with_policy.spec().plans.contains_key(plan) => {
                    Err(LimitRefusal::PlanNotFound { policy: policy(), plan: plan.clone() })
                }
                _ => Ok(()),
            }?;
            keys_with_policy.push(key_with_policy);
        }
        // A quota's count moves to the new plan and anchor as of today, so the shard must know the date.
        if let (Some(key_with_policy), false) = (keys_with_policy.first(), tx.view().format()?.has_undated_edits()) {
            tx.view().counter(key_with_policy)?.value.require_current_period(key_with_policy)?;
        }
        Ok(self
            .changes
            .iter()
            .zip(&keys_with_policy)
            .try_for_each(|(change, key_with_policy)| change.apply(tx, key_with_policy))?)
    }
}

impl AssignmentChange {
    fn apply(&self, tx: &mut LimitsTx<'_>, key_with_policy: &KeyWithPolicy<'_>) -> Result<(), RowsError> {
        let row = keys::assignment(key_with_policy.policy, key_with_policy.chain.created_revision, key_with_policy.key);
        let before: Assignment = read(tx.rows, &row)?.unwrap_or_default();
        let mut after = before.clone();
        self.plan.apply(&mut after.plan);
        self.anchor.apply(&mut after.anchor);
        if after == before {
            return Ok(());
        }
        let mut found = tx.view().counter_with_plan(
            key_with_policy,
            key_with_policy.spec().known_plan(before.plan.as_deref()),
            before.anchor,
        )?;
        match after == Assignment::default() {
            true => tx.rows.delete(Table::State, row),
            false => tx.put(row, &after),
        }
        let plan = key_with_policy.spec().known_plan(after.plan.as_deref());
        // If the new plan denies the key, its bucket keeps refilling under the previous plan. Changing only the anchor
        // also leaves the counter's plan alone.
        let is_denied =
            key_with_policy.counter_rule(plan) == EffectiveRule::Deny && matches!(found.value, Counter::Bucket(_));
        let plan = if is_denied || after.plan == before.plan { found.value.plan() } else { plan }.map(str::to_owned);
        tx.view().switch_plan(key_with_policy, &mut found.value, plan.as_deref())?;
        match &mut found.value {
            Counter::Bucket(bucket) if is_denied && !tx.view().format()?.has_inexact_debits() => {
                bucket.accounting.plan_state = PlanState::Withdrawn;
            }
            Counter::Quota(quota) => tx.view().catch_up_quota(key_with_policy, quota, after.anchor, true)?,
            Counter::Bucket(_) | Counter::Slots(_) => {}
        }
        let effective_limit = key_with_policy.effective_limit(plan.as_deref());
        tx.record_plan_switch(&found.row);
        if found.exists || found.value.remaining(&effective_limit) < effective_limit.limit() {
            tx.put_counter(key_with_policy, found)?;
        }
        Ok(())
    }
}
