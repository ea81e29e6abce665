//! A counter is what a policy has for one key: a bucket, a quota or slots. Commands treat them alike.

pub(super) mod bucket;
pub(super) mod date;
pub(super) mod fill;
pub(super) mod ledger;
pub(super) mod local;
pub(super) mod quota;
pub(super) mod slots;
pub(super) mod succession;

use self::{
    bucket::{Bucket, PlanState},
    ledger::{Claim, Ledger},
    quota::Quota,
    slots::Slots,
};
use super::{
    bounds::{FULL_BUCKET_SLACK_US, QUOTA_SLACK_US},
    policy::{
        chain::PolicyChain,
        spec::Meter,
        terms::{Allowance, Terms},
    },
    results::{ItemResult, Refusal},
};
use crate::{
    faults::{self, Fault},
    format::Format,
    time::ShardTime,
};

/// A key under a policy.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) chain: &'a PolicyChain,
    pub(crate) policy: &'a str,
    pub(crate) key: &'a str,
}

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "it lives for one command, and most are buckets")]
pub(crate) enum Counter {
    Bucket(Bucket),
    Quota(Quota),
    Slots(Slots),
}

impl Subject<'_> {
    /// Returns the terms of a key with this plan. A denied key has none of its own, so it gets the policy's.
    pub(crate) fn terms(&self, plan: Option<&str>) -> Terms {
        match self.chain.newest().counted(self.key, plan) {
            Allowance::Limit(terms) => terms,
            _ => self.chain.newest().spec.terms(),
        }
    }
}

impl Counter {
    pub(crate) fn plan(&self) -> Option<&str> {
        match self {
            Counter::Bucket(bucket) => bucket.plan(),
            Counter::Quota(Quota { plan, .. }) | Counter::Slots(Slots { plan, .. }) => plan.as_deref(),
        }
    }

    pub(crate) fn has_lost_plan(&self) -> bool {
        matches!(self, Counter::Bucket(bucket) if bucket.books.plan_state == PlanState::Withdrawn)
    }

    pub(crate) fn epoch(&self) -> u64 {
        match self {
            Counter::Bucket(Bucket { epoch, .. })
            | Counter::Quota(Quota { epoch, .. })
            | Counter::Slots(Slots { epoch, .. }) => *epoch,
        }
    }

    /// Returns the ledger. `is_listed` says that a claim follows the rules of format 3.
    pub(crate) fn ledger(&mut self, is_listed: bool) -> &mut Ledger {
        match self {
            Counter::Bucket(bucket) => bucket.ledger(is_listed),
            Counter::Quota(Quota { ledger, .. }) | Counter::Slots(Slots { ledger, .. }) => ledger,
        }
    }

    /// Sets the cost of a claim aside, which must fit.
    pub(crate) fn set_aside(&mut self, terms: &Terms, claim: &Claim, is_listed: bool) {
        match self {
            Counter::Bucket(bucket) if !is_listed => bucket.set_aside(terms, claim.cost),
            _ => self.take(terms, claim.cost),
        }
        self.ledger(is_listed).add(claim);
    }

    /// Returns whether a claim is one of this epoch.
    pub(crate) fn has_issued(&self, claim: &Claim, is_listed: bool) -> bool {
        match self {
            Counter::Bucket(bucket) if !is_listed => bucket.has_issued(claim),
            _ => claim.epoch == self.epoch(),
        }
    }

    pub(crate) fn unlist(&mut self, claim: &Claim, is_listed: bool) {
        if self.has_issued(claim, is_listed) {
            self.ledger(is_listed).remove(claim);
        }
    }

    /// Puts the real cost in the place of a claim.
    pub(crate) fn close(&mut self, terms: &Terms, claim: &Claim, cost: u64, is_listed: bool) {
        let cost = if faults::active(Fault::ForgetDebt) { cost.min(claim.cost) } else { cost };
        self.unlist(claim, is_listed);
        match self {
            Counter::Bucket(bucket) if !is_listed => bucket.close(terms, claim, cost),
            _ if cost < claim.cost => _ = self.give_back(claim.epoch, claim.taken_at, claim.cost - cost),
            _ if cost > claim.cost => self.charge(terms, cost - claim.cost),
            _ => {}
        }
    }

