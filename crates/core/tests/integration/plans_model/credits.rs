//! Property tests that every purchased credit is spent, left, expired or revoked, and that the ledger reads as if no
//! estimate had been too high.
//!
//! The model has no reservations. It records each event, corrects a cost when it becomes known, and recomputes the
//! ledger from the beginning, with a remainder for each purchase. It trusts the shard only on whether a call was
//! admitted, and on which periods are final.

use std::collections::BTreeMap;

use onceward_core::{
    format::{Format, RaiseFormat},
    limits::*,
};
use proptest::{prelude::*, sample::Index};

use crate::kit::{Shard, ahead::SECOND, billing::quota_keeping_periods, plans::*, webhooks::DAY_US};

/// The name, the allowance and the cap of each plan.
const PLANS: [(&str, u64, u64); 7] =
    [("a", 10, UNLIMITED), ("b", 40, UNLIMITED), ("c", 0, 0), ("d", 10, 5), ("e", 3, 8), ("f", 40, 41), ("g", 3, 8)];

#[derive(Debug, Clone, Copy)]
enum CallKind {
    Lease,
    /// The call is refunded, or costs its estimate.
    Refund,
    /// The call is a hold that is aborted.
    Hold,
}

#[derive(Debug, Clone)]
enum Step {
    Buy { units: u64, lasts_us: Option<u64> },
    Revoke(Index),
    OpenCall { estimate: u64, real: u64, way: CallKind },
    End(Index),
    GiveBack(u64),
    Assign(usize),
    Reset,
    Wait(u64),
}

fn buy() -> impl Strategy<Value = Step> {
    let lasts_us = prop::sample::select(&[None, None, None, Some(HOUR_US), Some(DAY_US), Some(3 * DAY_US)][..]);
    (1_u64..60, lasts_us).prop_map(|(units, lasts_us)| Step::Buy { units, lasts_us })
}

fn call() -> impl Strategy<Value = Step> {
    let way = prop::sample::select(
        &[CallKind::Lease, CallKind::Lease, CallKind::Lease, CallKind::Refund, CallKind::Hold][..],
    );
    (1_u64..70, 0_u64..25, way).prop_map(|(estimate, real, way)| Step::OpenCall { estimate, real, way })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => buy(),
        3 => any::<Index>().prop_map(Step::Revoke),
        10 => call(),
        6 => any::<Index>().prop_map(Step::End),
        1 => (1_u64..30).prop_map(Step::GiveBack),
        2 => (0..PLANS.len()).prop_map(Step::Assign),
        1 => Just(Step::Reset),
        4 => prop::sample::select(&[1_000, SECOND, 2 * HOUR_US, DAY_US][..]).prop_map(Step::Wait),
    ]
}

/// Generates steps in which the key begins with a debt and often changes its plan.
fn steps_in_debt() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        1 => buy(),
        1 => any::<Index>().prop_map(Step::Revoke),
        4 => call(),
        2 => any::<Index>().prop_map(Step::End),
        1 => (1_u64..30).prop_map(Step::GiveBack),
        6 => (0..PLANS.len()).prop_map(Step::Assign),
        1 => Just(Step::Wait(DAY_US)),
    ];
    (16_u64..60, any::<Index>(), prop::collection::vec(step, 1..24)).prop_map(|(real, only, steps)| {
        [vec![Step::Assign(3), Step::OpenCall { estimate: 1, real, way: CallKind::Lease }, Step::End(only)], steps]
            .concat()
    })
}

#[derive(Debug, Clone)]
enum Event {
    Cost(u64),
    Buy { units: u64, expires_us: u64 },
    Revoke(usize),
    Midnight,
    Reset,
}

#[derive(Debug, Clone)]
struct Entry {
    event: Event,
    at_us: u64,
    plan: usize,
    /// Whether the entry had a cost, even if all of it has been returned.
    is_call: bool,
    /// The credits that the entry spent, by expiry time, and its overage. Both are fixed once its day is final.
    payment: (BTreeMap<u64, u64>, u64),
}

#[derive(Default)]
struct Ledger {
    /// For each purchase: its expiry time, the credits left, and the credits revoked.
    purchases: Vec<(u64, u64, u64)>,
    /// For each day: the amounts charged, prepaid and billed as overage.
    days: BTreeMap<u64, [u64; 3]>,
    /// For each day: the plan of its last call or payment.
    plans: BTreeMap<u64, usize>,
    /// For each day without a reset: the debt carried into it.
    carried_debts: BTreeMap<u64, u64>,
    /// The amount charged to the allowance since the last reset or midnight. `owed` is the part of it that is a debt.
    used: u64,
    owed: u64,
    overage: u64,
}

impl Ledger {
    fn debt(&self, allowance: u64) -> u64 {
        self.owed.min(self.used.saturating_sub(allowance))
    }

