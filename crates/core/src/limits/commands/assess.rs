//! The first phase of a check, a hold and a peek, which evaluates every item before any cost is taken.

use crate::format::Capability;
use crate::format::Format;
use crate::limits::bounds::LEASES_OF_ID_MAX;
use crate::limits::counter::{Claim, ClaimPurpose, Counter, ExpiringAmounts, KeyWithPolicy};
use crate::limits::items::{CheckItem, first_item_per_counter};
use crate::limits::policy::{EffectiveLimit, PlanChoice, PolicyKind};
use crate::limits::results::{
    BanOrShadowStatus, CheckReply, CheckVerdict, Decision, ItemResult, LimitRefusal, QuotaBreakdown, Usage,
};
use crate::limits::tx::{
    AdmittedId, Lease, LeaseExpiryCost, Leases, LimitsState, LimitsTx, LimitsTxError, LimitsView, LoadedRow,
    PolicyChainCache,
};
use crate::{rows::RowsError, time::ShardTime};

/// The evaluation of all items of a check, before anything is written.
pub(crate) struct CheckAssessment<'a> {
    items: &'a [CheckItem],
    counters: Vec<AssessedCounterItems<'a>>,
    /// The existing leases of the `request_id`, for each key whose item asks for a lease.
    leases: Vec<(&'a str, LoadedRow<Leases>)>,
    /// The current time, and the shard's format, which decides which fields the results have.
    at: (ShardTime, Format),
}

/// The items of a check that use one counter, with their costs added up.
struct ItemsOnCounter<'a> {
    key_with_policy: KeyWithPolicy<'a>,
    /// The first of these items, and its index in the check.
    item: &'a CheckItem,
    item_index: usize,
    cost: u64,
    lease_us: Option<u64>,
}

struct AssessedCounterItems<'a> {
    on_counter: ItemsOnCounter<'a>,
    /// The counter's evaluation. It is `Err` with a ready result if the key is exempt or denied, or was already
    /// admitted under the same `request_id`.
    evaluation: Result<Box<EvaluatedCounter>, ItemResult>,
}

pub(crate) struct EvaluatedCounter {
    effective_limit: EffectiveLimit,
    verdict: CheckVerdict,
    counter: LoadedRow<Counter>,
    /// Whether the check has moved the counter to another plan.
    is_switched: bool,
    /// The row that will remember the `request_id`, if the check has one and takes no lease.
    admitted_id: Option<LoadedRow<Option<AdmittedId>>>,
    /// The index of the key's entry in the assessment's `leases`, and the expiry time of the new lease.
    lease: Option<(usize, ShardTime)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChargeOrigin {
    Check,
    Hold,
    LegacyHold,
}

/// A cost that is about to be taken from a counter.
pub(crate) struct PendingCharge<'a> {
    /// The index of the first item that uses the counter.
    pub(crate) item_index: usize,
    pub(crate) counter: &'a mut Counter,
    pub(crate) effective_limit: &'a EffectiveLimit,
    pub(crate) cost: u64,
    pub(crate) created_revision: u64,
    /// The lease that has already reserved the cost, if the item asked for one.
    pub(crate) lease: Option<Claim>,
}

