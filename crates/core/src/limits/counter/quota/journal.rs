//! The journal of a quota: its steps since the oldest charge that may still be lowered. A refund or a settlement lowers
//! the cost of its own step, and the steps are replayed. So the balance ends up as if no estimate had been too high.
//!
//! Each step has its own epoch, by which reservations refer to it. Charges share a step as long as their plan and the
//! sources that can pay for them stay the same, so most journals have one step or none.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::balance::{BalanceChange, JournalStep, QuotaBalance};
use super::{PeriodTally, Quota, payment_sources::PaymentSource};
use crate::limits::bounds::JOURNAL_STEPS_MAX;
use crate::time::ShardTime;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Journal {
    /// The epoch of the latest step, even if that step has been dropped.
    pub(super) last_epoch: u64,
    /// The overage with which each skipped period pays off a debt, as of when the row was written.
    pub(super) idle_overage: u64,
    /// The balance before the first step, or `None` if there are no steps.
    start: Option<Box<QuotaBalance>>,
    steps: Vec<JournalStep>,
}

impl Journal {
    /// Returns the epoch of the last step if the charge `next` can be merged into it, because both would be paid in the
    /// same way.
    pub(super) fn mergeable_step_epoch(&self, next: &JournalStep) -> Option<u64> {
        let (last, start) = self.steps.last().zip(self.start.as_ref())?;
        let bought = self.steps.iter().filter_map(|step| match step.change {
            BalanceChange::Purchase { expires_ms, .. } => Some(expires_ms),
            _ => None,
        });
        let earlier = start.credits.unexpired(0).iter().copied().chain(start.sources.credits());
        let mut expiries = earlier.map(|(expires_ms, _)| expires_ms).chain(bought);
        let is_alike = matches!((&last.change, &next.change), (BalanceChange::Charge(_), BalanceChange::Charge(_)))
            && last.fixed_payment.is_none()
            && (&last.plan, last.overage_cap) == (&next.plan, next.overage_cap)
            && expiries.all(|expires_ms| (expires_ms > last.date_ms) == (expires_ms > next.date_ms));
        is_alike.then_some(last.epoch)
    }

    /// Appends a step that was applied to the balance `before`, and compacts the journal if it grows too long.
    pub(super) fn push(&mut self, before: QuotaBalance, step: JournalStep) {
        self.start.get_or_insert_with(|| Box::new(before));
        self.last_epoch = step.epoch;
        match (self.steps.last_mut().filter(|last| last.epoch == step.epoch), &step.change) {
            (Some(JournalStep { change: BalanceChange::Charge(sum), had_cost, .. }), BalanceChange::Charge(cost)) => {
                (*sum, *had_cost) = (sum.saturating_add(*cost), *had_cost || step.had_cost);
            }
            _ => self.steps.push(step),
        }
        if self.steps.len() > JOURNAL_STEPS_MAX {
            self.merge_purchases();
        }
        if self.steps.len() > JOURNAL_STEPS_MAX {
            self.merge_charges();
        }
    }

    /// Merges the first two charges that have only purchases between them. They keep their payment sources, so the
    /// balance doesn't change. If there is no such pair, the first step is dropped.
    fn merge_charges(&mut self) {
        let others =
            self.steps.iter().enumerate().filter(|(_, step)| !matches!(step.change, BalanceChange::Purchase { .. }));
        let costs = others
            .map(|(at, step)| if let BalanceChange::Charge(cost) = step.change { Some((at, cost)) } else { None });
        let Some(((first, cost), (second, later_cost))) =
            costs.clone().zip(costs.skip(1)).find_map(|(one, next)| one.zip(next))
        else {
            return self.drop_first_steps(1);
        };
        let epoch = self.steps[first].epoch;
        self.freeze_payments(epoch..=self.steps[second].epoch);
        let (later, joined) = (self.steps.remove(second), &mut self.steps[first]);
        joined.change = BalanceChange::Charge(cost.saturating_add(later_cost));
        (joined.limit, joined.open_until) = (joined.limit.max(later.limit), joined.open_until.max(later.open_until));
        if later.fixed_payment.as_ref().is_some_and(|payment| later.sets_billed_plan(payment)) {
            (joined.plan, joined.had_cost) = (later.plan, joined.had_cost || later.had_cost);
        }
        joined.fixed_payment.get_or_insert_default().merge(later.fixed_payment.unwrap_or_default());
        self.steps[first..second].iter_mut().for_each(|step| step.epoch = epoch);
        self.steps[first..second].rotate_left(1);
    }

