//! Publishes events when a key's credits are low or exhausted, and when its overage has reached the cap. Units that are
//! only reserved don't count as spent.

use serde::{Deserialize, Serialize};

use super::{PeriodTally, Quota, payment_sources::PaymentSource};
use crate::limits::{LimitEvent, LimitNotice, counter::KeyWithPolicy};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShortageState {
    /// The key's credit balance after its last purchase. It is 0 once the credits are used up.
    funded: u64,
    is_low_published: bool,
    is_exhaustion_published: bool,
    /// The overage cap for which an event was published in this period, or 0.
    published_cap: u64,
}

impl ShortageState {
    pub(super) fn begin_period(&mut self) {
        self.published_cap = 0;
    }
}

impl Quota {
    /// Returns the remaining credits and the used overage as they would be if all reservations were released.
    fn settled_credits_and_overage(&self) -> (u64, u64) {
        let amounts = |quota: &Quota| (quota.credits(), quota.units_paid_by(PaymentSource::is_overage));
        let (credits, overage) = if self.ledger.is_empty() {
            amounts(self)
        } else {
            amounts(&self.with_units_returned(self.ledger.total()))
        };
        (credits.saturating_add(self.credits_reserved_before_current_count()), overage)
    }

    /// Returns the most credits that reservations from before the last reset, or from earlier periods, may still give
    /// back.
    fn credits_reserved_before_current_count(&self) -> u64 {
        let of_tally = |tally: &PeriodTally| {
            let (unsettled, before_reset) =
                (tally.unsettled.total(), tally.before_reset.sum(PaymentSource::is_returnable_credit));
            match tally.has_ended {
                true => {
                    unsettled.min(before_reset.saturating_add(tally.sources.sum(PaymentSource::is_returnable_credit)))
                }
                false => unsettled.saturating_sub(self.ledger.reserved.total()).min(before_reset),
            }
        };
        if self.ignores_earlier_claims() {
            0
        } else {
            self.accounting.tallies.iter().map(of_tally).fold(0, u64::saturating_add)
        }
    }

    pub(super) fn record_purchase(&mut self) {
        if !self.read.lacks_shortage_events() {
            // Use at least 1, so that a purchase that went entirely into a debt is reported as exhausted at once.
            let (funded, shortages) =
                (self.settled_credits_and_overage().0.max(1), &mut self.accounting.prepaid.shortages);
            (shortages.funded, shortages.is_exhaustion_published) = (funded, false);
        }
    }

    /// Starts tracking credits that have no recorded purchase, as if they were just bought. They were given back, or
    /// are from an old row that tracked no shortages.
    pub(super) fn track_unrecorded_credits(&mut self) {
        if self.accounting.prepaid.shortages.funded == 0 && self.credits() > 0 {
            self.record_purchase();
        }
    }

    /// Returns whether denying `cost` must publish that the credits are exhausted, and whether it must publish that the
    /// overage is capped. A cost that could never fit triggers neither.
    pub(super) fn shortage_events_for_denial(&self, cost: u64) -> [bool; 2] {
        let (ShortageState { funded, is_exhaustion_published, published_cap, .. }, read) =
            (&self.accounting.prepaid.shortages, &self.read);
        let unpublished = [*funded > 0 && !is_exhaustion_published, *published_cap < read.overage_cap];
        let is_short = unpublished.contains(&true)
            && !read.lacks_shortage_events()
            && cost <= read.limit.saturating_add(*funded).saturating_add(read.overage_cap)
            && !self.would_fit_after_refund(
                read.limit,
                cost.saturating_sub(self.credits_reserved_before_current_count()),
                self.ledger.total(),
            );
        unpublished.map(|is_unpublished| is_unpublished && is_short)
    }

    /// Returns the shortage events that are due, and marks them as published. `refused` is the cost of a check that was
    /// just denied.
    pub(crate) fn take_shortage_events(
        &mut self,
        key_with_policy: &KeyWithPolicy<'_>,
        refused: Option<u64>,
    ) -> Vec<LimitNotice> {
        let (cap, has_overage) = (self.read.overage_cap, self.units_paid_by(PaymentSource::is_overage) > 0);
        let may_be_short = self.accounting.prepaid.shortages.funded > 0 || has_overage || refused.is_some();
        if !may_be_short || self.read.lacks_shortage_events() {
            return Vec::new();
        }
        let [lacks_credits, lacks_overage] = refused.map_or([false; 2], |cost| self.shortage_events_for_denial(cost));
        let ((credits, overage), threshold) =
            (self.settled_credits_and_overage(), key_with_policy.spec().notify_below());
        let is_end_new = credits == 0 && !self.publishes_exhaustion_once();
        let (known, mut events) = (&mut self.accounting.prepaid.shortages, Vec::new());
        if known.funded > 0 {
            if !std::mem::replace(&mut known.is_low_published, credits < threshold) && credits < threshold {
                events.push(LimitEvent::CreditsLow { credits, threshold });
            }
            if (credits == 0 || lacks_credits)
                && (!std::mem::replace(&mut known.is_exhaustion_published, true) || is_end_new)
            {
                events.push(LimitEvent::CreditsExhausted { credits });
            }
            known.funded = if credits == 0 { 0 } else { known.funded };
        }
        if known.published_cap < cap && (overage >= cap || lacks_overage) {
            known.published_cap = cap;
            events.push(LimitEvent::OverageCapped { plan: self.plan.clone(), cap, overage, period: self.period });
        }
        let notice =
            |event| Some(self.read.date.as_ref()?.build_limit_notice(self.read.date_ms, key_with_policy, event));
        events.into_iter().filter_map(notice).collect()
    }
}
