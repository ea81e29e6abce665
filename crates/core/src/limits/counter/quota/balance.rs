//! The arithmetic of a quota. A cost is paid by the allowance, then by credits, then as overage. The rest is a debt.
//!
//! A balance knows no estimates. It follows steps, and each step has all that it depends on. So the same steps can be
//! followed again with a lower cost.

use serde::{Deserialize, Serialize};

use super::credits::Credits;
use super::sources::{Source, Sources};
use crate::limits::bounds::CARRIED_DEBTS_MAX;
use crate::time::ShardTime;

/// What a key has used in its present period, and its credits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Balance {
    /// The epoch with which the count began.
    pub(super) epoch: u64,
    pub(super) limit: u64,
    pub(super) taken: u64,
    pub(super) debt: u64,
    pub(super) carried: Carried,
    pub(super) credits: Credits,
    pub(super) sources: Sources,
    pub(super) before_reset: Sources,
    /// The plan of the period's last cost or payment.
    pub(super) billed_plan: Option<BilledPlan>,
}

/// A plan as a period's line shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BilledPlan {
    pub(super) name: Option<String>,
    pub(super) limit: u64,
}

/// The first epochs of past periods, each with how much of the present count is a debt that came from there or passed
/// through.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Carried(Vec<(u64, u64)>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) epoch: u64,
    pub(super) change: Change,
    pub(super) limit: u64,
    pub(super) overage_cap: u64,
    pub(super) date_ms: u64,
    /// A part of its cost may come back until then.
    pub(super) open_until: ShardTime,
    /// The credits and the overage that it has spent, once its period is final or it is joined with another.
    pub(super) fixed_payment: Option<Sources>,
    pub(super) plan: BilledPlan,
    /// It has had a cost, even if all of that has come back.
    pub(super) had_cost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Change {
    /// Takes a cost, and pays as much of the debt as it can.
    Charge(u64),
    Purchase {
        expires_ms: u64,
        units: u64,
    },
    Revocation(Box<Revocation>),
    /// A later period begins. Each that it skips pays the limit and the overage of its step.
    Renewal {
        skipped: u64,
        /// The part of the arriving debt that was given back.
        forgiven: u64,
    },
    Reset,
}

/// Takes back what is left of a purchase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revocation {
    pub(crate) id: String,
    pub(crate) expires_ms: u64,
    pub(crate) units: u64,
    /// The units of the later purchases that have the same expiry and are not revoked. They are spent last.
    pub(crate) later: u64,
    /// What was left. It grows when an estimate comes back.
    pub(crate) revoked: u64,
}

impl Change {
    pub(super) fn begins_count(&self) -> bool {
        matches!(self, Change::Renewal { .. } | Change::Reset)
    }
}

impl Step {
    /// Returns whether a charge with this payment gives its plan to the period.
    pub(super) fn is_billed(&self, payment: &Sources) -> bool {
        self.had_cost || payment.sum(Source::is_any) > 0
    }
}

impl Balance {
    /// Follows a step, and returns the credits and the overage that it has spent.
    pub(super) fn follow(&mut self, step: &mut Step) -> Sources {
        self.limit = step.limit;
        match &mut step.change {
            &mut Change::Charge(cost) => return self.charge(cost, step),
            &mut Change::Purchase { expires_ms, units } => self.credits.add(expires_ms, units),
            Change::Revocation(revocation) => self.revoke(revocation, step.date_ms),
            &mut Change::Renewal { skipped, forgiven } => {
                let paid = step.limit.saturating_add(step.overage_cap).saturating_mul(skipped);
                self.renew(step.epoch, self.debt().saturating_sub(paid).saturating_sub(forgiven));
            }
            Change::Reset => {
                (self.epoch, self.taken, self.debt, self.carried) = (step.epoch, 0, 0, Carried::default());
                self.before_reset.append(std::mem::take(&mut self.sources));
            }
        }
        Sources::default()
    }

    fn debt(&self) -> u64 {
        self.debt.min(self.taken.saturating_sub(self.limit))
    }

