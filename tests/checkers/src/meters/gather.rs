//! Sorts the calls of a history by policy, key and request_id, and decides what each may have done.

use std::collections::{BTreeMap, HashMap};

use super::{Counter, Reading, Request, STEP_US, Settlement};
use crate::{
    bounds::{REQUEST_ID_US, max_lost_meter_tokens, min_real_time_us},
    history::{Charge, ClientCall, Count, History, Lease, Meter, Operation, Reply},
};

struct CounterIndex<'a> {
    meters: HashMap<&'a str, &'a Meter>,
    counters: BTreeMap<(&'a str, &'a str), Counter<'a>>,
}

/// Returns the counters that have credits and an overage too.
pub(super) fn billed_counters(history: &History) -> Vec<Counter<'_>> {
    counters(history).into_iter().filter(|counter| counter.meter.overage.is_some()).collect()
}

pub(super) fn counters(history: &History) -> Vec<Counter<'_>> {
    // Others see the holds of a check that is refused in the end, and a backup may keep them.
    let may_count = |it: &&Operation| it.may_have_applied() || spans_keys(&it.call);
    let mut operations: Vec<&Operation> = history.operations.iter().filter(may_count).collect();
    // A settlement without an answer may be applied after a check that began later.
    operations.sort_by_key(|operation| (matches!(operation.call, ClientCall::Settle { .. }), operation.invoked_us));
    let mut all = CounterIndex { meters: HashMap::new(), counters: BTreeMap::new() };
    for operation in operations {
        match &operation.call {
            ClientCall::PutMeter { policy, meter } => drop(all.meters.insert(policy, meter)),
            ClientCall::Assign { policy, key, plan } if operation.reply() != Some(&Reply::NotFound) => {
                if let Some(counter) = all.counter(policy, key) {
                    counter.assignments.push((operation, plan.as_deref()));
                }
            }
            ClientCall::Spend { items, request_id, lease_ms } => {
                for (place, charge) in items.iter().enumerate() {
                    let Some(counter) = all.counter(&charge.policy, &charge.key) else { continue };
                    counter.spend((operation, place), charge, (request_id.as_deref(), *lease_ms));
                }
            }
            ClientCall::ExtendLeases { items, request_id, lease_ms } if operation.reply().is_some_and(is_accepted) => {
                for Lease { policy, key, .. } in items {
                    let Some(request) = all.counter(policy, key).and_then(|it| it.request(request_id)) else {
                        continue;
                    };
                    request.lasts_until_us = request.lasts_until_us.max(lasts_until_us(operation, *lease_ms));
                }
            }
            ClientCall::Settle { items, request_id } => {
                for (place, lease) in items.iter().enumerate() {
                    let Some(counter) = all.counter(&lease.policy, &lease.key) else { continue };
                    counter.settle((operation, place), request_id, lease.cost, items.len() == 1);
                }
            }
            ClientCall::GetUsage { policy, key } => {
                if let (Some(counter), Some(Reply::Usage { count, .. })) = (all.counter(policy, key), operation.reply())
                {
                    let from_us = operation.invoked_us;
                    counter.readings.push(Reading { operation, from_us, count, charge: None, is_admission: false });
                }
            }
            ClientCall::GetPeriods { policy, key } => {
                if let (Some(counter), Some(Reply::Periods { periods })) = (all.counter(policy, key), operation.reply())
                {
                    counter.period_reads.push((operation, periods));
                }
            }
            ClientCall::AddCredits { policy, key, id, amount } => {
                all.counter(policy, key).into_iter().for_each(|it| it.purchases.push((operation, id, *amount)));
            }
            _ => {}
        }
    }
    for operation in history.operations.iter().filter(|operation| operation.may_have_applied()) {
        if let ClientCall::PutMeter { policy, meter } = &operation.call {
            let own = all.counters.values_mut().filter(|counter| counter.policy == policy);
            own.for_each(|counter| counter.defaults.push((operation, meter.default.limit)));
        }
    }
    all.counters.into_values().collect()
}