    fn enter(&mut self, entry: &mut Entry, is_final: bool) {
        let allowance = PLANS[entry.plan].1;
        match entry.event {
            Event::Cost(cost) => {
                if self.used + cost > allowance && cost > 0 {
                    self.owed = self.debt(allowance) + cost.min(self.used + cost - allowance);
                }
                self.used += cost;
                self.pay(entry, cost, is_final);
            }
            Event::Buy { units, expires_us } => {
                self.purchases.push((expires_us, units, 0));
                self.pay(entry, 0, is_final);
            }
            Event::Revoke(which) => {
                let (expires_us, left, revoked) = &mut self.purchases[which];
                *revoked += if *expires_us > entry.at_us { std::mem::take(left) } else { 0 };
            }
            Event::Midnight => {
                (self.used, self.overage) = (self.debt(allowance), 0);
                self.owed = self.used.saturating_sub(allowance);
                self.carried_debts.insert(entry.at_us / DAY_US, self.used);
            }
            Event::Reset => {
                (self.used, self.owed, self.overage) = (0, 0, 0);
                self.carried_debts.remove(&(entry.at_us / DAY_US));
            }
        }
    }

    fn pay(&mut self, entry: &mut Entry, cost: u64, is_final: bool) {
        let ((_, allowance, cap), mut unpaid) = (PLANS[entry.plan], self.debt(PLANS[entry.plan].1));
        let (mut fixed, mut spent) = (entry.payment.0.clone(), BTreeMap::new());
        let mut valid: Vec<_> = self.purchases.iter_mut().filter(|it| it.0 > entry.at_us).collect();
        valid.sort_by_key(|it| it.0);
        for (expires_us, left, _) in valid {
            let wanted = if is_final { fixed.entry(*expires_us).or_default() } else { &mut unpaid };
            let part = (*left).min(*wanted);
            (*left, *wanted) = (*left - part, *wanted - part);
            *spent.entry(*expires_us).or_default() += part;
        }
        if !is_final {
            entry.payment = (spent, unpaid.min(cap.saturating_sub(self.overage)));
        }
        let (prepaid, overage) = (entry.payment.0.values().sum::<u64>(), entry.payment.1);
        if let paid @ 1.. = prepaid + overage {
            (self.owed, self.used) = (self.debt(allowance).saturating_sub(paid), self.used.saturating_sub(paid));
        }
        if entry.is_call || prepaid + overage > 0 {
            self.plans.insert(entry.at_us / DAY_US, entry.plan);
        }
        self.overage += overage;
        let day = self.days.entry(entry.at_us / DAY_US).or_default();
        *day = [day[0] + cost, day[1] + prepaid, day[2] + overage];
    }
}

struct OpenCall {
    entry: usize,
    real: u64,
    way: CallKind,
}

struct ModelRun {
    shard: Shard,
    began_us: u64,
    plan: usize,
    entries: Vec<Entry>,
    open: Vec<OpenCall>,
    final_days: Vec<u64>,
    /// The days with a give-back. Unlike a corrected estimate, a payment that a give-back undoes may still determine
    /// the day's plan.
    days_with_give_backs: Vec<u64>,
}

/// Returns the id of a purchase. Later purchases have ids that sort earlier.
fn purchase_id(number: usize) -> String {
    (999 - number).to_string()
}

impl ModelRun {
    fn new(format: Format) -> ModelRun {
        let texts =
            PLANS.map(|(_, allowance, cap)| format!("{allowance}/day+{cap}").replace(&UNLIMITED.to_string(), "all"));
        let plans: Vec<_> = PLANS.iter().zip(&texts).map(|((name, ..), text)| (*name, text.as_str())).collect();
        let shard = Shard::dated_at(format, quota_keeping_periods(90, &texts[0], &plans));
        ModelRun {
            began_us: shard.now,
            shard,
            plan: 0,
            entries: Vec::new(),
            open: Vec::new(),
            final_days: Vec::new(),
            days_with_give_backs: Vec::new(),
        }
    }

    fn now_us(&self) -> u64 {
        self.shard.now - self.began_us
    }

    fn record(&mut self, event: Event) {
        let is_call = matches!(event, Event::Cost(1..));
        self.entries.push(Entry { event, at_us: self.now_us(), plan: self.plan, is_call, payment: Default::default() });
    }

