//! What a quota takes and gives back. A cost is paid by the allowance, then by credits, then as overage. The rest is a
//! debt.

use super::sources::{Source, Sources};
use super::{History, Quota, Tally};
use crate::faults::{self, Fault};
use crate::limits::bounds::BURST_MAX;
use crate::limits::counter::Claim;
use crate::limits::policy::Period;
use crate::limits::results::CreditsRefusal;
use crate::time::ShardTime;

impl Quota {
    /// Returns what can be admitted.
    pub(crate) fn left(&self, limit: u64) -> u64 {
        limit.saturating_sub(self.taken).saturating_add(self.left_beyond()).saturating_sub(self.debt(limit))
    }

    /// Returns what the credits and the overage can still pay.
    fn left_beyond(&self) -> u64 {
        self.books.credits.balance(self.read.date_ms).saturating_add(self.overage_left())
    }

    fn overage_left(&self) -> u64 {
        self.read.overage_cap.saturating_sub(self.paid_by(Source::is_overage))
    }

    /// Returns how much of the present count these sources have paid.
    pub(super) fn paid_by(&self, is_meant: fn(Source) -> bool) -> u64 {
        self.books.tallies.last().filter(|it| !it.has_ended).map_or(0, |it| it.sources.sum(is_meant))
    }

    /// Returns whether `cost` would fit if so much came back.
    pub(crate) fn fits_without(&self, limit: u64, cost: u64, coming_back: u64) -> bool {
        let mut later = self.clone();
        later.uncount(coming_back);
        cost <= later.left(limit)
    }

    pub(super) fn debt(&self, limit: u64) -> u64 {
        self.debt.min(self.taken.saturating_sub(limit))
    }

    /// Takes a cost that may not fit.
    pub(crate) fn charge(&mut self, limit: u64, cost: u64) {
        if cost == 0 {
            return;
        }
        self.pay_debt(limit);
        if let Some(Tally { count, .. }) = self.begin_tally() {
            (count.limit, count.charged) = (limit, count.charged.saturating_add(cost));
        }
        let included = cost.min(limit.saturating_sub(self.taken));
        self.count(Source::Allowance, included);
        if let owed @ 1.. = self.pay_beyond(cost - included) {
            self.debt = self.debt(limit).saturating_add(owed);
            self.count(Source::Allowance, owed);
        }
    }

    /// Pays as much of the debt as the credits and the overage can.
    fn pay_debt(&mut self, limit: u64) {
        if let paid @ 1.. = self.debt(limit).min(self.left_beyond())
            && let Some(tally) = self.begin_tally()
        {
            tally.count.limit = limit;
            tally.sources.pop(paid, Source::is_allowance);
            (self.debt, self.taken) = (self.debt(limit) - paid, self.taken - paid);
            self.pay_beyond(paid);
        }
    }

    /// Returns the units that neither the credits nor the overage have paid.
    fn pay_beyond(&mut self, mut units: u64) -> u64 {
        while let Some((expires_ms, spent)) = self.books.credits.spend(units, self.read.date_ms) {
            self.count(Source::Credits { expires_ms }, spent);
            units -= spent;
        }
        let overage = units.min(self.overage_left());
        self.count(Source::Overage, overage);
        units - overage
    }

    fn count(&mut self, source: Source, units: u64) {
        if source.is_allowance() {
            self.taken = self.taken.saturating_add(units);
        }
        self.books.present().into_iter().for_each(|tally| tally.sources.push(source, units));
    }

    /// Takes the last units off the present count, and returns how many it had.
    fn uncount(&mut self, units: u64) -> u64 {
        let popped = self.books.present().map(|tally| tally.sources.pop(units, Source::is_any));
        let included = popped.as_ref().map_or(units, |it| it.sum(Source::is_allowance)).min(self.taken);
        (self.taken, self.debt) = (self.taken - included, self.debt.saturating_sub(included));
        popped.map_or(included, |popped| self.restore(&popped))
    }

