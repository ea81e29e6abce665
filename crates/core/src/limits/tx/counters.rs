//! Reads and writes the counters of keys.

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{Found, LimitsTx, View, assignments::Assignment};
use crate::{
    codec::keys,
    format::Format,
    limits::{
        bounds::FULL_BUCKET_SLACK_US,
        counter::{
            Counter, Subject,
            quota::{Quota, periods::Schedule},
            slots::Slots,
        },
        policy::{
            calendar::{Anchor, Calendar},
            spec::Meter,
            terms::Allowance,
        },
    },
    rows::{RowsError, read},
};

impl View<'_> {
    /// Returns the counter as it stands now, under the plan that it was last counted under. A new one has the assigned plan.
    pub(crate) fn counter(&self, of: Subject<'_>) -> Result<Found<Counter>, RowsError> {
        let assignment = self.assignment(of)?;
        self.counter_under(of, of.chain.newest().spec.options.known(assignment.plan.as_deref()), &assignment)
    }

    /// Works like [`View::counter`], but a new counter has this plan.
    pub(crate) fn counter_under(
        &self,
        of: Subject<'_>,
        plan: Option<&str>,
        assignment: &Assignment,
    ) -> Result<Found<Counter>, RowsError> {
        let created = of.chain.created_revision;
        match &of.chain.newest().spec.options.meter {
            Meter::Rate => Ok(self.bucket_under(of, plan)?.map(Counter::Bucket)),
            Meter::Quota(calendar) => {
                let is_own = |quota: &Quota| quota.created_revision == created;
                let mut found = self.own_or(keys::quota(of.policy, of.key), is_own, || Quota::new(created, plan))?;
                found.value.catch_up(self.schedule(of, calendar, assignment.anchor))?;
                Ok(found.map(Counter::Quota))
            }
            Meter::Slots => {
                let (is_own, new) =
                    (|it: &Slots| it.created_revision == created, || Slots::new(created, plan, self.now));
                let mut found = self.own_or(keys::slots(of.policy, of.key), is_own, new)?;
                found.value.ledger.lapse(self.now);
                Ok(found.map(Counter::Slots))
            }
        }
    }

    pub(crate) fn schedule<'s>(
        &'s self,
        of: Subject<'s>,
        calendar: &'s Calendar,
        anchor: Option<Anchor>,
    ) -> Schedule<'s> {
        Schedule { of, calendar, anchor, rows: self.rows, now: self.now, term: self.succession.term }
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
    pub(crate) fn switch(&self, of: Subject<'_>, counter: &mut Counter, plan: Option<&str>) -> Result<(), RowsError> {
        match counter {
            Counter::Bucket(bucket) => {
                bucket.switch(of, &self.bucket_without_row(of, plan)?, self.succession, Format::of(self.rows)?)
            }
            Counter::Quota(Quota { plan: own, .. }) | Counter::Slots(Slots { plan: own, .. }) => {
                *own = plan.map(str::to_owned);
            }
        }
        Ok(())
    }
}

impl LimitsTx<'_> {
    /// Writes a counter, and tells of the thresholds that it has reached.
    pub(crate) fn put_counter(&mut self, of: Subject<'_>, mut found: Found<Counter>) {
        self.tell_thresholds(of, &mut found.value, false);
        let (Found { row, exists, value }, now) = (found, self.now);
        let due = value.kept_until(now).unwrap_or(now.plus_us(FULL_BUCKET_SLACK_US));
        match value {
            Counter::Bucket(value) => self.put_bucket(Found { row, exists, value }, of.chain, of.key),
            Counter::Quota(value) => self.put_expiring(Found { row, exists, value }, due),
            Counter::Slots(value) => self.put_expiring(Found { row, exists, value }, due),
        }
    }

    pub(crate) fn tell_thresholds(&mut self, of: Subject<'_>, counter: &mut Counter, is_refused: bool) {
        if let Counter::Quota(quota) = counter
            && let Allowance::Limit(terms) = of.chain.newest().counted(of.key, quota.plan.as_deref())
        {
            self.state.reached.extend(quota.take_reached((of.policy, of.key), terms.burst(), is_refused));
        }
    }
}