    fn charge(&mut self, cost: u64, step: &Step) -> Sources {
        if let beyond @ 1.. = cost.saturating_sub(self.limit.saturating_sub(self.taken)) {
            self.debt = self.debt().saturating_add(beyond);
        }
        self.taken = self.taken.saturating_add(cost);
        self.sources.push(Source::Allowance, cost);
        let payment = match &step.fixed_payment {
            Some(payment) => {
                payment.credits().for_each(|(expires_ms, units)| self.credits.remove(expires_ms, units));
                payment.clone()
            }
            None => self.spend(self.debt(), step),
        };
        if let paid @ 1.. = payment.sum(Source::is_any) {
            (self.debt, self.taken) = (self.debt().saturating_sub(paid), self.taken.saturating_sub(paid));
            self.sources.pop(paid, Source::is_allowance);
            self.sources.append(payment.clone());
        }
        if step.is_billed(&payment) {
            self.billed_plan = Some(step.plan.clone());
        }
        payment
    }

    /// Spends credits and then overage, together at most `units`.
    fn spend(&mut self, mut units: u64, step: &Step) -> Sources {
        let mut payment = Vec::new();
        while let Some((expires_ms, spent)) = self.credits.spend(units, step.date_ms) {
            payment.push((Source::Credits { expires_ms }, spent));
            units -= spent;
        }
        let overage = units.min(step.overage_cap.saturating_sub(self.sources.sum(Source::is_overage)));
        payment.into_iter().chain((overage > 0).then_some((Source::Overage, overage))).collect()
    }

    fn revoke(&mut self, revocation: &mut Revocation, date_ms: u64) {
        let Revocation { expires_ms, units, later, .. } = *revocation;
        let pool = self.credits.with_expiry(expires_ms);
        let left = pool.saturating_sub(later).min(units);
        self.credits.remove(expires_ms, left);
        self.sources.forfeit(expires_ms, later.saturating_sub(pool), units - left);
        revocation.revoked = if expires_ms > date_ms { left } else { 0 };
    }

    fn renew(&mut self, epoch: u64, debt: u64) {
        self.carried.pass_on(self.epoch, debt);
        (self.epoch, self.taken, self.debt) = (epoch, debt, debt.saturating_sub(self.limit));
        (self.sources, self.before_reset, self.billed_plan) = (Sources::of_debt(debt), Sources::default(), None);
    }

    /// Takes units off the count, and returns the sources that are free then. They first lower its debt, and `pop`
    /// chooses the others.
    pub(super) fn uncount(&mut self, units: u64, pop: impl FnOnce(&mut Sources, u64) -> Sources) -> Sources {
        let forgiven = self.sources.pop(self.debt().min(units), Source::is_allowance).sum(Source::is_any);
        let free = pop(&mut self.sources, units - forgiven);
        let included = forgiven.saturating_add(free.sum(Source::is_allowance)).min(self.taken);
        (self.taken, self.debt) = (self.taken - included, self.debt.saturating_sub(included));
        free
    }
}

impl Carried {
    /// The period that began with this epoch ends, and leaves this debt.
    fn pass_on(&mut self, epoch: u64, debt: u64) {
        self.0.push((epoch, debt));
        self.0.drain(..self.0.len().saturating_sub(if debt > 0 { CARRIED_DEBTS_MAX } else { 0 }));
        self.0.iter_mut().for_each(|(_, earlier)| *earlier = debt.min(*earlier));
    }

    /// The period that began with this epoch gets units back. Returns how much less debt it has left to the present
    /// one.
    pub(super) fn lower(&mut self, epoch: u64, units: u64) -> u64 {
        let Some(at) = self.0.iter().position(|(own, _)| *own == epoch) else { return 0 };
        let given = units.min(self.0[at].1);
        self.0[at..].iter_mut().for_each(|(_, debt)| *debt = debt.saturating_sub(given));
        let passing = self.0[at].1;
        self.0[..at].iter_mut().for_each(|(_, debt)| *debt = passing.min(*debt));
        given
    }

    /// Returns the first epoch of the past period that has this one.
    pub(super) fn period_of(&self, epoch: u64) -> Option<u64> {
        self.0.iter().map(|(first, _)| *first).rfind(|first| *first <= epoch)
    }
}
