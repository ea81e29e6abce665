//! Reads and writes the rows of buckets.

use bytes::Bytes;

use super::{LimitsTx, LimitsView, LoadedRow};
use crate::limits::bounds::{BUCKET_RECHECK_US, FROZEN_BUCKET_RECHECK_US, FULL_BUCKET_SLACK_US};
use crate::limits::counter::{Bucket, KeyWithPolicy, PlanState};
use crate::limits::policy::{EffectiveRule, PolicyChain};
use crate::rows::{ReadRows, RowsError, read};
use crate::{codec::keys, time::ShardTime};

/// Reads the stored default bucket of a policy or a plan, which keys without a row start from.
pub(crate) fn read_default_bucket(
    rows: &dyn ReadRows,
    key_with_policy: &KeyWithPolicy<'_>,
    plan: Option<&str>,
) -> Result<Option<Bucket>, RowsError> {
    let stored = if key_with_policy.chain.may_have_default_bucket() {
        read(rows, &keys::default_bucket(key_with_policy.policy, plan))?
    } else {
        None
    };
    Ok(stored.filter(|bucket: &Bucket| bucket.created_revision == key_with_policy.chain.created_revision))
}

impl LimitsView<'_> {
    pub(crate) fn bucket_without_row(
        &self,
        key_with_policy: &KeyWithPolicy<'_>,
        plan: Option<&str>,
    ) -> Result<Bucket, RowsError> {
        Ok(Bucket::without_row(
            key_with_policy,
            plan,
            read_default_bucket(self.rows, key_with_policy, plan)?,
            self.leader_history,
            self.now,
        ))
    }

    /// Loads a key's bucket and brings it up to date. If it has no row, it starts under the assigned plan.
    pub(crate) fn bucket(&self, key_with_policy: &KeyWithPolicy<'_>) -> Result<LoadedRow<Bucket>, RowsError> {
        self.bucket_with_plan(
            key_with_policy,
            key_with_policy.spec().known_plan(self.assignment(key_with_policy)?.plan.as_deref()),
        )
    }

    /// Loads a key's bucket and brings it up to date. If it has no row, it starts under `plan`.
    pub(crate) fn bucket_with_plan(
        &self,
        key_with_policy: &KeyWithPolicy<'_>,
        plan: Option<&str>,
    ) -> Result<LoadedRow<Bucket>, RowsError> {
        let row = keys::bucket(key_with_policy.policy, key_with_policy.key);
        let stored: Option<Bucket> = match self.memory.and_then(|memory| memory.bucket(&row)) {
            None => read(self.rows, &row)?,
            cached => cached,
        };
        let exists = stored.is_some();
        let mut value = match stored.filter(|bucket| bucket.created_revision == key_with_policy.chain.created_revision)
        {
            Some(mut bucket) => {
                if bucket.accounting.plan_state == PlanState::Unknown {
                    (bucket.accounting.plan, bucket.accounting.plan_state) =
                        (plan.map(str::to_owned), PlanState::InUse);
                }
                bucket.catch_up(&key_with_policy.chain, key_with_policy.key, self.leader_history, self.now);
                bucket
            }
            None => self.bucket_without_row(key_with_policy, plan)?,
        };
        value.held = self.held.get(&row).copied().unwrap_or(0);
        Ok(LoadedRow { row, exists, value })
    }
}

impl LimitsTx<'_> {
    /// Records that a bucket has changed its plan, which has charged the tokens held in memory. The leader then reloads
    /// the bucket.
    pub(crate) fn record_plan_switch(&mut self, row: &Bytes) {
        self.state.held.remove(row);
        self.state.applied.switched.push(row.clone());
    }

    pub(crate) fn put_bucket(&mut self, key_with_policy: &KeyWithPolicy<'_>, mut found: LoadedRow<Bucket>) {
        let rule = key_with_policy.counter_rule(found.value.plan());
        self.prepare_bucket_write(&mut found.value, &key_with_policy.chain, rule);
        self.state.applied.buckets.push((found.row.clone(), found.value.clone()));
        let due = if found.exists { self.now } else { self.next_bucket_expiry_check(&found.value, rule) };
        self.put_expiring(found, due);
    }

    /// Prepares a bucket for being written: it sets or clears the advance that old rows store, and adds the bucket's
    /// debits to the entry's total.
    pub(crate) fn prepare_bucket_write(&mut self, bucket: &mut Bucket, chain: &PolicyChain, rule: EffectiveRule) {
        if let EffectiveRule::Limit(effective_limit) = rule {
            bucket.set_row_advance(&effective_limit, chain.spec().escrow_in_effect(), &self.leader_history);
        }
        let taken = &mut self.state.applied.taken_by_debits;
        *taken = taken.saturating_add(bucket.taken_by_debits);
    }

    /// Returns when expiry should next check whether a bucket's row can be deleted.
    pub(crate) fn next_bucket_expiry_check(&self, bucket: &Bucket, rule: EffectiveRule) -> ShardTime {
        match rule {
            EffectiveRule::Limit(effective_limit) => {
                let needed_for_us = bucket.full_after_us(&effective_limit).max(bucket.ban_left_us().unwrap_or(0));
                self.now.plus_us(needed_for_us.saturating_add(FULL_BUCKET_SLACK_US).min(BUCKET_RECHECK_US))
            }
            _ if bucket.is_full(rule) => self.now.plus_us(FULL_BUCKET_SLACK_US),
            _ => self.now.plus_us(FROZEN_BUCKET_RECHECK_US),
        }
    }
}
