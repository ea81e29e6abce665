//! A check, a hold and a peek begin alike: they assess every item before anything is taken.

use std::sync::Arc;

use crate::{
    format::{Capability, Format},
    limits::{
        bounds::LEASES_OF_ID_MAX,
        counter::{
            Counter, Subject,
            ledger::{Claim, Ending, Purpose},
        },
        items::CheckItem,
        policy::{
            chain::PolicyChain,
            spec::{Meter, PlanChoice},
            terms::{Allowance, Terms},
        },
        results::{CheckReply, Decision, ItemResult, Refusal, Usage},
        tx::{
            Found, LimitsState, LimitsTx, View,
            admitted::AdmittedId,
            leases::{Lease, LeaseKind, Leases},
            policies::Chains,
        },
    },
    rows::RowsError,
    time::ShardTime,
};

/// Why nothing was decided.
pub(crate) enum Stop {
    Refused(Refusal),
    Rows(RowsError),
}

impl From<RowsError> for Stop {
    fn from(error: RowsError) -> Stop {
        Stop::Rows(error)
    }
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refused(refusal)
    }
}

impl Stop {
    pub(crate) fn refusal(self) -> Result<Refusal, RowsError> {
        match self {
            Stop::Refused(refusal) => Ok(refusal),
            Stop::Rows(error) => Err(error),
        }
    }
}

/// What all items come to. Nothing was written yet.
pub(crate) struct Assessment<'a> {
    counters: Vec<Assessed<'a>>,
    /// For each item the place of its counter.
    counter_of_item: Vec<usize>,
    /// The leases that the request_id has, for each key that asks for one.
    leases: Vec<(&'a str, Found<Leases>)>,
    /// The time, and the shard's format, which decides the fields of the results.
    at: (ShardTime, Format),
}

/// The items on one counter, their costs added up.
struct Demand<'a> {
    policy: &'a str,
    key: &'a str,
    cost: u64,
    chain: Arc<PolicyChain>,
    plan: &'a PlanChoice,
    lease_us: Option<u64>,
}

struct Assessed<'a> {
    demand: Demand<'a>,
    standing: Standing,
}

enum Standing {
    /// Exempt, denied, or admitted earlier under the same request_id.
    Decided(ItemResult),
    Counted(Box<Counted>),
}

struct Counted {
    terms: Terms,
    fits: bool,
    counter: Found<Counter>,
    /// The counter had another plan.
    is_switched: bool,
    /// Where a request_id without a lease is remembered.
    admitted_id: Option<Found<Option<AdmittedId>>>,
    /// The index of the key's leases, and the end of the new one.
    lease: Option<(usize, ShardTime)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TakenBy {
    Check,
    Hold,
    LapsingHold,
}

/// A cost that is about to be taken from a counter.
pub(crate) struct Taking<'a> {
    pub(crate) counter: &'a mut Counter,
    pub(crate) terms: &'a Terms,
    pub(crate) cost: u64,
    pub(crate) created_revision: u64,
    /// A lease has set the cost aside already.
    pub(crate) is_leased: bool,
    /// The shard follows the rules of format 3 for that.
    pub(crate) is_listed: bool,
}

impl LimitsTx<'_> {
    /// Assesses the items of a check or a hold. If they are not admitted, it stores what that changes, and returns the reply.
    pub(crate) fn admit<'i>(
        &mut self,
        items: &'i [CheckItem],
        request_id: Option<&str>,
    ) -> Result<Result<Assessment<'i>, CheckReply>, RowsError> {
        Ok(match self.assess(items, request_id).and_then(Assessment::expect_leases) {
            Err(stop) => Err(CheckReply::Refused(stop.refusal()?)),
            Ok(assessment) if assessment.allowed() => Ok(assessment),
            Ok(assessment) => {
                let reply = assessment.untaken();
                assessment.store_refusal(self);
                Err(reply)
            }
        })
    }

    /// Finds out what every item comes to, and changes nothing.
    pub(crate) fn assess<'i>(
        &mut self,
        items: &'i [CheckItem],
        request_id: Option<&str>,
    ) -> Result<Assessment<'i>, Stop> {
        let LimitsTx { rows, now, succession, state: LimitsState { seat, chains, held, .. } } = self;
        let view = View { rows: &**rows, now: *now, seat: *seat, succession, held, memory: None };
        assess(view, chains, items, request_id)
    }
}