impl LimitsTx<'_> {
    /// Assesses the items of a check or a hold, and returns the assessment if they all fit. Otherwise it stores the
    /// side effects of the denial, and returns the reply as `Err`.
    pub(crate) fn assess_or_deny<'i>(
        &mut self,
        items: &'i [CheckItem],
        id: Option<&str>,
    ) -> Result<Result<CheckAssessment<'i>, CheckReply>, RowsError> {
        Ok(match self.assess(items, id).and_then(CheckAssessment::require_leases_for_slots) {
            Err(error) => Err(CheckReply::Refused(error.into_refusal()?)),
            Ok(assessment) if assessment.verdict() == CheckVerdict::Fits => match id {
                // A lease has changed, so the assessment's copy of the leases is stale. Start over.
                Some(id) if assessment.protect_earlier_admissions_from_tenant(self, id)? => {
                    return self.assess_or_deny(items, Some(id));
                }
                _ => Ok(assessment),
            },
            Ok(assessment) => {
                let reply = assessment.reply_without_taking();
                assessment.store_denial_effects(self)?;
                Err(reply)
            }
        })
    }

    /// Evaluates every item, and changes nothing.
    pub(crate) fn assess<'i>(
        &mut self,
        items: &'i [CheckItem],
        id: Option<&str>,
    ) -> Result<CheckAssessment<'i>, LimitsTxError> {
        let LimitsTx { rows, now, leader_history, state: LimitsState { shard_and_count, chains, held, .. } } = self;
        assess(
            LimitsView {
                rows: &**rows,
                now: *now,
                shard_and_count: *shard_and_count,
                leader_history,
                held,
                memory: None,
            },
            chains,
            items,
            id,
        )
    }
}

/// Loads and evaluates the counter of every item. Returns a refusal if the check can't be decided at all.
pub(crate) fn assess<'a>(
    view: LimitsView<'_>,
    chains: &mut PolicyChainCache,
    items: &'a [CheckItem],
    request_id: Option<&str>,
) -> Result<CheckAssessment<'a>, LimitsTxError> {
    let mut on_counters = Vec::with_capacity(items.len());
    for (item_index, item) in first_item_per_counter(items) {
        let key_with_policy = chains.local_key_with_policy(view.rows, view.shard_and_count, &item.policy, &item.key)?;
        if let Some(plan) = key_with_policy.chain.unknown_plan(&item.options.plan) {
            return Err(LimitRefusal::PlanNotFound { policy: item.policy.clone(), plan: plan.to_owned() }.into());
        }
        let lease_us =
            items.iter().filter(|it| it.shares_counter_with(item)).filter_map(|it| it.options.lease_us).max();
        on_counters.push(ItemsOnCounter {
            key_with_policy,
            item,
            item_index,
            cost: item.total_cost_on_counter(items),
            lease_us,
        });
    }
    let (mut counters, mut leases) = (Vec::with_capacity(on_counters.len()), Vec::new());
    for on_counter in on_counters {
        counters
            .push(AssessedCounterItems { evaluation: on_counter.assess(view, request_id, &mut leases)?, on_counter });
    }
    Ok(CheckAssessment { items, counters, leases, at: (view.now, view.format()?) })
}