    /// Gives the key its credits among these units back, and returns the sum of all.
    fn restore(&mut self, popped: &Sources) -> u64 {
        popped.credits().for_each(|(expires_ms, units)| self.books.credits.add(expires_ms, units));
        popped.sum(Source::is_any)
    }

    /// Lowers what was charged in an epoch, and returns how much of that has come back to the present count.
    pub(crate) fn give_back(&mut self, epoch: u64, cost: u64) -> u64 {
        let epoch = if faults::active(Fault::RefundToNextPeriod) { self.epoch } else { epoch };
        let is_present = epoch == self.epoch;
        let arriving = if is_present { cost } else { self.lower_carried(epoch, cost) };
        if let Some(tally) = self.books.tally_of(epoch) {
            tally.count.charged = tally.count.charged.saturating_sub(cost);
            if !is_present {
                let sources = tally.sources_of(epoch);
                sources.pop(arriving, Source::is_allowance);
                let popped = sources.pop(cost - arriving, Source::is_any);
                self.restore(&popped);
            }
        }
        self.uncount(arriving)
    }

    /// A past period gets tokens back. Returns how much less debt it has left to the present one.
    fn lower_carried(&mut self, epoch: u64, cost: u64) -> u64 {
        let Some(History { carried, .. }) = &mut self.history else { return 0 };
        let Some(at) = carried.iter().position(|(own, _)| *own == epoch) else { return 0 };
        let given = cost.min(carried[at].1);
        carried[at..].iter_mut().for_each(|(_, debt)| *debt = debt.saturating_sub(given));
        let passing = carried[at].1;
        carried[..at].iter_mut().for_each(|(_, debt)| *debt = passing.min(*debt));
        given
    }

    /// Adds prepaid units, which first pay a debt.
    pub(crate) fn add_credits(&mut self, limit: u64, units: u64, expires_ms: u64) -> Result<(), CreditsRefusal> {
        let (credits, date_ms) = (&mut self.books.credits, self.read.date_ms);
        match () {
            () if expires_ms <= date_ms => Err(CreditsRefusal::Expired),
            () if credits.balance(date_ms).saturating_add(units) > BURST_MAX => Err(CreditsRefusal::TooMany),
            () if !credits.has_room_for(expires_ms, date_ms) => Err(CreditsRefusal::TooManyExpiries),
            () => {
                credits.add(expires_ms, units);
                self.pay_debt(limit);
                Ok(())
            }
        }
    }

    /// Returns the prepaid units that the key has.
    pub(crate) fn credits(&self) -> u64 {
        self.books.credits.balance(self.read.date_ms)
    }

    /// Returns the tally of the present period, with the key's plan in it. Format 3 has none.
    pub(super) fn begin_tally(&mut self) -> Option<&mut Tally> {
        let (unit, anchor) = self.read.calendar.filter(|_| self.history.is_some())?;
        if self.books.present().is_none() {
            // After a move of the zone to the west, the present period may have its start yet to come.
            let start_ms = self.period.start_ms.min(self.read.date_ms - self.read.date_ms % 1_000);
            let bounds = (unit, Period { start_ms, ..self.period }, unit.last_day(anchor, self.period.number));
            self.books.tallies.push(Tally::new(self.epoch, bounds, self.taken));
        }
        let tally = self.books.present()?;
        tally.count.plan.clone_from(&self.plan);
        Some(tally)
    }

    /// Keeps the period of an epoch from becoming final while a check that is admitted now can be refunded.
    pub(crate) fn await_refund(&mut self, epoch: u64, now: ShardTime) {
        self.books.tally_of(epoch).into_iter().for_each(|tally| tally.await_refund(now));
    }

    /// Keeps the period of a claim from becoming final until [`Quota::end_claim`], or until it is too late for that.
    pub(crate) fn await_claim(&mut self, claim: &Claim) {
        self.books.tally_of(claim.epoch).into_iter().for_each(|tally| tally.await_claim(claim));
    }

    pub(crate) fn end_claim(&mut self, claim: &Claim) {
        self.books.tally_of(claim.epoch).into_iter().for_each(|tally| tally.end_claim(claim));
    }
}
