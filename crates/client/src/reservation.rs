//! A guard that holds slots and estimated costs while work runs, and the real cost that the work reports afterwards.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use tracing::warn;

use crate::{
    Decision, Error, Limit, Onceward,
    calls::ApiCall,
    charges::{Charges, Refunds},
    limits::check_body,
    lock,
    transport::CHECK,
};

pub(crate) const COST_MAX: u64 = 1_000_000_000_000;

/// A guard that holds slots and estimated costs. It settles them in the background when it is dropped.
///
/// Work that fails without a cost pays nothing. The guard notices a panic, and an error in [`Reservation::run`]. It can't
/// tell any other error, such as one that `?` returns past it, from a success or a cancellation. Those pay the estimate.
#[must_use = "a reservation is settled when it is dropped"]
pub struct Reservation {
    charges: Charges,
    decision: Decision,
    cost: Cost,
    deadline: Duration,
}

/// The error of [`Onceward::reserve`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReserveError {
    /// A limit denied the reservation, and nothing was taken.
    #[error("a limit denies the reservation")]
    RateLimited(Box<Decision>),
    #[error("name at least one limit to reserve")]
    NothingToReserve,
    #[error(transparent)]
    Onceward(#[from] Error),
}

/// A handle through which work reports its real cost. Until that is set, the estimates apply. Clones share the same
/// value.
#[derive(Debug, Clone, Default)]
pub struct Cost(Arc<Mutex<ReportedCosts>>);

#[derive(Debug, Default)]
struct ReportedCosts {
    /// An entry for each reserved policy, with its cost if one was set.
    by_policy: HashMap<String, Option<u64>>,
    default_cost: Option<u64>,
    is_settled: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidCost {
    #[error("a cost must be at most {COST_MAX}, not {0}")]
    TooLarge(u64),
    #[error("nothing is reserved under the policy {0:?}")]
    NotReserved(String),
}

impl Onceward {
    /// Takes slots and estimates from up to 16 limits atomically. They are renewed in the background, and expire after
    /// `lease` if this process dies.
    pub async fn reserve(&self, limits: &[Limit<'_>], lease: Duration) -> Result<Reservation, ReserveError> {
        if !limits.iter().any(|limit| limit.reserve) {
            return Err(ReserveError::NothingToReserve);
        }
        let (routing_key, mut body) = check_body(limits, None, Some(lease));
        let mut charges = Charges::new(self, limits, Some(lease), &mut body);
        let decision =
            self.check_with_charges(limits, &ApiCall::post(&routing_key, CHECK, &body), &mut charges).await?;
        if !decision.allowed {
            return Err(ReserveError::RateLimited(Box::new(decision)));
        }
        charges.keep_renewing(Duration::MAX);
        let cost = Cost::default();
        limits.iter().filter(|limit| limit.reserve).for_each(|limit| cost.register_policy(limit.policy));
        Ok(Reservation { charges, decision, cost, deadline: self.deadline })
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation")
            .field("decision", &self.decision)
            .field("cost", &self.cost)
            .finish_non_exhaustive()
    }
}

impl Reservation {
    pub fn decision(&self) -> &Decision {
        &self.decision
    }

    pub fn cost(&self) -> &Cost {
        &self.cost
    }

    /// Runs work, settles the reservation, and returns the work's result. If the work returns an error without having set
    /// a cost, it pays nothing. A settlement that fails is only logged.
    pub async fn run<T, E, F>(mut self, work: impl FnOnce(Cost) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let result = work(self.cost.clone()).await;
        let _ = self.start_settlement(result.is_err()).await;
        result
    }

    /// Settles the reservation and waits for that, so that the next call finds the slots free. After
    /// [`Error::Unavailable`], a background task keeps retrying until [`Onceward::shutdown`].
    pub async fn settle(mut self) -> Result<(), Error> {
        self.start_settlement(false).await
    }

    fn start_settlement(&mut self, has_failed: bool) -> impl Future<Output = Result<(), Error>> + use<> {
        let refunds = if has_failed && !self.cost.is_any_set() { Refunds::FinalQuotas } else { Refunds::Nothing };
        let cost_of =
            |policy: &str, estimate| self.cost.settle(policy).unwrap_or(if has_failed { 0 } else { estimate });
        self.charges.settle(&cost_of, refunds, self.deadline)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        drop(self.start_settlement(thread::panicking()));
    }
}

impl Cost {
    /// Sets the cost for all reserved policies that have no cost from [`Cost::set_for`]. The last call wins.
    pub fn set(&self, cost: u64) -> Result<(), InvalidCost> {
        self.lock_for_update(cost)?.default_cost = Some(cost);
        Ok(())
    }

    /// Sets the cost under one policy.
    pub fn set_for(&self, policy: &str, cost: u64) -> Result<(), InvalidCost> {
        let mut amounts = self.lock_for_update(cost)?;
        *amounts.by_policy.get_mut(policy).ok_or_else(|| InvalidCost::NotReserved(policy.to_owned()))? = Some(cost);
        Ok(())
    }

    /// Registers a policy under which something is reserved.
    pub(crate) fn register_policy(&self, policy: &str) {
        self.lock_costs().by_policy.entry(policy.to_owned()).or_default();
    }

    /// Returns the cost under a policy, if one was set. A later one comes too late.
    pub(crate) fn settle(&self, policy: &str) -> Option<u64> {
        let mut amounts = self.lock_costs();
        amounts.is_settled = true;
        amounts.by_policy.get(policy).copied().flatten().or(amounts.default_cost)
    }

    fn is_any_set(&self) -> bool {
        let amounts = self.lock_costs();
        amounts.default_cost.is_some() || amounts.by_policy.values().any(Option::is_some)
    }

    /// Returns whether a policy has no cost yet, and another handle may still set it.
    #[cfg(feature = "axum")]
    pub(crate) fn is_pending(&self) -> bool {
        let amounts = self.lock_costs();
        Arc::strong_count(&self.0) > 1
            && amounts.default_cost.is_none()
            && amounts.by_policy.values().any(Option::is_none)
    }

    fn lock_for_update(&self, cost: u64) -> Result<MutexGuard<'_, ReportedCosts>, InvalidCost> {
        if cost > COST_MAX {
            return Err(InvalidCost::TooLarge(cost));
        }
        let amounts = self.lock_costs();
        if amounts.is_settled {
            warn!(cost, "a cost comes too late: its reservation is settled");
        }
        Ok(amounts)
    }

    fn lock_costs(&self) -> MutexGuard<'_, ReportedCosts> {
        lock(&self.0)
    }
}
