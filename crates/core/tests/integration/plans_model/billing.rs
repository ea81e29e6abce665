//! Property tests of the billing guarantee (G17): each period has exactly what its key was charged in it, and each
//! credit is spent once. The model is a calendar and a list of calls. It knows nothing of limits, and trusts the shard
//! only on whether a call was admitted.

use std::collections::BTreeMap;

use onceward_core::{command::Reply, limits::*};
use proptest::{prelude::*, sample::Index};

use super::{
    LOCAL_S, ZONES,
    calendar::{LocalTime, Periods},
    steps::{PLANS, Plan, Step, UNITS, steps},
};
use crate::kit::{Shard, ahead::SECOND, plans::*, webhooks::DAY_US};

/// The allowance and the overage of each limit that a run can use.
const LIMITS: [(u64, &str); 4] = [(7, "0"), (20, "9"), (0, "0"), (3, "unlimited")];

#[derive(Debug, Clone)]
pub enum Action {
    Key(Step),
    /// Adds credits under this purchase id, which also determines the amount and whether the credits expire.
    AddCredits(u64),
}

#[derive(Debug, Default)]
struct Bill {
    bounds_ms: (u64, u64),
    charged: u64,
    was_reset: bool,
}

struct BilledCall {
    id: u128,
    cost: u64,
    bill: usize,
    is_leased: bool,
    is_held: bool,
    /// Whether the call was settled, refunded or aborted.
    is_over: bool,
}

struct ModelRun {
    shard: Shard,
    terms: BTreeMap<Plan, usize>,
    overridden: Option<usize>,
    unit: PeriodUnit,
    zone: usize,
    anchor: Option<LocalTime>,
    periods: Periods,
    /// How far the date is ahead of the shard's clock, in microseconds.
    ahead_us: u64,
    local_s: i64,
    /// The end of the second in which the last edit was made. No edit makes a period end before that.
    edited_ms: u64,
    bills: Vec<Bill>,
    is_billed: bool,
    calls: Vec<BilledCall>,
    /// The expiry time of each purchase, by its id.
    credits: BTreeMap<u64, Option<u64>>,
    finals: BTreeMap<usize, PeriodCharges>,
    is_steady: bool,
}

pub fn actions() -> impl Strategy<Value = Vec<Action>> {
    (steps(), prop::collection::vec((any::<Index>(), 1_u64..12), 0..6)).prop_map(|(steps, purchases)| {
        let mut actions: Vec<_> = steps.into_iter().map(Action::Key).collect();
        purchases.into_iter().for_each(|(at, id)| actions.insert(at.index(actions.len()), Action::AddCredits(id)));
        actions
    })
}

pub fn run(unit: PeriodUnit, actions: &[Action]) {
    ModelRun::new(unit, [0, 1, 2], false).run(actions);
}

impl ModelRun {
    fn new(unit: PeriodUnit, terms: [usize; 3], is_steady: bool) -> ModelRun {
        let shard = Shard::dated(quota("1/day", &[]));
        let mut trial = ModelRun {
            ahead_us: DATE_MS * 1_000 - shard.now,
            shard,
            terms: [None].into_iter().chain(PLANS.map(Some)).zip(terms).collect(),
            overridden: None,
            unit,
            zone: 0,
            anchor: None,
            periods: Periods::new(unit, None, LOCAL_S),
            local_s: LOCAL_S,
            edited_ms: 0,
            bills: Vec::new(),
            is_billed: false,
            calls: Vec::new(),
            credits: BTreeMap::new(),
            finals: BTreeMap::new(),
            is_steady,
        };
        trial.edit();
        trial
    }

    fn run(mut self, actions: &[Action]) {
        for action in actions {
            match action {
                Action::Key(step) => self.step(step),
                Action::AddCredits(id) => self.add_credits(*id),
            }
            self.wait(1_000);
            self.compare();
        }
        for call in (0..self.calls.len()).filter(|at| self.calls[*at].is_held).collect::<Vec<_>>() {
            self.end_hold(call, true);
        }
        self.wait(40 * DAY_US);
        self.shard.idle(0);
        self.compare();
        let (history, told) = (self.history(), self.shard.closed());
        assert_eq!([self.finals.len(), told.len()], [history.len(); 2]);
        let mut told: Vec<_> =
            told.iter().map(|it| ["charged", "prepaid", "overage"].map(|name| it[name].as_u64().unwrap())).collect();
        let mut kept: Vec<_> =
            history.iter().map(|it| [it.count.charged, it.count.prepaid, it.count.overage]).collect();
        told.sort_unstable();
        kept.sort_unstable();
        assert_eq!(told, kept);
        let months = (2026..2032)
            .flat_map(|year| (1..=12).map(move |month| PeriodSelector::EndingIn { year, month, day: None }));
        let listed: Vec<_> = months.flat_map(|month| self.shard.periods(&month)).collect();
        assert!(listed.len() == history.len() && history.iter().all(|period| listed.contains(period)));
    }

