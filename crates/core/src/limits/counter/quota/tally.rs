//! A tally is what a key was charged in one period. It begins with the first charge, and stays in the quota's row until
//! no refund, settlement or hold can change it any more.

use serde::{Deserialize, Serialize};

use super::balance::BilledPlan;
use super::payment_sources::{PaymentSource, PaymentSources};
use crate::faults::{self, Fault};
use crate::limits::bounds::LATE_SETTLE_US;
use crate::limits::counter::{Claim, ClaimPurpose, ExpiringAmounts};
use crate::limits::policy::{Day, Period, PeriodUnit};
use crate::limits::results::PeriodCharges;
use crate::replay::PaymentRunBoundaries;
use crate::time::ShardTime;

/// The granularity to which the settlement deadlines of leases are rounded up, so that their list stays short.
const SETTLE_ROUNDING_US: u64 = 300_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeriodTally {
    /// The period's first epoch, which identifies the tally. Each journal step starts a further epoch.
    pub(crate) first_epoch: u64,
    /// The period's latest epoch.
    pub(crate) epoch: u64,
    /// The period's totals. Its `prepaid` and `overage` are not maintained here, but computed from the sources.
    pub(crate) count: PeriodCharges,
    pub(crate) last_day: Day,
    pub(crate) has_ended: bool,
    /// The sources that paid for the units since the last reset, including the debt that the period began with.
    pub(crate) sources: PaymentSources,
    /// The sources that paid for the units before the last reset, which are still billed.
    pub(crate) before_reset: PaymentSources,
    /// The estimates of the leases that can still be settled, by their deadlines.
    pub(super) unsettled: ExpiringAmounts,
    holds: u32,
    /// The time until which a refund, or the settlement of a [listed](Claim::is_listed) lease, can still arrive.
    open_until: ShardTime,
    /// The day under which the period is indexed, and the date at which the period closer next visits it.
    pub(crate) scheduled: Option<(Day, u64)>,
    /// The run boundaries for `sources`, and for `before_reset`. Only old rows without a journal have any.
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub(crate) runs: (PaymentRunBoundaries, PaymentRunBoundaries),
}

impl PeriodTally {
    pub(super) fn new(epoch: u64, (unit, period, last_day): (PeriodUnit, Period, Day), debt: u64) -> PeriodTally {
        let Period { start_ms, end_ms, .. } = period;
        PeriodTally {
            first_epoch: epoch,
            epoch,
            count: PeriodCharges {
                start_ms,
                end_ms,
                unit,
                plan: None,
                limit: 0,
                charged: 0,
                prepaid: 0,
                overage: 0,
                carried_debt: 0,
            },
            last_day,
            has_ended: false,
            sources: PaymentSources::from_debt(debt),
            before_reset: PaymentSources::default(),
            unsettled: ExpiringAmounts::default(),
            holds: 0,
            open_until: ShardTime::ZERO,
            scheduled: None,
            runs: Default::default(),
        }
    }

    /// Updates the period's unit and end. Its start stays, unless the date was set back to before it.
    pub(super) fn set_bounds(&mut self, (unit, period, last_day): (PeriodUnit, Period, Day)) {
        let has_moved = self.count.end_ms != period.end_ms;
        (self.count.unit, self.count.end_ms, self.last_day) = (unit, period.end_ms, last_day);
        if has_moved && self.count.start_ms >= period.end_ms {
            self.count.start_ms = period.start_ms;
        }
    }

    pub(crate) fn count(&self) -> PeriodCharges {
        let sum = |is_selected: fn(PaymentSource) -> bool| {
            self.sources.sum(is_selected).saturating_add(self.before_reset.sum(is_selected))
        };
        PeriodCharges {
            prepaid: sum(PaymentSource::is_credits),
            overage: sum(PaymentSource::is_overage),
            ..self.count.clone()
        }
    }

    /// Returns whether the period belongs on an invoice. A key that is no customer has one only if it was a customer
    /// earlier in the period, or has spent credits or overage.
    pub(crate) fn is_billed(&self, is_customer: bool) -> bool {
        let PeriodCharges { charged, prepaid, overage, carried_debt, .. } = self.count();
        prepaid > 0 || overage > 0 || ((is_customer || self.scheduled.is_some()) && (charged > 0 || carried_debt > 0))
    }