impl<'a> ItemsOnCounter<'a> {
    fn assess(
        &self,
        view: LimitsView<'_>,
        request_id: Option<&str>,
        leases: &mut Vec<(&'a str, LoadedRow<Leases>)>,
    ) -> Result<Result<Box<EvaluatedCounter>, ItemResult>, LimitsTxError> {
        let (key_with_policy, spec, choice) =
            (&self.key_with_policy, self.key_with_policy.spec(), &self.item.options.plan);
        let assignment = view.assignment(key_with_policy)?;
        let mut plan = spec.resolve_plan(choice, assignment.plan.as_deref());
        if (plan.is_none() && *choice == PlanChoice::LastUsed) || *choice == PlanChoice::Counted {
            let counter = view.counter(key_with_policy)?.value;
            plan = spec.known_plan(counter.plan()).filter(|_| !counter.has_lost_plan()).or(plan);
        }
        let effective_limit = match ItemResult::limit_or_fixed_result(spec, key_with_policy.key, plan) {
            Err(result) if result.exempt => return Ok(Err(result)),
            effective_limit => effective_limit,
        };
        let (mut admitted_id, mut lease) = (None, None);
        let earlier = match (request_id, self.lease_us) {
            (Some(id), Some(lease_us)) => {
                let at = leases.iter().position(|(key, _)| *key == key_with_policy.key).unwrap_or(leases.len());
                if at == leases.len() {
                    leases.push((key_with_policy.key, view.leases(key_with_policy.key, id)?));
                }
                lease = Some((at, ExpiringAmounts::rounded_expiry(view.now, lease_us)));
                self.existing_lease(view, &leases[at].1.value)?
            }
            (Some(id), None) => {
                let found = admitted_id.insert(view.admitted_id(self.item, id)?);
                let earlier =
                    found.value.as_ref().filter(|earlier| earlier.is_admitted(&key_with_policy.chain, view.now));
                earlier.map(|earlier| (earlier.cost, earlier.result.clone()))
            }
            (None, _) => None,
        };
        let (policy, key) = (|| key_with_policy.policy.to_owned(), || key_with_policy.key.to_owned());
        let effective_limit = match (earlier, effective_limit) {
            (Some((cost, result)), _) if cost == self.cost => return Ok(Err(result)),
            (Some((admitted_cost, _)), _) => {
                return Err(LimitRefusal::RequestIdReused { policy: policy(), key: key(), admitted_cost }.into());
            }
            (None, Err(denied)) if self.cost == 0 => return Ok(Err(self.with_usage(denied, view, plan)?)),
            (None, Err(denied)) => return Ok(Err(denied)),
            (None, Ok(effective_limit)) => effective_limit,
        };
        let mut counter = view.counter_with_plan(key_with_policy, plan, assignment.anchor)?;
        let has_credits = counter.value.as_quota_mut().is_some_and(|quota| quota.accounting.has_credits());
        if spec.cost_exceeds_capacity(&effective_limit, self.cost)
            && !has_credits
            && !view.format()?.supports(Capability::DenialsOfLargeCosts)
        {
            let (cost, burst) = (self.cost, effective_limit.burst());
            return Err(LimitRefusal::CostExceedsBurst { policy: policy(), key: key(), cost, burst }.into());
        }
        counter.value.require_current_period(key_with_policy)?;
        let is_switched = counter.value.plan() != plan || counter.value.has_lost_plan();
        if is_switched {
            view.switch_plan(key_with_policy, &mut counter.value, plan)?;
        }
        let verdict = counter.value.verdict(&effective_limit, self.cost);
        Ok(Ok(Box::new(EvaluatedCounter { effective_limit, verdict, counter, is_switched, admitted_id, lease })))
    }

    /// Adds the key's usage to the result of a denied key. A peek without a cost asks for the usage, which a key keeps
    /// while it is denied.
    fn with_usage(
        &self,
        denied: ItemResult,
        view: LimitsView<'_>,
        plan: Option<&str>,
    ) -> Result<ItemResult, LimitsTxError> {
        let counter = view.counter(&self.key_with_policy)?.value;
        counter.require_current_period(&self.key_with_policy)?;
        let usage = counter
            .to_item_result(&self.key_with_policy.effective_limit(counter.plan()), 0, true, (view.now, view.format()?))
            .usage_or_derived();
        let beyond = usage.beyond.map(|beyond| QuotaBreakdown { allowance: None, overage_cap: 0, ..beyond });
        Ok(ItemResult { usage: Some(Box::new(Usage { plan: plan.map(str::to_owned), beyond, ..usage })), ..denied })
    }

    /// Returns the cost and the result of the live lease that the `request_id` already has under this policy.
    fn existing_lease(
        &self,
        view: LimitsView<'_>,
        leases: &Leases,
    ) -> Result<Option<(u64, ItemResult)>, LimitsTxError> {
        let key_with_policy = &self.key_with_policy;
        match leases.index_for_policy(key_with_policy).map(|at| &leases.0[at]) {
            Some(it) if it.is_live(&view.counter(key_with_policy)?.value, view.now) => {
                Ok(Some((it.cost, it.result.clone())))
            }
            None if leases.0.len() < LEASES_OF_ID_MAX => Ok(None),
            _ => Err(LimitRefusal::RequestIdSpent {
                policy: key_with_policy.policy.to_owned(),
                key: key_with_policy.key.to_owned(),
            }
            .into()),
        }
    }
}

impl EvaluatedCounter {
    fn result(
        &self,
        ItemsOnCounter { key_with_policy, cost, .. }: &ItemsOnCounter<'_>,
        at: (ShardTime, Format),
    ) -> ItemResult {
        let mut result =
            self.counter.value.to_item_result(&self.effective_limit, *cost, self.verdict == CheckVerdict::Fits, at);
        if key_with_policy.spec().bans_on_denial()
            && (self.verdict, result.ban_or_shadow) == (CheckVerdict::Denied, BanOrShadowStatus::None)
            && matches!(&self.counter.value, Counter::Bucket(bucket) if bucket.is_exhausted_by_own_usage(&self.effective_limit, *cost))
        {
            result.ban_or_shadow = BanOrShadowStatus::OwesBan;
        }
        result.mark_if_shadow(key_with_policy.spec())
    }
}

impl<'a> CheckAssessment<'a> {
    fn verdict(&self) -> CheckVerdict {
        let verdict =
            |it: &AssessedCounterItems<'_>| it.evaluation.as_ref().map_or_else(ItemResult::verdict, |it| it.verdict);
        self.counters.iter().map(verdict).fold(CheckVerdict::Fits, CheckVerdict::max)
    }

