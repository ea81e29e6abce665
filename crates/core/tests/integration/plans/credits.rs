//! Tests that a cost is paid from the allowance first, then from credits, and then as overage.

use onceward_core::{
    format::Format,
    limits::bounds::{BURST_MAX, CREDIT_EXPIRIES_MAX, DATE_LEAP_MS_MAX, SOURCES_MAX},
};

use super::*;

const DAY_MS: u64 = DAY_US / 1_000;

/// Returns the key's remaining credits, spent credits, overage and debt.
pub(super) fn balances(shard: &mut Shard) -> [u64; 4] {
    let usage = usage(shard.peek(0));
    let QuotaBreakdown { credits, prepaid, overage, .. } = usage.beyond.unwrap_or_default();
    [credits, prepaid, overage, usage.debt]
}

fn row_bytes(shard: &Shard) -> usize {
    shard.rows.state[&onceward_core::codec::keys::quota("api", "k")].len()
}

fn added(credits: u64, is_new: bool) -> CreditsReply {
    CreditsReply::Added { credits, is_new }
}

#[test]
fn key_spends_allowance_then_credits_then_overage_and_unspent_credits_carry_over() {
    let mut shard = Shard::dated(quota("10/day+5", &[]));
    shard.add_credits("a", 20, None);
    let result = shard.check(13);
    assert_eq!((result.limit, result.remaining, usage(result).used, balances(&mut shard)), (35, 22, 13, [17, 3, 0, 0]));
    assert_eq!(shard.thresholds(), [80, 100]);
    shard.idle(40 * DAY_US);
    assert_eq!((shard.peek(0).remaining, balances(&mut shard)), (32, [17, 0, 0, 0]));
    assert!(shard.check(29).allowed && !shard.check(4).allowed && shard.check(3).allowed);
    assert_eq!(balances(&mut shard), [0, 17, 5, 0]);
    let waits = [15, 16].map(|cost| shard.check(cost).retry_after_us.is_some());
    assert_eq!((waits, shard.peek(0).limit), ([true, false], 32));
}

#[test]
fn unlimited_overage_never_denies_and_applies_only_to_its_plan_or_key() {
    let plans = [("pro", "10/day+unlimited"), ("free", "10/day")];
    let mut shard = Shard::dated(quota("10/day+1", &plans));
    assert_eq!(
        [None, Some("free"), Some("pro")].map(|plan| result_of(shard.peek_item(item(0, plan, None))).limit),
        [11, 10, BURST_MAX]
    );
    assert!(shard.check_under("pro", BURST_MAX).allowed && shard.check_under("pro", 10).allowed);
    assert!(!shard.check(1).allowed);
    assert_eq!((balances(&mut shard)[2], shard.check_under("pro", 1).remaining), (BURST_MAX, BURST_MAX));
    for (own, limit) in [("7/day", 7), ("7/day+2", 9)] {
        let overrides = draft("calendar", "1/day", &[("k", own)]).plans;
        let mut shard =
            Shard::dated(PolicyDraft { overrides, ..draft("calendar", "10/day+1", &plans) }.validate().unwrap());
        assert_eq!(shard.check_under("pro", 1).limit, limit);
    }
}

#[test]
fn settling_below_the_estimate_undoes_its_overage_and_spent_credits() {
    let mut shard = Shard::dated(quota("10/day+unlimited", &[("pro", "100/day")]));
    shard.add_credits("a", 5, None);
    shard.reserve("1", 50, SECOND);
    shard.check(3);
    assert_eq!(balances(&mut shard), [0, 5, 38, 0]);
    shard.settle_at("1", 4);
    assert_eq!(balances(&mut shard), [5, 0, 0, 0]);
    shard.check(10);
    shard.assign(Some("pro"));
    shard.reserve("2", 50, SECOND);
    assert_eq!((shard.settle_at("2", 1).remaining, balances(&mut shard)), (89, [0, 5, 2, 0]));
}

