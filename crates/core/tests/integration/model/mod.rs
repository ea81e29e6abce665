//! Property test of the rate limiter against an exact model, which uses rational numbers, applies every change
//! immediately, and remembers every admission.
//!
//! The model shares no arithmetic with the crate. After every step, both must have exactly the same tokens. The
//! admissions must obey the rate-limit guarantee (G1) on every interval. A check must be admitted after `retry_after`,
//! and not 1 µs earlier.

mod exact;
use exact::{Ledger, Limit, Model, WindowAdmissions};
use onceward_core::{
    command::Reply,
    format::{Format, RaiseFormat},
    limits::*,
    replay::ABORTED_ATTEMPTS_MAX,
};
use proptest::prelude::*;

use crate::kit::{Shard, decision, denying, sliding_window, token_bucket};

fn policies() -> Vec<(PolicySpec, Option<Limit>)> {
    const S: u64 = 1_000_000;
    const YEAR: u64 = 365 * 86_400 * S;
    let token = |rate: &str, amount, window, burst| {
        (token_bucket(rate, burst), Some(Limit { sliding: false, amount, window, burst }))
    };
    let sliding = |rate: &str, amount, window| {
        (sliding_window(rate), Some(Limit { sliding: true, amount, window, burst: amount }))
    };
    let mut overridden = token_bucket("1000/s", 1_000);
    overridden.overrides.insert("k".into(), Override::Limit { rate: "3/7s".parse().unwrap(), burst: 4 });
    vec![
        token("2/s", 2, S, 20),
        token("3/7s", 3, 7 * S, 5),
        token("1/365d", 1, YEAR, 2),
        token("1/365d", 1, YEAR, 1_000_000_000_000),
        token("1000000000/s", 1_000_000_000, S, 1_000_000_000_000),
        token("1000000/ms", 1_000_000, 1_000, 1),
        token("5000/15min", 5_000, 900 * S, 10),
        sliding("10/s", 10, S),
        sliding("25/s", 25, S),
        sliding("7/3ms", 7, 3_000),
        sliding("10/min", 10, 60 * S),
        sliding("100/365d", 100, YEAR),
        sliding("1000000000000/h", 1_000_000_000_000, 3_600 * S),
        (overridden, Some(Limit { sliding: false, amount: 3, window: 7 * S, burst: 4 })),
        (denying(token_bucket("2/s", 20), "k"), None),
        (denying(sliding_window("10/s"), "k"), None),
    ]
}

/// Returns the limit of a policy. If the policy denies the test's key, this is the limit that it has for other keys.
fn base_of(policy: usize) -> Limit {
    match policies()[policy] {
        (_, Some(limit)) => limit,
        (ref spec, None) => Limit {
            sliding: spec.kind.algorithm() == Algorithm::SlidingWindow,
            amount: spec.rate.amount,
            window: spec.rate.window_us(),
            burst: spec.burst,
        },
    }
}

#[derive(Debug, Clone)]
enum Step {
    Pass(u64),
    /// A check whose cost is this many thousandths of the capacity, and at least 1 token.
    Check(u64),
    CheckWithId(usize, u64),
    Hold {
        slot: usize,
        cost: u64,
        lease: u64,
    },
    Settle {
        slot: usize,
        attempt: usize,
        spent: bool,
    },
    Refund(usize, u64),
    Reset {
        by_service: bool,
    },
    /// An operator bans the key for this many microseconds.
    Ban(u64),
    Policy(usize),
    Expire,
    Reopen,
}

