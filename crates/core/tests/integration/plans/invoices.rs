//! Tests that a billing period records what its key owes, and that a list of periods reports when it is incomplete.

use onceward_core::format::{Format, RaiseFormat};

use super::{credits::balances, *};

fn lines(shard: &Shard) -> Vec<[u64; 3]> {
    shard.history().iter().map(|it| [it.count.carried_debt, it.count.charged, it.count.overage]).collect()
}

#[test]
fn expired_reservation_is_charged_its_expiry_cost_and_can_still_be_settled() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "100/day+unlimited", &[]));
    shard.now += DAY_US - 10 * SECOND;
    ["a", "b"].into_iter().for_each(|id| shard.reserve_priced(id, 640, 40));
    shard.lease("b", LeaseAction::Reprice { lease_us: 3 * SECOND, expiry_cost: 70 });
    for line in [[0, 680, 580], [0, 110, 10], [0, 110, 10]] {
        shard = shard.reopened();
        shard.idle(2 * SECOND);
        assert_eq!(lines(&shard), [line]);
    }
    shard.idle(HOUR_US / 2);
    shard.settle_at("a", 0);
    assert!(!shard.history()[0].is_final);
    shard.settle_at("b", 5);
    assert_eq!((lines(&shard), shard.history()[0].is_final), (vec![[0, 5, 0]], true));
}

#[test]
fn tenant_cannot_set_the_expiry_cost_of_a_services_lease() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "100/day", &[]));
    shard.reserve_priced("a", 50, 0);
    let mut of_service = item(50, None, Some(SECOND));
    of_service.options.is_guarded = true;
    shard.check_items(vec![of_service], Some("a"));
    shard.idle(2 * SECOND);
    assert_eq!(lines(&shard), [[0, 50, 0]]);
}

#[test]
fn settled_estimate_leaves_no_overage_after_a_purchase_a_plan_upgrade_or_midnight() {
    for (is_upgrade, expected) in [(false, [70_500, 29_500, 0, 0]), (true, [0; 4])] {
        let mut shard = Shard::dated(quota_keeping_periods(9, "1000/day+unlimited", &[("pro", "50000/day")]));
        shard.reserve("r", 64_000, HOUR_US);
        shard.now += SECOND;
        if is_upgrade {
            shard.assign(Some("pro"))
        } else {
            _ = shard.add_credits("a", 100_000, None)
        }
        shard.check(30_000);
        shard.settle_at("r", 500);
        assert_eq!(balances(&mut shard), expected);
    }
    let mut shard = Shard::dated(quota_keeping_periods(9, "0/day+unlimited", &[]));
    shard.add_credits("a", 100, None);
    shard.reserve("r", 100, DAY_US);
    shard.now += DAY_US;
    shard.check(30);
    shard.settle_at("r", 5);
    assert_eq!(balances(&mut shard), [65, 30, 0, 0]);
}

#[test]
fn period_shows_the_debt_carried_into_it() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "1000/day+100", &[]));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 1_400);
    shard.idle(DAY_US);
    shard.check(800);
    shard.idle(DAY_US);
    assert_eq!(lines(&shard), [[0, 1_400, 100], [300, 800, 100]]);
    assert_eq!(shard.closed()[1]["carriedDebt"], 300);
}

#[test]
fn without_an_allowance_the_overage_of_each_period_pays_a_debt() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "0/day+1000", &[]));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 2_100);
    assert_eq!(shard.check(1).retry_after_us.map(|us| us / DAY_US), Some(2));
    (0..2).for_each(|_| shard.idle(DAY_US));
    assert_eq!(lines(&shard), [[0, 2_100, 1_000], [1_100, 0, 1_000], [100, 0, 100]]);
    assert!(!shard.check(901).allowed && shard.check(900).allowed);
}

