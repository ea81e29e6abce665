//! Property tests that plans, quotas, reservations and slots match a simple model, for any sequence of operations on a
//! key.

mod billing;
mod calendar;
mod count;
mod credits;
mod exports;
mod model;
mod overage;
mod steps;

use std::collections::BTreeMap;

use onceward_core::{
    codec::keys::Kind,
    command::Reply,
    limits::{bounds::HOLD_CLAIM_US, *},
};
use proptest::{prelude::*, sample::Index};

use self::{
    calendar::{LocalTime, Periods},
    count::{Count, Limit, Quota, WINDOW_S},
    model::{Cost, Model, THRESHOLDS, end_after},
    steps::{PLANS, Plan, Step, UNITS, steps},
};
use crate::kit::{Shard, ahead::SECOND, denying, plans::*, webhooks::DAY_US};

const ZONES: [(&str, i64); 3] =
    [("Africa/Maputo", 7_200), ("Pacific/Kiritimati", 50_400), ("Pacific/Honolulu", -36_000)];
const LOCAL_S: i64 = (DATE_MS / 1_000) as i64 + ZONES[0].1;
/// The `era` value that marks a reservation whose row has been deleted.
const GONE: u64 = u64::MAX;
const LIMITS: [Limit; 4] = [
    Limit { limit: 7, amount: 10, every_s: 60 },
    Limit { limit: 20, amount: 3, every_s: 1 },
    Limit { limit: 40, amount: 700, every_s: 3_600 },
    Limit { limit: 3, amount: 1, every_s: 1 },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CounterKind {
    Bucket,
    Window,
    Quota(PeriodUnit),
    Slots,
}

/// One test run, which applies the same steps to a shard and to the model.
struct ModelRun {
    counting: CounterKind,
    shard: Shard,
    model: Model,
    anchor: Option<LocalTime>,
    zone: &'static str,
    ids: u128,
}

impl CounterKind {
    fn spec(self, limits: &BTreeMap<Plan, Limit>, overridden: Option<Limit>, zone: &str) -> PolicySpec {
        let written = |&Limit { limit, amount, every_s }: &Limit| match self {
            CounterKind::Bucket => ("token_bucket", format!("{amount}/{every_s}s:{limit}")),
            CounterKind::Window => ("sliding_window", format!("{limit}/{WINDOW_S}s")),
            CounterKind::Quota(unit) => ("calendar", format!("{limit}/{unit}")),
            CounterKind::Slots => ("concurrency", limit.to_string()),
        };
        let plans: Vec<_> = limits.iter().filter_map(|(plan, limit)| Some(((*plan)?, written(limit).1))).collect();
        let plans: Vec<_> = plans.iter().map(|(plan, text)| (*plan, text.as_str())).collect();
        let (algorithm, default) = written(&limits[&None]);
        let overrides = overridden.map(|limit| draft(algorithm, &default, &[("k", &written(&limit).1)]).plans);
        let mut draft = PolicyDraft { overrides: overrides.unwrap_or_default(), ..draft(algorithm, &default, &plans) };
        if let CounterKind::Quota(_) = self {
            (draft.time_zone, draft.notify_at) = (Some(zone.into()), THRESHOLDS.into());
        }
        draft.validate().unwrap()
    }

    fn full(self) -> Count {
        match self {
            CounterKind::Bucket => Count::Bucket(0),
            CounterKind::Window => Count::Window(Vec::new(), 0),
            CounterKind::Quota(unit) => Count::Quota(Quota {
                periods: Periods::new(unit, None, LOCAL_S),
                taken: 0,
                beyond: 0,
                past: Vec::new(),
                fired_thresholds: Default::default(),
            }),
            CounterKind::Slots => Count::Slots,
        }
    }

    fn is_rate(self) -> bool {
        matches!(self, CounterKind::Bucket | CounterKind::Window)
    }
}

impl ModelRun {
    fn run(counting: CounterKind, steps: &[Step]) {
        let limits: BTreeMap<Plan, Limit> = [None].into_iter().chain(PLANS.map(Some)).zip(LIMITS).collect();
        let shard = Shard::dated(counting.spec(&limits, None, ZONES[0].0));
        let model = Model {
            refilled_late: (0, 0, 0),
            now_us: shard.now,
            wall: (DATE_MS, shard.now),
            date_ms: DATE_MS,
            offset_s: ZONES[0].1,
            local_s: LOCAL_S,
            limits,
            overridden: None,
            assigned: None,
            plan: None,
            count: counting.full(),
            era: 0,
            costs: Vec::new(),
            notices: Vec::new(),
        };
        let mut trial = ModelRun { counting, shard, model, anchor: None, zone: ZONES[0].0, ids: 0 };
        trial.set_date(DATE_MS);
        for step in steps {
            trial.wait(10);
            trial.step(step);
            trial.compare();
        }
        trial.finish();
    }

    fn step(&mut self, step: &Step) {
        let now_us = self.model.now_us;
        match *step {
            Step::Wait(us) => self.wait(us),
            Step::WaitForEnd(which) => {
                let live = self.pick(which, |cost| cost.is_leased(now_us));
                self.wait(live.and_then(|at| self.model.costs[at].lease).map_or(0, |end| end - 1 - now_us));
            }
            Step::Check { cost, plan, lease_us, is_held } => {
                let lease_us = lease_us.or((self.counting == CounterKind::Slots).then_some(SECOND));
                self.check(cost, plan, lease_us, is_held);
            }
            Step::Repeat(which) => self.repeat(which),
            Step::EndHold { which, spent } => self.end_hold(which, spent),
            Step::Extend { which, lease_us } => self.lease(which, LeaseAction::Extend { lease_us }),
            Step::Settle { which, cost } => self.lease(which, LeaseAction::Settle { cost }),
            Step::Refund(which) => self.refund(which),
            Step::Reset => {
                assert_eq!(self.shard.reset(), ResetReply::Done);
                self.model.count.reset();
                self.model.era += 1;
            }
            Step::Assign(plan) => self.assign(plan),
            Step::Anchor(anchor) => self.set_anchor(anchor),
            Step::Edit { plan, limit } => self.edit(plan, limit.map(|at| LIMITS[at])),
            Step::Reschedule(unit, zone) => self.reschedule(unit, zone),
            Step::ChangeAlgorithm => self.change_algorithm(),
            Step::Jump(ms) => self.set_date(self.model.wall_ms().saturating_add_signed(ms)),
            Step::JumpToEnd { is_over } => {
                if let Count::Quota(quota) = &self.model.count {
                    self.set_date(quota.periods.bounds_ms(self.model.offset_s).1 - u64::from(!is_over));
                }
            }
            Step::Leap { is_ahead } => {
                let wrong_ms = if is_ahead { 2 * DATE_MS } else { 0 };
                self.shard.apply(setting_date(wrong_ms, zone(self.zone, 0)));
                self.set_date(self.model.wall_ms());
            }
            Step::OrderDate => self.order_date(),
            Step::Interlude { is_exempt } => self.exempt_or_deny_briefly(is_exempt),
            Step::Override(limit) => {
                let before = self.model.limit();
                self.model.overridden = limit.map(|at| LIMITS[at]);
                self.put_policy(before);
            }
            Step::Expire => _ = self.shard.expire(),
            Step::Reopen => self.shard = self.shard.reopened(),
            Step::HandOver => self.hand_over(),
        }
    }

    fn wait(&mut self, us: u64) {
        self.model.wait(us);
        self.shard.now = self.model.now_us;
    }

    fn set_date(&mut self, wall_ms: u64) {
        self.shard.apply(setting_date(wall_ms, zone(self.zone, self.model.offset_s as i32)));
        self.model.wall = (wall_ms, self.model.now_us);
        self.wait(0);
    }

    /// Returns the index of one of the last four costs that satisfy `is_meant`.
    fn pick(&self, which: Index, is_meant: impl Fn(&Cost) -> bool) -> Option<usize> {
        let costs = &self.model.costs;
        let places: Vec<usize> = (0..costs.len()).rev().filter(|&at| is_meant(&costs[at])).take(4).collect();
        (!places.is_empty()).then(|| *which.get(&places))
    }

    fn check(&mut self, tokens: u64, named: Plan, lease_us: Option<u64>, is_held: bool) {
        self.ids += 1;
        let (id, asked, model) = (self.ids, item(tokens, named, lease_us), &mut self.model);
        let command = if is_held { holding(id, 1, asked) } else { checking(vec![asked], Some(&id.to_string())) };
        let now_us = model.now_us;
        let reply = match self.shard.apply(command) {
            Reply::Check(reply) => reply.into(),
            Reply::Hold(reply) => reply,
            other => panic!("{other:?}"),
        };
        let (is_switched, awaits_holds) =
            (model.plan != model.chosen(named), matches!(reply, HoldReply::AwaitsHolds(_)));
        model.switch(model.chosen(named));
        let (HoldReply::Decided(mut decision) | HoldReply::AwaitsHolds(mut decision)) = reply else {
            panic!("{reply:?}")
        };
        let result = decision.results.remove(0);
        if model.fits_without(tokens, 0) {
            if !(matches!(model.count, Count::Window(..)) && (is_held || lease_us.is_some())) {
                model.count.take(tokens, now_us, model.limit(), model.reserved());
            }
            model.costs.push(Cost {
                id,
                tokens,
                era: model.era,
                checked_at_us: now_us,
                taken_at_us: now_us,
                lease: lease_us.map(|us| end_after(now_us, us)),
                hold: is_held.then(|| end_after(now_us, HOLD_CLAIM_US)),
                settled: None,
                answer: Some(result.clone()),
            });
            model.assert_result(&result, None);
            return model.fire_thresholds(false);
        }
        model.assert_result(&result, Some(tokens));
        // A hold whose lease has ended may have no tokens to return, so a check need not wait for it.
        let may_wait = model.fits_without(tokens, model.held(|_| true));
        let held = model.held(|cost| cost.lease.is_none() || cost.is_leased(now_us));
        let must_wait =
            model.fits_without(tokens, held) && model.reserved().saturating_sub(held) + tokens <= model.limit().limit;
        assert!((must_wait..=may_wait).contains(&awaits_holds));
        if is_switched || model.is_first_refusal(tokens) {
            model.fire_thresholds(model.is_first_refusal(tokens));
        }
        self.assert_wait(item(tokens, named, None), &result);
    }

    /// Asserts that a denied cost fits after the reported wait and, under a rate limit, no earlier.
    fn assert_wait(&mut self, item: CheckItem, denied: &ItemResult) {
        let reserved = self.model.reserved();
        let is_promised = match self.counting {
            // It is unknown when a reservation will be settled.
            CounterKind::Bucket | CounterKind::Window => {
                reserved == 0 || self.model.held(|_| true) == 0 && item.cost + reserved <= self.model.limit().limit
            }
            // The date stands still while the wall clocks are behind it.
            CounterKind::Quota(_) => {
                self.model.wall_ms() == self.model.date_ms && !denied.usage.as_ref().unwrap().is_denied_by_reservations
            }
            CounterKind::Slots => false,
        };
        let Some(wait_us) = denied.retry_after_us.filter(|_| is_promised) else { return };
        if let CounterKind::Quota(_) = self.counting {
            // The wait may be longer than a date stays valid without the leader refreshing it.
            let mut later = self.shard.reopened();
            later.now += wait_us;
            let wall_ms = self.model.wall.0 + (later.now - self.model.wall.1) / 1_000;
            later.apply(ordering_date(wall_ms, zone(self.zone, self.model.offset_s as i32)));
            return assert!(result_of(later.peek_item(item)).allowed);
        }
        self.shard.now += wait_us - 1;
        // A window pays its debt sooner if a lease expires meanwhile.
        let is_exact = self.counting == CounterKind::Bucket || self.counting == CounterKind::Window && reserved == 0;
        assert!(!is_exact || !result_of(self.shard.peek_item(item.clone())).allowed);
        self.shard.now += 1;
        assert!(result_of(self.shard.peek_item(item)).allowed);
        self.shard.now = self.model.now_us;
    }

    fn repeat(&mut self, which: Index) {
        let now_us = self.model.now_us;
        let Some(at) = self.pick(which, |cost| cost.lease.is_some() && cost.is_remembered(now_us)) else { return };
        let cost = &self.model.costs[at];
        let reply = self.shard.check_items(vec![item(cost.tokens, None, Some(DAY_US))], Some(&cost.id.to_string()));
        match self.model.is_live(cost) {
            true => assert_eq!(Some(result_of(reply)), cost.answer),
            false => assert!(matches!(reply, CheckReply::Refused(LimitRefusal::RequestIdSpent { .. })), "{reply:?}"),
        }
    }

    fn end_hold(&mut self, which: Index, spent: bool) {
        let Some(at) = self.pick(which, |cost| cost.hold.is_some()) else { return };
        let (cost, model) = (self.model.costs[at].clone(), &mut self.model);
        assert!(self.shard.end_hold(cost.id, 1, spent));
        model.costs[at].hold = None;
        if !spent && cost.settled.is_none() {
            model.costs.remove(at);
            model.close(&cost, 0);
        } else if cost.lease.is_none() {
            model.costs[at].taken_at_us = model.now_us;
            model.close(&cost, cost.tokens);
            model.costs.retain(|other| other.id != cost.id || cost.era != GONE);
        }
        model.fire_thresholds(false);
    }

    fn lease(&mut self, which: Index, action: LeaseAction) {
        let Some(at) = self.pick(which, |cost| cost.lease.is_some()) else { return };
        let (cost, model) = (self.model.costs[at].clone(), &mut self.model);
        let (outcome, now_us) = (self.shard.lease(&cost.id.to_string(), action), model.now_us);
        match (action, cost.settled) {
            (LeaseAction::Reprice { .. }, _) => unreachable!("no step does that"),
            _ if !cost.is_remembered(now_us) => return assert_eq!(outcome, LeaseOutcome::NoLease),
            (LeaseAction::Extend { .. }, _) if !model.is_live(&cost) => {
                return assert_eq!(outcome, LeaseOutcome::Ended);
            }
            (LeaseAction::Extend { lease_us }, _) => {
                model.costs[at].lease = cost.lease.max(Some(end_after(now_us, lease_us)));
            }
            (LeaseAction::Settle { cost: real }, Some((settled, _))) => {
                let is_same = real.unwrap_or(cost.tokens) == settled;
                let same = LeaseOutcome::Done(cost.answer.unwrap());
                return assert_eq!(outcome, if is_same { same } else { LeaseOutcome::SettledAt(settled) });
            }
            (LeaseAction::Settle { cost: real }, None) => {
                let real = real.unwrap_or(cost.tokens);
                model.costs[at].settled = Some((real, now_us));
                model.close(&cost, real);
            }
        }
        let LeaseOutcome::Done(result) = outcome else { panic!("{outcome:?}") };
        model.assert_result(&result, None);
        model.fire_thresholds(false);
        if model.costs[at].settled.is_some() {
            model.costs[at].answer = Some(result);
        }
    }

    fn refund(&mut self, which: Index) {
        let Some(at) = self.pick(which, |cost| cost.lease.is_none() && cost.hold.is_none()) else { return };
        let (cost, model) = (self.model.costs.remove(at), &mut self.model);
        let reply = self.shard.refund(cost.tokens, &cost.id.to_string());
        // A quota takes a late refund unless its period is final, which the model of bills checks.
        let may_be_late = matches!(model.count, Count::Quota(_)) && model.now_us < cost.taken_at_us + 900 * SECOND;
        let is_refunded = reply != RefundReply::Forgotten;
        assert!(is_refunded == cost.is_remembered(model.now_us) || (is_refunded && may_be_late), "{reply:?}");
        if is_refunded {
            model.give_back(&cost, cost.tokens, cost.taken_at_us);
            model.fire_thresholds(false);
        }
    }

    fn assign(&mut self, plan: Plan) {
        let model = &mut self.model;
        if let Some(deleted) = plan.filter(|_| model.known(plan).is_none()) {
            let reply =
                self.shard.apply(assigning(AssignmentUpdate::Set(deleted.into()), AssignmentUpdate::Keep).into());
            return assert!(matches!(reply, Reply::Assign(Some(LimitRefusal::PlanNotFound { .. }))), "{reply:?}");
        }
        self.shard.assign(plan);
        if std::mem::replace(&mut model.assigned, plan) != plan {
            model.switch(plan);
            model.fire_thresholds(false);
        }
    }

    fn set_anchor(&mut self, anchor: LocalTime) {
        self.shard.set_anchor(anchor.seconds());
        if self.anchor.replace(anchor) != Some(anchor)
            && let (CounterKind::Quota(unit), Count::Quota(quota)) = (self.counting, &mut self.model.count)
        {
            quota.periods = Periods::new(unit, Some(anchor), self.model.local_s);
            self.model.fire_thresholds(false);
        }
    }

    fn edit(&mut self, plan: Plan, limit: Option<Limit>) {
        let (before, model) = (self.model.limit(), &mut self.model);
        match limit {
            Some(limit) => _ = model.limits.insert(plan, limit),
            // A policy without any plan refuses a cost above its limit as malformed.
            None if plan == Some(PLANS[0]) => _ = model.limits.remove(&plan),
            None => {}
        }
        self.put_policy(before);
    }

    fn spec(&self) -> PolicySpec {
        self.counting.spec(&self.model.limits, self.model.overridden, self.zone)
    }

    /// Stores the edited policy. `before` is the key's limit before the edit.
    fn put_policy(&mut self, before: Limit) {
        let model = &mut self.model;
        model.count.change(before, model.limit());
        model.count.keep_reserved(model.limit(), model.reserved());
        self.shard.policy("api", self.spec());
    }

    fn change_algorithm(&mut self) {
        self.counting = match self.counting {
            CounterKind::Bucket => CounterKind::Window,
            CounterKind::Window => CounterKind::Bucket,
            CounterKind::Quota(_) | CounterKind::Slots => return,
        };
        let model = &mut self.model;
        model.count = model.count.converted(model.limit(), model.reserved(), model.now_us);
        self.shard.policy("api", self.spec());
    }

    fn exempt_or_deny_briefly(&mut self, is_exempt: bool) {
        let exempt = PolicySpec { exempt: vec!["k".to_owned()].into(), ..self.spec() };
        self.shard.policy("api", if is_exempt { exempt } else { denying(self.spec(), "k") });
        let result = self.shard.check(1);
        assert_eq!((result.allowed, result.exempt), (is_exempt, is_exempt));
        self.shard.policy("api", self.spec());
        self.shard.now = self.model.now_us;
    }

    fn order_date(&mut self) {
        if let CounterKind::Quota(_) = self.counting {
            // Use the key under the wrong date. An unused key would get its earlier count back, which `plans::dates`
            // tests.
            self.ids += 1;
            self.shard.reserve(&self.ids.to_string(), 0, SECOND);
            self.shard.settle_at(&self.ids.to_string(), 0);
            self.model.switch(self.model.chosen(None));
            self.model.fire_thresholds(false);
        }
        let (wall_ms, model) = (self.model.wall_ms(), &mut self.model);
        self.shard.apply(ordering_date(wall_ms, zone(self.zone, model.offset_s as i32)));
        model.wall = (wall_ms, model.now_us);
        if model.date_ms > wall_ms + 60_000 {
            (model.date_ms, model.local_s) = (wall_ms, (wall_ms / 1_000) as i64 + model.offset_s);
            if let (CounterKind::Quota(unit), Count::Quota(quota)) = (self.counting, &mut model.count) {
                quota.periods = Periods::new(unit, self.anchor, model.local_s);
            }
        }
    }

    fn reschedule(&mut self, unit: Option<PeriodUnit>, place: Option<usize>) {
        let (CounterKind::Quota(before), Count::Quota(quota)) = (self.counting, &mut self.model.count) else { return };
        let unit = unit.unwrap_or(before);
        (self.counting, quota.periods) =
            (CounterKind::Quota(unit), Periods::new(unit, self.anchor, self.model.local_s));
        if let Some(at) = place {
            (self.zone, self.model.offset_s) = ZONES[at];
        }
        self.shard.apply(setting_date(self.model.wall_ms(), zone(self.zone, self.model.offset_s as i32)));
        self.model.wall = (self.model.wall_ms(), self.model.now_us);
        self.shard.policy("api", self.spec());
        self.wait(0);
    }

    fn hand_over(&mut self) {
        self.shard.ahead(AnswerAheadCommand::Close);
        self.shard.change_leader();
        if let CounterKind::Quota(_) = self.counting {
            let refusal = LimitRefusal::NoDate { time_zone: self.zone.into() };
            assert_eq!(self.shard.check_items(vec![item(1, None, None)], None), CheckReply::Refused(refusal));
        }
        self.set_date(self.model.wall_ms());
        self.wait(2 * SECOND);
        self.shard.ahead(AnswerAheadCommand::Open);
    }

    /// Compares a peek and the number of event messages with the model. This proves that each message is stored in the
    /// same entry as its cause.
    fn compare(&mut self) {
        let model = &mut self.model;
        assert_eq!(self.shard.rows_of(Kind::Payload), model.notices.len());
        if [Kind::Bucket, Kind::Quota, Kind::Slots].iter().all(|&kind| self.shard.rows_of(kind) == 0) {
            assert_eq!((model.taken(), model.reserved()), (0, 0), "the row is gone too early");
            model.plan = model.chosen(None);
            // All earlier reservations have been returned to the key. A refund is still credited, unless there was a
            // reset.
            if self.counting.is_rate() {
                let was_reset = std::mem::take(&mut model.era) > 0;
                model.costs.retain(|cost| !was_reset || cost.lease.is_some() || cost.hold.is_some());
                model.costs.iter_mut().filter(|cost| cost.lapses_at().is_some()).for_each(|cost| cost.era = GONE);
            }
        }
        if model.known(model.plan) == model.plan && (model.plan.is_some() || model.chosen(None).is_none()) {
            let result = result_of(self.shard.peek_item(item(1, model.plan, None)));
            model.assert_result(&result, (!model.fits_without(1, 0)).then_some(1));
        }
    }

    /// Asserts that only the assignment is left in the end, and that it is deleted with its policy.
    fn finish(mut self) {
        let told =
            |notice: &serde_json::Value| ["threshold", "limit", "used"].map(|it| notice["data"][it].as_u64().unwrap());
        assert_eq!(self.shard.notices().iter().map(told).collect::<Vec<_>>(), self.model.notices);
        for cost in self.model.costs.iter().filter(|cost| cost.hold.is_some()) {
            assert!(self.shard.end_hold(cost.id, 1, true));
        }
        self.shard.now += 100_000 * DAY_US;
        self.shard.order_date(DATE_MS + 100_000 * DAY_US / 1_000);
        self.shard.expire();
        let kinds = [
            Kind::Bucket,
            Kind::Quota,
            Kind::Slots,
            Kind::Leases,
            Kind::Hold,
            Kind::HeldId,
            Kind::Overdue,
            Kind::AdmittedId,
        ];
        assert_eq!(kinds.map(|kind| self.shard.rows_of(kind)), [0; 8]);
        let kept = self.shard.assignments(AssignmentSelector::Key("k".into())).pop().unwrap_or_default().1;
        assert_eq!(kept.plan.as_deref(), self.model.assigned);
        assert_eq!(kept.anchor.map(|anchor| anchor.local_s), self.anchor.map(LocalTime::seconds));
        self.shard.copy("api", None);
        self.shard.now += 1;
        self.shard.expire();
        assert_eq!(self.shard.rows_of(Kind::Assignment), 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(1_000),
        ..ProptestConfig::default()
    })]

    #[test]
    fn token_bucket_with_plans_and_reservations_matches_the_model(steps in steps()) {
        ModelRun::run(CounterKind::Bucket, &steps);
    }

    #[test]
    fn sliding_window_with_plans_and_reservations_matches_the_model(steps in steps()) {
        ModelRun::run(CounterKind::Window, &steps);
    }

    #[test]
    fn calendar_quota_matches_the_model(
        unit in prop::sample::select(&UNITS[..]),
        steps in steps(),
    ) {
        ModelRun::run(CounterKind::Quota(unit), &steps);
    }

    #[test]
    fn concurrency_slots_match_the_model(steps in steps()) {
        ModelRun::run(CounterKind::Slots, &steps);
    }
}

