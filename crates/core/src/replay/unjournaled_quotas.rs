//! The quota rules up to storage format 5, which has no journal. All charges since the last reset or new period share
//! one epoch.
//!
//! At format 5, the payment sources of a count are divided into *runs*. Within a run, the sources only get more
//! expensive: allowance, credits, overage. A purchase or a larger plan starts the next run. Units are given back from
//! the end of their own run, and later runs swap their most expensive sources for the freed ones. Runs and revocations
//! are kept after the upgrade for as long as the reservations that they concern.

use serde::{Deserialize, Serialize};

use crate::format::Format;
use crate::limits::bounds::{CREDIT_EXPIRIES_MAX, LATE_SETTLE_US, LEASE_MS_MAX, SOURCES_MAX};
use crate::limits::{BalanceChange, JournalStep, PaymentSource, PaymentSources, PeriodTally, Quota, QuotaBalance};
use crate::replay::PastCapability;
use crate::time::ShardTime;

/// The boundaries between the runs of payment sources: for each run but the first, when it began and how many units
/// come before it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PaymentRunBoundaries(Vec<(ShardTime, u64)>);

/// Revoked credits that open calls had reserved, and that must not return to the key when those calls are settled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WithheldCredits(Vec<RevokedReservedCredits>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RevokedReservedCredits {
    at: ShardTime,
    expires_ms: u64,
    /// The spent units of later purchases. Credits come back in the reverse order of purchase, so these return before
    /// any are withheld.
    spent_of_later: u64,
    spent: u64,
}

pub(crate) fn lacks_journals(format: Format) -> bool {
    !format.supports(PastCapability::Journals)
}

impl PaymentRunBoundaries {
    /// Works like [`PaymentRunBoundaries::refund_units`] for units that are older than the journal. Without runs, it
    /// frees the most expensive sources.
    fn refund_pre_journal_units(
        &mut self,
        sources: &mut PaymentSources,
        taken_at: ShardTime,
        units: u64,
    ) -> PaymentSources {
        if self.0.is_empty() { sources.pop_most_expensive(units) } else { self.refund_units(sources, taken_at, units) }
    }

    /// Starts a new run if the source `next` is cheaper than one that the last run has used.
    fn start_run_if_cheaper(&mut self, sources: &PaymentSources, next: PaymentSource, now: ShardTime) {
        let (start, mut units) = (self.0.last().map_or(0, |(_, start)| *start), 0_u64);
        let is_more_expensive = |&(source, own): &(PaymentSource, u64)| {
            units = units.saturating_add(own);
            units > start && source > next
        };
        if sources.0.iter().any(is_more_expensive) {
            self.start_run(now, sources.sum(PaymentSource::is_any));
        }
    }

    fn start_run(&mut self, at: ShardTime, start: u64) {
        self.0.retain(|&(began_at, own)| began_at < at && own < start);
        self.0.drain(..self.0.len().saturating_sub(SOURCES_MAX));
        self.0.push((at, start));
    }

    /// Removes units that were taken at `taken_at`, and returns the sources that this frees.
    fn refund_units(&mut self, sources: &mut PaymentSources, taken_at: ShardTime, units: u64) -> PaymentSources {
        let mut later = Vec::new();
        while let Some((at, start)) = self.0.pop_if(|(at, _)| *at > taken_at) {
            later.push((
                at,
                sources.pop(sources.sum(PaymentSource::is_any).saturating_sub(start), PaymentSource::is_any),
            ));
        }
        let mut free = sources.pop(units, PaymentSource::is_any);
        for (at, mut run) in later.into_iter().rev() {
            run.0.extend(free.0);
            run.0.sort_unstable();
            free = run.pop(units, PaymentSource::is_any);
            self.start_run(at, sources.sum(PaymentSource::is_any));
            sources.append(run);
        }
        self.0.retain(|(_, start)| *start < sources.sum(PaymentSource::is_any));
        free
    }
}

impl WithheldCredits {
    pub(crate) fn expire(&mut self, now: ShardTime) {
        self.0.retain(|it| now.since_us(it.at) < LEASE_MS_MAX * 1_000 + LATE_SETTLE_US);
    }

    /// Withholds the revoked part of the credits that are given back, and returns how many are left for the key.
    fn withhold(&mut self, expires_ms: u64, taken_at: ShardTime, mut units: u64) -> u64 {
        for it in self.0.iter_mut().filter(|it| it.expires_ms == expires_ms && taken_at <= it.at) {
            let withheld = units.saturating_sub(it.spent_of_later).min(it.spent);
            (it.spent_of_later, it.spent) = (it.spent_of_later.saturating_sub(units), it.spent - withheld);
            units -= withheld;
        }
        units
    }
}

impl PeriodTally {
    /// Moves the current count's sources and runs to the end of those from before the last reset.
    fn move_count_to_before_reset(&mut self) {
        self.join_runs();
        self.before_reset.append(std::mem::take(&mut self.sources));
    }