impl<'a> CounterIndex<'a> {
    /// Returns `None` if the history doesn't define the policy.
    fn counter(&mut self, policy: &'a str, key: &'a str) -> Option<&mut Counter<'a>> {
        let meter = *self.meters.get(policy)?;
        let (requests, readings, assignments, histories, purchases) = Default::default();
        let new = Counter {
            policy,
            key,
            meter,
            requests,
            readings,
            max_lost_tokens: max_lost_meter_tokens(meter),
            assignments,
            period_reads: histories,
            purchases,
            defaults: Vec::new(),
        };
        Some(self.counters.entry((policy, key)).or_insert(new))
    }
}

impl<'a> Counter<'a> {
    fn request(&mut self, id: &str) -> Option<&mut Request<'a>> {
        self.requests.iter_mut().find(|request| request.id == Some(id))
    }

    /// Records one item of a check.
    fn spend(
        &mut self,
        (operation, place): (&'a Operation, usize),
        charge: &'a Charge,
        (id, lease_ms): (Option<&'a str>, Option<u64>),
    ) {
        let earlier = self.requests.iter().position(|request| id.is_some() && request.id == id);
        // A request_id that may be forgotten may take its cost again, and its answer may be the first one or a new one.
        let is_late = earlier.is_some_and(|at| is_a_minute_later(self.requests[at].first, operation));
        let at = earlier.filter(|_| !is_late).unwrap_or_else(|| {
            self.requests.push(Request {
                id,
                first: operation,
                charge,
                asked_us: operation.invoked_us,
                may_be_taken: false,
                may_be_held: spans_keys(&operation.call),
                admitted: None,
                lasts_until_us: lasts_until_us(operation, lease_ms.unwrap_or(0)),
                settlements: Vec::new(),
            });
            self.requests.len() - 1
        });
        let request = &mut self.requests[at];
        let is_admission = operation.reply().is_some_and(is_accepted);
        let is_degraded = (0..).map_while(|place| count(operation, place)).any(|count| count.degraded);
        let is_unknown = operation.reply().is_none() && operation.may_have_applied();
        request.may_be_taken |= is_admission || is_degraded || is_unknown;
        let Some(count) =
            count(operation, place).filter(|count| !count.degraded && !is_late && request.admitted.is_none())
        else {
            return;
        };
        let reading = Reading { operation, from_us: request.asked_us, count, charge: Some(charge), is_admission };
        request.admitted = is_admission.then_some(reading);
        self.readings.push(reading);
    }

    fn settle(&mut self, (operation, place): (&'a Operation, usize), id: &str, cost: Option<u64>, is_alone: bool) {
        for again in self.requests.iter_mut().filter(|request| request.id == Some(id)).skip(1) {
            again.settlements.push(Settlement {
                operation,
                cost: cost.unwrap_or(again.charge.cost),
                count: None,
                is_alone: false,
            });
        }
        let Some(request) = self.request(id) else { return };
        // A settlement is remembered for as long as a request_id.
        if request.settled().is_some_and(|first| is_a_minute_later(first.operation, operation)) {
            return;
        }
        let is_alone =
            is_alone && !request.settlements.first().is_some_and(|it| is_a_minute_later(it.operation, operation));
        let (count, is_first) = (count(operation, place), request.settled().is_none());
        let cost = cost.unwrap_or(request.charge.cost);
        request.settlements.push(Settlement { operation, cost, count, is_alone });
        let from_us = request.settlements[0].operation.invoked_us;
        let reading = |count| Reading { operation, from_us, count, charge: None, is_admission: false };
        self.readings.extend(count.filter(|_| is_first).map(reading));
    }
}

fn is_a_minute_later(first: &Operation, later: &Operation) -> bool {
    later.returned_us >= first.invoked_us + min_real_time_us(REQUEST_ID_US)
}

fn spans_keys(call: &ClientCall) -> bool {
    matches!(call, ClientCall::Spend { items, .. } if items.iter().any(|item| item.key != items[0].key))
}

fn is_accepted(reply: &Reply) -> bool {
    matches!(reply, Reply::Counted { allowed: true, .. })
}

fn count(operation: &Operation, place: usize) -> Option<&Count> {
    let Reply::Counted { results, .. } = operation.reply()? else { return None };
    results.get(place)
}

fn lasts_until_us(operation: &Operation, lease_ms: u64) -> u64 {
    operation.invoked_us + min_real_time_us(lease_ms * 1_000).saturating_sub(STEP_US)
}