#[cfg(feature = "faults")]
#[test]
#[ignore = "a fault holds for the whole process, so this has to run alone"]
fn models_detect_each_injected_fault() {
    use onceward_core::faults::{Fault, enable};
    use proptest::{strategy::ValueTree, test_runner::TestRunner};
    let quota = CounterKind::Quota(PeriodUnit::Month);
    for (fault, counting) in [
        (Fault::SwitchRefills, CounterKind::Bucket),
        (Fault::SwitchRefills, CounterKind::Window),
        (Fault::ForgetDebt, CounterKind::Bucket),
        (Fault::ForgetDebt, quota),
        (Fault::ReleaseAnySlot, CounterKind::Slots),
        (Fault::RefundToNextPeriod, quota),
    ] {
        enable(fault);
        let mut runner = TestRunner::deterministic();
        let cases = (0..100).map(|_| steps().new_tree(&mut runner).unwrap().current());
        let failed = cases.filter(|steps| std::panic::catch_unwind(|| ModelRun::run(counting, steps)).is_err()).count();
        println!("{fault:?} fails {failed} of 100 cases of {counting:?}");
        assert!(failed > 0);
    }
    for fault in [Fault::CloseEarly, Fault::AddCreditsTwice, Fault::RefundToNextPeriod] {
        enable(fault);
        let mut runner = TestRunner::deterministic();
        let mut cases = (0..300).map(|_| billing::actions().new_tree(&mut runner).unwrap().current());
        assert!(
            cases.any(|actions| std::panic::catch_unwind(|| billing::run(PeriodUnit::Day, &actions)).is_err()),
            "{fault:?}"
        );
    }
}
