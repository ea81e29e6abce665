//! G12 to G15 and G17: plans, quotas, reservations, slots and periods. One check may combine all of them, so the
//! checkers share what they gather from a history: a [`Counter`] for each policy and key, with the requests on it and
//! the answers about it.

mod atomicity;
mod counts;
mod gather;
mod periods;
mod plans;
mod quotas;
mod reservations;
mod slots;

pub(crate) use atomicity::check_all_or_nothing;
pub use periods::{PeriodChecker, unnotified_periods};
pub use plans::PlanChecker;
pub use quotas::{QuotaChecker, periods_seen, unnotified_thresholds};
pub use reservations::ReservationChecker;
pub use slots::SlotChecker;

use std::{collections::BTreeMap, fmt, ptr};

use crate::{
    bounds::STEP_US,
    history::{Charge, Count, KeyPeriod, Meter, Operation},
};

/// What a history says about a key under a policy.
struct Counter<'a> {
    policy: &'a str,
    key: &'a str,
    meter: &'a Meter,
    requests: Vec<Request<'a>>,
    readings: Vec<Reading<'a>>,
    /// The most tokens by which a rate that is answered from memory may be off after leader crashes.
    max_lost_tokens: u64,
    assignments: Vec<(&'a Operation, Option<&'a str>)>,
    /// The reads of its periods.
    period_reads: Vec<(&'a Operation, &'a [KeyPeriod])>,
    /// The calls that may have added credits, each with its id and its amount.
    purchases: Vec<(&'a Operation, &'a str, u64)>,
    /// The writes of its policy, each with the limit of the default.
    defaults: Vec<(&'a Operation, u64)>,
}

/// A check, with all later calls that have its request_id.
struct Request<'a> {
    id: Option<&'a str>,
    first: &'a Operation,
    charge: &'a Charge,
    asked_us: u64,
    /// Whether its cost may have been taken.
    may_be_taken: bool,
    /// Whether the check spans shards, so that other calls may see its hold even if it takes nothing in the end.
    may_be_held: bool,
    /// The first answer that admitted it.
    admitted: Option<Reading<'a>>,
    /// Its lease cannot have expired before this time.
    lasts_until_us: u64,
    /// The settlements that may have been applied.
    settlements: Vec<Settlement<'a>>,
}

struct Settlement<'a> {
    operation: &'a Operation,
    cost: u64,
    /// `None` unless it was accepted.
    count: Option<&'a Count>,
    /// Whether the call had no other item, so that an error must be about this one.
    is_alone: bool,
}

/// A usage that a response reported without being degraded. It was true at some time between `from_us` and the
/// response's arrival.
#[derive(Clone, Copy)]
struct Reading<'a> {
    operation: &'a Operation,
    /// When the first try of the call began, because a retry may get the response to that try.
    from_us: u64,
    count: &'a Count,
    /// `None` unless this is the answer to a check.
    charge: Option<&'a Charge>,
    is_admission: bool,
}

impl fmt::Display for Counter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.policy, self.key)
    }
}

impl Counter<'_> {
    fn has_leases(&self) -> bool {
        self.requests.iter().any(|request| request.charge.reserve)
    }

    fn greatest_limit(&self) -> u64 {
        let defaults = self.defaults.iter().map(|(_, limit)| *limit);
        self.meter.plans.values().map(|plan| plan.limit).chain(defaults).fold(0, u64::max)
    }

    /// Returns the most that credits and overage may have added to a period by this time.
    fn max_credits_and_overage(&self, until_us: u64) -> u64 {
        let begun = self.purchases.iter().filter(|(call, ..)| call.invoked_us <= until_us);
        let by_id: BTreeMap<_, _> = begun.map(|(_, id, amount)| (id, amount)).collect();
        by_id.into_values().sum::<u64>() + self.meter.overage.unwrap_or(0)
    }

    fn admissions(&self) -> usize {
        self.requests.iter().filter(|request| request.admitted.is_some()).count()
    }
}

impl<'a> Request<'a> {
    /// Returns the first settlement that was accepted.
    fn settled(&self) -> Option<&Settlement<'a>> {
        self.settlements.iter().find(|settlement| settlement.count.is_some())
    }

    /// Returns the costs that the request may count as at any time until `until_us`, if it was admitted.
    fn costs(&self, until_us: u64) -> impl Iterator<Item = u64> {
        let settled = self.settled().map(|settlement| settlement.cost);
        let begun = self.settlements.iter().filter(move |settlement| settlement.operation.invoked_us <= until_us);
        begun.map(move |settlement| settled.unwrap_or(settlement.cost)).chain([self.charge.cost])
    }

    fn least_cost(&self, until_us: u64) -> u64 {
        self.costs(until_us).fold(u64::MAX, u64::min)
    }
}

impl Reading<'_> {
    fn until_us(&self) -> u64 {
        self.operation.returned_us
    }

    /// Returns whether this reading must show the effect of an answered call.
    fn follows(&self, operation: &Operation) -> bool {
        operation.returned_us < self.from_us || ptr::eq(operation, self.operation)
    }
}