/// Looks at every counter, and refuses what can't be decided at all.
pub(crate) fn assess<'a>(
    view: View<'_>,
    chains: &mut Chains,
    items: &'a [CheckItem],
    request_id: Option<&str>,
) -> Result<Assessment<'a>, Stop> {
    let (demands, counter_of_item) = group(view, chains, items)?;
    let (mut counters, mut leases) = (Vec::with_capacity(demands.len()), Vec::new());
    for demand in demands {
        let standing = demand.assess(view, request_id, &mut leases)?;
        counters.push(Assessed { demand, standing });
    }
    Ok(Assessment { counters, counter_of_item, leases, at: (view.now, Format::of(view.rows)?) })
}

fn group<'a>(
    view: View<'_>,
    chains: &mut Chains,
    items: &'a [CheckItem],
) -> Result<(Vec<Demand<'a>>, Vec<usize>), Stop> {
    let mut counters: Vec<Demand<'a>> = Vec::with_capacity(items.len());
    let mut counter_of_item = Vec::with_capacity(items.len());
    for CheckItem { policy, key, cost, options } in items {
        let at = match counters.iter().position(|demand| demand.policy == policy && demand.key == key) {
            Some(at) => at,
            None => {
                let Some(chain) = chains.get(view.rows, policy)? else {
                    return Err(Refusal::PolicyNotFound { policy: policy.clone() }.into());
                };
                if !view.seat.has(chain.placement(), policy, key) {
                    return Err(Refusal::Misplaced { policy: policy.clone() }.into());
                }
                if let Some(plan) = chain.unknown_plan(&options.plan) {
                    return Err(Refusal::PlanNotFound { policy: policy.clone(), plan: plan.to_owned() }.into());
                }
                counters.push(Demand { policy, key, cost: 0, chain, plan: &options.plan, lease_us: None });
                counters.len() - 1
            }
        };
        counters[at].cost = counters[at].cost.saturating_add(*cost);
        counters[at].lease_us = counters[at].lease_us.max(options.lease_us);
        counter_of_item.push(at);
    }
    Ok((counters, counter_of_item))
}

impl<'a> Demand<'a> {
    fn subject(&self) -> Subject<'_> {
        Subject { chain: &self.chain, policy: self.policy, key: self.key }
    }

    fn assess(
        &self,
        view: View<'_>,
        request_id: Option<&str>,
        leases: &mut Vec<(&'a str, Found<Leases>)>,
    ) -> Result<Standing, Stop> {
        let (of, spec) = (self.subject(), &self.chain.newest().spec);
        let assignment = view.assignment(of)?;
        let mut plan = spec.options.plan(self.plan, assignment.plan.as_deref());
        if plan.is_none() && *self.plan == PlanChoice::LastUsed {
            let counter = view.counter(of)?.value;
            plan = spec.options.known(counter.plan()).filter(|_| !counter.has_lost_plan());
        }
        let allowance = spec.resolve(self.key, plan);
        if allowance == Allowance::Exempt {
            return Ok(Standing::Decided(ItemResult::exempt(&spec.terms())));
        }
        let (mut admitted_id, mut lease) = (None, None);
        let earlier = match (request_id, self.lease_us) {
            (Some(id), Some(lease_us)) => {
                let at = leases.iter().position(|(key, _)| *key == self.key).unwrap_or(leases.len());
                if at == leases.len() {
                    leases.push((self.key, view.leases(self.key, id)?));
                }
                lease = Some((at, Ending::end(view.now, lease_us)));
                self.leased_earlier(view, &leases[at].1.value)?
            }
            (Some(id), None) => {
                let found = admitted_id.insert(view.admitted_id(self.policy, self.key, id)?);
                let earlier = found.value.as_ref().filter(|earlier| earlier.is_admitted(&self.chain, view.now));
                earlier.map(|earlier| (earlier.cost, earlier.result.clone()))
            }
            (None, _) => None,
        };
        let names = || (self.policy.to_owned(), self.key.to_owned());
        if let Some((admitted_cost, result)) = earlier {
            if admitted_cost == self.cost {
                return Ok(Standing::Decided(result));
            }
            let (policy, key) = names();
            return Err(Refusal::RequestIdReused { policy, key, admitted_cost }.into());
        }
        let Allowance::Limit(terms) = allowance else {
            let mut result = ItemResult::denied(&spec.terms(), plan);
            if self.cost == 0 {
                result.usage = Some(self.usage_while_denied(view, plan)?);
            }
            return Ok(Standing::Decided(result));
        };
        // With plans, a cost that is too high for one key is a usual one for another.
        if self.cost > terms.burst() && spec.options.plans.is_empty() {
            let ((policy, key), burst) = (names(), terms.burst());
            return Err(Refusal::CostExceedsBurst { policy, key, cost: self.cost, burst }.into());
        }
        let mut counter = view.counter_under(of, plan, &assignment)?;
        counter.value.expect_current(of)?;
        let is_switched = counter.value.plan() != plan || counter.value.has_lost_plan();
        if is_switched {
            view.switch(of, &mut counter.value, plan)?;
        }
        let fits = self.cost <= counter.value.left(&terms);
        Ok(Standing::Counted(Box::new(Counted { terms, fits, counter, is_switched, admitted_id, lease })))
    }

    /// A peek without a cost reads the usage, which a key keeps when it is denied.
    fn usage_while_denied(&self, view: View<'_>, plan: Option<&str>) -> Result<Box<Usage>, Stop> {
        let (of, at) = (self.subject(), (view.now, Format::of(view.rows)?));
        let counter = view.counter(of)?.value;
        counter.expect_current(of)?;
        let usage = counter.report(&of.terms(counter.plan()), 0, true, at).usage_or_plain();
        Ok(Box::new(Usage { plan: plan.map(str::to_owned), ..usage }))
    }

    /// Returns the cost and the result of the lease that the request_id has already.
    fn leased_earlier(&self, view: View<'_>, leases: &Leases) -> Result<Option<(u64, ItemResult)>, Stop> {
        let of = self.subject();
        match leases.position(of).map(|at| &leases.0[at]) {
            Some(lease) if lease.is_live(&view.counter(of)?.value, view.now) => {
                Ok(Some((lease.cost, lease.result.clone())))
            }
            None if leases.0.len() < LEASES_OF_ID_MAX => Ok(None),
            _ => Err(Refusal::RequestIdSpent { policy: self.policy.to_owned(), key: self.key.to_owned() }.into()),
        }
    }
}