    fn date_ms(&self) -> u64 {
        (self.shard.now + self.ahead_us) / 1_000
    }

    fn set_date(&mut self) {
        let (name, offset_s) = ZONES[self.zone];
        self.shard.apply(setting_date(self.date_ms(), zone(name, offset_s as i32)));
        self.follow_calendar();
    }

    fn follow_calendar(&mut self) {
        self.local_s = self.local_s.max((self.date_ms() / 1_000) as i64 + ZONES[self.zone].1);
        if let Some(bill) = self.bills.last_mut().filter(|_| self.is_billed) {
            bill.bounds_ms.1 = self.periods.bounds_ms(ZONES[self.zone].1).1.max(self.edited_ms);
        }
        while self.periods.move_on(self.local_s) {
            self.is_billed = false;
        }
    }

    /// Advances the time to a whole millisecond, which is the resolution of the date.
    fn wait(&mut self, us: u64) {
        self.shard.now = (self.shard.now + us).next_multiple_of(1_000);
        self.set_date();
    }

    fn edit(&mut self) {
        let text = |at: usize| format!("{}/{}+{}", LIMITS[at].0, self.unit, LIMITS[at].1);
        let plans: Vec<_> = self.terms.iter().filter_map(|(plan, at)| Some(((*plan)?, text(*at)))).collect();
        let plans: Vec<_> = plans.iter().map(|(plan, text)| (*plan, text.as_str())).collect();
        let overrides =
            self.overridden.map(|at| draft("calendar", &text(0), &[("k", &text(at))]).plans).unwrap_or_default();
        let draft = draft("calendar", &text(self.terms[&None]), &plans);
        let spec =
            PolicyDraft { keep_periods: Some(1_000), time_zone: Some(ZONES[self.zone].0.into()), overrides, ..draft };
        self.periods = Periods::new(self.unit, self.anchor, self.local_s);
        self.edited_ms = (self.date_ms() + 1).next_multiple_of(1_000);
        self.set_date();
        self.shard.policy("api", spec.validate().unwrap());
    }

    /// Returns the bill of the present period.
    fn bill(&mut self) -> usize {
        if !std::mem::replace(&mut self.is_billed, true) {
            // A bill begins no later than its first charge, unless the previous bill ends later.
            let (start_ms, end_ms) = self.periods.bounds_ms(ZONES[self.zone].1);
            let earlier_end_ms = self.bills.last().map_or(0, |bill| bill.bounds_ms.1);
            let bounds_ms = (start_ms.min(self.date_ms() / 1_000 * 1_000).max(earlier_end_ms), end_ms);
            self.bills.push(Bill { bounds_ms, ..Bill::default() });
        }
        self.bills.len() - 1
    }