    /// Merges consecutive purchases that have the same expiry.
    fn merge_purchases(&mut self) {
        let expiry = |step: &JournalStep| match step.change {
            BalanceChange::Purchase { expires_ms, .. } => Some(expires_ms),
            _ => None,
        };
        for run in self.steps.chunk_by_mut(|one, next| expiry(one).is_some() && expiry(next).is_some()) {
            let (epoch, limit) = (run[0].epoch, run[run.len() - 1].limit);
            let open_until = run.iter().map(|step| step.open_until).max().unwrap_or_default();
            run.sort_by_key(expiry);
            run.iter_mut().for_each(|step| (step.epoch, step.limit, step.open_until) = (epoch, limit, open_until));
        }
        self.steps.dedup_by(|later, earlier| match (&later.change, &mut earlier.change) {
            (
                BalanceChange::Purchase { expires_ms, units },
                BalanceChange::Purchase { expires_ms: own, units: sum },
            ) if own == expires_ms => {
                *sum = sum.saturating_add(*units);
                true
            }
            _ => false,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns whether the step of this epoch has been dropped from the journal.
    pub(super) fn has_dropped_step(&self, epoch: u64) -> bool {
        self.steps.first().is_none_or(|first| epoch < first.epoch)
    }

    /// Keeps the step of `epoch`, and all later ones, in the journal until the time `until`.
    pub(super) fn keep_until(&mut self, epoch: u64, until: ShardTime) {
        let at = self.steps.iter().rposition(|step| step.epoch <= epoch).unwrap_or(0);
        if let Some(step) = self.steps.get_mut(at) {
            step.open_until = step.open_until.max(until);
        }
    }

    /// Subtracts `units` from the charge of `epoch`, and any rest from earlier charges of the same count. Returns the
    /// units that have to come from the balance before the first step.
    pub(super) fn lower_cost(&mut self, epoch: u64, mut units: u64) -> u64 {
        for step in self.steps.iter_mut().rev().filter(|step| step.epoch <= epoch) {
            match &mut step.change {
                BalanceChange::Charge(cost) => {
                    let part = units.min(*cost);
                    (*cost, units) = (*cost - part, units - part);
                    step.fixed_payment.iter_mut().for_each(|payment| _ = payment.pop_most_expensive(part));
                }
                BalanceChange::Renewal { forgiven, .. } => {
                    *forgiven = forgiven.saturating_add(std::mem::take(&mut units))
                }
                BalanceChange::Reset => units = 0,
                BalanceChange::Purchase { .. } | BalanceChange::Revocation(_) => {}
            }
        }
        units
    }

    fn drop_first_steps(&mut self, steps: usize) {
        if steps == self.steps.len() {
            (self.start, self.steps) = (None, Vec::new());
        } else if let Some(start) = &mut self.start {
            self.steps.drain(..steps).for_each(|mut step| _ = start.apply_step(&mut step));
        }
    }

    /// Returns the index of the first step from this epoch on after which the key had a debt.
    fn first_step_with_debt(&self, from_epoch: u64) -> Option<usize> {
        let mut balance = self.start.clone()?;
        self.steps.iter().cloned().position(|mut step| {
            balance.apply_step(&mut step);
            balance.debt > 0 && step.epoch >= from_epoch
        })
    }

    /// Fixes the payment sources of the period whose last step has this epoch, so that replays can't change them.
    pub(super) fn freeze_period_payments(&mut self, last_epoch: u64) {
        let is_start =
            |step: &&JournalStep| step.epoch <= last_epoch && matches!(step.change, BalanceChange::Renewal { .. });
        self.freeze_payments(self.steps.iter().rfind(is_start).map_or(0, |step| step.epoch)..=last_epoch);
    }

    /// Fixes the payment sources of the charges in these epochs, so that they don't change when an earlier estimate is
    /// lowered.
    fn freeze_payments(&mut self, epochs: RangeInclusive<u64>) {
        let Some(mut balance) = self.start.clone() else { return };
        for step in self.steps.iter_mut().take_while(|step| step.epoch <= *epochs.end()) {
            let payment = balance.apply_step(step);
            if epochs.contains(&step.epoch) {
                step.fixed_payment = Some(payment);
            }
        }
    }
}

impl Quota {
    /// Returns the balance before the first step.
    pub(super) fn starting_balance(&self) -> QuotaBalance {
        self.accounting.prepaid.journal.start.as_deref().map_or_else(|| self.balance(), QuotaBalance::clone)
    }

    /// Returns the time that a step's `open_until` must exceed for it to count as open. It is zero while a hold exists,
    /// because a hold has no known end.
    fn open_step_cutoff(&self) -> ShardTime {
        if self.accounting.tallies.iter().any(PeriodTally::has_holds) { ShardTime::ZERO } else { self.read.now }
    }

    /// Returns whether a replay may uncover a debt: an estimate may still be lowered, and the key has had a debt since
    /// the first step. Lower costs can leave more of that debt, because a cost beyond a larger limit replaces the debt
    /// under a smaller one.
    pub(super) fn replay_may_reveal_debt(&self) -> bool {
        let (journal, settled_until) = (&self.accounting.prepaid.journal, self.open_step_cutoff());
        journal.steps.iter().any(|step| step.open_until > settled_until)
            && (journal.start.as_ref().is_some_and(|start| start.debt > 0) || journal.first_step_with_debt(0).is_some())
    }

    /// Replays all steps from `balance`, and stores the result in the current count and the tallies.
    pub(super) fn replay(&mut self, mut balance: QuotaBalance) {
        let mut journal = std::mem::take(&mut self.accounting.prepaid.journal);
        journal.start.iter_mut().for_each(|start| (**start).clone_from(&balance));
        for step in &mut journal.steps {
            let (before, is_renewal) = (step.change.clone(), matches!(step.change, BalanceChange::Renewal { .. }));
            if let Some(ended) = self.accounting.tally_for_epoch(balance.epoch).filter(|_| is_renewal) {
                (ended.sources, ended.before_reset) = (balance.sources.clone(), balance.before_reset.clone());
                ended.set_billed_plan(balance.billed_plan.clone());
            }
            balance.apply_step(step);
            if let Some(PeriodTally { count, .. }) = self.accounting.tally_for_epoch(step.epoch).filter(|_| is_renewal)
            {
                count.carried_debt = balance.taken;
            }
            if let BalanceChange::Revocation(revocation) = &step.change
                && step.change != before
            {
                self.read.revised.push((**revocation).clone());
            }
        }
        self.accounting.prepaid.journal = journal;
        self.ensure_tally_if_paid(&balance);
        self.set_balance(balance);
    }

    /// Creates a tally for the current period if a replay shows that it paid off a debt with credits or overage.
    fn ensure_tally_if_paid(&mut self, QuotaBalance { sources, before_reset, .. }: &QuotaBalance) {
        let sum = |is_selected: fn(PaymentSource) -> bool| {
            sources.sum(is_selected).saturating_add(before_reset.sum(is_selected))
        };
        let (epoch, limit) = (self.last_epoch(), self.read.limit);
        if self.accounting.current_tally().is_none()
            && sum(|source| !source.is_allowance()) > 0
            && let Some(tally) = self.ensure_tally(limit)
        {
            (tally.epoch, tally.count.carried_debt) = (epoch, sum(PaymentSource::is_any));
        }
    }

    /// Drops the steps that can no longer change. It also fixes the payments of final periods, whose tallies the caller
    /// is about to remove.
    pub(crate) fn trim_journal(&mut self) {
        let settled_until = self.open_step_cutoff();
        let (now, tallies, journal) = (self.read.now, &self.accounting.tallies, &mut self.accounting.prepaid.journal);
        let may_change = tallies.iter().any(|tally| tally.until_final_us(now) > 0);
        let is_needed = |step: &JournalStep| match &step.change {
            // Keep the revocation of a partly spent purchase until the count ends, because the spent part can be given
            // back until then.
            BalanceChange::Revocation(it) if it.revoked < it.units && step.epoch > self.epoch => true,
            _ => may_change && step.open_until > settled_until,
        };
        // Keep the steps from the first debt on. A larger plan can hide a debt, which a give-back without a
        // `request_id` must lower before it frees credits or overage.
        let debt = if self.read.drops_steps_with_debt() { None } else { journal.first_step_with_debt(self.epoch) };
        let unneeded = debt.unwrap_or(journal.steps.len());
        journal.drop_first_steps(journal.steps[..unneeded].iter().position(is_needed).unwrap_or(unneeded));
        tallies
            .iter()
            .filter(|tally| tally.is_final(now))
            .for_each(|tally| journal.freeze_period_payments(tally.epoch));
    }
}