#[test]
fn denial_has_a_retry_after_if_reservations_or_holds_took_the_credits() {
    let mut shard = Shard::dated(quota("0/day", &[]));
    shard.add_credits("a", 5, None);
    shard.apply(holding(1, 1, item(4, None, None)));
    let CheckReply::AwaitsHolds(mut denied) = shard.check_items(vec![item(5, None, None)], None) else { panic!() };
    let denied = denied.results.remove(0);
    assert_eq!((denied.retry_after_us, usage(denied).is_denied_by_reservations), (Some(SECOND), true));
    assert_eq!(shard.check(6).retry_after_us, None);
    shard.end_hold(1, 1, false);
    assert!(shard.check(5).allowed);
}

#[test]
fn plan_without_an_allowance_uses_only_credits_and_new_credits_pay_its_debt_first() {
    let mut shard = Shard::dated(quota("0/day", &[]));
    let refused = shard.check(1);
    assert_eq!(
        (refused.allowed, refused.limit, refused.retry_after_us, shard.thresholds()),
        (false, 0, None, vec![100])
    );
    shard.add_credits("a", 10, None);
    shard.reserve("1", 10, SECOND);
    shard.settle_at("1", 25);
    shard.idle(3 * DAY_US);
    assert_eq!((shard.check(1).retry_after_us, balances(&mut shard)), (None, [0, 0, 0, 15]));
    assert_eq!(shard.add_credits("b", 10, None), added(0, true));
    assert_eq!(shard.add_credits("c", 10, None), added(5, true));
    assert_eq!((balances(&mut shard), shard.check(6).allowed, shard.check(5).allowed), ([5, 15, 0, 0], false, true));
}

#[test]
fn debt_beyond_the_overage_cap_must_be_paid_before_the_next_admission() {
    let mut shard = Shard::dated(quota("10/day+5", &[]));
    shard.reserve("1", 1, SECOND);
    shard.settle_at("1", 38);
    assert_eq!(balances(&mut shard), [0, 0, 5, 23]);
    // The next day's allowance pays 10, which leaves 13. The day after pays 10 from its allowance and 3 as overage.
    let wait_us = shard.check(2).retry_after_us.unwrap();
    assert!((2 * DAY_US..2 * DAY_US + 3 * HOUR_US).contains(&wait_us), "{wait_us}");
    shard.now += DAY_US;
    assert!(!shard.check(1).allowed);
    shard.now += DAY_US;
    assert!(!shard.check(3).allowed && shard.check(2).allowed);
    assert_eq!(balances(&mut shard), [0, 0, 5, 0]);
}

#[test]
fn unused_reserved_credits_are_returned_after_the_period_ends_or_a_reset() {
    for is_reset in [false, true] {
        let mut shard = Shard::dated(quota_keeping_periods(9, "10/day", &[]));
        shard.add_credits("a", 20, None);
        shard.reserve("1", 25, 2 * DAY_US);
        if is_reset {
            _ = shard.reset()
        } else {
            shard.now += DAY_US
        }
        shard.check(12);
        shard.settle_at("1", 11);
        assert_eq!(balances(&mut shard), [17, 2, 0, 0]);
        let counts = shard.history().into_iter().map(|it| [it.count.charged, it.count.prepaid]);
        assert_eq!(counts.collect::<Vec<_>>(), if is_reset { vec![[23, 3]] } else { vec![[11, 1], [12, 2]] });
    }
}

#[test]
fn a_late_settlement_lowers_the_debt_of_its_period_before_it_returns_credits() {
    let mut shard = Shard::dated(quota("0/day", &[]));
    shard.add_credits("a", 20, None);
    shard.reserve("1", 10, 2 * DAY_US);
    shard.reserve("2", 10, SECOND);
    shard.settle_at("2", 14);
    shard.now += DAY_US;
    shard.settle_at("1", 0);
    assert_eq!(balances(&mut shard), [6, 0, 0, 0]);
}

