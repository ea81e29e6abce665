//! The arithmetic of a quota. A cost is paid by the allowance, then by credits, then as overage. The rest is a debt.
//!
//! A balance doesn't distinguish estimates from real costs. It applies steps, and each step carries everything that its
//! result depends on. So the same steps can be replayed with a lower cost.

use serde::{Deserialize, Serialize};

use super::credits::Credits;
use super::payment_sources::{PaymentSource, PaymentSources};
use crate::limits::bounds::CARRIED_DEBTS_MAX;
use crate::time::ShardTime;

/// What a key has used in its present period, and its credits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotaBalance {
    /// The epoch at which the current count began, with a new period or a reset.
    pub(crate) epoch: u64,
    pub(super) limit: u64,
    pub(super) taken: u64,
    pub(super) debt: u64,
    pub(crate) carried: CarriedDebts,
    pub(crate) credits: Credits,
    pub(crate) sources: PaymentSources,
    pub(crate) before_reset: PaymentSources,
    /// The plan under which the period was last charged or paid a debt.
    pub(super) billed_plan: Option<BilledPlan>,
}

/// The name and the allowance of a plan, as a period's billing line shows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BilledPlan {
    pub(super) name: Option<String>,
    pub(super) limit: u64,
}

/// The debts that past periods passed on. Each entry has a period's first epoch, and how much of the current count is a
/// debt that arose in that period or passed through it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CarriedDebts(Vec<(u64, u64)>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalStep {
    pub(crate) epoch: u64,
    pub(crate) change: BalanceChange,
    pub(crate) limit: u64,
    pub(crate) overage_cap: u64,
    pub(crate) date_ms: u64,
    /// The time until which a settlement or a refund may still lower this step's cost.
    pub(crate) open_until: ShardTime,
    /// The credits and the overage that paid for this step, fixed once its period is final or it is merged with another
    /// step. A replay reuses them.
    pub(crate) fixed_payment: Option<PaymentSources>,
    pub(crate) plan: BilledPlan,
    /// Whether the step ever had a cost, even if all of it was given back.
    pub(crate) had_cost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BalanceChange {
    /// Charges a cost, and pays off as much of the debt as possible.
    Charge(u64),
    Purchase {
        expires_ms: u64,
        units: u64,
    },
    Revocation(Box<Revocation>),
    /// Starts a later period. Each skipped period pays off debt with the step's limit and overage cap.
    Renewal {
        skipped: u64,
        /// The part of the carried-over debt that was given back afterwards.
        forgiven: u64,
    },
    Reset,
}

/// A step that takes back the unspent part of a credit purchase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revocation {
    pub(crate) id: String,
    pub(crate) expires_ms: u64,
    pub(crate) units: u64,
    /// The units of the later purchases that have the same expiry and are not revoked. They are spent after this one.
    pub(crate) later: u64,
    /// The unspent units that were taken back. It grows when an earlier estimate is lowered.
    pub(crate) revoked: u64,
}

impl BalanceChange {
    pub(super) fn starts_new_count(&self) -> bool {
        matches!(self, BalanceChange::Renewal { .. } | BalanceChange::Reset)
    }
}

impl JournalStep {
    /// Returns whether this charge, with this payment, sets the plan on its period's billing line.
    pub(super) fn sets_billed_plan(&self, payment: &PaymentSources) -> bool {
        self.had_cost || payment.sum(PaymentSource::is_any) > 0
    }
}

impl QuotaBalance {
    /// Applies a step, and returns the credits and the overage that paid for it.
    pub(super) fn apply_step(&mut self, step: &mut JournalStep) -> PaymentSources {
        self.limit = step.limit;
        match &mut step.change {
            &mut BalanceChange::Charge(cost) => return self.charge(cost, step),
            &mut BalanceChange::Purchase { expires_ms, units } => self.credits.add(expires_ms, units),
            BalanceChange::Revocation(revocation) => self.revoke(revocation, step.date_ms),
            &mut BalanceChange::Renewal { skipped, forgiven } => {
                let paid = step.limit.saturating_add(step.overage_cap).saturating_mul(skipped);
                self.start_new_period(step.epoch, self.debt().saturating_sub(paid).saturating_sub(forgiven));
            }
            BalanceChange::Reset => {
                (self.epoch, self.taken, self.debt, self.carried) = (step.epoch, 0, 0, CarriedDebts::default());
                self.before_reset.append(std::mem::take(&mut self.sources));
            }
        }
        PaymentSources::default()
    }

    fn debt(&self) -> u64 {
        self.debt.min(self.taken.saturating_sub(self.limit))
    }