    fn join_runs(&mut self) {
        let earlier = self.before_reset.sum(PaymentSource::is_any);
        for (at, start) in std::mem::take(&mut self.runs.0).0 {
            self.runs.1.start_run(at, start.saturating_add(earlier));
        }
    }

    fn sources_for_epoch(&mut self, epoch: u64) -> (&mut PaymentSources, &mut PaymentRunBoundaries) {
        match epoch == self.epoch {
            true => (&mut self.sources, &mut self.runs.0),
            false => (&mut self.before_reset, &mut self.runs.1),
        }
    }
}

impl Quota {
    /// Returns whether this quota works without a journal: the shard is at format 5 or older, or the row is still of
    /// format 3.
    pub(crate) fn lacks_journal(&self) -> bool {
        self.read.lacks_journals || self.history.is_none()
    }

    /// Returns whether the older rule applies that `CreditsExhausted` is not published again at a balance of zero if a
    /// denial has already published it.
    pub(crate) fn publishes_exhaustion_once(&self) -> bool {
        self.lacks_journal()
    }

    /// Returns whether the older rule applies that credits count as spent if they were reserved before the last reset
    /// or in an earlier period.
    pub(crate) fn ignores_earlier_claims(&self) -> bool {
        self.lacks_journal()
    }

    /// Returns the minimum length of a period that an edit starts. Without a journal it is 1 ms, so a period that would
    /// be empty overlaps the previous one instead.
    pub(crate) fn shortest_period_ms(&self) -> u64 {
        self.lacks_journal().into()
    }

    /// Returns the credits among the freed sources, less those that were revoked at format 5.
    pub(crate) fn unrevoked_credits(
        &mut self,
        free: &PaymentSources,
        taken_at: ShardTime,
    ) -> std::vec::IntoIter<(u64, u64)> {
        let withheld = &mut self.accounting.prepaid.withheld;
        let left =
            free.credits().map(|(expires_ms, units)| (expires_ms, withheld.withhold(expires_ms, taken_at, units)));
        Vec::from_iter(left.filter(|(_, units)| *units > 0)).into_iter()
    }

    /// Gives back a cost that is older than the journal, by changing the balance before the journal's first step.
    pub(crate) fn refund_before_journal(
        &mut self,
        start: &mut QuotaBalance,
        (epoch, taken_at): (u64, ShardTime),
        cost: u64,
    ) {
        let (mut arriving, start_epoch) = (cost, start.epoch);
        if epoch < start.epoch {
            arriving = start
                .carried
                .period_containing(epoch)
                .map_or(0, |first| start.carried.refund_to_past_period(first, cost));
            for tally in
                self.accounting.tallies.iter_mut().filter(|it| (epoch + 1..=start.epoch).contains(&it.first_epoch))
            {
                tally.count.carried_debt = tally.count.carried_debt.saturating_sub(arriving);
            }
            let free = self.accounting.tally_for_epoch(epoch).map(|tally| {
                if !tally.contains_epoch(start.epoch) {
                    tally.move_count_to_before_reset();
                }
                let sources =
                    if tally.contains_epoch(start.epoch) { &mut start.before_reset } else { &mut tally.before_reset };
                sources.pop(arriving, PaymentSource::is_allowance);
                tally.runs.1.refund_pre_journal_units(sources, taken_at, cost - arriving)
            });
            let left = self.unrevoked_credits(&free.unwrap_or_default(), taken_at).map(|(expires_ms, units)| {
                let valid = if expires_ms > self.read.date_ms { units } else { 0 };
                (expires_ms, units - start.sources.reassign_overage(PaymentSource::Credits { expires_ms }, valid))
            });
            start.credits.restore(left);
        }
        let free = start.remove_units(arriving, |sources, units| match self.accounting.tally_for_epoch(start_epoch) {
            Some(tally) => tally.runs.0.refund_pre_journal_units(sources, taken_at, units),
            None => sources.pop_latest(units),
        });
        start.credits.restore(self.unrevoked_credits(&free, taken_at));
    }

    pub(crate) fn record_step_without_journal(&mut self, step: JournalStep) {
        match step.change {
            BalanceChange::Charge(cost) => {
                if let Some(tally) = self.ensure_tally(step.limit) {
                    tally.set_billed_plan(Some(step.plan));
                }
                self.charge_without_journal(step.limit, cost);
            }
            BalanceChange::Revocation(it) => {
                let (at, expires_ms, spent) = (self.read.now, it.expires_ms, it.units - it.revoked);
                let valid = self.credits_by_expiry().iter().find(|(own, _)| *own == expires_ms);
                let spent_of_later = it.later.saturating_sub(valid.map_or(0, |(_, units)| *units));
                self.accounting.credits.remove(expires_ms, it.revoked);
                let WithheldCredits(all) = &mut self.accounting.prepaid.withheld;
                all.extend((spent > 0).then_some(RevokedReservedCredits { at, expires_ms, spent_of_later, spent }));
                all.drain(..all.len().saturating_sub(CREDIT_EXPIRIES_MAX));
            }
            BalanceChange::Reset => {
                self.accounting.current_tally().into_iter().for_each(PeriodTally::join_runs);
                self.apply_step(step);
            }
            BalanceChange::Purchase { .. } => _ = self.apply_step(step),
            BalanceChange::Renewal { .. } => _ = self.apply_step(JournalStep { overage_cap: 0, ..step }),
        }
    }