    fn purchases(&self) -> usize {
        self.entries.iter().filter(|it| matches!(it.event, Event::Buy { .. })).count()
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Buy { units, lasts_us } => {
                let expires_us = lasts_us.map(|us| (self.now_us() + us).next_multiple_of(HOUR_US));
                self.shard.add_credits(
                    &purchase_id(self.purchases()),
                    units,
                    expires_us.map(|us| DATE_MS + us / 1_000),
                );
                self.record(Event::Buy { units, expires_us: expires_us.unwrap_or(u64::MAX) });
            }
            Step::Revoke(which) if self.purchases() > 0 => {
                self.shard.revoke(&purchase_id(which.index(self.purchases()))).unwrap();
                self.record(Event::Revoke(which.index(self.purchases())));
            }
            Step::OpenCall { estimate, real, way } => self.call(estimate, real, way),
            Step::End(which) if !self.open.is_empty() => self.end(which.index(self.open.len())),
            Step::GiveBack(units) if self.open.is_empty() => self.give_back(units),
            Step::Assign(plan) => {
                self.shard.assign(Some(PLANS[plan].0));
                self.plan = plan;
                self.pay_idly();
            }
            Step::Reset => {
                self.shard.reset();
                self.record(Event::Reset);
            }
            Step::Wait(us) => self.wait(us),
            Step::Revoke(_) | Step::End(_) | Step::GiveBack(_) => {}
        }
        self.compare();
    }

    fn wait(&mut self, us: u64) {
        let day = self.now_us() / DAY_US;
        self.shard.now += us;
        self.shard.expire();
        if self.now_us() / DAY_US > day {
            self.record(Event::Midnight);
            self.pay_idly();
        }
    }

    /// Records the debt payment that happens without a call if the plan's cap exceeds its allowance.
    fn pay_idly(&mut self) {
        let (_, allowance, cap) = PLANS[self.plan];
        if (allowance + 1..UNLIMITED).contains(&cap) {
            self.record(Event::Cost(0));
        }
    }

    fn call(&mut self, estimate: u64, real: u64, way: CallKind) {
        let (entry, id) = (self.entries.len(), self.entries.len().to_string());
        if self.shard.peek(0).remaining < estimate {
            return;
        }
        match way {
            CallKind::Lease => _ = self.shard.reserve(&id, estimate, 60 * DAY_US),
            CallKind::Refund => _ = self.shard.check_with_id(estimate, &id),
            CallKind::Hold => _ = self.shard.apply(holding(entry as u128, 1, item(estimate, None, Some(60 * DAY_US)))),
        }
        self.record(Event::Cost(estimate));
        self.open.push(OpenCall { entry, real, way });
    }

    fn end(&mut self, at: usize) {
        let OpenCall { entry, real, way } = self.open.remove(at);
        let (Event::Cost(estimate), id) = (self.entries[entry].event.clone(), entry.to_string()) else {
            unreachable!()
        };
        let real = match way {
            CallKind::Lease => (self.shard.settle_at(&id, real), real).1,
            CallKind::Hold => (self.shard.end_hold(entry as u128, 1, false), 0).1,
            CallKind::Refund if self.now_us() - self.entries[entry].at_us >= 60 * SECOND => estimate,
            CallKind::Refund => (self.shard.refund(estimate.saturating_sub(real), &id), real.min(estimate)).1,
        };
        self.entries[entry].event = Event::Cost(real.min(estimate));
        if real > estimate {
            self.record(Event::Cost(real - estimate));
        }
    }

    /// Lowers the latest costs since the last reset or midnight by at most `most` in total.
    fn give_back(&mut self, most: u64) {
        self.days_with_give_backs.push(self.now_us() / DAY_US);
        let mut left = most;
        for entry in self.entries.iter_mut().rev().take_while(|it| !matches!(it.event, Event::Midnight | Event::Reset))
        {
            if let Event::Cost(cost) = &mut entry.event {
                (*cost, left) = (cost.saturating_sub(left), left.saturating_sub(*cost));
            }
        }
        self.shard.apply(GiveBackCommand { policy: "api".into(), key: "k".into(), cost: most - left }.into());
    }

    fn compare(&mut self) {
        let (mut books, now_us) = (Ledger::default(), self.now_us());
        self.entries.iter_mut().for_each(|it| books.enter(it, self.final_days.contains(&(it.at_us / DAY_US))));
        let shown =
            |&(expires_us, left, revoked): &(u64, u64, u64)| [if expires_us > now_us { left } else { 0 }, revoked];
        assert_eq!(self.shard.purchases(), Vec::from_iter(books.purchases.iter().map(shown)));
        let day_of = |it: &ListedPeriod| (it.count.end_ms - DATE_MS) * 1_000 / DAY_US - 1;
        let history = self.shard.history();
        let days = history.iter().map(|it| (day_of(it), [it.count.charged, it.count.prepaid, it.count.overage]));
        let is_used = |(_, sums): &(u64, [u64; 3])| *sums != [0; 3];
        assert_eq!(
            Vec::from_iter(days.filter(is_used)),
            Vec::from_iter(books.days.clone().into_iter().filter(is_used))
        );
        assert_eq!(self.shard.peek(0).usage_or_derived().debt, books.debt(PLANS[self.plan].1));
        for period in history.iter().filter(|it| !self.days_with_give_backs.contains(&day_of(it))) {
            if let Some((name, allowance, _)) = books.plans.get(&day_of(period)).map(|plan| PLANS[*plan]) {
                assert_eq!((period.count.plan.as_deref().unwrap_or("a"), period.count.limit), (name, allowance));
            }
        }
        for period in history.iter().filter(|it| !it.is_final) {
            if let Some(debt) = books.carried_debts.get(&day_of(period)) {
                assert_eq!(period.count.carried_debt, *debt);
            }
        }
        self.final_days =
            (0..now_us / DAY_US).filter(|day| history.iter().all(|it| it.is_final || day_of(it) != *day)).collect();
    }

    fn finish(mut self, steps: &[Step]) {
        steps.iter().for_each(|step| self.step(step));
        while !self.open.is_empty() {
            self.end(0);
            self.compare();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases.max(1_500), ..ProptestConfig::default() })]

    #[test]
    fn ledger_reads_as_if_no_estimate_had_been_too_high(steps in prop::collection::vec(step(), 1..40)) {
        ModelRun::new(Format::NEWEST).finish(&steps);
    }

    #[test]
    fn estimates_do_not_distort_the_ledger_of_a_key_that_changes_plans_while_in_debt(steps in steps_in_debt()) {
        ModelRun::new(Format::NEWEST).finish(&steps);
    }

    #[test]
    fn ledger_is_also_right_for_calls_that_began_before_the_format_upgrade(
        purchases in prop::collection::vec(buy(), 0..3),
        calls in prop::collection::vec(call(), 1..4),
        steps in prop::collection::vec(step(), 1..20),
    ) {
        let mut trial = ModelRun::new(Format::FIVE);
        for step in purchases.iter().chain(&calls) {
            trial.wait(1_000);
            trial.step(step);
        }
        trial.shard.apply(RaiseFormat { to: Format::NEWEST }.into());
        trial.finish(&steps);
    }
}

