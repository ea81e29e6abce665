//! A key's count under a calendar quota. No job resets it: a row whose period has ended is renewed when it is next read.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{date::ShardDate, ledger::Ledger};
use crate::{
    codec::{self, keys},
    faults::{self, Fault},
    limits::{
        bounds::RETURN_RETRY_US,
        policy::calendar::{Anchor, Calendar, Period, Zone},
        results::{ItemResult, Metered, Usage},
    },
    rows::{ReadRows, RowsError, read},
    time::ShardTime,
    webhooks::{Stamp, ThresholdReached},
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quota {
    pub(crate) created_revision: u64,
    /// It changes with each period and each reset. Nothing comes back to another epoch than the one that was charged.
    pub(crate) epoch: u64,
    pub(crate) plan: Option<String>,
    /// A hash of the unit, the zone and the anchor that `period` was computed from.
    schedule: u64,
    period: Period,
    /// All that counts in this period, including what is pending.
    taken: u64,
    /// What calls cost beyond their estimates and beyond the limit. Only this goes on into the next period.
    debt: u64,
    /// Bit n says that the threshold of n % was told in this period.
    told: u128,
    pub(crate) ledger: Ledger,
    #[serde(skip)]
    read: Reading,
}

/// What was known when the row was read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Reading {
    date: Option<ShardDate>,
    date_ms: u64,
    /// The shard has a date of this term, and the zone.
    is_current: bool,
    /// The policy's thresholds, as in `told`.
    thresholds: u128,
    longest_period_ms: u64,
}

impl Quota {
    pub(crate) fn new(created_revision: u64, plan: Option<&str>) -> Quota {
        Quota { created_revision, plan: plan.map(str::to_owned), ..Quota::default() }
    }

    /// Brings the quota to the shard's date, as far as that is known. A debt is paid off by `limit` in each period.
    pub(crate) fn catch_up(
        &mut self,
        (rows, now, term): (&dyn ReadRows, ShardTime, u64),
        calendar: &Calendar,
        anchor: Option<Anchor>,
        limit: u64,
    ) -> Result<(), RowsError> {
        self.ledger.lapse(now);
        let Some(date) = ShardDate::of(rows)? else { return Ok(()) };
        let date_ms = date.now_ms(now);
        self.read = Reading { date_ms, ..Reading::default() };
        let anchor_s = anchor.map(|anchor| anchor.local_s);
        let schedule = xxh3_64(&codec::encode(&(calendar.unit, &calendar.time_zone, anchor_s)));
        if schedule != self.schedule || date_ms >= self.period.end_ms {
            let Some(zone) = read::<Zone>(rows, &keys::zone(&calendar.time_zone))? else { return Ok(()) };
            let period = calendar.unit.period(&zone, anchor, date_ms);
            // Newer data on the zone may move the end of a period, which renews nothing.
            let passed = if schedule == self.schedule { period.number.saturating_sub(self.period.number) } else { 1 };
            if date_ms >= self.period.end_ms && passed > 0 {
                let carried = self.debt(limit).saturating_sub(limit.saturating_mul(passed as u64 - 1));
                self.reset(now);
                (self.taken, self.debt, self.told) = (carried, carried.saturating_sub(limit), 0);
            }
            (self.schedule, self.period) = (schedule, period);
        }
        self.read = Reading {
            is_current: date.term == term,
            date: Some(date),
            date_ms,
            thresholds: calendar.notify_at.iter().fold(0, |bits, &percent| bits | 1 << percent.min(100)),
            longest_period_ms: calendar.unit.longest_ms(),
        };
        Ok(())
    }

    /// Returns whether the period is certain to be the present one.
    pub(crate) fn is_current(&self) -> bool {
        self.read.is_current
    }

    /// Thresholds that were told stay told.
    pub(crate) fn reset(&mut self, now: ShardTime) {
        self.epoch = now.0.max(self.epoch.saturating_add(1));
        (self.taken, self.debt, self.ledger) = (0, 0, Ledger::default());
    }

    pub(crate) fn left(&self, limit: u64) -> u64 {
        limit.saturating_sub(self.taken)
    }

    /// Returns whether `cost` would fit if so much came back.
    pub(crate) fn fits_without(&self, limit: u64, cost: u64, coming_back: u64) -> bool {
        self.taken.saturating_sub(coming_back).saturating_add(cost) <= limit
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
        let given = if is_charged { cost.min(self.taken) } else { 0 };
        (self.taken, self.debt) = (self.taken - given, self.debt.saturating_sub(given));
        given
    }

    fn used(&self) -> u64 {
        self.taken.saturating_sub(self.ledger.total())
    }

    /// Returns the time until the period ends, or `None` if the row says no more than an absent one.
    pub(crate) fn needed_for_us(&self) -> Option<u64> {
        (self.taken > 0 || self.told != 0).then(|| self.until_end_us())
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
        self.read.thresholds & !self.told & 1 << 100 != 0 && !self.fits_without(limit, cost, self.ledger.total())
    }

    /// Returns the thresholds that are reached and were not told, and counts them as told.
    pub(crate) fn take_reached(&mut self, names: (&str, &str), limit: u64, is_refused: bool) -> Vec<ThresholdReached> {
        let (untold, used) = (self.read.thresholds & !self.told, self.used());
        let Some(date) = self.read.date.as_ref().filter(|_| untold != 0) else { return Vec::new() };
        let used_percent = (u128::from(used) * 100 / u128::from(limit)).min(100) as u32;
        let reached = untold & (((2 << used_percent) - 1) | u128::from(is_refused) << 100);
        if reached == 0 {
            return Vec::new();
        }
        self.told |= reached;
        let notice = |threshold| ThresholdReached {
            policy: names.0.to_owned(),
            key: names.1.to_owned(),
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
        let is_denied_by_reservations = !allowed && self.fits_without(limit, cost, self.ledger.total());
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
            reset_after_us: self.until_renewed_us(limit, limit),
            window_us: self.period.end_ms.saturating_sub(self.period.start_ms).saturating_mul(1_000),
            more_after_us: Some(self.until_renewed_us(limit, 1)),
            usage: Some(Box::new(usage)),
        }
    }
}