    fn charge_without_journal(&mut self, limit: u64, cost: u64) {
        if let paid @ 1.. = self.debt(limit).min(self.credits_and_overage_left())
            && let Some(tally) = self.accounting.current_tally()
        {
            tally.sources.pop(paid, PaymentSource::is_allowance);
            (self.debt, self.taken) = (self.debt(limit) - paid, self.taken - paid);
            self.pay_with_credits_and_overage(paid);
        }
        let included = cost.min(limit.saturating_sub(self.taken));
        self.pay_from_source(PaymentSource::Allowance, included);
        if let owed @ 1.. = self.pay_with_credits_and_overage(cost - included) {
            self.debt = self.debt(limit).saturating_add(owed);
            self.add_to_count(PaymentSource::Allowance, owed);
        }
    }

    /// Pays units with credits and then with overage. Returns how many are left unpaid.
    fn pay_with_credits_and_overage(&mut self, mut units: u64) -> u64 {
        while let Some((expires_ms, spent)) = self.accounting.credits.spend(units, self.read.date_ms) {
            self.pay_from_source(PaymentSource::Credits { expires_ms }, spent);
            units -= spent;
        }
        let overage = units.min(self.overage_left());
        self.pay_from_source(PaymentSource::Overage, overage);
        units - overage
    }

    fn pay_from_source(&mut self, source: PaymentSource, units: u64) {
        if let Some(tally) = self.accounting.current_tally().filter(|_| units > 0 && !self.read.has_inexact_billing()) {
            tally.runs.0.start_run_if_cheaper(&tally.sources, source, self.read.now);
        }
        self.add_to_count(source, units);
    }

    fn add_to_count(&mut self, source: PaymentSource, units: u64) {
        if source.is_allowance() {
            self.taken = self.taken.saturating_add(units);
        }
        self.accounting.current_tally().into_iter().for_each(|tally| tally.sources.push(source, units));
    }

    /// Removes units that were taken at `taken_at` from the current count, and returns how many it removed. They first
    /// lower the debt.
    pub(crate) fn remove_units_without_journal(&mut self, taken_at: ShardTime, units: u64) -> u64 {
        let debt = if self.read.has_inexact_billing() { 0 } else { self.debt(self.read.limit).min(units) };
        let free = self.accounting.current_tally().map(|tally| {
            let forgiven = tally.sources.pop(debt, PaymentSource::is_allowance).sum(PaymentSource::is_any);
            (forgiven, tally.runs.0.refund_units(&mut tally.sources, taken_at, units - forgiven))
        });
        let (forgiven, free) = free.unwrap_or((units.min(self.taken), Default::default()));
        let included = forgiven.saturating_add(free.sum(PaymentSource::is_allowance)).min(self.taken);
        (self.taken, self.debt) = (self.taken - included, self.debt.saturating_sub(included));
        self.return_credits(&free, taken_at, false);
        forgiven.saturating_add(free.sum(PaymentSource::is_any))
    }

    /// Returns credits that were spent at `taken_at` to the key. If that was in an earlier epoch, the current one had
    /// to do without them, so they first replace its overage.
    fn return_credits(&mut self, free: &PaymentSources, taken_at: ShardTime, is_earlier: bool) {
        for (expires_ms, mut units) in self.unrevoked_credits(free, taken_at) {
            let covers = is_earlier && !self.read.has_inexact_billing() && expires_ms > self.read.date_ms;
            if let Some(tally) = self.accounting.current_tally().filter(|_| covers) {
                units -= tally.sources.reassign_overage(PaymentSource::Credits { expires_ms }, units);
            }
            if units > 0 {
                self.accounting.credits.add(expires_ms, units);
            }
        }
    }

    pub(crate) fn refund_without_journal(&mut self, (epoch, taken_at): (u64, ShardTime), cost: u64) -> u64 {
        let is_present = epoch == self.epoch;
        let arriving = if is_present {
            cost
        } else {
            self.history.as_mut().map_or(0, |it| it.carried.refund_to_past_period(epoch, cost))
        };
        for PeriodTally { count, .. } in self.accounting.tallies.iter_mut().filter(|tally| tally.first_epoch > epoch) {
            count.carried_debt = count.carried_debt.saturating_sub(arriving);
        }
        if let Some(tally) = self.accounting.tally_for_epoch(epoch) {
            tally.count.charged = tally.count.charged.saturating_sub(cost);
            if !is_present {
                let (sources, runs) = tally.sources_for_epoch(epoch);
                sources.pop(arriving, PaymentSource::is_allowance);
                let free = runs.refund_units(sources, taken_at, cost - arriving);
                self.return_credits(&free, taken_at, true);
            }
        }
        self.remove_units_without_journal(taken_at, arriving)
    }
}
