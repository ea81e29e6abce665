//! The model of one key: its plan, its count, and a list of every cost that was admitted.

use std::collections::BTreeMap;

use onceward_core::limits::{ItemResult, Metered};

use super::{
    count::{Count, Limit},
    steps::Plan,
};
use crate::kit::{ahead::SECOND, plans::HOUR_US};

pub const THRESHOLDS: [u64; 3] = [50, 80, 100];

pub struct Model {
    pub now_us: u64,
    /// The wall clocks said so many ms at this time.
    pub wall: (u64, u64),
    pub date_ms: u64,
    pub limits: BTreeMap<Plan, Limit>,
    pub assigned: Plan,
    /// The key was last counted under this plan.
    pub plan: Plan,
    pub count: Count,
    /// Each reset and each period begins another era.
    pub era: u64,
    pub costs: Vec<Cost>,
    /// Each notice has its threshold, the limit, and what was used.
    pub notices: Vec<[u64; 3]>,
}

/// Something ends at the first time or later, and has ended at the second.
#[derive(Debug, Clone, Copy)]
pub struct End(pub u64, pub u64);

#[derive(Debug, Clone)]
pub struct Cost {
    pub id: u128,
    pub tokens: u64,
    pub era: u64,
    pub taken_at_us: u64,
    pub lease: Option<End>,
    /// `None` once the hold is committed.
    pub hold: Option<End>,
    /// It has this real cost since this time.
    pub settled: Option<(u64, u64)>,
    /// The check got this answer, or else the settle.
    pub answer: Option<ItemResult>,
}

impl End {
    pub fn after(now_us: u64, length_us: u64) -> End {
        End(now_us + length_us, now_us + length_us + length_us / 32)
    }
}

impl Cost {
    pub fn is_leased(&self, now_us: u64) -> bool {
        self.settled.is_none() && self.lease.is_some_and(|end| now_us < end.0)
    }

    pub fn is_held(&self, now_us: u64) -> bool {
        self.hold.is_some_and(|end| now_us < end.0)
    }

    pub fn is_remembered(&self, now_us: u64) -> bool {
        match (self.settled, self.lease) {
            (Some((_, at_us)), _) => now_us < at_us + 60 * SECOND,
            (None, Some(end)) => now_us < end.0 + HOUR_US,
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
        self.limits[&self.known(self.plan)]
    }

    pub fn switch(&mut self, plan: Plan) {
        self.plan = plan;
        self.count.switch(self.limit());
    }

    /// Lets at least this time pass, and goes on until it is certain of every lease and hold whether it has ended.
    pub fn wait(&mut self, us: u64) {
        let ends = self.costs.iter().flat_map(|cost| [cost.lease, cost.hold]).flatten();
        let ends: Vec<End> = ends.flat_map(|end| [end, End(end.0 + HOUR_US, end.1 + HOUR_US)]).collect();
        let mut then_us = self.now_us + us;
        while let Some(end) = ends.iter().find(|end| (end.0..end.1).contains(&then_us)) {
            then_us = end.1;
        }
        let limit = self.limit();
        self.count.pass(then_us - self.now_us, then_us, limit);
        self.now_us = then_us;
        self.date_ms = self.date_ms.max(self.wall_ms());
        if let Count::Quota(quota) = &mut self.count {
            self.era += u64::from(quota.move_on(self.date_ms, limit));
        }
    }

    pub fn wall_ms(&self) -> u64 {
        self.wall.0 + (self.now_us - self.wall.1) / 1_000
    }

    fn sum(&self, is_meant: impl Fn(&Cost) -> bool) -> u64 {
        self.costs.iter().filter(|cost| cost.era == self.era && is_meant(cost)).map(|cost| cost.tokens).sum()
    }

    /// Returns what may still come back.
    pub fn reserved(&self) -> u64 {
        self.sum(|cost| cost.is_leased(self.now_us) || cost.lease.is_none() && cost.is_held(self.now_us))
    }

    pub fn held(&self, is_meant: impl Fn(&Cost) -> bool) -> u64 {
        self.sum(|cost| cost.is_held(self.now_us) && is_meant(cost))
    }

    pub fn taken(&self) -> u64 {
        self.count.taken(self.reserved())
    }

    /// Returns whether a cost would fit if so much came back.
    pub fn fits_without(&self, cost: u64, coming_back: u64) -> bool {
        self.taken().saturating_sub(coming_back) + cost <= self.limit().limit
    }

    /// Returns whether a lease can be extended. Only slots are lost by a reset.
    pub fn is_live(&self, cost: &Cost) -> bool {
        cost.is_leased(self.now_us) && (cost.era == self.era || !matches!(self.count, Count::Slots))
    }

    /// Returns whether the tokens have arrived.
    pub fn give_back(&mut self, cost: &Cost, tokens: u64) -> bool {
        if cost.era == self.era {
            self.count.give_back(tokens, cost.taken_at_us);
        }
        cost.era == self.era
    }

    /// Returns whether a refusal of this cost is the first of its period that real use causes.
    pub fn is_first_refusal(&self, cost: u64) -> bool {
        matches!(&self.count, Count::Quota(quota) if !quota.told.contains(&100))
            && !self.fits_without(cost, self.reserved())
    }

    /// Notes the thresholds that are reached. A shard looks at them whenever it writes a count.
    pub fn tell(&mut self, is_refused: bool) {
        let (limit, used) = (self.limit().limit, self.taken().saturating_sub(self.reserved()));
        let Count::Quota(quota) = &mut self.count else { return };
        for percent in THRESHOLDS {
            if (100 * used >= percent * limit || is_refused && percent == 100) && quota.told.insert(percent) {
                self.notices.push([percent, limit, used]);
            }
        }
    }

    /// Asserts that a result shows the key as it is now. `denied` has the cost that did not fit.
    pub fn assert_result(&self, result: &ItemResult, denied: Option<u64>) {
        let (limit, taken, reserved) = (self.limit().limit, self.taken(), self.reserved());
        assert_eq!(
            (result.allowed, result.limit, result.remaining),
            (denied.is_none(), limit, limit.saturating_sub(taken))
        );
        assert_eq!(result.retry_after_us.is_none(), denied.is_some_and(|cost| cost > limit));
        let (used, over) = (taken.saturating_sub(reserved), taken.saturating_sub(limit));
        let Some(usage) = &result.usage else {
            assert!(matches!(self.count, Count::Bucket(_) | Count::Window(_)));
            return assert_eq!((self.plan, reserved, over), (None, 0, 0));
        };
        let is_denied_by_reservations = denied.is_some_and(|cost| self.fits_without(cost, reserved));
        let expected = match (&self.count, usage.metered) {
            (Count::Bucket(_) | Count::Window(_), Metered::Rate) => (used, reserved, over, is_denied_by_reservations),
            (Count::Quota(quota), Metered::Quota(period)) => {
                assert_eq!((period.start_ms, period.end_ms), quota.periods.bounds_ms());
                (used, reserved, quota.debt(self.limit()), is_denied_by_reservations)
            }
            (Count::Slots, Metered::Slots) => (taken, 0, 0, false),
            other => panic!("{other:?}"),
        };
        assert_eq!((usage.used, usage.reserved, usage.debt, usage.is_denied_by_reservations), expected);
        assert_eq!(usage.plan.as_deref(), self.plan);
    }
}
