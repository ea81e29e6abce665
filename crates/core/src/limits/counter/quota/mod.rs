//! A key's count under a calendar quota. No job resets it: a row catches up with the date and the edits when it is next read.

mod format3;
pub(super) mod periods;

use serde::{Deserialize, Serialize};

use super::{ShardDate, Subject, ledger::Ledger};
use crate::faults::{self, Fault};
use crate::limits::bounds::{BUCKET_RECHECK_US, RETURN_RETRY_US};
use crate::limits::policy::Period;
use crate::limits::results::{ItemResult, Metered, Usage};
use crate::time::ShardTime;
use crate::webhooks::{Stamp, ThresholdReached};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quota {
    pub(crate) created_revision: u64,
    /// It changes with each period and each reset. What comes back goes to the epoch that was charged.
    pub(crate) epoch: u64,
    pub(crate) plan: Option<String>,
    /// Format 3 has a hash of the unit, the zone and the anchor here.
    schedule: u64,
    period: Period,
    /// All that counts in this period, including what is pending.
    pub(super) taken: u64,
    /// What calls cost beyond their estimates and beyond the limit. Only this goes on into the next period.
    debt: u64,
    /// Bit n says that the threshold of n % was told in this period.
    told: u128,
    pub(crate) ledger: Ledger,
    /// `None` at format 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<History>,
    #[serde(skip)]
    read: Reading,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    /// The row has followed the policy up to this revision.
    revision: u64,
    /// The epochs of past periods, each with how much of the present count is a debt that came from there or passed through.
    carried: Vec<(u64, u64)>,
    /// The date had been set back this often when the row was last brought to it.
    set_backs: u32,
}

/// What was known when the row was read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Reading {
    date: Option<ShardDate>,
    date_ms: u64,
    /// The shard has a date of this term, and the zone.
    is_current: bool,
    /// The policy's thresholds, as in `told`.
    thresholds: u128,
    longest_period_ms: u64,
    /// The row had yet to follow some edits, or a date that was set back.
    has_lagged: bool,
}

impl Quota {
    pub(crate) fn new(created_revision: u64, plan: Option<&str>) -> Quota {
        Quota { created_revision, plan: plan.map(str::to_owned), ..Quota::default() }
    }

    /// Returns whether the period is certain to be the present one.
    pub(crate) fn is_current(&self) -> bool {
        self.read.is_current
    }

    /// Thresholds that were told stay told.
    pub(crate) fn reset(&mut self, now: ShardTime) {
        self.epoch = now.0.max(self.epoch.saturating_add(1));
        (self.taken, self.debt, self.ledger) = (0, 0, Ledger::default());
        self.history.iter_mut().for_each(|history| history.carried.clear());
    }

    pub(crate) fn left(&self, limit: u64) -> u64 {
        limit.saturating_sub(self.taken)
    }

    /// Returns whether `cost` would fit if all that is set aside came back.
    fn fits_beside_used(&self, limit: u64, cost: u64) -> bool {
        self.used().saturating_add(cost) <= limit
    }

    fn debt(&self, limit: u64) -> u64 {
        self.debt.min(self.taken.saturating_sub(limit))
    }

    pub(crate) fn take(&mut self, cost: u64) {
        self.taken = self.taken.saturating_add(cost);
    }

    /// Takes a cost that may not fit.
    pub(crate) fn charge(&mut self, limit: u64, cost: u64) {
        if let beyond @ 1.. = cost.saturating_sub(self.left(limit)) {
            self.debt = self.debt(limit).saturating_add(beyond);
        }
        self.take(cost);
    }

