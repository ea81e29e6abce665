//! A counter is the state that a policy keeps for one key: a bucket, a quota or slots. Commands treat all three alike.

mod bucket;
mod date;
mod fill;
mod leader_history;
mod ledger;
mod local_bucket;
mod quota;
mod slots;

use std::sync::Arc;

pub use self::{bucket::*, date::*, fill::*, leader_history::*, local_bucket::*};
pub(crate) use self::{ledger::*, quota::periods::*, quota::*, slots::*};
use crate::faults::{self, Fault};
use crate::limits::bounds::{FULL_BUCKET_SLACK_US, QUOTA_SLACK_US};
use crate::limits::policy::{EffectiveLimit, EffectiveRule, PolicyChain, PolicySpec};
use crate::limits::results::{CheckVerdict, ItemResult, LimitRefusal};
use crate::{format::Format, time::ShardTime};

/// A key together with the policy that limits it, which identifies one counter.
pub(crate) struct KeyWithPolicy<'a> {
    pub(crate) chain: Arc<PolicyChain>,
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

impl KeyWithPolicy<'_> {
    pub(crate) fn spec(&self) -> &PolicySpec {
        self.chain.spec()
    }

    pub(crate) fn counter_rule(&self, plan: Option<&str>) -> EffectiveRule {
        self.spec().counter_rule(self.key, plan)
    }

    /// Returns the key's effective limit under this plan. A denied key has none of its own, so it gets the policy's
    /// default.
    pub(crate) fn effective_limit(&self, plan: Option<&str>) -> EffectiveLimit {
        self.counter_rule(plan).effective_limit().unwrap_or_else(|| self.spec().default_limit())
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
        matches!(self, Counter::Bucket(bucket) if bucket.accounting.plan_state == PlanState::Withdrawn)
    }

    /// Returns the epoch for a cost that is taken now. A later refund or settlement uses it to find the count that was
    /// charged.
    pub(crate) fn epoch(&self) -> u64 {
        match self {
            Counter::Bucket(Bucket { epoch, .. }) | Counter::Slots(Slots { epoch, .. }) => *epoch,
            Counter::Quota(quota) => quota.next_charge_epoch(),
        }
    }

    /// Returns the ledger that a claim belongs in, or `None` if the claim was made before a reset or in an earlier
    /// period.
    pub(crate) fn ledger_for(&mut self, claim: &Claim) -> Option<&mut Ledger> {
        match self {
            Counter::Bucket(bucket) => bucket.ledger_for(claim),
            Counter::Quota(quota) => quota.is_in_current_count(claim.epoch).then_some(&mut quota.ledger),
            Counter::Slots(Slots { ledger, epoch, .. }) => (*epoch == claim.epoch).then_some(ledger),
        }
    }

    /// Reserves the cost of a new claim. The caller has checked that it fits.
    pub(crate) fn reserve(&mut self, effective_limit: &EffectiveLimit, claim: &Claim) {
        match self {
            Counter::Bucket(bucket) => bucket.reserve(effective_limit, claim),
            _ => self.take(effective_limit, claim.tokens()),
        }
        self.add_claim(claim);
    }

    pub(crate) fn add_claim(&mut self, claim: &Claim) {
        self.ledger_for(claim).into_iter().for_each(|ledger| ledger.add(claim));
        self.as_quota_mut().into_iter().for_each(|quota| quota.keep_open_for_claim(claim));
    }

    pub(crate) fn remove_claim(&mut self, claim: &Claim) {
        self.ledger_for(claim).into_iter().for_each(|ledger| ledger.remove(claim));
        self.as_quota_mut().into_iter().for_each(|quota| quota.end_claim(claim));
    }

    pub(crate) fn as_quota_mut(&mut self) -> Option<&mut Quota> {
        if let Counter::Quota(quota) = self { Some(quota) } else { None }
    }

    /// Settles a claim at its real `cost`: the unused part is given back, and any excess is charged.
    pub(crate) fn settle(&mut self, effective_limit: &EffectiveLimit, claim: &Claim, cost: u64) {
        let cost = if faults::active(Fault::ForgetDebt) { cost.min(claim.cost) } else { cost };
        self.remove_claim(claim);
        match self {
            Counter::Bucket(bucket) => bucket.settle(effective_limit, claim, cost),
            Counter::Quota(quota) if cost < claim.cost => {
                _ = quota.refund((claim.epoch, claim.taken_at), claim.cost - cost)
            }
            Counter::Quota(quota) => quota.charge(effective_limit.limit(), cost - claim.cost),
            Counter::Slots(_) => {}
        }
    }

    /// Returns a `NoDate` refusal if this is a quota whose current period is not known.
    pub(crate) fn require_current_period(&self, key_with_policy: &KeyWithPolicy<'_>) -> Result<(), LimitRefusal> {
        match (self, key_with_policy.spec().kind.calendar()) {
            (Counter::Quota(quota), Some(calendar)) if !quota.is_current() => {
                Err(LimitRefusal::NoDate { time_zone: calendar.time_zone.clone() })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn remaining(&self, effective_limit: &EffectiveLimit) -> u64 {
        match self {
            Counter::Bucket(bucket) => bucket.remaining(effective_limit),
            Counter::Quota(quota) => quota.remaining(effective_limit.limit()),
            Counter::Slots(slots) => slots.remaining(effective_limit.burst()),
        }
    }

    pub(crate) fn verdict(&self, effective_limit: &EffectiveLimit, cost: u64) -> CheckVerdict {
        let fits_without_holds = match self {
            Counter::Bucket(bucket) => return bucket.verdict(effective_limit, cost),
            _ if cost <= self.remaining(effective_limit) => return CheckVerdict::Fits,
            Counter::Quota(quota) => {
                quota.would_fit_after_refund(effective_limit.limit(), cost, quota.ledger.tokens_in_holds())
            }
            Counter::Slots(Slots { ledger, .. }) => {
                ledger.reserved.total().saturating_sub(ledger.tokens_in_holds()).saturating_add(cost)
                    <= effective_limit.burst()
            }
        };
        if fits_without_holds { CheckVerdict::AwaitsHolds } else { CheckVerdict::Denied }
    }

    /// Takes a cost that fits. It does nothing for slots, which are counted only by their leases.
    pub(crate) fn take(&mut self, effective_limit: &EffectiveLimit, cost: u64) {
        match self {
            Counter::Bucket(bucket) => bucket.take(effective_limit, cost),
            Counter::Quota(quota) => quota.charge(effective_limit.limit(), cost),
            Counter::Slots(_) => {}
        }
    }

    /// Gives back a cost that was taken at `taken_at` in `epoch`, and returns how much of it reached the current count.
    pub(crate) fn refund(&mut self, epoch: u64, taken_at: ShardTime, cost: u64) -> u64 {
        match self {
            Counter::Bucket(bucket) => bucket.refund(epoch, taken_at, cost),
            Counter::Quota(quota) => quota.refund((epoch, taken_at), cost),
            Counter::Slots(_) => 0,
        }
    }

    pub(crate) fn reset(&mut self, effective_limit: EffectiveLimit, now: ShardTime) {
        match self {
            Counter::Bucket(bucket) => bucket.reset(effective_limit),
            Counter::Quota(quota) => quota.reset(now),
            Counter::Slots(slots) => slots.reset(now),
        }
    }

    /// Returns when expiry should next check the row of a quota or of slots, or `None` if it can be deleted. Buckets
    /// have their own rules, and always return `None`.
    pub(crate) fn next_expiry_check(&self, now: ShardTime) -> Option<ShardTime> {
        match self {
            Counter::Bucket(_) => None,
            Counter::Quota(quota) => quota.until_expiry_check_us().map(|us| now.plus_us(us).plus_us(QUOTA_SLACK_US)),
            Counter::Slots(slots) => slots.ledger.reserved.last_expiry().map(|end| end.plus_us(FULL_BUCKET_SLACK_US)),
        }
    }

    pub(crate) fn to_item_result(
        &self,
        effective_limit: &EffectiveLimit,
        cost: u64,
        allowed: bool,
        at: (ShardTime, Format),
    ) -> ItemResult {
        match self {
            Counter::Bucket(bucket) => bucket.to_item_result(effective_limit, cost, allowed, at.1),
            Counter::Quota(quota) => quota.to_item_result(effective_limit.limit(), cost, allowed),
            Counter::Slots(slots) => slots.to_item_result(effective_limit.burst(), cost, allowed, at.0),
        }
    }
}
