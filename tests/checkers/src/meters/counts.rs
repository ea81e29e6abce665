//! The rules that rates and quotas share. A key is admitted no more than its limit and its refill. Each answer shows a
//! count between what was certainly taken and what may have been taken. Nobody is denied a cost that certainly fits.

use std::collections::BTreeSet;

use super::{Counter, Reading, Request, STEP_US};
use crate::{
    bounds::{DRIFT_PERCENT, LEASE_MAX_US, min_real_time_us},
    history::MeterKind,
    time::seconds,
    verdict::Verdict,
};

const MINUTE_US: u64 = 60_000_000;

/// Reports the first violation of each counter, because one wrong count makes all later ones wrong.
pub(super) fn judge(counters: &[Counter<'_>], verdict: &mut Verdict) {
    for counter in counters {
        let wrong_answer = || counter.readings.iter().find_map(|reading| counter.contradiction(reading));
        if let Some(wrong) = counter.excess().or_else(wrong_answer) {
            verdict.violated(format!("{counter}: {wrong}"));
        }
    }
    verdict.judged("keys", counters.len());
    verdict.judged("admitted checks", counters.iter().map(Counter::admissions).sum());
}

impl Counter<'_> {
    /// Returns the most that can refill between two times, or `None` if the whole limit may have refilled.
    fn refill(&self, from_us: u64, until_us: u64) -> Option<u64> {
        let us = until_us.saturating_sub(from_us) + STEP_US;
        match self.meter.kind {
            MeterKind::Bucket => {
                let plans = self.meter.plans.values().map(|plan| plan.per_minute);
                Some(plans.fold(self.meter.default.per_minute, u64::max) * us * (100 + DRIFT_PERCENT) / 100 / MINUTE_US)
            }
            MeterKind::Window { window_us } => (us < min_real_time_us(window_us)).then_some(0),
            MeterKind::Month | MeterKind::Slots => Some(0),
        }
    }

    fn first_us(&self) -> u64 {
        self.requests.first().map_or(0, |request| request.asked_us)
    }

    /// Looks for an interval in which more was admitted than the greatest plan allows. With leases, intervals begin at
    /// the key's first use, because a later one may get back what was reserved before it.
    fn excess(&self) -> Option<String> {
        let mut admitted: Vec<_> = self.requests.iter().filter_map(|it| Some((it, it.admitted?))).collect();
        admitted.sort_by_key(|(_, admission)| admission.until_us());
        let has_leases = self.has_leases();
        let start = |admission: &Reading<'_>| if has_leases { self.first_us() } else { admission.from_us };
        let starts: BTreeSet<_> = admitted.iter().map(|(_, it)| (start(it), it.count.period_ms)).collect();
        for (from_us, period) in starts {
            let mut within = admitted.clone();
            within.retain(|(_, admission)| admission.from_us >= from_us && admission.count.period_ms == period);
            for (last, (_, admission)) in within.iter().enumerate() {
                let until_us = admission.until_us();
                let Some(refill) = self.refill(from_us, until_us) else { break };
                let sum: u64 = within[..=last].iter().map(|(request, _)| request.least_cost(until_us)).sum();
                let most = self.greatest_limit() + self.max_credits_and_overage(until_us) + refill;
                let (from, until) = (seconds(from_us), seconds(until_us));
                if sum > most {
                    return Some(format!("admitted {sum} between {from} and {until}, where at most {most} fit"));
                }
            }
        }
        None
    }

    fn contradiction(&self, reading: &Reading<'_>) -> Option<String> {
        let (count, at) = (reading.count, seconds(reading.until_us()));
        let (shown, limit) = (count.used + count.reserved, count.limit);
        // A leader that is cut off answers from memory until its lease ends, and knows nothing of what its successor
        // does.
        let known = Reading {
            from_us: reading.from_us.saturating_sub(if self.meter.escrow { LEASE_MAX_US } else { 0 }),
            ..*reading
        };
        let least =
            self.requests.iter().map(|request| request.least(&known)).sum::<u64>().saturating_sub(self.max_lost_tokens);
        let least = self.refill(self.first_us(), reading.until_us()).map_or(0, |refill| least.saturating_sub(refill));
        let most: u64 = self.requests.iter().map(|request| request.most(reading)).sum();
        // A quota shows holds as reserved, until a held lease has expired.
        let lasting = self
            .requests
            .iter()
            .filter(|it| it.may_be_taken || it.charge.reserve || self.meter.kind != MeterKind::Month);
        let used_max = lasting.map(|request| request.most(reading)).sum::<u64>();
        // A bucket that changes its rate rounds its level down.
        let most = most
            + u64::from(self.meter.kind == MeterKind::Bucket && !self.meter.plans.is_empty())
            + self.max_lost_tokens;
        let denied = reading.charge.filter(|charge| !count.allowed && most + charge.cost <= limit);
        // Credits and overage also admit a key whose allowance has paid more under an earlier plan.
        let earlier = if count.beyond > 0 { self.greatest_limit().saturating_sub(limit - count.beyond) } else { 0 };
        if reading.is_admission && least > limit + earlier {
            Some(format!("the admission at {at} makes at least {least} of {limit}"))
        } else if shown < least {
            Some(format!("the answer at {at} counts {shown}, although at least {least} were taken"))
        } else if shown > most {
            Some(format!("the answer at {at} counts {shown}, although at most {most} were taken"))
        } else if self.meter.kind == MeterKind::Month && count.used > used_max {
            Some(format!(
                "the answer at {at} has {} as used, although checks of at most {used_max} were admitted",
                count.used
            ))
        } else {
            denied
                .map(|charge| format!("{} denied at {at}, although at most {most} of {limit} were taken", charge.cost))
        }
    }
}

impl Request<'_> {
    /// Returns the least that this request adds to a reading. A cost beyond the estimate counts in the period of its
    /// settlement.
    fn least(&self, reading: &Reading<'_>) -> u64 {
        let period = reading.count.period_ms;
        let admitted = self.admitted.filter(|it| reading.follows(it.operation) && it.count.period_ms == period);
        let settled = self.settled().filter(|settlement| {
            reading.follows(settlement.operation) && settlement.count.is_some_and(|count| count.period_ms == period)
        });
        admitted.map_or(0, |_| self.least_cost(reading.until_us()))
            + settled.map_or(0, |settlement| settlement.cost.saturating_sub(self.charge.cost))
    }

    /// Returns the most that this request adds to a reading. If it was admitted in another period, only its cost beyond
    /// the estimate may carry over, as a debt.
    fn most(&self, reading: &Reading<'_>) -> u64 {
        if !self.may_be_taken && !self.may_be_held || self.asked_us > reading.until_us() {
            return 0;
        }
        let cost = match self.settled().filter(|settlement| reading.follows(settlement.operation)) {
            Some(settlement) => settlement.cost,
            None => self.costs(reading.until_us()).fold(0, u64::max),
        };
        let is_of_other_period = self.admitted.is_some_and(|it| it.count.period_ms != reading.count.period_ms);
        if is_of_other_period { cost.saturating_sub(self.charge.cost) } else { cost }
    }
}