    /// Returns how much has come back.
    pub(crate) fn give_back(&mut self, epoch: u64, cost: u64) -> u64 {
        let is_charged = epoch == self.epoch || faults::active(Fault::RefundToNextPeriod);
        let given = if is_charged { cost } else { self.lower_carried(epoch, cost) }.min(self.taken);
        (self.taken, self.debt) = (self.taken - given, self.debt.saturating_sub(given));
        given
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

    /// Returns whether the row should be written anew, so that the shard needs to remember fewer edits.
    pub(crate) fn has_lagged(&self) -> bool {
        self.read.has_lagged
    }

    fn used(&self) -> u64 {
        self.taken.saturating_sub(self.ledger.total())
    }

    /// Returns the time until the row is to be looked at, or `None` if the row says no more than an absent one.
    pub(crate) fn needed_for_us(&self) -> Option<u64> {
        let most_us = if self.history.is_some() { BUCKET_RECHECK_US } else { u64::MAX };
        (self.taken > 0 || self.told != 0).then(|| self.until_end_us().min(most_us))
    }

    fn until_end_us(&self) -> u64 {
        self.period.end_ms.saturating_sub(self.read.date_ms).saturating_mul(1_000)
    }

    /// Returns a time after which `cost` fits into a later period, beside what is left of the debt.
    fn until_renewed_us(&self, limit: u64, cost: u64) -> u64 {
        let further = self.debt(limit).saturating_add(cost).saturating_sub(limit).div_ceil(limit);
        self.until_end_us().saturating_add(further.saturating_mul(self.read.longest_period_ms * 1_000))
    }

    /// Returns whether a refusal of `cost` has to be told as the threshold of 100 %.
    pub(crate) fn owes_notice(&self, limit: u64, cost: u64) -> bool {
        // A cost that can never fit says nothing of what is used.
        let can_fit = cost <= limit || self.history.is_none();
        can_fit && self.read.thresholds & !self.told & 1 << 100 != 0 && !self.fits_beside_used(limit, cost)
    }

    /// Returns the thresholds that are reached and were not told, and counts them as told.
    pub(crate) fn take_reached(&mut self, of: &Subject<'_>, limit: u64, is_refused: bool) -> Vec<ThresholdReached> {
        let (untold, used) = (self.read.thresholds & !self.told, self.used());
        let Some(date) = self.read.date.as_ref().filter(|_| untold != 0) else { return Vec::new() };
        let used_percent = (u128::from(used) * 100 / u128::from(limit)).min(100) as u32;
        let reached = untold & (((2 << used_percent) - 1) | u128::from(is_refused) << 100);
        if reached == 0 {
            return Vec::new();
        }
        self.told |= reached;
        let notice = |threshold| ThresholdReached {
            policy: of.policy.to_owned(),
            key: of.key.to_owned(),
            plan: self.plan.clone(),
            threshold,
            limit,
            used,
            period: self.period,
            stamp: Stamp { nonce: date.nonce, wall_ms: self.read.date_ms, trace: None },
            retention_us: date.retention_us,
        };
        (1..=100).filter(|percent| reached & 1 << percent != 0).map(notice).collect()
    }

    pub(crate) fn report(&self, limit: u64, cost: u64, allowed: bool) -> ItemResult {
        let is_denied_by_reservations = !allowed && self.fits_beside_used(limit, cost);
        let retry_after_us = match allowed {
            true => Some(0),
            false if is_denied_by_reservations => Some(RETURN_RETRY_US.min(self.until_renewed_us(limit, cost))),
            false => (cost <= limit).then(|| self.until_renewed_us(limit, cost)),
        };
        let usage = Usage {
            metered: Metered::Quota(self.period),
            plan: self.plan.clone(),
            used: self.used(),
            reserved: self.ledger.total(),
            debt: self.debt(limit),
            is_denied_by_reservations,
            owes_notice: !allowed && self.owes_notice(limit, cost),
        };
        ItemResult {
            allowed,
            exempt: false,
            limit,
            remaining: self.left(limit),
            retry_after_us,
            reset_after_us: self.until_renewed_us(limit, if self.history.is_some() { 1 } else { limit }),
            window_us: self.period.end_ms.saturating_sub(self.period.start_ms).saturating_mul(1_000),
            more_after_us: Some(self.until_renewed_us(limit, 1)),
            usage: Some(Box::new(usage)),
        }
    }
}