impl Assessment<'_> {
    pub(crate) fn allowed(&self) -> bool {
        self.counters.iter().all(|assessed| match &assessed.standing {
            Standing::Decided(result) => result.allowed,
            Standing::Counted(counted) => counted.fits,
        })
    }

    /// Refuses to take a slot that nothing would free. A peek needs no lease.
    fn expect_leases(self) -> Result<Self, Stop> {
        let lacks_lease = |assessed: &&Assessed<'_>| {
            assessed.demand.chain.newest().spec.options.meter == Meter::Slots
                && matches!(&assessed.standing, Standing::Counted(counted) if counted.lease.is_none())
        };
        match self.counters.iter().find(lacks_lease) {
            Some(assessed) => Err(Refusal::NeedsLease { policy: assessed.demand.policy.to_owned() }.into()),
            None => Ok(self),
        }
    }

    /// Places of the items whose counter isn't counted here and now.
    pub(crate) fn uncounted_items(&self) -> Vec<u32> {
        let is_counted = |at: &usize| matches!(self.counters[*at].standing, Standing::Counted(_));
        let places = (0_u32..).zip(&self.counter_of_item);
        places.filter(|(_, at)| !is_counted(at)).map(|(place, _)| place).collect()
    }

    /// What is told as long as nothing is taken.
    pub(crate) fn untaken(&self) -> CheckReply {
        let decision = self.decision();
        if self.awaits_holds() { CheckReply::AwaitsHolds(decision) } else { CheckReply::Decided(decision) }
    }

    /// Whether it is denied, and would not be if everything that is held on its counters were given back.
    fn awaits_holds(&self) -> bool {
        !self.allowed()
            && self.counters.iter().all(|assessed| match &assessed.standing {
                Standing::Decided(result) => result.allowed,
                Standing::Counted(counted) => {
                    counted.fits || counted.counter.value.fits_without_holds(&counted.terms, assessed.demand.cost)
                }
            })
    }

    /// Takes the costs. Those with a lease are set aside, and `take` has to take the others. It is called for each counter,
    /// with the place of the first item on it.
    pub(crate) fn take_with(&mut self, mut take: impl FnMut(usize, Taking<'_>)) {
        let (now, is_listed) = (self.at.0, !self.at.1.has(Capability::Ledger));
        for (at, Assessed { demand, standing }) in self.counters.iter_mut().enumerate() {
            let (Standing::Counted(counted), cost @ 1..) = (standing, demand.cost) else { continue };
            let (counter, terms) = (&mut counted.counter.value, &counted.terms);
            let lease = counted.lease.map(|(_, ends_at)| Claim {
                purpose: Purpose::Lease,
                epoch: counter.epoch(),
                taken_at: now,
                ends_at,
                cost,
            });
            lease.iter().for_each(|lease| counter.set_aside(terms, lease, is_listed));
            let place = self.counter_of_item.iter().take_while(|&&other| other != at).count();
            let created_revision = demand.chain.created_revision;
            take(place, Taking { counter, terms, cost, created_revision, is_leased: lease.is_some(), is_listed });
        }
    }

    /// Takes the costs of an admitted check.
    pub(crate) fn take(&mut self) {
        self.take_with(|_, taking| {
            if !taking.is_leased {
                taking.counter.take(taking.terms, taking.cost);
            }
        });
    }

    /// One result an item, of the counters as they are now.
    pub(crate) fn decision(&self) -> Decision {
        let results = self.counter_of_item.iter().map(|&at| self.counters[at].result(self.at)).collect();
        Decision { allowed: self.allowed(), results }
    }

    /// Writes the changed counters and the leases. After a check, it remembers a request_id without a lease as admitted.
    pub(crate) fn store(mut self, tx: &mut LimitsTx<'_>, taken_by: TakenBy) {
        let mut is_changed = vec![false; self.leases.len()];
        for Assessed { demand, standing } in self.counters {
            let Standing::Counted(counted) = standing else { continue };
            let Counted { terms, counter, admitted_id, lease, is_switched, .. } = *counted;
            let (epoch, cost) = (counter.value.epoch(), demand.cost);
            let result = || counter.value.report(&terms, cost, true, self.at);
            if let Some(found) = admitted_id.filter(|_| taken_by == TakenBy::Check) {
                tx.remember(found, &demand.chain, epoch, cost, result());
            }
            if let Some((at, ends_at)) = lease {
                let (policy, created_revision) = (demand.policy.to_owned(), demand.chain.created_revision);
                let (taken_at, result) = (tx.now, result());
                let kind = match taken_by {
                    _ if !self.at.1.has(Capability::Ledger) => LeaseKind::Listed,
                    TakenBy::Hold => LeaseKind::Held,
                    TakenBy::Check | TakenBy::LapsingHold => LeaseKind::SetAside,
                };
                let lease =
                    Lease { policy, created_revision, epoch, taken_at, ends_at, cost, settled: None, result, kind };
                self.leases[at].1.value.0.push(lease);
                is_changed[at] = true;
            }
            if is_switched {
                tx.note_switch(&counter.row);
            }
            if cost > 0 || is_switched {
                tx.put_counter(demand.subject(), counter);
            }
        }
        for ((_, leases), _) in self.leases.into_iter().zip(is_changed).filter(|(_, is_changed)| *is_changed) {
            tx.put_leases(leases);
        }
    }

    /// Writes what a refusal changes: a bucket refills by its new plan from now on, and a quota tells that it is used up.
    pub(crate) fn store_refusal(self, tx: &mut LimitsTx<'_>) {
        for Assessed { demand, standing } in self.counters {
            let Standing::Counted(mut counted) = standing else { continue };
            let (counter, limit) = (&mut counted.counter.value, counted.terms.burst());
            let owes_notice = matches!(counter, Counter::Quota(quota) if quota.owes_notice(limit, demand.cost));
            if owes_notice {
                tx.tell_thresholds(demand.subject(), counter, true);
            }
            if counted.is_switched {
                tx.note_switch(&counted.counter.row);
            }
            if owes_notice || counted.is_switched {
                tx.put_counter(demand.subject(), counted.counter);
            }
        }
    }
}

impl Assessed<'_> {
    fn result(&self, at: (ShardTime, Format)) -> ItemResult {
        match &self.standing {
            Standing::Decided(result) => result.clone(),
            Standing::Counted(counted) => {
                counted.counter.value.report(&counted.terms, self.demand.cost, counted.fits, at)
            }
        }
    }
}
