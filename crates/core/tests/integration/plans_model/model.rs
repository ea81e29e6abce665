//! The model of one key: its plan, its count, and a list of every cost that was admitted.

use std::collections::BTreeMap;

use onceward_core::limits::{ItemResult, UsageKind};

use super::{
    count::{Count, Limit, WINDOW_S},
    steps::Plan,
};
use crate::kit::{ahead::SECOND, plans::HOUR_US};

pub const THRESHOLDS: [u64; 3] = [50, 80, 100];

pub struct Model {
    pub now_us: u64,
    /// The last reading of the wall clocks in milliseconds, and the shard time at which it was taken.
    pub wall: (u64, u64),
    pub date_ms: u64,
    pub offset_s: i64,
    /// The latest local time reached in any time zone that the policy has had.
    pub local_s: i64,
    pub limits: BTreeMap<Plan, Limit>,
    pub overridden: Option<Limit>,
    pub assigned: Plan,
    /// The plan under which the key was last counted.
    pub plan: Plan,
    pub count: Count,
    /// A counter that each reset and each new period increments.
    pub era: u64,
    pub costs: Vec<Cost>,
    /// The start and end of an interval, and how much of its refill has already been deducted from late settlements.
    pub refilled_late: (u64, u64, u64),
    /// The threshold events so far, each as its threshold, the limit and the usage.
    pub notices: Vec<[u64; 3]>,
}

#[derive(Debug, Clone)]
pub struct Cost {
    pub id: u128,
    pub tokens: u64,
    pub era: u64,
    pub checked_at_us: u64,
    /// When the tokens were taken. Committing a hold updates this time.
    pub taken_at_us: u64,
    /// When the lease ends.
    pub lease: Option<u64>,
    /// When the hold stops blocking the refill of its tokens. `None` once it is committed.
    pub hold: Option<u64>,
    /// The real cost, and the time of the settlement.
    pub settled: Option<(u64, u64)>,
    /// The result of the check, or of the settlement once there is one.
    pub answer: Option<ItemResult>,
}

/// Returns `now_us + length_us`, rounded up to a multiple of a power of two by at most 1/32 of the length.
pub fn end_after(now_us: u64, length_us: u64) -> u64 {
    (now_us + length_us).next_multiple_of((length_us / 32 + 1).next_power_of_two() / 2)
}

impl Cost {
    pub fn is_leased(&self, now_us: u64) -> bool {
        self.settled.is_none() && self.lease.is_some_and(|end| now_us < end)
    }

    pub fn is_held(&self, now_us: u64) -> bool {
        self.hold.is_some_and(|end| now_us < end)
    }

    /// Returns when the tokens will count as spent, or `None` if a settlement or a commit has already spent them.
    pub fn lapses_at(&self) -> Option<u64> {
        self.lease.or(self.hold).filter(|_| self.settled.is_none())
    }

    pub fn is_remembered(&self, now_us: u64) -> bool {
        match (self.settled, self.lease) {
            _ if self.hold.is_some() => true,
            (Some((_, at_us)), _) => now_us < at_us + 60 * SECOND,
            (None, Some(end)) => now_us < end + HOUR_US,
            (None, None) => now_us < self.taken_at_us + 60 * SECOND,
        }
    }
}

impl Model {
    pub fn known(&self, plan: Plan) -> Plan {
        plan.filter(|_| self.limits.contains_key(&plan))
    }

    /// Returns the plan that counts for an item.
    pub fn chosen(&self, named: Plan) -> Plan {
        self.known(named).or(self.known(self.assigned))
    }

    pub fn limit(&self) -> Limit {
        self.overridden.unwrap_or(self.limits[&self.known(self.plan)])
    }

    pub fn switch(&mut self, plan: Plan) {
        self.plan = plan;
        self.count.switch(self.limit());
        self.count.keep_reserved(self.limit(), self.reserved());
    }

    pub fn wait(&mut self, us: u64) {
        let (until_us, limit) = (self.now_us + us, self.limit());
        while self.now_us < until_us {
            let ends = self.costs.iter().filter_map(Cost::lapses_at).filter(|&end| end > self.now_us);
            let (next_us, reserved) = (ends.fold(until_us, u64::min), self.reserved());
            self.count.pass((self.now_us, next_us), limit, reserved);
            self.now_us = next_us;
            self.count.spend(reserved - self.reserved(), next_us, next_us);
        }
        self.date_ms = self.date_ms.max(self.wall_ms());
        self.local_s = self.local_s.max((self.date_ms / 1_000) as i64 + self.offset_s);
        if let Count::Quota(quota) = &mut self.count {
            quota.move_on(self.local_s, limit, &mut self.era);
        }
    }

    pub fn wall_ms(&self) -> u64 {
        self.wall.0 + (self.now_us - self.wall.1) / 1_000
    }

    fn sum(&self, is_meant: impl Fn(&Cost) -> bool) -> u64 {
        self.costs.iter().filter(|cost| cost.era == self.era && is_meant(cost)).map(|cost| cost.tokens).sum()
    }

    /// Returns the tokens that leases and holds may still return.
    pub fn reserved(&self) -> u64 {
        self.sum(|cost| cost.is_leased(self.now_us) || cost.lease.is_none() && cost.is_held(self.now_us))
    }

    pub fn held(&self, is_meant: impl Fn(&Cost) -> bool) -> u64 {
        self.sum(|cost| cost.is_held(self.now_us) && is_meant(cost))
    }

