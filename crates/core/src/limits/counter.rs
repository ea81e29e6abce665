//! A counter is what a policy has for one key: a bucket, a quota or slots. Commands treat them alike.

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{
    Allowance, Assignment, Bucket, ItemResult, Meter, Refusal, Terms,
    bounds::{FULL_BUCKET_SLACK_US, QUOTA_SLACK_US},
    chain::PolicyChain,
    pending::Pending,
    quota::Quota,
    slots::Slots,
    turn::{Found, Turn, View},
};
use crate::{
    codec::keys,
    format::Format,
    rows::{RowsError, read},
    time::ShardTime,
};

/// A key under a policy.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) chain: &'a PolicyChain,
    pub(super) policy: &'a str,
    pub(super) key: &'a str,
}

#[derive(Debug)]
pub(super) enum Counter {
    Bucket(Bucket),
    Quota(Quota),
    Slots(Slots),
}

impl Subject<'_> {
    /// Returns the terms of a key with this plan. A denied key has none of its own, so it gets the policy's.
    pub(super) fn terms(&self, plan: Option<&str>) -> Terms {
        match self.chain.newest().counted(self.key, plan) {
            Allowance::Limit(terms) => terms,
            _ => self.chain.newest().spec.terms(),
        }
    }
}

impl View<'_> {
    /// Returns the counter as it stands now, under the plan that it was last counted under. A new one has the assigned plan.
    pub(super) fn counter(&self, of: Subject<'_>) -> Result<Found<Counter>, RowsError> {
        let assignment = self.assignment(of)?;
        self.counter_under(of, of.chain.newest().spec.more.known(assignment.plan.as_deref()), &assignment)
    }

    /// Works like [`View::counter`], but a new counter has this plan.
    pub(super) fn counter_under(
        &self,
        of: Subject<'_>,
        plan: Option<&str>,
        assignment: &Assignment,
    ) -> Result<Found<Counter>, RowsError> {
        let created = of.chain.created_revision;
        match &of.chain.newest().spec.more.meter {
            Meter::Rate => Ok(self.bucket_under(of, plan)?.map(Counter::Bucket)),
            Meter::Quota(calendar) => {
                let is_own = |quota: &Quota| quota.created_revision == created;
                let mut found = self.own_or(keys::quota(of.policy, of.key), is_own, || Quota::new(created, plan))?;
                let limit = of.terms(found.value.plan.as_deref()).burst();
                found.value.catch_up(*self, calendar, assignment.anchor, limit)?;
                Ok(found.map(Counter::Quota))
            }
            Meter::Slots => {
                let (is_own, new) =
                    (|it: &Slots| it.created_revision == created, || Slots::new(created, plan, self.now));
                let mut found = self.own_or(keys::slots(of.policy, of.key), is_own, new)?;
                found.value.pending.lapse(self.now);
                Ok(found.map(Counter::Slots))
            }
        }
    }

    /// A row of a policy that was deleted and created again counts as absent.
    fn own_or<T: DeserializeOwned>(
        &self,
        row: Bytes,
        is_own: impl FnOnce(&T) -> bool,
        new: impl FnOnce() -> T,
    ) -> Result<Found<T>, RowsError> {
        let stored: Option<T> = read(self.rows, &row)?;
        Ok(Found { row, exists: stored.is_some(), value: stored.filter(is_own).unwrap_or_else(new) })
    }

    /// Counts under another plan from now on. What was used stays used.
    pub(super) fn switch(&self, of: Subject<'_>, counter: &mut Counter, plan: Option<&str>) -> Result<(), RowsError> {
        match counter {
            Counter::Bucket(bucket) => bucket.switch(of, &self.bucket_without_row(of, plan)?, self.succession),
            Counter::Quota(Quota { plan: own, .. }) | Counter::Slots(Slots { plan: own, .. }) => {
                *own = plan.map(str::to_owned);
            }
        }
        Ok(())
    }
}

impl Turn<'_> {
    /// Writes a counter, and tells of the thresholds that it has reached.
    pub(super) fn put_counter(&mut self, of: Subject<'_>, mut found: Found<Counter>) {
        self.tell_thresholds(of, &mut found.value, false);
        let (Found { row, exists, value }, now) = (found, self.now);
        let due = value.kept_until(now).unwrap_or(now.plus_us(FULL_BUCKET_SLACK_US));
        match value {
            Counter::Bucket(value) => self.put_bucket(Found { row, exists, value }, of.chain, of.key),
            Counter::Quota(value) => self.put_expiring(Found { row, exists, value }, due),
            Counter::Slots(value) => self.put_expiring(Found { row, exists, value }, due),
        }
    }

    pub(super) fn tell_thresholds(&mut self, of: Subject<'_>, counter: &mut Counter, is_refused: bool) {
        if let Counter::Quota(quota) = counter
            && let Allowance::Limit(terms) = of.chain.newest().counted(of.key, quota.plan.as_deref())
        {
            self.state.reached.extend(quota.take_reached((of.policy, of.key), terms.burst(), is_refused));
        }
    }
}