#[test]
fn credits_are_spent_in_order_of_expiry_and_expired_ones_are_lost() {
    let mut shard = Shard::dated(quota("0/day", &[]));
    for (id, expires_ms) in [("a", None), ("b", Some(DATE_MS + 2 * DAY_MS)), ("c", Some(DATE_MS + DAY_MS))] {
        shard.add_credits(id, 10, expires_ms);
    }
    shard.check(12);
    shard.now += 2 * DAY_US - 1_000;
    assert_eq!(balances(&mut shard)[0], 18);
    shard.now += 1_000;
    assert_eq!((balances(&mut shard)[0], shard.check(11).allowed, shard.check(10).allowed), (10, false, true));
    // Correct the date, which was wrong.
    shard.order_date(DATE_MS);
    assert_eq!(balances(&mut shard)[0], 8);
    for days in [100, 4 + DATE_LEAP_MS_MAX / DAY_MS] {
        assert_eq!(shard.rows_of(Kind::Quota), 1);
        shard.set_date(DATE_MS + days * DAY_MS);
        shard.idle(2 * DAY_US);
    }
    assert_eq!(shard.rows_of(Kind::Quota), 0);
}

#[test]
fn retry_after_counts_only_credits_that_will_not_have_expired() {
    for (expires_ms, is_told) in [(DATE_MS + DAY_MS / 2, false), (DATE_MS + 2 * DAY_MS, true)] {
        let mut shard = Shard::dated(quota("10/day", &[]));
        shard.check(10);
        shard.add_credits("a", 5, Some(expires_ms));
        assert_eq!([10, 12].map(|cost| shard.check(cost).retry_after_us.is_some()), [true, is_told]);
    }
}

#[test]
fn adding_credits_is_idempotent_by_id_for_the_life_of_the_policy() {
    let (mut shard, later) = (Shard::dated(quota("1/day", &[])), Some(DATE_MS + DAY_MS));
    assert_eq!([(); 2].map(|()| shard.add_credits("a", 5, later)), [added(5, true), added(5, false)]);
    shard.idle(100 * DAY_US);
    assert_eq!(shard.add_credits("a", 5, later), added(0, false));
    let refusals =
        [("a", 6, later), ("a", 5, None), ("b", 5, later)].map(|(id, units, at)| shard.add_credits(id, units, at));
    assert_eq!(
        refusals,
        [CreditsRefusal::IdReused, CreditsRefusal::IdReused, CreditsRefusal::Expired].map(CreditsReply::NotAdded)
    );
    let other = AddCredits { key: "other".into(), ..adding("a", 9, None) };
    assert_eq!(shard.apply(other.into()), Reply::AddCredits(added(9, true)));
    shard.copy("api", None);
    shard.idle(2 * DAY_US);
    assert_eq!([Kind::CreditsId, Kind::Quota].map(|kind| shard.rows_of(kind)), [0, 0]);
}

#[test]
fn credits_are_bounded_and_need_a_quota_with_a_date_and_format_4() {
    let mut shard = Shard::dated(quota("1/day", &[]));
    let at = |number: usize| Some(DATE_MS + DAY_MS + number as u64);
    (0..CREDIT_EXPIRIES_MAX).for_each(|number| _ = shard.add_credits(&number.to_string(), 1, at(number)));
    assert_eq!(shard.add_credits("a", 1, None), CreditsReply::NotAdded(CreditsRefusal::TooManyExpiries));
    assert_eq!(shard.add_credits("a", BURST_MAX - 100, at(0)), added(BURST_MAX, true));
    assert_eq!(shard.add_credits("b", 1, at(0)), CreditsReply::NotAdded(CreditsRefusal::TooMany));
    assert_eq!(
        Shard::dated(bucket("1/s", &[])).add_credits("a", 1, None),
        CreditsReply::NotAdded(CreditsRefusal::NoQuota)
    );
    for mut shard in [Shard::opened(quota("1/day", &[])), Shard::dated_at(Format::THREE, quota("1/day", &[]))] {
        assert!(matches!(shard.add_credits("a", 1, None).refusal(), Some(LimitRefusal::NoDate { .. })));
    }
}

