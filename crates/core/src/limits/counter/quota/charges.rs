//! Charges costs to a quota and gives them back. Each change is a step, which is applied to the balance and recorded in
//! the journal.

use super::balance::{BalanceChange, BilledPlan, JournalStep, QuotaBalance, Revocation};
use super::payment_sources::{PaymentSource, PaymentSources};
use super::{PeriodTally, Quota, tally::settlement_deadline};
use crate::faults::{self, Fault};
use crate::limits::bounds::{ADMITTED_ID_US, BURST_MAX};
use crate::limits::counter::{Claim, Ledger};
use crate::limits::policy::Period;
use crate::limits::results::CreditsRefusal;
use crate::time::ShardTime;

impl Quota {
    /// Returns how many units can still be admitted, from the allowance, the credits and the overage, less any debt.
    pub(crate) fn remaining(&self, limit: u64) -> u64 {
        limit
            .saturating_sub(self.taken)
            .saturating_add(self.credits_and_overage_left())
            .saturating_sub(self.debt(limit))
    }

    /// Returns how many units the credits and the overage can still pay.
    pub(crate) fn credits_and_overage_left(&self) -> u64 {
        self.credits().saturating_add(self.overage_left())
    }

    pub(crate) fn overage_left(&self) -> u64 {
        self.read.overage_cap.saturating_sub(self.units_paid_by(PaymentSource::is_overage))
    }

    /// Returns how many units of the current count were paid by the sources that `is_selected` accepts.
    pub(super) fn units_paid_by(&self, is_selected: fn(PaymentSource) -> bool) -> u64 {
        self.accounting.tallies.last().filter(|it| !it.has_ended).map_or(0, |it| it.sources.sum(is_selected))
    }

    /// Returns whether `cost` would fit if `coming_back` units were given back first.
    pub(crate) fn would_fit_after_refund(&self, limit: u64, cost: u64, coming_back: u64) -> bool {
        cost <= self.with_units_returned(coming_back).remaining(limit)
    }

    /// Returns a copy of the quota in which the most recently charged `units` are given back.
    pub(super) fn with_units_returned(&self, units: u64) -> Quota {
        let mut later = self.clone();
        if self.lacks_journal() {
            later.remove_units_without_journal(ShardTime(u64::MAX), units);
            return later;
        }
        let mut balance = self.balance();
        let free = balance.remove_units(units, PaymentSources::pop_latest);
        balance.credits.restore(free.credits());
        later.set_balance(balance);
        later
    }

    pub(crate) fn debt(&self, limit: u64) -> u64 {
        self.debt.min(self.taken.saturating_sub(limit))
    }

    /// Returns the key's balance of unexpired credits.
    pub(crate) fn credits(&self) -> u64 {
        self.accounting.credits.balance(self.read.date_ms)
    }

    /// Returns the key's unexpired credits, as pairs of an expiry date and a number of units.
    pub(crate) fn credits_by_expiry(&self) -> &[(u64, u64)] {
        self.accounting.credits.unexpired(self.read.date_ms)
    }

    /// Charges a cost even if it doesn't fit. The part that no source can pay becomes a debt.
    pub(crate) fn charge(&mut self, limit: u64, cost: u64) {
        if cost == 0 {
            return;
        }
        if let Some(PeriodTally { count, .. }) = self.ensure_tally(limit) {
            count.charged = count.charged.saturating_add(cost);
        }
        self.record_step(self.build_journal_step(limit, BalanceChange::Charge(cost)));
    }

    /// Pays as much of the debt as the credits and the overage can, and returns whether that has changed the row.
    ///
    /// An open estimate can hide a debt, or tie up the credits that would pay it. The journal then gets the step
    /// anyway, so that a replay pays the debt at this point once the estimate is lowered.
    pub(super) fn pay_debt(&mut self, limit: u64) -> bool {
        let step = self.build_journal_step(limit, BalanceChange::Charge(0));
        let is_needed = match self.debt(limit).min(self.credits_and_overage_left()) {
            0 => step.epoch != self.last_epoch() && self.replay_may_reveal_debt(),
            _ => self.ensure_tally(limit).is_some(),
        };
        if is_needed {
            self.record_step(step);
        }
        is_needed
    }