fn pass() -> impl Strategy<Value = u64> {
    prop_oneof![
        0_u64..3,
        0_u64..3_000,
        0_u64..3_000_000,
        0_u64..100_000_000,
        0_u64..100_000_000_000_000,
        Just(u64::MAX / 64),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let cost = || prop_oneof![Just(0_u64), 0_u64..300, 0_u64..=1_000];
    let lease = prop_oneof![0_u64..5_000, 0_u64..5_000_000];
    let settle = (0_usize..4, 0_usize..4, any::<bool>());
    let settle = settle.prop_map(|(slot, attempt, spent)| Step::Settle { slot, attempt, spent });
    let step = prop_oneof![
        6 => pass().prop_map(Step::Pass),
        8 => cost().prop_map(Step::Check),
        3 => (0_usize..3, cost()).prop_map(|(id, cost)| Step::CheckWithId(id, cost)),
        3 => (0_usize..4, cost(), lease).prop_map(|(slot, cost, lease)| Step::Hold { slot, cost, lease }),
        4 => settle,
        2 => (0_usize..3, cost()).prop_map(|(id, cost)| Step::Refund(id, cost)),
        1 => any::<bool>().prop_map(|by_service| Step::Reset { by_service }),
        1 => (1_u64..100_000_000).prop_map(Step::Ban),
        2 => (0..policies().len()).prop_map(Step::Policy),
        1 => Just(Step::Expire),
        1 => Just(Step::Reopen),
    ];
    prop::collection::vec(step, 1..60)
}

#[derive(Debug, Clone, Copy)]
struct Admission {
    cost: u64,
    at: u64,
    epoch: u64,
    refunded: Option<u64>,
}

/// One test run: the shard, the exact model, and what has been observed so far.
struct ModelRun {
    shard: Shard,
    model: Model,
    policy: usize,
    /// The ban duration of every policy in this run.
    ban_ms: u64,
    /// The number of policy revisions not yet applied to the bucket's row. It stays within the history that the shard
    /// keeps.
    unfollowed: usize,
    admitted: [Option<Admission>; 3],
    /// The admissions with each hold counted when it was granted. `late` counts it when it was spent. It may count as
    /// spent at any time in between.
    early: Ledger,
    late: Ledger,
    window: WindowAdmissions,
    holds: u128,
    hold_of_slot: [u128; 4],
    attempts_of_slot: [usize; 4],
}

impl ModelRun {
    fn new(policy: usize, format: Format, ban_ms: u64) -> ModelRun {
        let mut shard = Shard::data();
        shard.apply(RaiseFormat { to: format }.into());
        shard.policy("api", PolicySpec { ban_ms, ..policies()[policy].0.clone() });
        let mut model = Model::new(base_of(policy), shard.now);
        model.denied = policies()[policy].1.is_none();
        ModelRun {
            shard,
            model,
            policy,
            ban_ms,
            unfollowed: 0,
            admitted: [None; 3],
            early: Ledger::default(),
            late: Ledger::default(),
            window: WindowAdmissions::default(),
            holds: 0,
            hold_of_slot: [0; 4],
            attempts_of_slot: [1; 4],
        }
    }

    fn tokens(&self, per_mille: u64) -> u64 {
        let burst = base_of(self.policy).burst;
        (u128::from(burst) * u128::from(per_mille) / 1_000).max(1) as u64
    }

    fn close_ledgers(&mut self) {
        let limit = self.model.limit;
        self.early.close(limit);
        self.late.close(limit);
    }

    fn pass(&mut self, us: u64) {
        self.shard.now = self.shard.now.saturating_add(us);
        self.model.advance(self.shard.now);
        for grant in std::mem::take(&mut self.model.lapsed) {
            if grant.era == self.model.era {
                self.late.add(grant.ends_at, i128::from(grant.cost));
            }
        }
    }

    fn expected(&self, cost: u64, allowed: bool) -> (bool, u64, u64) {
        match self.model.denied {
            true => (false, 0, 0),
            false if self.model.ban_left().is_some() => (false, self.model.limit.burst, 0),
            false => {
                (allowed, self.model.limit.burst, if allowed { self.model.left() - cost } else { self.model.left() })
            }
        }
    }

    fn check(&mut self, cost: u64, id: Option<usize>) {
        let now = self.shard.now;
        let is_admitted = |admitted: &Admission| now - admitted.at < 60_000_000 && admitted.refunded.is_none();
        let remembered = id.and_then(|id| self.admitted[id]).filter(is_admitted);
        let name = id.map(|id| id.to_string());
        let reply = self.shard.check_as(CheckMode::Enforce, &[("api", "k", cost)], name.as_deref());
        if let Some(admitted) = remembered {
            match reply {
                CheckReply::Decided(decision) => assert!(decision.allowed && admitted.cost == cost),
                CheckReply::Refused(LimitRefusal::RequestIdReused { admitted_cost, .. }) => {
                    assert!(admitted.cost != cost && admitted_cost == admitted.cost);
                }
                other => panic!("{other:?}"),
            }
            return;
        }
        let awaits_holds = matches!(reply, CheckReply::AwaitsHolds(_));
        let result = decision(reply).results.remove(0);
        let is_counted = !self.model.denied && self.model.ban_left().is_none();
        let allowed = is_counted && cost <= self.model.left();
        let fits_without_holds = is_counted && cost <= self.model.left_without_holds();
        assert_eq!(awaits_holds, !allowed && fits_without_holds);
        assert_eq!((result.allowed, result.limit, result.remaining), self.expected(cost, allowed));
        if allowed {
            self.model.take(cost);
            self.unfollowed = 0;
            self.early.add(now, i128::from(cost));
            self.late.add(now, i128::from(cost));
            self.window.add(now, i128::from(cost));
            if self.model.limit.sliding {
                self.window.assert_within_limit(self.model.limit, now);
            }
            if let Some(id) = id {
                self.admitted[id] = Some(Admission { cost, at: now, epoch: self.model.epoch, refunded: None });
            }
        }
        self.assert_waits_are_exact(cost, &result);
        let ban_or_shadow = match self.model.ban_left().filter(|_| !self.model.denied) {
            Some(left_us) => BanOrShadowStatus::Banned { left_us },
            None if is_counted && !allowed && self.ban_ms > 0 => BanOrShadowStatus::OwesBan,
            None => BanOrShadowStatus::None,
        };
        assert_eq!(result.ban_or_shadow, ban_or_shadow);
        // A node whose refusal was slower sends this command when the key is already banned.
        if ban_or_shadow != BanOrShadowStatus::None && self.ban_ms > 0 {
            self.ban(BanCause::Refusal);
        }
    }

    fn ban(&mut self, cause: BanCause) {
        match (cause, self.model.ban_left()) {
            (BanCause::Person { for_us }, _) => self.model.ban = Some((self.model.now + for_us, true)),
            (BanCause::Refusal, None) => self.model.ban = Some((self.model.now + self.ban_ms * 1_000, false)),
            (BanCause::Refusal, Some(_)) => {}
        }
        let reply = self.shard.apply(BanCommand { policy: "api".into(), key: "k".into(), cause }.into());
        assert_eq!(reply, Reply::Ban(BanReply::Banned { left_us: self.model.ban_left().unwrap() }));
    }

    /// Asserts that a check is admitted after `retry_after`, and not 1 µs earlier. The same must hold for the whole
    /// capacity after `reset_after`, and for one more token. Held tokens count as spent now.
    fn assert_waits_are_exact(&self, cost: u64, result: &ItemResult) {
        if self.model.denied {
            assert_eq!((result.retry_after_us, result.reset_after_us), (None, 0));
            return;
        }
        let limit = self.model.limit.burst;
        let retry_us = result.retry_after_us.expect("only a denied key waits for ever");
        if !result.allowed {
            self.admits_first_after(cost, retry_us);
        }
        self.admits_first_after(limit, result.reset_after_us);
        self.admits_first_after(limit.min(result.remaining + 1), result.until_next_token_us());
    }

    fn admits_first_after(&self, cost: u64, wait_us: u64) {
        let mut later = self.shard.reopened();
        for grant in &self.model.grants {
            assert!(later.settle(self.hold_of_slot[grant.slot], 0, true).settled);
        }
        let Some(then) = later.now.checked_add(wait_us) else { return };
        if wait_us > 0 {
            later.now = then - 1;
            assert!(!later.peek(cost).allowed, "{cost} fit before {wait_us} µs had passed");
        }
        later.now = then;
        assert!(later.peek(cost).allowed, "{cost} didn't fit after {wait_us} µs");
    }

    fn hold(&mut self, slot: usize, cost: u64, lease: u64) {
        if let Some(grant) = self.model.grants.iter().find(|grant| grant.slot == slot) {
            self.share(slot, grant.cost, lease);
            return;
        }
        self.holds += 1;
        (self.hold_of_slot[slot], self.attempts_of_slot[slot]) = (self.holds, 1);
        let checked = self.shard.reopened().check(cost);
        let result = match self.shard.hold(self.holds, 0, &[("api", "k", cost)], lease) {
            HoldReply::Decided(mut decision) | HoldReply::AwaitsHolds(mut decision) => decision.results.remove(0),
            other => panic!("{other:?}"),
        };
        let allowed = !self.model.denied && cost <= self.model.left();
        assert_eq!((result.allowed, result.limit, result.remaining), self.expected(cost, allowed));
        if allowed {
            self.model.hold(slot, cost, self.shard.now.saturating_add(lease));
            self.unfollowed = 0;
            self.early.add(self.shard.now, i128::from(cost));
            self.pass(0);
        }
        assert_eq!(result, checked, "who is admitted by a hold is told what a check tells");
    }

    /// Adds another attempt to the hold in `slot`.
    fn share(&mut self, slot: usize, cost: u64, lease: u64) {
        let attempt = self.attempts_of_slot[slot];
        if attempt >= ABORTED_ATTEMPTS_MAX {
            return;
        }
        self.attempts_of_slot[slot] += 1;
        let reply = self.shard.hold(self.hold_of_slot[slot], attempt as u128, &[("api", "k", cost)], lease);
        assert!(matches!(reply, HoldReply::Decided(decision) if decision.allowed));
        self.model.share(slot, self.shard.now.saturating_add(lease));
        self.unfollowed = 0;
    }

    fn settle(&mut self, slot: usize, attempt: usize, spent: bool) {
        let attempt = attempt % self.attempts_of_slot[slot];
        let reply = self.shard.settle(self.hold_of_slot[slot], attempt as u128, spent);
        let epoch = self.model.epoch;
        let grant = self.model.settle(slot, attempt, spent);
        assert_eq!(reply.settled, grant.is_some());
        let Some(grant) = grant else { return };
        self.unfollowed = 0;
        // A hold that was granted under an earlier policy counts against that policy.
        let counts = grant.era == self.model.era;
        if counts && spent {
            self.late.add(self.shard.now, i128::from(grant.cost));
        } else if counts && grant.epoch == epoch {
            self.early.add(self.shard.now, -i128::from(grant.cost));
        }
        if !self.model.denied {
            assert_eq!(self.shard.peek(0).remaining, self.model.left());
        }
    }

    fn refund(&mut self, id: usize, cost: u64) {
        let now = self.shard.now;
        let reply = self.shard.refund(cost, &id.to_string());
        let remembered = self.admitted[id].as_mut().filter(|admitted| now - admitted.at < 60_000_000);
        let Some(admitted) = remembered else {
            assert_eq!(reply, RefundReply::Forgotten);
            return;
        };
        if admitted.refunded.is_some_and(|refunded| refunded != cost) || cost > admitted.cost {
            assert_eq!(reply, RefundReply::CostMismatch { admitted_cost: admitted.cost });
            return;
        }
        let RefundReply::Refunded { credited, .. } = reply else { panic!("{reply:?}") };
        if admitted.refunded.is_none() {
            admitted.refunded = Some(cost);
            assert_eq!(credited, self.model.refund(admitted.epoch, admitted.at, cost));
            if credited > 0 {
                self.unfollowed = 0;
            }
            self.early.add(now, -i128::from(credited));
            self.late.add(now, -i128::from(credited));
            self.window.add(now, -i128::from(credited));
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Pass(us) => self.pass(us),
            Step::Check(cost) => self.check(self.tokens(cost), None),
            Step::CheckWithId(id, cost) => self.check(self.tokens(cost), Some(id)),
            Step::Hold { slot, cost, lease } => self.hold(slot, self.tokens(cost), lease),
            Step::Settle { slot, attempt, spent } => self.settle(slot, attempt, spent),
            Step::Refund(id, cost) => self.refund(id, self.tokens(cost)),
            Step::Ban(for_us) => self.ban(BanCause::Person { for_us }),
            Step::Reset { by_service } => {
                self.close_ledgers();
                let reset = ResetCommand { policy: "api".into(), key: "k".into(), only_rates: by_service };
                assert_eq!(self.shard.apply(reset.into()), Reply::Reset(ResetReply::Done));
                self.model.ban.take_if(|(_, is_by_person)| !(*is_by_person && by_service));
                self.model.reset(base_of(self.policy));
                self.window = WindowAdmissions::default();
                self.unfollowed = 0;
            }
            Step::Policy(policy) if self.unfollowed + 1 < bounds::OVERRIDE_CHANGES_MAX => {
                self.close_ledgers();
                let (spec, limit) = policies().swap_remove(policy);
                self.shard.policy("api", PolicySpec { ban_ms: self.ban_ms, ..spec });
                let before = self.model.limit;
                self.model.change(limit);
                if (before.sliding, before.window) != (self.model.limit.sliding, self.model.limit.window) {
                    self.window = WindowAdmissions::default();
                }
                self.policy = policy;
                self.unfollowed += 1;
            }
            Step::Policy(_) => {}
            Step::Expire => {
                self.shard.expire();
            }
            Step::Reopen => self.shard = self.shard.reopened(),
        }
    }
}

proptest! {
    // A thousand cases take only milliseconds. Set `PROPTEST_CASES` to run more.
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(4_000),
        ..ProptestConfig::default()
    })]

    #[test]
    fn rate_limiter_matches_the_exact_model(policy in 0..policies().len(), steps in steps()) {
        for (format, ban_ms) in [(Format::THREE, 0), (Format::NEWEST, 0), (Format::NEWEST, 1_500)] {
            let mut trial = ModelRun::new(policy, format, ban_ms);
            // These holds expire, and the newest format has no such holds. `plans_model` tests its holds.
            let is_drawn = |step: &&Step| match step {
                Step::Hold { .. } => format == Format::THREE,
                Step::Ban(_) => format == Format::NEWEST,
                _ => true,
            };
            steps.iter().filter(is_drawn).for_each(|step| trial.step(step));
            trial.close_ledgers();
        }
    }

    /// Makes more changes than the shard's history keeps, without touching the bucket's row in between.
    #[test]
    fn sliding_window_keeps_its_counts_through_any_number_of_limit_changes_and_denials(
        takes in prop::collection::vec((0_u64..300_000, 1_u64..20), 1..6),
        changes in prop::collection::vec((0_u64..50_000, prop::option::weighted(0.8, 1_u64..100)), 0..100),
        last in 1_u64..100,
    ) {
        let limit = |burst| Limit { sliding: true, amount: burst, window: 1_000_000, burst };
        let window = |burst: u64| sliding_window(&format!("{burst}/s"));
        let mut shard = Shard::data();
        shard.policy("api", window(50));
        let mut model = Model::new(limit(50), shard.now);
        for (us, cost) in takes {
            shard.now += us;
            model.advance(shard.now);
            if shard.check(cost).allowed {
                model.take(cost);
            }
        }
        for (us, burst) in changes.into_iter().chain([(0, Some(last))]) {
            shard.now += us;
            model.advance(shard.now);
            shard.policy("api", burst.map_or_else(|| denying(window(50), "k"), window));
            model.change(burst.map(limit));
        }
        prop_assert_eq!(shard.peek(0).remaining, model.left());
    }
}