    /// Protects the earlier admissions of this `request_id` from changes by the tenant, for the items that ask for it.
    /// A tenant may have used the id before a service did, and that cost then pays for the service's call. Returns
    /// whether a lease has changed.
    fn protect_earlier_admissions_from_tenant(&self, tx: &mut LimitsTx<'_>, id: &str) -> Result<bool, RowsError> {
        let mut has_changed = false;
        let retries = self.counters.iter().filter(|it| it.evaluation.is_err() && it.on_counter.item.options.is_guarded);
        for AssessedCounterItems { on_counter, .. } in retries {
            match on_counter.lease_us {
                Some(_) => has_changed |= tx.protect_lease_from_tenant(&on_counter.key_with_policy, id)?,
                None => tx.protect_admitted_id_from_tenant(on_counter.item, id)?,
            }
        }
        Ok(has_changed)
    }

    /// Refuses a check that takes a slot without a lease, because nothing would free the slot. A peek needs no lease.
    fn require_leases_for_slots(self) -> Result<Self, LimitsTxError> {
        let lacks_lease = |it: &&AssessedCounterItems<'_>| {
            it.on_counter.key_with_policy.spec().kind == PolicyKind::Slots
                && it.evaluation.as_ref().is_ok_and(|it| it.lease.is_none())
        };
        match self.counters.iter().find(lacks_lease) {
            Some(assessed) => Err(LimitRefusal::NeedsLease { policy: assessed.on_counter.item.policy.clone() }.into()),
            None => Ok(self),
        }
    }

    /// Returns the evaluation and the total cost of each item's counter.
    pub(crate) fn item_evaluations(&self) -> impl Iterator<Item = (&Result<Box<EvaluatedCounter>, ItemResult>, u64)> {
        self.assessed_items().map(|it| (&it.evaluation, it.on_counter.cost))
    }