    fn pick(&self, which: Index, is_meant: impl Fn(&BilledCall) -> bool) -> Option<usize> {
        let places: Vec<_> = (0..self.calls.len()).rev().filter(|at| is_meant(&self.calls[*at])).take(4).collect();
        (!places.is_empty()).then(|| *which.get(&places))
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Wait(us) => self.wait(us),
            Step::Check { cost, plan, lease_us, is_held } => self.check(item(cost, plan, lease_us), is_held),
            Step::EndHold { which, spent } => {
                self.pick(which, |it| it.is_held).into_iter().for_each(|at| self.end_hold(at, spent))
            }
            Step::Extend { which, lease_us } => {
                let id = self.pick(which, |it| it.is_leased).map(|at| self.calls[at].id.to_string());
                id.iter().for_each(|id| _ = self.shard.lease(id, LeaseAction::Extend { lease_us }));
            }
            Step::Settle { which, cost } => self.settle(which, cost),
            Step::Refund(which) => self.refund(which),
            Step::Reset => {
                self.shard.reset();
                self.bills.last_mut().filter(|_| self.is_billed).into_iter().for_each(|bill| bill.was_reset = true);
            }
            Step::Assign(plan) => self.shard.assign(plan),
            Step::Anchor(anchor) => {
                self.shard.set_anchor(anchor.seconds());
                (self.anchor, self.periods) = (Some(anchor), Periods::new(self.unit, Some(anchor), self.local_s));
            }
            Step::Edit { plan, limit: Some(at) } if !self.is_steady => {
                self.terms.insert(plan, at);
                self.edit();
            }
            Step::Override(at) if !self.is_steady => {
                self.overridden = at;
                self.edit();
            }
            Step::Reschedule(unit, zone) => {
                (self.unit, self.zone) = (unit.unwrap_or(self.unit), zone.unwrap_or(self.zone));
                self.edit();
            }
            // Daily periods are kept for 1000 days, and no run lasts that long.
            Step::Jump(ms @ 1..) if self.date_ms() < DATE_MS + 500 * 86_400_000 => self.ahead_us += ms as u64 * 1_000,
            Step::JumpToEnd { is_over } => {
                let end_ms = self.periods.bounds_ms(ZONES[self.zone].1).1 - if is_over { 0 } else { 3 };
                self.ahead_us += end_ms.saturating_sub(self.date_ms()) * 1_000;
            }
            Step::Expire => self.shard.idle(0),
            Step::Reopen => self.shard = self.shard.reopened(),
            Step::HandOver => {
                self.shard.change_leader();
                self.wait(3 * SECOND);
            }
            _ => {}
        }
    }

    fn check(&mut self, asked: CheckItem, is_held: bool) {
        let (id, cost, is_leased) = (u128::from(self.shard.now), asked.cost, asked.options.lease_us.is_some());
        let fits = result_of_any(self.shard.peek_item(CheckItem { cost: 0, ..asked.clone() }).into()).remaining >= cost;
        let reply = self.shard.apply(if is_held {
            holding(id, 1, asked)
        } else {
            checking(vec![asked], Some(&id.to_string()))
        });
        let result = match reply {
            Reply::Check(reply) => result_of_any(reply.into()),
            Reply::Hold(reply) => result_of_any(reply),
            other => panic!("{other:?}"),
        };
        assert_eq!(result.allowed, fits);
        if fits {
            assert_eq!(result.usage_or_derived().debt, 0, "a debt is paid before an admission");
            let bill = self.bill();
            self.bills[bill].charged += cost;
            self.calls.push(BilledCall { id, cost, bill, is_leased, is_held, is_over: false });
        }
    }

    /// Ends a call at its real cost. Any excess over the estimate is billed in the period of the settlement.
    fn end(&mut self, at: usize, real: u64) {
        let BilledCall { cost, bill, .. } = self.calls[at];
        self.calls[at].is_over = true;
        self.bills[bill].charged -= cost.saturating_sub(real);
        if real > cost {
            let bill = self.bill();
            self.bills[bill].charged += real - cost;
        } else if let Some(period) = self.history().get(self.listed_bills().len()) {
            // The estimate had hidden a debt from a purchase of credits. The present period now has prepaid units, and
            // so a bill.
            assert!(real < cost && period.count.prepaid > 0);
            self.bill();
        }
    }

    fn end_hold(&mut self, at: usize, is_admitted: bool) {
        assert!(self.shard.end_hold(self.calls[at].id, 1, is_admitted));
        self.calls[at].is_held = false;
        if !is_admitted && !self.calls[at].is_over {
            self.end(at, 0);
        }
    }

    fn settle(&mut self, which: Index, cost: Option<u64>) {
        let Some(at) = self.pick(which, |call| call.is_leased && !call.is_over) else { return };
        if let LeaseOutcome::Done(_) = self.shard.lease(&self.calls[at].id.to_string(), LeaseAction::Settle { cost }) {
            self.end(at, cost.unwrap_or(self.calls[at].cost));
        }
    }

    fn refund(&mut self, which: Index) {
        let Some(at) = self.pick(which, |call| !call.is_leased && !call.is_over) else { return };
        if let RefundReply::Refunded { .. } = self.shard.refund(self.calls[at].cost, &self.calls[at].id.to_string()) {
            self.end(at, 0);
        }
    }

    fn add_credits(&mut self, id: u64) {
        let expires_ms = id.is_multiple_of(4).then_some(self.date_ms() + 86_400_000);
        let (is_new, expires_ms) = (!self.credits.contains_key(&id), *self.credits.entry(id).or_insert(expires_ms));
        let debt = self.shard.peek_item(CheckItem { options: LAST_USED, ..item(0, None, None) });
        let reply = self.shard.add_credits(&id.to_string(), 3 * id, expires_ms);
        assert!(matches!(reply, CreditsReply::Added { is_new: said, .. } if said == is_new), "{reply:?}");
        // Credits that pay a debt are spent in the present period, which then has a bill.
        if self.history().len() > self.listed_bills().len() {
            assert!(result_of(debt).usage_or_derived().used > 0);
            self.bill();
        }
    }

    /// Returns the key's periods, without open ones that have nothing to bill.
    fn history(&self) -> Vec<ListedPeriod> {
        let mut history = self.shard.history();
        history.retain(|ListedPeriod { count, is_final, .. }| {
            *is_final || count.charged + count.prepaid + count.overage + count.carried_debt > 0
        });
        history
    }

    /// Returns the positions of the bills that have a line. One without a charge has it only for a debt.
    fn listed_bills(&self) -> Vec<usize> {
        let (history, mut listed) = (self.history(), Vec::new());
        for (at, bill) in self.bills.iter().enumerate() {
            let is_for_debt = history.get(listed.len()).is_some_and(|ListedPeriod { count, .. }| {
                (count.charged, count.end_ms) == (0, bill.bounds_ms.1)
                    && count.prepaid + count.overage + count.carried_debt > 0
            });
            listed.extend((bill.charged > 0 || is_for_debt).then_some(at));
        }
        listed
    }

    fn compare(&mut self) {
        let (history, listed) = (self.history(), self.listed_bills());
        let counts = Vec::from_iter(history.iter().map(|it| (it.count.charged, it.count.end_ms)));
        assert_eq!(
            counts,
            Vec::from_iter(listed.iter().map(|&at| (self.bills[at].charged, self.bills[at].bounds_ms.1)))
        );
        let mut earlier = None;
        for (&at, period) in listed.iter().zip(&history) {
            // A bill without a line need not delay the start of the next.
            let (start_ms, earlier_end_ms) =
                (self.bills[at].bounds_ms.0, earlier.map_or(0, |it: usize| self.bills[it].bounds_ms.1));
            let earliest_ms =
                if earlier.replace(at) == at.checked_sub(1) { start_ms } else { earlier_end_ms.min(start_ms) };
            assert!((earliest_ms..=start_ms).contains(&period.count.start_ms), "{period:?} instead of {start_ms}");
            assert!(period.is_final || !self.finals.contains_key(&at));
            if period.is_final {
                assert!(!self.is_billed || at + 1 < self.bills.len());
                assert_eq!(*self.finals.entry(at).or_insert_with(|| period.count.clone()), period.count);
            }
            if self.is_steady && !self.bills[at].was_reset {
                assert_eq!(
                    period.count.prepaid + period.count.overage,
                    period.count.charged.saturating_sub(LIMITS[3].0)
                );
            }
        }
        let left =
            result_of(self.shard.peek_item(item(0, None, None))).usage_or_derived().beyond.unwrap_or_default().credits;
        let accounted = left + history.iter().map(|period| period.count.prepaid).sum::<u64>();
        let added = |at_ms| {
            self.credits.iter().filter(|(_, it)| it.is_none_or(|ms| ms > at_ms)).map(|(id, _)| 3 * id).sum::<u64>()
        };
        assert!(
            (added(self.date_ms())..=added(0)).contains(&accounted) && left <= added(self.date_ms()),
            "{accounted}"
        );
    }
}

const LAST_USED: ItemOptions =
    ItemOptions { plan: PlanChoice::LastUsed, lease_us: None, is_guarded: false, expiry_cost: None, is_address: false };

fn result_of_any(reply: HoldReply) -> ItemResult {
    let (HoldReply::Decided(mut decision) | HoldReply::AwaitsHolds(mut decision)) = reply else { panic!("{reply:?}") };
    decision.results.remove(0)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(500),
        ..ProptestConfig::default()
    })]

    #[test]
    fn periods_add_up_and_credits_are_spent_once(unit in prop::sample::select(&UNITS[..]), actions in actions()) {
        run(unit, &actions);
    }

    #[test]
    fn with_a_constant_allowance_exactly_the_excess_is_prepaid_or_overage(unit in prop::sample::select(&UNITS[..]), actions in actions()) {
        ModelRun::new(unit, [3; 3], true).run(&actions);
    }
}
