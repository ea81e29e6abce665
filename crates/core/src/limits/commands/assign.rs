//! Changes the plans and the anchors of keys.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, keys},
    format::{Capability, Format},
    limits::{
        counter::{Counter, Subject, bucket::PlanState},
        policy::{calendar::Anchor, spec::Meter, terms::Allowance},
        results::Refusal,
        tx::{LimitsTx, assignments::Assignment},
    },
    rows::{RowsError, Table, read},
};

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
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<Option<Refusal>, RowsError> {
        let policy = || self.policy.clone();
        let Some(chain) = tx.chain(&self.policy)? else {
            return Ok(Some(Refusal::PolicyNotFound { policy: policy() }));
        };
        for change in &self.changes {
            if chain.created_revision != self.created_revision || !tx.has(&chain, &self.policy, &change.key) {
                return Ok(Some(Refusal::Misplaced { policy: policy() }));
            }
            if let Change::Set(plan) = &change.plan
                && !chain.newest().spec.options.plans.contains_key(plan)
            {
                return Ok(Some(Refusal::PlanNotFound { policy: policy(), plan: plan.clone() }));
            }
        }
        // The count of a quota goes over to the new plan and anchor at the present date.
        if Format::of(tx.rows)?.has(Capability::DatedQuotas)
            && let Some(first) = self.changes.first()
        {
            let of = Subject { chain: &chain, policy: &self.policy, key: &first.key };
            if let Err(refusal) = tx.view().counter(of)?.value.expect_current(of) {
                return Ok(Some(refusal));
            }
        }
        for change in &self.changes {
            change.apply(tx, Subject { chain: &chain, policy: &self.policy, key: &change.key })?;
        }
        Ok(None)
    }
}

impl AssignmentChange {
    fn apply(&self, tx: &mut LimitsTx<'_>, of: Subject<'_>) -> Result<(), RowsError> {
        let row = keys::assignment(of.policy, of.chain.created_revision, of.key);
        let before: Assignment = read(tx.rows, &row)?.unwrap_or_default();
        let mut after = before.clone();
        self.plan.apply(&mut after.plan);
        self.anchor.apply(&mut after.anchor);
        if after == before {
            return Ok(());
        }
        let newest = of.chain.newest();
        let mut found = tx.view().counter_under(of, newest.spec.options.known(before.plan.as_deref()), &before)?;
        match after == Assignment::default() {
            true => tx.rows.delete(Table::State, row),
            false => tx.rows.put(Table::State, row, codec::encode(&after)),
        }
        let plan = newest.spec.options.known(after.plan.as_deref());
        // A bucket whose key is denied now goes on refilling under the plan that it had. A new anchor changes no plan either.
        let is_denied = newest.counted(of.key, plan) == Allowance::Deny && matches!(found.value, Counter::Bucket(_));
        let plan = if is_denied || after.plan == before.plan { found.value.plan() } else { plan }.map(str::to_owned);
        tx.view().switch(of, &mut found.value, plan.as_deref())?;
        if let Counter::Bucket(bucket) = &mut found.value
            && is_denied
            && Format::of(tx.rows)?.has(Capability::ExactDebits)
        {
            bucket.books.plan_state = PlanState::Withdrawn;
        }
        if let (Counter::Quota(quota), Meter::Quota(calendar)) = (&mut found.value, &newest.spec.options.meter) {
            quota.move_anchor(tx.view().schedule(of, calendar, after.anchor))?;
        }
        let terms = of.terms(plan.as_deref());
        tx.note_switch(&found.row);
        if found.exists || found.value.left(&terms) < terms.burst() {
            tx.put_counter(of, found);
        }
        Ok(())
    }
}