    pub(super) fn billed_plan(&self) -> BilledPlan {
        BilledPlan { name: self.count.plan.clone(), limit: self.count.limit }
    }

    /// Sets the plan on the period's billing line. `None` leaves it unchanged.
    pub(crate) fn set_billed_plan(&mut self, plan: Option<BilledPlan>) {
        if let Some(BilledPlan { name, limit }) = plan {
            (self.count.plan, self.count.limit) = (name, limit);
        }
    }

    pub(crate) fn end_ms(&self) -> u64 {
        self.count.end_ms
    }

    pub(crate) fn contains_epoch(&self, epoch: u64) -> bool {
        (self.first_epoch..=self.epoch).contains(&epoch)
    }

    /// Moves the period's start so that it doesn't overlap the previous period, unless the date was set back into that
    /// one.
    pub(crate) fn clamp_start_to_previous_end(&mut self, earlier_end_ms: u64, date_ms: u64, shortest_ms: u64) {
        // Allow for one second, because a policy edit ends a period at the next full second.
        if earlier_end_ms <= date_ms + 1_000 && earlier_end_ms + shortest_ms <= self.count.end_ms {
            self.count.start_ms = self.count.start_ms.max(earlier_end_ms);
        }
    }

    pub(crate) fn stay_open_until(&mut self, until: ShardTime) {
        self.open_until = self.open_until.max(until);
    }

    pub(super) fn keep_open_for_claim(&mut self, claim: &Claim) {
        match claim.purpose {
            _ if claim.is_listed => self.stay_open_until(settlement_deadline(claim)),
            ClaimPurpose::Lease => self.unsettled.add(settlement_deadline(claim), claim.cost),
            ClaimPurpose::Hold | ClaimPurpose::HeldLease => self.holds = self.holds.saturating_add(1),
        }
    }

    pub(super) fn end_claim(&mut self, claim: &Claim) {
        match claim.purpose {
            _ if claim.is_listed => {}
            ClaimPurpose::Lease => self.unsettled.remove(settlement_deadline(claim), claim.cost),
            ClaimPurpose::Hold | ClaimPurpose::HeldLease => self.holds = self.holds.saturating_sub(1),
        }
    }

    pub(super) fn has_holds(&self) -> bool {
        self.holds > 0
    }

    pub(super) fn expire(&mut self, now: ShardTime) {
        self.unsettled.expire(now);
    }

    /// Returns for how long a refund or a settlement may still change the totals. While a check over several shards is
    /// undecided, the end is unknown, so this returns at least [`SETTLE_ROUNDING_US`].
    pub(crate) fn until_final_us(&self, now: ShardTime) -> u64 {
        let until = self.unsettled.last_expiry().map_or(self.open_until, |end| end.max(self.open_until));
        let us = until.since_us(now).max(if self.has_holds() { SETTLE_ROUNDING_US } else { 0 });
        if faults::active(Fault::CloseEarly) { 0 } else { us }
    }

    pub(crate) fn is_final(&self, now: ShardTime) -> bool {
        self.has_ended && self.until_final_us(now) == 0
    }

    /// Returns the next date at which the period may have become final. It is rounded up to whole seconds, so that it
    /// stays the same from one command to the next.
    pub(crate) fn next_close_check_ms(&self, now: ShardTime, date_ms: u64) -> u64 {
        let quiet_ms = if self.has_ended { date_ms + self.until_final_us(now) / 1_000 } else { date_ms };
        self.count.end_ms.max((quiet_ms + 1).next_multiple_of(1_000))
    }
}

/// Returns the deadline after which a claim can no longer be settled.
pub(super) fn settlement_deadline(claim: &Claim) -> ShardTime {
    ShardTime(claim.ends_at.plus_us(LATE_SETTLE_US).0.div_ceil(SETTLE_ROUNDING_US).saturating_mul(SETTLE_ROUNDING_US))
}