    fn charge(&mut self, cost: u64, step: &JournalStep) -> PaymentSources {
        if let beyond @ 1.. = cost.saturating_sub(self.limit.saturating_sub(self.taken)) {
            self.debt = self.debt().saturating_add(beyond);
        }
        self.taken = self.taken.saturating_add(cost);
        self.sources.push(PaymentSource::Allowance, cost);
        let payment = match &step.fixed_payment {
            Some(payment) => {
                payment.credits().for_each(|(expires_ms, units)| self.credits.remove(expires_ms, units));
                payment.clone()
            }
            None => self.spend_credits_and_overage(self.debt(), step),
        };
        if let paid @ 1.. = payment.sum(PaymentSource::is_any) {
            (self.debt, self.taken) = (self.debt().saturating_sub(paid), self.taken.saturating_sub(paid));
            self.sources.pop(paid, PaymentSource::is_allowance);
            self.sources.append(payment.clone());
        }
        if step.sets_billed_plan(&payment) {
            self.billed_plan = Some(step.plan.clone());
        }
        payment
    }

    /// Spends credits and then overage, together at most `units`.
    fn spend_credits_and_overage(&mut self, mut units: u64, step: &JournalStep) -> PaymentSources {
        let mut payment = Vec::new();
        while let Some((expires_ms, spent)) = self.credits.spend(units, step.date_ms) {
            payment.push((PaymentSource::Credits { expires_ms }, spent));
            units -= spent;
        }
        let overage = units.min(step.overage_cap.saturating_sub(self.sources.sum(PaymentSource::is_overage)));
        payment.into_iter().chain((overage > 0).then_some((PaymentSource::Overage, overage))).collect()
    }

    fn revoke(&mut self, revocation: &mut Revocation, date_ms: u64) {
        let Revocation { expires_ms, units, later, .. } = *revocation;
        let pool = self.credits.units_expiring_at(expires_ms);
        let left = pool.saturating_sub(later).min(units);
        self.credits.remove(expires_ms, left);
        self.sources.mark_credits_revoked(expires_ms, later.saturating_sub(pool), units - left);
        revocation.revoked = if expires_ms > date_ms { left } else { 0 };
    }

    fn start_new_period(&mut self, epoch: u64, debt: u64) {
        self.carried.carry_over(self.epoch, debt);
        (self.epoch, self.taken, self.debt) = (epoch, debt, debt.saturating_sub(self.limit));
        (self.sources, self.before_reset, self.billed_plan) =
            (PaymentSources::from_debt(debt), PaymentSources::default(), None);
    }

    /// Removes units from the count, and returns the sources that this frees. The units first lower the debt, and `pop`
    /// chooses the sources of the rest.
    pub(crate) fn remove_units(
        &mut self,
        units: u64,
        pop: impl FnOnce(&mut PaymentSources, u64) -> PaymentSources,
    ) -> PaymentSources {
        let forgiven = self.sources.pop(self.debt().min(units), PaymentSource::is_allowance).sum(PaymentSource::is_any);
        let free = pop(&mut self.sources, units - forgiven);
        let included = forgiven.saturating_add(free.sum(PaymentSource::is_allowance)).min(self.taken);
        (self.taken, self.debt) = (self.taken - included, self.debt.saturating_sub(included));
        free
    }
}

impl CarriedDebts {
    /// Records that the period that began at `epoch` has ended, and passes `debt` on to the next one.
    fn carry_over(&mut self, epoch: u64, debt: u64) {
        self.0.push((epoch, debt));
        self.0.drain(..self.0.len().saturating_sub(if debt > 0 { CARRIED_DEBTS_MAX } else { 0 }));
        self.0.iter_mut().for_each(|(_, earlier)| *earlier = debt.min(*earlier));
    }

    /// Gives units back to the past period that began at `epoch`. Returns by how much that lowers the debt that it
    /// passed on to the current one.
    pub(crate) fn refund_to_past_period(&mut self, epoch: u64, units: u64) -> u64 {
        let Some(at) = self.0.iter().position(|(own, _)| *own == epoch) else { return 0 };
        let given = units.min(self.0[at].1);
        self.0[at..].iter_mut().for_each(|(_, debt)| *debt = debt.saturating_sub(given));
        let passing = self.0[at].1;
        self.0[..at].iter_mut().for_each(|(_, debt)| *debt = passing.min(*debt));
        given
    }

    /// Returns the first epoch of the past period that contains `epoch`.
    pub(crate) fn period_containing(&self, epoch: u64) -> Option<u64> {
        self.0.iter().map(|(first, _)| *first).rfind(|first| *first <= epoch)
    }
}