    /// Refuses a quota whose present period is not known.
    pub(crate) fn expect_current(&self, of: Subject<'_>) -> Result<(), Refusal> {
        match (self, &of.chain.newest().spec.options.meter) {
            (Counter::Quota(quota), Meter::Quota(calendar)) if !quota.is_current() => {
                Err(Refusal::NoDate { time_zone: calendar.time_zone.clone() })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn left(&self, terms: &Terms) -> u64 {
        match self {
            Counter::Bucket(bucket) => bucket.left(terms),
            Counter::Quota(quota) => quota.left(terms.burst()),
            Counter::Slots(slots) => slots.left(terms.burst()),
        }
    }

    /// Returns whether `cost` would fit if every hold were given back.
    pub(crate) fn fits_without_holds(&self, terms: &Terms, cost: u64) -> bool {
        match self {
            Counter::Bucket(bucket) => bucket.fits_without_holds(terms, cost),
            Counter::Quota(quota) => quota.fits_without(terms.burst(), cost, quota.ledger.in_holds()),
            Counter::Slots(slots) => slots.fits_without(terms.burst(), cost, slots.ledger.in_holds()),
        }
    }

    /// Takes a cost that fits. Slots are taken by their leases alone.
    pub(crate) fn take(&mut self, terms: &Terms, cost: u64) {
        match self {
            Counter::Bucket(bucket) => bucket.take(terms, cost),
            Counter::Quota(quota) => quota.take(cost),
            Counter::Slots(_) => {}
        }
    }

    /// Takes a cost, and leaves a debt if it doesn't fit.
    fn charge(&mut self, terms: &Terms, cost: u64) {
        match self {
            Counter::Bucket(bucket) => bucket.charge(terms, cost),
            Counter::Quota(quota) => quota.charge(terms.burst(), cost),
            Counter::Slots(_) => {}
        }
    }

    /// Gives back what was taken at `taken_at` in `epoch`, and returns how much of it arrived.
    pub(crate) fn give_back(&mut self, epoch: u64, taken_at: ShardTime, cost: u64) -> u64 {
        match self {
            Counter::Bucket(bucket) => bucket.refund(epoch, taken_at, cost),
            Counter::Quota(quota) => quota.give_back(epoch, cost),
            Counter::Slots(_) => 0,
        }
    }

    pub(crate) fn reset(&mut self, terms: Terms, now: ShardTime) {
        match self {
            Counter::Bucket(bucket) => bucket.reset(terms),
            Counter::Quota(quota) => quota.reset(now),
            Counter::Slots(slots) => slots.reset(now),
        }
    }

    /// Returns when the row of a quota or of slots is to be looked at, or `None` if it can go. Buckets have rules of their own.
    pub(crate) fn kept_until(&self, now: ShardTime) -> Option<ShardTime> {
        match self {
            Counter::Bucket(_) => None,
            Counter::Quota(quota) => quota.needed_for_us().map(|us| now.plus_us(us).plus_us(QUOTA_SLACK_US)),
            Counter::Slots(slots) => slots.ledger.reserved.last_end().map(|end| end.plus_us(FULL_BUCKET_SLACK_US)),
        }
    }

    pub(crate) fn report(&self, terms: &Terms, cost: u64, allowed: bool, at: (ShardTime, Format)) -> ItemResult {
        match self {
            Counter::Bucket(bucket) => bucket.report(terms, cost, allowed, at.1),
            Counter::Quota(quota) => quota.report(terms.burst(), cost, allowed),
            Counter::Slots(slots) => slots.report(terms.burst(), cost, allowed, at.0),
        }
    }
}
