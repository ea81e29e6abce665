//! G12: a check that begins after an assignment was answered is counted under it. However the plan of a key changes,
//! the key never gets more than the greatest burst and rate of its plans.

use super::{Counter, Reading, counts, gather::counters};
use crate::{
    bounds::LEASE_MAX_US,
    history::{ClientCall, History, MeterKind, Operation, Reply},
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct PlanChecker;

impl Checker for PlanChecker {
    fn promise(&self) -> &'static str {
        "G12"
    }

    fn check(&self, history: &History) -> Verdict {
        let (mut verdict, mut counters) = (Verdict::new(self.promise()), counters(history));
        let mut assigned = 0;
        for counter in &counters {
            assigned += counter.readings.iter().filter(|reading| reading.count.plan.is_some()).count();
            if let Some(wrong) = counter.readings.iter().find_map(|reading| counter.wrong_plan(reading)) {
                verdict.violated(format!("{counter}: {wrong}"));
            }
        }
        verdict.judged("answers under a plan", assigned);
        counters.retain(|it| matches!(it.meter.kind, MeterKind::Bucket | MeterKind::Window { .. }) && !it.has_leases());
        counts::judge(&counters, &mut verdict);
        verdict.truncated()
    }
}

impl Counter<'_> {
    /// Returns the written values that may have been in force, and whether it may be that none was. A leader that is
    /// cut off answers from memory until its lease ends.
    fn in_force<T: Copy>(&self, writes: &[(&Operation, T)], reading: &Reading<'_>) -> (Vec<T>, bool) {
        let from_us = reading.from_us.saturating_sub(if self.meter.escrow { LEASE_MAX_US } else { 0 });
        let known = writes.iter().filter(|(write, _)| {
            write.effective_until_us() < from_us && write.reply() != Some(&Reply::Stored { pending: true })
        });
        let newest_us = known.map(|(write, _)| write.invoked_us).max();
        let possible = writes.iter().filter(|(write, _)| {
            write.invoked_us <= reading.until_us() && Some(write.effective_until_us()) >= newest_us
        });
        (possible.map(|(_, value)| *value).collect(), newest_us.is_none())
    }

    /// Returns the plans that may have been assigned.
    fn assigned(&self, reading: &Reading<'_>) -> Vec<Option<&str>> {
        let (plans, may_have_none) = self.in_force(&self.assignments, reading);
        plans.into_iter().chain(may_have_none.then_some(None)).collect()
    }

    fn wrong_plan(&self, reading: &Reading<'_>) -> Option<String> {
        let (plan, at) = (reading.count.plan.as_deref(), seconds(reading.until_us()));
        let name = |plan: Option<&str>| plan.unwrap_or("the default").to_owned();
        let allowance = reading.count.limit - reading.count.beyond;
        let is_known = match plan {
            Some(plan) => self.meter.plans.get(plan).is_some_and(|it| it.limit == allowance),
            None => self.in_force(&self.defaults, reading).0.contains(&allowance),
        };
        if !is_known || reading.count.beyond > self.max_credits_and_overage(reading.until_us()) {
            return Some(format!("the limit {} at {at} is not that of {}", reading.count.limit, name(plan)));
        }
        let possible = match reading.charge.and_then(|charge| charge.plan.as_deref()) {
            Some(named) => vec![Some(named)],
            None => self.assigned(reading),
        };
        // Without an assignment, a usage read reports the plan that a check named last. A settlement always reports
        // that plan.
        let is_open = match reading.operation.call {
            ClientCall::Settle { .. } => true,
            ClientCall::GetUsage { .. } => possible.contains(&None),
            _ => false,
        };
        (!is_open && !possible.contains(&plan)).then(|| {
            let possible: Vec<String> = possible.into_iter().map(name).collect();
            format!("counted under {} at {at}, instead of {}", name(plan), possible.join(" or "))
        })
    }
}