#[test]
fn credits_survive_a_reset_a_denial_and_an_algorithm_change() {
    let spec = || quota("deny", &[("pro", "1/day+1")]);
    let mut shard = Shard::dated(spec());
    shard.add_credits("a", 5, None);
    shard.reset();
    shard.policy("api", slots("1", &[]));
    shard.idle(3 * DAY_US);
    shard.policy("api", spec());
    let denied = shard.peek(0);
    assert!(denied.is_denied_by_policy() && !shard.check(1).allowed);
    assert_eq!(usage(denied).beyond, Some(QuotaBreakdown { credits: 5, ..QuotaBreakdown::default() }));
    shard.check_under("pro", 1);
    assert_eq!(usage(shard.peek(0)).beyond, Some(QuotaBreakdown { credits: 5, ..QuotaBreakdown::default() }));
}

#[test]
fn alternating_between_allowance_credits_and_overage_keeps_totals_right_and_the_row_small() {
    let mut shard = Shard::dated(quota_keeping_periods(1, "0/day+unlimited", &[("pro", "1000/day")]));
    let mut sizes = Vec::new();
    for round in 0..4 * SOURCES_MAX {
        shard.add_credits(&round.to_string(), 2, None);
        shard.check(5);
        shard.check_under("pro", 1);
        sizes.push(row_bytes(&shard));
    }
    let (count, rounds) = (shard.history().remove(0).count, 4 * SOURCES_MAX as u64);
    assert_eq!([count.charged, count.prepaid, count.overage], [6 * rounds, 2 * rounds, 3 * rounds]);
    assert!(sizes.last().unwrap() - sizes[SOURCES_MAX] < 10, "{sizes:?}");
}

#[test]
fn quota_row_does_not_grow_with_settled_reservations() {
    let mut shard = Shard::dated(quota("0/month+unlimited", &[]));
    shard.add_credits("a", 5, None);
    let mut estimate = |id: &str, cost| {
        shard.reserve(id, 9, SECOND);
        shard.settle_at(id, cost);
        row_bytes(&shard)
    };
    let (of_credits, with_overage) = (estimate("1", 5), estimate("2", 1));
    assert!(with_overage > of_credits, "an estimate that has come back takes no room");
    assert_eq!(estimate("3", 0), with_overage);
    let unsettled = |number: u64| {
        shard.reserve(&format!("lost-{number}"), 1, SECOND);
        shard.now += 2 * HOUR_US;
        row_bytes(&shard)
    };
    let sizes: Vec<_> = (0..20).map(unsettled).collect();
    assert_eq!(sizes[2], sizes[19], "{sizes:?}");
    shard.reserve("4", 9, SECOND);
    shard.settle_at("4", 0);
    shard.idle(10 * DAY_US);
    assert_eq!(shard.rows_of(Kind::Quota), 0);
}

#[test]
fn row_with_only_overage_is_kept_and_a_plain_quota_reports_no_overage() {
    let mut shard = Shard::dated(quota("0/month+5", &[("pro", "9/month")]));
    shard.check(3);
    shard.idle(2 * DAY_US);
    assert_eq!(shard.peek(0).remaining, 2);
    shard.reserve("1", 1, SECOND);
    shard.settle_at("1", 30);
    assert!(shard.check(1).retry_after_us > Some(150 * DAY_US), "each month pays 5 of this debt");
    assert_eq!(usage(Shard::dated(quota("9/month", &[])).check(1)).beyond, None);
}

#[test]
fn a_debt_that_credits_have_paid_is_gone_under_every_plan() {
    let mut shard = Shard::dated(quota("10/day", &[("pro", "100/day"), ("tiny", "1/day")]));
    shard.reserve("1", 10, SECOND);
    shard.settle_at("1", 25);
    shard.add_credits("a", 10, None);
    let [pro, tiny] = ["pro", "tiny"].map(|plan| result_of(shard.peek_item(item(0, Some(plan), None))));
    assert_eq!((pro.remaining, usage(tiny).debt), (85, 5));
}