    pub fn taken(&self) -> u64 {
        self.count.taken(self.reserved())
    }

    /// Returns whether `cost` would fit if `coming_back` tokens were returned.
    pub fn fits_without(&self, cost: u64, coming_back: u64) -> bool {
        self.taken().saturating_sub(coming_back) + cost <= self.limit().limit
    }

    /// Returns whether a lease can be extended. A reset ends only the leases of slots.
    pub fn is_live(&self, cost: &Cost) -> bool {
        cost.is_leased(self.now_us) && (cost.era == self.era || !matches!(self.count, Count::Slots))
    }

    /// Returns tokens that have counted as spent since `spent_at_us`.
    pub fn give_back(&mut self, cost: &Cost, tokens: u64, spent_at_us: u64) {
        let tokens = match &self.count {
            Count::Window(..) if self.now_us / SECOND - spent_at_us / SECOND > WINDOW_S => 0,
            Count::Quota(_) => return self.count.give_back(tokens, cost.checked_at_us),
            _ if cost.era == self.era => tokens,
            _ => 0,
        };
        self.count.give_back(tokens, spent_at_us);
        self.count.keep_reserved(self.limit(), self.reserved());
    }

    /// Replaces a lease or a hold with its real cost. `costs` must no longer list it as reserved.
    pub fn close(&mut self, cost: &Cost, real: u64) {
        let (end, unused, limit) = (cost.lapses_at().unwrap(), cost.tokens.saturating_sub(real), self.limit());
        match &self.count {
            Count::Window(..) if end > self.now_us && cost.era == self.era => {
                let admitted_at_us = if cost.lease.is_some() { cost.taken_at_us } else { self.now_us };
                self.count.spend(cost.tokens - unused, admitted_at_us, self.now_us);
            }
            Count::Window(..) if end > self.now_us => {}
            Count::Bucket(_) => {
                let since = |us| self.now_us.saturating_sub(us) * limit.amount / (limit.every_s * SECOND);
                let (from, until, got) = self.refilled_late;
                let (from, got) = if end < until { (from.min(end), got) } else { (end, 0) };
                let refilled = unused.min(since(end)).min(since(from).saturating_sub(got));
                if refilled > 0 && cost.era == self.era {
                    self.refilled_late = (from, self.now_us, got + refilled);
                }
                self.give_back(cost, unused.saturating_sub(refilled), end);
            }
            _ => self.give_back(cost, unused, end),
        }
        self.count.take(real.saturating_sub(cost.tokens), self.now_us, limit, self.reserved());
    }

    /// Returns whether denying `cost` would be the period's first denial that is due to real usage, not to
    /// reservations.
    pub fn is_first_refusal(&self, cost: u64) -> bool {
        matches!(&self.count, Count::Quota(quota) if quota.fired_thresholds.get(&100) < Some(&self.limit().limit))
            && cost <= self.limit().limit
            && !self.fits_without(cost, self.reserved())
    }

    /// Records an event for each threshold that has been reached. A shard checks thresholds whenever it writes a count.
    pub fn fire_thresholds(&mut self, is_refused: bool) {
        let (limit, used) = (self.limit().limit, self.taken().saturating_sub(self.reserved()));
        let Count::Quota(quota) = &mut self.count else { return };
        for percent in THRESHOLDS {
            if (100 * used >= percent * limit || is_refused && percent == 100)
                && quota.fired_thresholds.get(&percent) < Some(&limit)
            {
                quota.fired_thresholds.insert(percent, limit);
                self.notices.push([percent, limit, used]);
            }
        }
    }

    /// Asserts that `result` shows the key's current state. `denied` is the cost that did not fit, if any.
    pub fn assert_result(&self, result: &ItemResult, denied: Option<u64>) {
        let (limit, taken, reserved) = (self.limit().limit, self.taken(), self.reserved());
        assert_eq!(
            (result.allowed, result.limit, result.remaining),
            (denied.is_none(), limit, limit.saturating_sub(taken))
        );
        assert_eq!(result.retry_after_us.is_none(), denied.is_some_and(|cost| cost > limit));
        // A rate limit reports held tokens as used.
        let is_rate = matches!(self.count, Count::Bucket(_) | Count::Window(..));
        let reserved = if is_rate { self.sum(|cost| cost.is_leased(self.now_us)) } else { reserved };
        let (used, over) = (taken.saturating_sub(reserved), taken.saturating_sub(limit));
        let Some(usage) = &result.usage else {
            assert!(is_rate);
            return assert_eq!((self.plan, reserved, over), (None, 0, 0));
        };
        let is_denied_by_reservations = denied.is_some_and(|cost| self.fits_without(cost, reserved));
        let expected = match (&self.count, usage.metered) {
            (Count::Bucket(_) | Count::Window(..), UsageKind::Rate) => {
                (used, reserved, over, is_denied_by_reservations)
            }
            (Count::Quota(quota), UsageKind::Quota(period)) => {
                assert_eq!((period.start_ms, period.end_ms), quota.periods.bounds_ms(self.offset_s));
                (used, reserved, quota.debt(self.limit()), is_denied_by_reservations)
            }
            (Count::Slots, UsageKind::Slots) => (taken, 0, 0, false),
            other => panic!("{other:?}"),
        };
        assert_eq!((usage.used, usage.reserved, usage.debt, usage.is_denied_by_reservations), expected);
        assert_eq!(usage.plan.as_deref(), self.plan);
    }
}