    fn assessed_items(&self) -> impl Iterator<Item = &AssessedCounterItems<'a>> {
        self.items.iter().flat_map(|item| self.counters.iter().find(|it| it.on_counter.item.shares_counter_with(item)))
    }

    /// Returns a result for each item, from the counters' current state.
    fn results(&self) -> Vec<ItemResult> {
        let result = |AssessedCounterItems { on_counter, evaluation }: &AssessedCounterItems<'_>| {
            evaluation.as_ref().map_or_else(Clone::clone, |counted| counted.result(on_counter, self.at))
        };
        self.assessed_items().map(result).collect()
    }

    /// Returns the check's reply without taking any cost.
    pub(crate) fn reply_without_taking(&self) -> CheckReply {
        self.verdict().into_reply(self.results())
    }

    /// Takes the costs, and writes the counters and the leases. Costs with a lease are reserved here, and the `take`
    /// callback has to charge the others. For a plain check, a `request_id` without a lease is remembered as admitted.
    pub(crate) fn take_costs(
        mut self,
        tx: &mut LimitsTx<'_>,
        by: ChargeOrigin,
        mut take: impl FnMut(PendingCharge<'_>),
    ) -> Result<Decision, RowsError> {
        let (taken_at, is_listed) = (tx.now, self.at.1.charges_lease_estimates_upfront());
        for AssessedCounterItems { on_counter: ItemsOnCounter { key_with_policy, item_index, cost, .. }, evaluation } in
            &mut self.counters
        {
            let (Ok(counted), cost @ 1..) = (evaluation, *cost) else { continue };
            let (counter, effective_limit, purpose) =
                (&mut counted.counter.value, &counted.effective_limit, ClaimPurpose::Lease);
            let claim = |(_, ends_at)| Claim { purpose, epoch: counter.epoch(), taken_at, ends_at, cost, is_listed };
            let lease = counted.lease.map(claim).inspect(|lease| counter.reserve(effective_limit, lease));
            take(PendingCharge {
                item_index: *item_index,
                counter,
                effective_limit,
                cost,
                created_revision: key_with_policy.chain.created_revision,
                lease,
            });
        }
        let (results, mut changed) = (self.results(), Vec::new());
        for AssessedCounterItems {
            on_counter: ItemsOnCounter { key_with_policy, item, item_index, cost, .. },
            evaluation,
        } in self.counters
        {
            let Ok(EvaluatedCounter { mut counter, admitted_id, lease, is_switched, .. }) = evaluation.map(|it| *it)
            else {
                continue;
            };
            let epoch = counter.value.epoch();
            if let Some(quota) = counter.value.as_quota_mut().filter(|_| cost > 0) {
                quota.accounting.is_address = item.options.is_address;
            }
            if let Some(found) = admitted_id.filter(|_| by == ChargeOrigin::Check) {
                let until =
                    tx.record_admission(found, (&key_with_policy, item), (epoch, cost), results[item_index].clone())?;
                counter.value.as_quota_mut().into_iter().for_each(|it| it.keep_open_for_refund(epoch, taken_at, until));
            }
            if let Some((at, ends_at)) = lease {
                let claim = Claim { purpose: ClaimPurpose::Lease, epoch, taken_at, ends_at, cost, is_listed };
                let lease = Lease::new((&key_with_policy, item), claim, by == ChargeOrigin::Hold, &results[item_index]);
                let expiry =
                    item.total_expiry_cost_on_counter(self.items).filter(|_| counter.value.as_quota_mut().is_some());
                self.leases[at].1.value.0.push(Lease { expiry: expiry.map(LeaseExpiryCost::Costs), ..lease });
                changed.push(key_with_policy.key);
            }
            if is_switched {
                tx.record_plan_switch(&counter.row);
            }
            if cost > 0 || is_switched {
                tx.put_counter(&key_with_policy, counter)?;
            }
        }
        self.leases.into_iter().filter(|(key, _)| changed.contains(key)).for_each(|(_, it)| tx.put_leases(it));
        Ok(Decision { allowed: true, results })
    }

    /// Stores the side effects of a denial: a bucket refills under its new plan from now on, and a quota publishes that
    /// it is used up.
    pub(crate) fn store_denial_effects(self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        for AssessedCounterItems { on_counter, evaluation } in self.counters {
            let Ok(mut counted) = evaluation else { continue };
            let (counter, limit) = (&mut counted.counter.value, counted.effective_limit.limit());
            let owes_notice =
                matches!(counter, Counter::Quota(quota) if quota.denial_needs_event(limit, on_counter.cost));
            if let Some(quota) = counter.as_quota_mut().filter(|_| owes_notice) {
                tx.queue_quota_events(&on_counter.key_with_policy, quota, Some(on_counter.cost));
            }
            if counted.is_switched {
                tx.record_plan_switch(&counted.counter.row);
            }
            if owes_notice || counted.is_switched {
                tx.put_counter(&on_counter.key_with_policy, counted.counter)?;
            }
        }
        Ok(())
    }
}