/// Returns the balances and the periods of a key after `steps`. The step `overrun` leaves it owing 25, and `call` costs
/// `cost`.
fn ledger_after(estimate: u64, cost: u64, steps: &str) -> (impl PartialEq + std::fmt::Debug, Vec<PeriodCharges>) {
    let mut shard = ModelRun::new(Format::NEWEST).shard;
    shard.assign(Some("d"));
    shard.reserve("overrun", 1, DAY_US);
    for (number, step) in steps.split(' ').enumerate() {
        match step {
            "overrun" => _ = shard.settle_at(step, 40),
            "call" => _ = shard.reserve(step, estimate, 60 * DAY_US),
            "buy" => _ = shard.add_credits(&purchase_id(number), 50, None),
            "wait" => shard.now += DAY_US,
            plan => shard.assign(Some(plan)),
        }
        shard.expire();
    }
    shard.settle_at("call", cost);
    let periods = shard.history().into_iter().map(|it| it.count).filter(|it| it.charged + it.prepaid + it.overage > 0);
    let amounts = periods.clone().map(|it| [it.end_ms, it.charged, it.prepaid, it.overage, it.carried_debt]);
    ((shard.purchases(), Vec::from_iter(amounts), shard.peek(0)), periods.collect())
}

#[test]
fn debt_after_a_move_to_a_larger_plan_does_not_depend_on_estimates() {
    let all = ["c", "d", "e", "f", "buy", "wait"];
    let endings = all.map(|first| all.map(|second| all.map(|third| format!("{first} {second} {third}"))));
    // A second wait would make a period final.
    for ending in endings.concat().concat().iter().filter(|it| it.matches("wait").count() < 2) {
        for (beginning, estimate, cost) in
            [("overrun b call", 70, 0), ("overrun b call", 70, 1), ("call overrun", 14, 1)]
        {
            let steps = format!("{beginning} {ending}");
            assert_eq!(ledger_after(estimate, cost, &steps), ledger_after(1, cost, &steps), "{steps}");
        }
    }
}

#[test]
fn moving_to_a_larger_plan_and_back_without_a_charge_forgives_no_debt() {
    for steps in ["overrun b call d", "overrun f call d", "call overrun f d"] {
        assert_eq!(ledger_after(9, 0, steps).0, ledger_after(9, 0, "call overrun").0, "{steps}");
    }
}

#[test]
fn a_give_back_lowers_a_debt_that_a_larger_plan_has_covered_before_it_frees_overage() {
    for later_calls in [0, 1] {
        let mut trial = ModelRun::new(Format::NEWEST);
        for plan in [4, 0] {
            trial.step(&Step::Assign(plan));
            if plan == 4 || later_calls > 0 {
                trial.call(1, 12, CallKind::Lease);
                trial.end(0);
            }
        }
        trial.finish(&[Step::GiveBack(12 * later_calls + 1)]);
    }
}