#[test]
fn periods_skipped_by_a_date_jump_pay_debt_like_periods_that_pass_normally() {
    let idle_key = |format, (rate, cost): (&str, u64), has_jump: bool| {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(200, rate, &[]));
        shard.reserve("r", 100, SECOND);
        shard.settle_at("r", cost);
        if has_jump {
            shard.set_date(DATE_MS + 155 * DAY_US / 1_000);
        } else {
            (0..155).for_each(|_| shard.idle(DAY_US));
        }
        let is_allowed = shard.check(1).allowed;
        shard.idle(2 * HOUR_US);
        let history = Vec::from_iter(shard.history().into_iter().map(|it| it.count));
        (is_allowed, balances(&mut shard), shard.closed().len(), history)
    };
    for case in [("0/month+1000", 2_100), ("0/month+1000", 9_000), ("300/week+1000", 9_000), ("0/day+100", 15_050)] {
        assert_eq!(idle_key(Format::NEWEST, case, true), idle_key(Format::NEWEST, case, false), "{case:?}");
    }
    let outcome = |format| Some(idle_key(format, ("0/month+1000", 2_100), true)).map(|it| (it.0, it.1[3]));
    assert_eq!([Format::SIX, Format::SEVEN].map(outcome), [Some((false, 100)), Some((true, 0))]);
}

#[test]
fn idle_key_pays_its_debt_in_each_period_even_if_no_periods_are_kept() {
    for is_edited in [false, true] {
        let mut shard = Shard::dated(quota("0/day+1000", &[]));
        shard.reserve("r", 1, SECOND);
        shard.settle_at("r", 5_100);
        shard.set_date(DATE_MS + 3 * DAY_US / 1_000);
        if is_edited {
            shard.policy("api", quota("0/day+1000", &[("pro", "1/day")]));
        }
        assert_eq!(balances(&mut shard), [0, 0, 1_000, 1_100]);
    }
}

#[test]
fn overage_removed_from_the_policy_no_longer_pays_debt() {
    let mut shard = Shard::dated(quota("0/day+1000", &[]));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 5_100);
    shard.policy("api", quota("0/day", &[]));
    shard.idle(SECOND);
    shard.set_date(DATE_MS + 3 * DAY_US / 1_000);
    shard.policy("api", quota("0/day", &[("pro", "1/day")]));
    assert_eq!(balances(&mut shard), [0, 0, 0, 4_100]);
}

#[test]
fn each_idle_period_pays_debt_up_to_the_overage_cap_in_force_at_its_end() {
    for caps in [[1_000, 1_000, 10], [10, 1_000, 10], [1_000, 10, 0], [1_000, 0, 500]] {
        let mut shard = Shard::dated(quota("0/day+1", &[]));
        shard.reserve("r", 1, SECOND);
        shard.settle_at("r", 20_000);
        for (cap, days) in caps.into_iter().zip([3, 6, 9]) {
            shard.policy("api", quota(&format!("0/day+{cap}"), &[]));
            shard.idle(SECOND);
            shard.set_date(DATE_MS + days * DAY_US / 1_000);
        }
        shard.policy("api", quota("0/day", &[]));
        assert_eq!(balances(&mut shard), [0, 0, 0, 20_000 - 3 * caps.iter().sum::<u64>()], "{caps:?}");
    }
}

#[test]
fn changing_the_anchor_does_not_make_periods_overlap() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "100/month", &[]));
    shard.check(5);
    (0..2).for_each(|_| shard.idle(8 * DAY_US));
    // This timestamp is 15 January.
    shard.set_anchor(1_768_435_200);
    shard.check(7);
    let [first, second] = &shard.history()[..] else { panic!() };
    assert_eq!(second.count.start_ms, first.count.end_ms);
}

#[test]
fn export_of_a_month_with_a_discarded_period_is_never_marked_complete() {
    let state = |shard: &Shard| Some(shard.periods_page(JANUARY, None, 9)).map(|it| (it.is_complete, it.has_lost));
    for format in [Format::FOUR, Format::NEWEST] {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(30, "100/day", &[]));
        shard.check(5);
        shard.idle(9 * DAY_US);
        assert!(format == Format::FOUR || state(&shard) == Some((true, false)));
        shard.idle(25 * DAY_US);
        shard.apply(RaiseFormat { to: Format::NEWEST }.into());
        assert_eq!(state(&shard), Some((false, true)));
        shard.policy("api", quota_keeping_periods(900, "100/day", &[]));
        assert_eq!(state(&shard), Some((false, true)), "nothing comes back");
    }
    for (rate, has_lost) in [("100/day", true), ("100/month", false)] {
        let mut shard = Shard::dated(quota(rate, &[]));
        shard.check(1);
        shard.idle(2 * DAY_US);
        shard.policy("api", quota_keeping_periods(900, rate, &[]));
        shard.idle(9 * DAY_US);
        assert_eq!(state(&shard), Some((!has_lost, has_lost)));
    }
}