impl Counter {
    pub(super) fn plan(&self) -> Option<&str> {
        match self {
            Counter::Bucket(bucket) => bucket.plan(),
            Counter::Quota(Quota { plan, .. }) | Counter::Slots(Slots { plan, .. }) => plan.as_deref(),
        }
    }

    pub(super) fn epoch(&self) -> u64 {
        match self {
            Counter::Bucket(Bucket { epoch, .. })
            | Counter::Quota(Quota { epoch, .. })
            | Counter::Slots(Slots { epoch, .. }) => *epoch,
        }
    }

    pub(super) fn pending(&mut self) -> &mut Pending {
        match self {
            Counter::Bucket(bucket) => &mut bucket.more.pending,
            Counter::Quota(Quota { pending, .. }) | Counter::Slots(Slots { pending, .. }) => pending,
        }
    }

    /// Refuses a quota whose present period is not known.
    pub(super) fn expect_current(&self, of: Subject<'_>) -> Result<(), Refusal> {
        match (self, &of.chain.newest().spec.more.meter) {
            (Counter::Quota(quota), Meter::Quota(calendar)) if !quota.is_current() => {
                Err(Refusal::NoDate { time_zone: calendar.time_zone.clone() })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn left(&self, terms: &Terms) -> u64 {
        match self {
            Counter::Bucket(bucket) => bucket.left(terms),
            Counter::Quota(quota) => quota.left(terms.burst()),
            Counter::Slots(slots) => slots.left(terms.burst()),
        }
    }

    /// Returns whether `cost` would fit if every hold were given back.
    pub(super) fn fits_without_holds(&self, terms: &Terms, cost: u64) -> bool {
        match self {
            Counter::Bucket(bucket) => bucket.fits_without_holds(terms, cost),
            Counter::Quota(quota) => quota.fits_without(terms.burst(), cost, quota.pending.in_holds()),
            Counter::Slots(slots) => slots.fits_without(terms.burst(), cost, slots.pending.in_holds()),
        }
    }

    /// Takes a cost that fits. Slots are taken by their leases alone.
    pub(super) fn take(&mut self, terms: &Terms, cost: u64) {
        match self {
            Counter::Bucket(bucket) => bucket.take(terms, cost),
            Counter::Quota(quota) => quota.take(cost),
            Counter::Slots(_) => {}
        }
    }

    /// Takes a cost, and leaves a debt if it doesn't fit.
    pub(super) fn charge(&mut self, terms: &Terms, cost: u64) {
        match self {
            Counter::Bucket(bucket) => bucket.charge(terms, cost),
            Counter::Quota(quota) => quota.charge(terms.burst(), cost),
            Counter::Slots(_) => {}
        }
    }

    /// Gives back what was taken at `taken_at` in `epoch`, and returns how much of it arrived.
    pub(super) fn give_back(&mut self, epoch: u64, taken_at: ShardTime, cost: u64) -> u64 {
        match self {
            Counter::Bucket(bucket) => bucket.refund(epoch, taken_at, cost),
            Counter::Quota(quota) => quota.give_back(epoch, cost),
            Counter::Slots(_) => 0,
        }
    }

    pub(super) fn reset(&mut self, terms: Terms, now: ShardTime) {
        match self {
            Counter::Bucket(bucket) => bucket.reset(terms),
            Counter::Quota(quota) => quota.reset(now),
            Counter::Slots(slots) => slots.reset(now),
        }
    }

    /// Returns when the row of a quota or of slots is to be looked at, or `None` if it can go. Buckets have rules of their own.
    pub(super) fn kept_until(&self, now: ShardTime) -> Option<ShardTime> {
        match self {
            Counter::Bucket(_) => None,
            Counter::Quota(quota) => quota.needed_for_us().map(|us| now.plus_us(us).plus_us(QUOTA_SLACK_US)),
            Counter::Slots(slots) => slots.pending.reserved.last_end().map(|end| end.plus_us(FULL_BUCKET_SLACK_US)),
        }
    }

    pub(super) fn report(&self, terms: &Terms, cost: u64, allowed: bool, at: (ShardTime, Format)) -> ItemResult {
        match self {
            Counter::Bucket(bucket) => bucket.report(terms, cost, allowed, at.1),
            Counter::Quota(quota) => quota.report(terms.burst(), cost, allowed),
            Counter::Slots(slots) => slots.report(terms.burst(), cost, allowed, at.0),
        }
    }
}
