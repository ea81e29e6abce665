//! What was taken and refunded under one request_id.
//!
//! An admitted id counts once, however often it is used, until it is refunded. The next check with it takes tokens
//! again, and may be refunded again.

use super::over_admission::{Admission, TopUp};

/// The calls with a request_id on one bucket that may have taken effect.
#[derive(Default)]
pub(super) struct RequestIdCalls {
    checks: Vec<PossibleAdmission>,
    refunds: Vec<Refund>,
}

/// A check that may have been admitted.
struct PossibleAdmission {
    invoked_us: u64,
    /// `None` if it is not known whether or when the check was admitted.
    admitted_us: Option<u64>,
    cost: u64,
}

struct Refund {
    invoked_us: u64,
    /// When the refund was answered. `None` if its outcome is not known.
    refunded_us: Option<u64>,
    cost: u64,
}

impl Refund {
    fn until_us(&self) -> u64 {
        self.refunded_us.unwrap_or(u64::MAX)
    }
}

impl RequestIdCalls {
    pub(super) fn record_check(&mut self, invoked_us: u64, admitted_us: Option<u64>, cost: u64) {
        self.checks.push(PossibleAdmission { invoked_us, admitted_us, cost });
    }

    pub(super) fn record_refund(&mut self, invoked_us: u64, refunded_us: Option<u64>, cost: u64) {
        self.refunds.push(Refund { invoked_us, refunded_us, cost });
    }

    /// What was certainly taken: once for each cost, and once more for each admission that began after a refund of the
    /// earlier one.
    pub(super) fn admissions(&self) -> Vec<Admission> {
        let mut costs: Vec<u64> = self.checks.iter().map(|check| check.cost).collect();
        costs.sort_unstable();
        costs.dedup();
        costs.into_iter().flat_map(|cost| self.admissions_of(cost)).collect()
    }

    fn admissions_of(&self, cost: u64) -> Vec<Admission> {
        let checks = || self.checks.iter().filter(move |check| check.cost == cost);
        let mut admissions = Vec::new();
        // `free_us` is the time from which the id may have been free again, and `since_us` the time from which it
        // certainly was.
        let (mut free_us, mut since_us): (u64, Option<u64>) = (0, None);
        loop {
            let began = |check: &&PossibleAdmission| since_us.is_none_or(|since_us| check.invoked_us > since_us);
            let Some(until_us) = checks().filter(began).filter_map(|check| check.admitted_us).min() else { break };
            // The check that took the tokens may have been sent before the refund, and may have arrived after it.
            let may_be_charged = checks().filter(|check| check.admitted_us.is_none_or(|at_us| at_us >= free_us));
            let from_us = may_be_charged.map(|check| check.invoked_us.max(free_us)).min().unwrap_or(free_us);
            admissions.push(Admission { from_us, until_us, cost });
            let later = self.refunds.iter().filter(|refund| refund.invoked_us > until_us);
            let ended = later.filter_map(|refund| Some((refund.refunded_us?, refund.invoked_us))).min();
            let Some((refunded_us, invoked_us)) = ended else { break };
            (free_us, since_us) = (invoked_us, Some(refunded_us));
        }
        admissions
    }

    /// Returns the most that refunds may have given back. A retried refund gives tokens back only once, unless the id
    /// may have taken tokens again in between.
    pub(super) fn top_ups(&mut self) -> Vec<TopUp> {
        self.refunds.sort_unstable_by_key(|refund| refund.invoked_us);
        let mut gifts: Vec<TopUp> = Vec::new();
        // The latest time at which any refund of the last top-up may have taken effect.
        let mut latest_us = 0;
        for refund in &self.refunds {
            let until_us = refund.until_us();
            latest_us = until_us.max(latest_us);
            let charged_between = |gift: &TopUp| {
                self.checks.len() > 1
                    && self.checks.iter().any(|check| {
                        check.admitted_us.is_none_or(|at_us| at_us >= gift.from_us) && check.invoked_us <= latest_us
                    })
            };
            match gifts.last_mut().filter(|gift| !charged_between(gift)) {
                Some(gift) => {
                    gift.until_us = gift.until_us.min(until_us);
                    gift.amount = gift.amount.max(refund.cost);
                }
                None => {
                    gifts.push(TopUp { from_us: refund.invoked_us, until_us, amount: refund.cost });
                    latest_us = until_us;
                }
            }
        }
        gifts
    }
}
