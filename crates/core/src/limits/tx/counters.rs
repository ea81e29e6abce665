//! Reads and writes the counters of keys.

use super::{Assignment, LimitsTx, LimitsView, LoadedRow};
use crate::limits::bounds::FULL_BUCKET_SLACK_US;
use crate::limits::counter::{Counter, KeyWithPolicy, PeriodContext, Quota, Slots};
use crate::limits::policy::{EffectiveRule, PeriodAnchor, PolicyKind};
use crate::{codec::keys, rows::RowsError};

impl LimitsView<'_> {
    /// Loads a key's counter and brings it up to date, under the plan that it was last counted under. A new counter
    /// gets the assigned plan.
    pub(crate) fn counter(&self, key_with_policy: &KeyWithPolicy<'_>) -> Result<LoadedRow<Counter>, RowsError> {
        let Assignment { plan, anchor } = self.assignment(key_with_policy)?;
        self.counter_with_plan(key_with_policy, key_with_policy.spec().known_plan(plan.as_deref()), anchor)
    }

    /// Works like [`LimitsView::counter`], but a new counter gets this plan.
    pub(crate) fn counter_with_plan(
        &self,
        key_with_policy: &KeyWithPolicy<'_>,
        plan: Option<&str>,
        anchor: Option<PeriodAnchor>,
    ) -> Result<LoadedRow<Counter>, RowsError> {
        // A row of a policy that was deleted and created again counts as absent.
        let created = key_with_policy.chain.created_revision;
        Ok(match &key_with_policy.spec().kind {
            PolicyKind::TokenBucket | PolicyKind::SlidingWindow => {
                self.bucket_with_plan(key_with_policy, plan)?.map(Counter::Bucket)
            }
            PolicyKind::Quota(_) => {
                let own = |it: Option<Quota>| it.filter(|it| it.created_revision == created);
                let found =
                    self.load_row(key_with_policy.chain.quota_row_key(key_with_policy.policy, key_with_policy.key))?;
                let mut found = found.map(|it| own(it).unwrap_or_else(|| Quota::new(created, plan)));
                self.catch_up_quota(key_with_policy, &mut found.value, anchor, false)?;
                found.map(Counter::Quota)
            }
            PolicyKind::Slots => {
                let own = |it: Option<Slots>| it.filter(|it| it.created_revision == created);
                let found = self.load_row(keys::slots(key_with_policy.policy, key_with_policy.key))?;
                let mut found = found.map(|it| own(it).unwrap_or_else(|| Slots::new(created, plan, self.now)));
                found.value.ledger.expire(self.now);
                found.map(Counter::Slots)
            }
        })
    }

    /// Brings a quota up to the shard's date. `is_new` says that `anchor` has just changed, and that the quota has
    /// caught up under the previous one.
    pub(crate) fn catch_up_quota(
        &self,
        key_with_policy: &KeyWithPolicy<'_>,
        quota: &mut Quota,
        anchor: Option<PeriodAnchor>,
        is_new: bool,
    ) -> Result<(), RowsError> {
        let (Some(calendar), LimitsView { rows, now, .. }) = (key_with_policy.spec().kind.calendar(), *self) else {
            return Ok(());
        };
        quota.catch_up(
            PeriodContext { key_with_policy, calendar, anchor, rows, now, term: self.leader_history.term },
            is_new,
        )
    }

    /// Moves a counter to another plan. The units already used stay used.
    pub(crate) fn switch_plan(
        &self,
        key_with_policy: &KeyWithPolicy<'_>,
        counter: &mut Counter,
        plan: Option<&str>,
    ) -> Result<(), RowsError> {
        match counter {
            Counter::Bucket(it) => it.switch_plan(
                key_with_policy,
                &self.bucket_without_row(key_with_policy, plan)?,
                self.leader_history,
                self.format()?,
            ),
            Counter::Quota(quota) => quota.switch_plan(key_with_policy, plan),
            Counter::Slots(slots) => slots.plan = plan.map(str::to_owned),
        }
        Ok(())
    }
}

impl LimitsTx<'_> {
    /// Writes a counter. For a quota, it also publishes the events that are due, and updates its purchases and period
    /// rows.
    pub(crate) fn put_counter(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        mut found: LoadedRow<Counter>,
    ) -> Result<(), RowsError> {
        if let Some(quota) = found.value.as_quota_mut() {
            self.queue_quota_events(key_with_policy, quota, None);
            self.update_revoked_amounts(key_with_policy, quota)?;
            self.sync_period_rows(key_with_policy, quota)?;
        }
        let (LoadedRow { row, exists, value }, now) = (found, self.now);
        let due = value.next_expiry_check(now).unwrap_or(now.plus_us(FULL_BUCKET_SLACK_US));
        match value {
            Counter::Bucket(value) => self.put_bucket(key_with_policy, LoadedRow { row, exists, value }),
            Counter::Quota(value) => self.put_expiring(LoadedRow { row, exists, value }, due),
            Counter::Slots(value) => self.put_expiring(LoadedRow { row, exists, value }, due),
        }
        Ok(())
    }

    /// Loads a key's quota, and writes back whatever the date and the policy's edits have changed in its row and its
    /// periods.
    pub(super) fn refresh_quota(&mut self, key_with_policy: &KeyWithPolicy<'_>) -> Result<Option<Quota>, RowsError> {
        let LoadedRow { row, exists: true, value: Counter::Quota(mut quota) } = self.view().counter(key_with_policy)?
        else {
            return Ok(None);
        };
        // Credits may have expired, which can cause a shortage event.
        let notices = quota.take_shortage_events(key_with_policy, None);
        let has_events = !notices.is_empty();
        self.state.notices.extend(notices);
        if self.sync_period_rows(key_with_policy, &mut quota)? || quota.has_lagged() || has_events {
            self.put(row, &quota);
        }
        Ok(Some(quota))
    }

    /// Queues the threshold and shortage events that are due for a quota. `refused` is the cost of a check that was
    /// just denied.
    pub(crate) fn queue_quota_events(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        quota: &mut Quota,
        refused: Option<u64>,
    ) {
        if let EffectiveRule::Limit(effective_limit) = key_with_policy.counter_rule(quota.plan.as_deref()) {
            self.state.notices.extend(quota.take_threshold_events(key_with_policy, effective_limit.limit(), refused));
        }
        self.state.notices.extend(quota.take_shortage_events(key_with_policy, refused));
    }
}