    /// Adds prepaid credits, which first pay off any debt.
    pub(crate) fn add_credits(&mut self, limit: u64, units: u64, expires_ms: u64) -> Result<(), CreditsRefusal> {
        let (credits, date_ms) = (&self.accounting.credits, self.read.date_ms);
        match () {
            () if expires_ms <= date_ms => Err(CreditsRefusal::Expired),
            () if credits.balance(date_ms).saturating_add(units) > BURST_MAX => Err(CreditsRefusal::TooMany),
            () if !credits.has_capacity_for(expires_ms, date_ms) => Err(CreditsRefusal::TooManyExpiries),
            () => {
                self.record_step(self.build_journal_step(limit, BalanceChange::Purchase { expires_ms, units }));
                self.pay_debt(limit);
                self.record_purchase();
                Ok(())
            }
        }
    }

    pub(crate) fn revoke_credits(&mut self, revocation: Revocation) {
        self.record_step(self.build_journal_step(self.read.limit, BalanceChange::Revocation(Box::new(revocation))));
    }

    /// Takes the list of revocations whose amounts have changed since the row was read.
    pub(crate) fn take_revised_revocations(&mut self) -> Vec<Revocation> {
        std::mem::take(&mut self.read.revised)
    }

    /// Builds the journal step for a change, with the current plan, limits and date.
    pub(super) fn build_journal_step(&self, limit: u64, change: BalanceChange) -> JournalStep {
        let mut step = JournalStep {
            epoch: self.epoch,
            had_cost: matches!(change, BalanceChange::Charge(1..)),
            change,
            limit,
            overage_cap: self.read.overage_cap,
            date_ms: self.read.date_ms,
            open_until: ShardTime::ZERO,
            fixed_payment: None,
            plan: BilledPlan { name: self.plan.clone(), limit },
        };
        if !self.lacks_journal() {
            step.epoch = self.accounting.prepaid.journal.mergeable_step_epoch(&step).unwrap_or(self.next_epoch());
        }
        step
    }

    pub(super) fn record_step(&mut self, step: JournalStep) {
        if self.lacks_journal() {
            return self.record_step_without_journal(step);
        }
        // A period without a tally is final as soon as it ends, so fix its payments now.
        if matches!(step.change, BalanceChange::Renewal { .. }) && self.accounting.current_tally().is_none() {
            self.accounting.prepaid.journal.freeze_period_payments(step.epoch);
        }
        let (before, epoch, now) = (self.balance(), step.epoch, self.read.now);
        let step = self.apply_step(step);
        let was_empty = self.accounting.prepaid.journal.is_empty();
        self.accounting.prepaid.journal.push(before, step);
        // Reservations that are older than the journal change the balance before its first step, so keep the steps
        // while those are open.
        for tally in self.accounting.tallies.iter().filter(|_| was_empty) {
            self.accounting.prepaid.journal.keep_until(epoch, now.plus_us(tally.until_final_us(now)));
        }
    }

    pub(crate) fn apply_step(&mut self, mut step: JournalStep) -> JournalStep {
        let mut balance = self.balance();
        balance.apply_step(&mut step);
        if step.change.starts_new_count() {
            self.ledger = Ledger::default();
        }
        match (self.accounting.current_tally(), &step.change) {
            (Some(tally), BalanceChange::Renewal { .. }) => tally.has_ended = true,
            (Some(tally), _) => tally.epoch = step.epoch,
            (None, _) => {}
        }
        self.set_balance(balance);
        step
    }

    pub(super) fn balance(&self) -> QuotaBalance {
        let present = self.accounting.tallies.last().filter(|tally| !tally.has_ended);
        QuotaBalance {
            epoch: self.epoch,
            limit: self.read.limit,
            taken: self.taken,
            debt: self.debt,
            carried: self.history.as_ref().map(|history| history.carried.clone()).unwrap_or_default(),
            credits: self.accounting.credits.clone(),
            sources: present.map_or_else(|| PaymentSources::from_debt(self.taken), |tally| tally.sources.clone()),
            before_reset: present.map(|tally| tally.before_reset.clone()).unwrap_or_default(),
            billed_plan: present.map(PeriodTally::billed_plan),
        }
    }

    pub(super) fn set_balance(&mut self, balance: QuotaBalance) {
        let QuotaBalance { epoch, taken, debt, carried, credits, sources, before_reset, billed_plan, .. } = balance;
        (self.epoch, self.taken, self.debt, self.accounting.credits) = (epoch, taken, debt, credits);
        if let Some(history) = &mut self.history {
            history.carried = carried;
        }
        if let Some(tally) = self.accounting.current_tally() {
            (tally.sources, tally.before_reset) = (sources, before_reset);
            tally.set_billed_plan(billed_plan);
        }
    }

    /// Lowers the cost that was charged in `epoch` at `taken_at`, and replays the journal. Returns by how much the
    /// current count has fallen. Passing the epoch of the next charge gives back the most recent units.
    pub(crate) fn refund(&mut self, (epoch, taken_at): (u64, ShardTime), cost: u64) -> u64 {
        let epoch = if faults::active(Fault::RefundToNextPeriod) { self.next_charge_epoch() } else { epoch };
        if self.lacks_journal() {
            return self.refund_without_journal((epoch, taken_at), cost);
        }
        // The epoch is not one of this quota: the policy was of another kind when it admitted this cost.
        if epoch > self.next_epoch() {
            return 0;
        }
        let (counted, mut start) = (self.total_charged(), self.starting_balance());
        let tally =
            if epoch >= self.epoch { self.accounting.current_tally() } else { self.accounting.tally_for_epoch(epoch) };
        tally.into_iter().for_each(|tally| tally.count.charged = tally.count.charged.saturating_sub(cost));
        if epoch < self.next_epoch() && self.accounting.prepaid.journal.has_dropped_step(epoch) {
            self.refund_before_journal(&mut start, (epoch, taken_at), cost);
        } else {
            let free =
                start.remove_units(self.accounting.prepaid.journal.lower_cost(epoch, cost), PaymentSources::pop_latest);
            start.credits.restore(self.unrevoked_credits(&free, taken_at));
        }
        self.replay(start);
        counted.saturating_sub(self.total_charged())
    }

    /// Returns the tally of the current period, and creates it under the key's plan if there is none. Returns `None`
    /// for an old row that has not been upgraded, which has no tallies.
    pub(crate) fn ensure_tally(&mut self, limit: u64) -> Option<&mut PeriodTally> {
        let (unit, anchor) = self.read.calendar.filter(|_| self.history.is_some())?;
        if self.accounting.current_tally().is_none() {
            // After the policy's time zone has moved west, the start of the current period may still be in the future.
            let start_ms = self.period.start_ms.min(self.read.date_ms - self.read.date_ms % 1_000);
            let bounds = (unit, Period { start_ms, ..self.period }, unit.last_day(anchor, self.period.number));
            let mut tally = PeriodTally::new(self.epoch, bounds, self.taken);
            tally.count.carried_debt = if self.read.has_inexact_billing() { 0 } else { self.taken };
            (tally.count.plan, tally.count.limit) = (self.plan.clone(), limit);
            self.accounting.tallies.push(tally);
        }
        self.accounting.current_tally()
    }

    /// Keeps the period of `epoch` from becoming final for as long as a check that is admitted now can be retried, and
    /// its step for as long as it can be refunded.
    pub(crate) fn keep_open_for_refund(&mut self, epoch: u64, now: ShardTime, refundable_until: ShardTime) {
        let until = now.plus_us(ADMITTED_ID_US);
        self.accounting.tally_for_epoch(epoch).into_iter().for_each(|tally| tally.stay_open_until(until));
        self.accounting.prepaid.journal.keep_until(epoch, refundable_until);
    }

    /// Keeps the period of a claim from becoming final until [`Quota::end_claim`], or until the claim can no longer be
    /// settled.
    pub(crate) fn keep_open_for_claim(&mut self, claim: &Claim) {
        self.accounting.tally_for_epoch(claim.epoch).into_iter().for_each(|tally| tally.keep_open_for_claim(claim));
        self.accounting.prepaid.journal.keep_until(claim.epoch, settlement_deadline(claim));
    }

    pub(crate) fn end_claim(&mut self, claim: &Claim) {
        self.accounting.tally_for_epoch(claim.epoch).into_iter().for_each(|tally| tally.end_claim(claim));
    }
}
