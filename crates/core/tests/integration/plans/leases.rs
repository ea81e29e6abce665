//! Tests of reservations and slots.

use onceward_core::limits::bounds::{LATE_SETTLE_US, LEASES_OF_ID_MAX};
use onceward_core::replay::GRANTS_MAX;

use super::*;
use crate::kit::decision;

const EXTEND: LeaseAction = LeaseAction::Extend { lease_us: 32 * SECOND };

#[test]
fn a_debt_is_paid_before_the_next_admission() {
    let mut shard = Shard::dated(bucket("1/s:10", &[]));
    shard.reserve("r", 4, SECOND);
    let settled = shard.settle_at("r", 15);
    assert_eq!((settled.remaining, usage(settled.clone()).debt), (0, 5));
    assert_eq!(shard.check(1).retry_after_us, Some(6 * SECOND));
    shard.now += 6 * SECOND;
    assert_eq!(shard.settle_at("r", 15), settled);
    assert_eq!(shard.lease("r", LeaseAction::Settle { cost: Some(16) }), LeaseOutcome::SettledAt(15));
    assert_eq!([1, 1].map(|cost| shard.check(cost).allowed), [true, false]);
}

#[test]
fn an_expired_reservation_counts_as_spent_until_a_late_settle_corrects_it() {
    let mut shard = Shard::dated(quota("100/day", &[]));
    shard.reserve("a", 30, SECOND);
    shard.reserve("b", 30, SECOND);
    shard.now += LATE_SETTLE_US;
    shard.expire();
    let Usage { used, reserved, .. } = usage(shard.peek(0));
    assert_eq!((used, reserved), (60, 0));
    assert_eq!(shard.settle_at("a", 5).remaining, 65);
    shard.now += 2 * SECOND;
    for id in ["b", "never"] {
        assert_eq!(shard.lease(id, LeaseAction::Settle { cost: Some(0) }), LeaseOutcome::NoLease);
    }
}

#[test]
fn unused_tokens_return_to_the_period_or_sub_window_that_was_charged() {
    for (spec, lease_us, later_us) in [(window("10/min"), SECOND, 120 * SECOND), (quota("10/day", &[]), DAY_US, DAY_US)]
    {
        let mut shard = Shard::dated(spec);
        shard.reserve("r", 10, lease_us);
        shard.now += later_us;
        shard.check(8);
        assert_eq!(shard.settle_at("r", 0).remaining, 2);
    }
}

#[test]
fn a_window_pays_a_debt_at_its_rate() {
    let mut shard = Shard::dated(window("100/s"));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 100_000);
    shard.now += 3 * SECOND / 2;
    let wait_us = shard.check(1).retry_after_us.unwrap();
    assert!((998 * SECOND..1_063 * SECOND).contains(&wait_us), "{wait_us}");
    shard.now += wait_us - 1;
    shard.expire();
    assert!(!shard.check(1).allowed);
    shard.now += 1;
    assert!(shard.check(1).allowed);
}

#[test]
fn debt_survives_a_change_of_algorithm_or_window_length() {
    let specs = [window("100/s"), window("200/2s"), bucket("100/s", &[])];
    for (from, to) in [(0, 1), (0, 2), (2, 0)] {
        let mut shard = Shard::dated(specs[from].clone());
        shard.reserve("r", 1, SECOND);
        shard.settle_at("r", 10_000);
        shard.policy("api", specs[to].clone());
        shard.now += 90 * SECOND;
        assert!(!shard.check(1).allowed, "from {from} to {to}");
        shard.now += 20 * SECOND;
        assert!(shard.check(1).allowed, "from {from} to {to}");
    }
}

#[test]
fn debt_survives_a_change_of_algorithm_while_its_plan_is_denied() {
    for [from, to] in [["sliding_window", "token_bucket"], ["token_bucket", "sliding_window"]] {
        let mut shard = Shard::dated(draft(from, "100/s", &[("old", "100/s")]).validate().unwrap());
        shard.assign(Some("old"));
        shard.reserve("r", 1, SECOND);
        shard.settle_at("r", 10_000);
        shard.policy("api", draft(to, "100/s", &[("old", "deny")]).validate().unwrap());
        shard.assign(None);
        shard.now += 90 * SECOND;
        assert!(!shard.check(1).allowed, "from {from} to {to}");
    }
}

#[test]
fn reservations_cannot_be_used_to_stockpile_tokens() {
    for spec in [bucket("100/s", &[]), window("100/s")] {
        for lease_us in [60 * SECOND, SECOND / 10] {
            let mut shard = Shard::dated(spec.clone());
            for id in 0..8 {
                shard.reserve(&id.to_string(), 100, lease_us);
                shard.now += 12 * SECOND / 10;
            }
            let mut admitted = 0;
            for id in 0..=8 {
                admitted += 100 * u64::from(shard.check(100).allowed);
                shard.lease(&id.to_string(), LeaseAction::Settle { cost: Some(0) });
            }
            assert_eq!(admitted, 100);
        }
    }
}

#[test]
fn returned_tokens_do_not_overfill_a_window_changed_to_a_smaller_bucket() {
    let mut shard = Shard::dated(window("100/h"));
    shard.reserve("r", 40, DAY_US);
    shard.check(60);
    shard.policy("api", bucket("1/day:70", &[]));
    assert_eq!(shard.settle_at("r", 0).remaining, 10);
}

#[test]
fn an_estimate_that_is_settled_in_the_next_period_lowers_the_debt_that_it_has_caused() {
    let mut shard = Shard::dated(quota("100/day", &[]));
    shard.now += DAY_US / 2;
    shard.reserve("a", 50, DAY_US);
    shard.reserve("b", 50, DAY_US);
    let settled = shard.settle_at("a", 80);
    assert_eq!((settled.reset_after_us, usage(settled).debt), (DAY_US / 2, 30));
    shard.now += DAY_US / 2;
    assert_eq!(shard.check(5).remaining, 65);
    assert_eq!(shard.settle_at("b", 0).remaining, 95);
}

#[test]
fn format_3_lease_is_charged_once_after_the_format_upgrade() {
    use onceward_core::format::{Format, RaiseFormat};
    for spec in [window("100/h"), bucket("1/day:100", &[]), quota("100/day", &[])] {
        let mut shard = Shard::dated_at(Format::THREE, spec);
        shard.reserve("old", 40, 60 * SECOND);
        shard.apply(RaiseFormat { to: Format::NEWEST }.into());
        shard.reserve("new", 10, 60 * SECOND);
        shard.lease("old", EXTEND);
        assert_eq!((usage(shard.peek(0)).reserved, shard.peek(0).remaining), (50, 50));
        assert_eq!([shard.settle_at("old", 30).remaining, shard.settle_at("new", 5).remaining], [60, 65]);
    }
}

#[test]
fn very_many_leases_on_one_key_lose_no_refund_and_no_slot() {
    let many = 2 * GRANTS_MAX as u64;
    for spec in [bucket(&format!("1/day:{many}"), &[]), slots(&many.to_string(), &[])] {
        let mut shard = Shard::dated(spec);
        for id in 0..=many {
            shard.now += 10_000;
            assert_eq!(shard.reserve(&id.to_string(), 1, 60 * SECOND).allowed, id < many);
        }
        assert!((0..many).all(|id| shard.settle_at(&id.to_string(), 0).remaining == id + 1));
    }
}

#[test]
fn each_lease_expires_independently_and_cannot_be_revived() {
    let mut shard = Shard::dated(slots("2", &[]));
    shard.reserve("left", 1, 32 * SECOND);
    shard.reserve("kept", 1, 32 * SECOND);
    shard.now += 32 * SECOND - 1;
    assert!(matches!(shard.lease("kept", EXTEND), LeaseOutcome::Done(_)));
    assert!(!shard.reserve("next", 1, SECOND).allowed);
    shard.now += SECOND;
    assert_eq!(shard.lease("left", EXTEND), LeaseOutcome::Ended);
    assert!(shard.reserve("next", 1, SECOND).allowed);
    assert_eq!(shard.settle_at("left", 1).remaining, 0, "a late release frees nobody else's slot");
}

#[test]
fn lowering_a_concurrency_limit_keeps_existing_leases() {
    let mut shard = Shard::dated(slots("2", &[]));
    shard.reserve("a", 1, SECOND);
    shard.reserve("b", 1, SECOND);
    shard.policy("api", slots("1", &[]));
    for id in ["a", "b"] {
        assert!(!shard.reserve("c", 1, SECOND).allowed);
        assert!(matches!(shard.lease(id, EXTEND), LeaseOutcome::Done(_)));
        shard.settle_at(id, 1);
    }
    assert!(shard.reserve("c", 1, SECOND).allowed);
}

#[test]
fn rate_quota_and_slot_are_taken_atomically_and_settled_separately() {
    let mut shard = Shard::dated(slots("1", &[]));
    shard.policy("rate", bucket("10/day", &[]));
    shard.policy("quota", quota("10/day", &[]));
    let on = |policy: &str, lease_us| CheckItem { policy: policy.into(), ..item(2, None, lease_us) };
    let items = |slot_us| vec![on("rate", Some(SECOND)), on("quota", None), item(1, None, slot_us)];
    let left = |reply| decision(reply).results.iter().map(|result| result.remaining).collect::<Vec<_>>();
    let needs_lease = CheckReply::Refused(LimitRefusal::NeedsLease { policy: "api".into() });
    assert_eq!(shard.check_items(items(None), Some("a")), needs_lease);
    assert_eq!(shard.check_items(items(Some(SECOND)), None), needs_lease);
    for id in ["a", "a", "refused"] {
        assert_eq!(left(shard.check_items(items(Some(SECOND)), Some(id))), [8, 8, 0]);
    }

    let settling = |policy: &str| LeaseItem {
        policy: policy.into(),
        key: "k".into(),
        action: LeaseAction::Settle { cost: Some(0) },
    };
    let settle = LeaseCommand {
        request_id: "a".into(),
        items: ["gone", "quota", "rate", "api"].map(settling).into(),
        by_tenant: false,
    };
    let Reply::Lease(outcomes) = shard.apply(settle.into()) else { panic!("another reply") };
    assert!(matches!(outcomes[..2], [LeaseOutcome::Refused(_), LeaseOutcome::NoLease]), "{outcomes:?}");
    assert_eq!(left(shard.check_items(items(Some(SECOND)), Some("b"))), [8, 6, 0]);
}

#[test]
fn request_id_gets_one_lease_per_policy_under_a_limited_number_of_policies() {
    let mut shard = Shard::dated(bucket("1/day:10", &[]));
    let spent =
        |policy: &str| CheckReply::Refused(LimitRefusal::RequestIdSpent { policy: policy.into(), key: "k".into() });
    let reserve = |shard: &mut Shard, policy: &str| {
        shard.check_items(vec![CheckItem { policy: policy.into(), ..item(1, None, Some(SECOND)) }], Some("r"))
    };
    let first = reserve(&mut shard, "api");
    assert_eq!((reserve(&mut shard, "api"), shard.peek(0).remaining), (first, 9));
    shard.settle_at("r", 1);
    assert_eq!(reserve(&mut shard, "api"), spent("api"));
    assert!((1..LEASES_OF_ID_MAX).all(|amount| result_of(reserve(&mut shard, &format!("={amount}/s"))).allowed));
    assert_eq!(reserve(&mut shard, "=1/h"), spent("=1/h"));
}

#[test]
fn a_lease_from_before_a_reset_gives_nothing_back() {
    for mut shard in each_kind() {
        shard.reserve("old", 4, SECOND);
        shard.reset();
        shard.reserve("new", 4, SECOND);
        shard.check(6);
        let settled = shard.settle_at("old", 0);
        assert_eq!((settled.remaining, usage(settled).reserved), (0, 4));
    }
}

#[test]
fn sliding_window_counts_a_lease_once_from_its_start_or_its_expiry() {
    // This lease ends at a power of two, so its end is not rounded.
    let (start_us, lease_us) = (1 << 30, 1 << 23);
    for (settled_after_us, remaining) in [(lease_us - 1, [6, 10]), (lease_us, [6, 6])] {
        let mut shard = Shard { now: start_us, ..Shard::dated(window("10/16s")) };
        shard.reserve("r", 4, lease_us);
        shard.now += settled_after_us;
        let settled = shard.settle_at("r", 4);
        shard.now = start_us + 17 * SECOND;
        assert_eq!([settled.remaining, shard.peek(0).remaining], remaining);
    }
}

#[test]
fn editing_a_sliding_window_keeps_its_leases_and_the_age_of_its_charges() {
    let mut shard = Shard::dated(window("10/16s"));
    shard.reserve("r", 10, 60 * SECOND);
    shard.policy("api", window("20/16s"));
    assert_eq!(shard.settle_at("r", 10).remaining, 10);
    shard.now += 8 * SECOND;
    shard.policy("api", window("30/16s"));
    shard.now += 9 * SECOND;
    assert_eq!(shard.peek(0).remaining, 30);
}

#[test]
fn reset_ends_leases_only_under_concurrency_limits() {
    for (spec, is_ended) in [(slots("1", &[]), true), (bucket("1/s", &[]), false), (quota("1/day", &[]), false)] {
        let mut shard = Shard::dated(spec);
        shard.reserve("r", 1, SECOND);
        shard.reset();
        assert_eq!(shard.lease("r", EXTEND) == LeaseOutcome::Ended, is_ended);
    }
}

#[test]
fn lease_expires_and_is_forgotten_at_the_exact_microsecond() {
    // This lease ends at a power of two, so its end is not rounded.
    let (mut shard, lease_us) = (Shard { now: 1 << 30, ..Shard::dated(slots("1", &[])) }, 1 << 23);
    shard.reserve("r", 1, lease_us);
    shard.now += lease_us;
    assert_eq!(shard.lease("r", EXTEND), LeaseOutcome::Ended);
    shard.now += LATE_SETTLE_US;
    assert_eq!(shard.lease("r", EXTEND), LeaseOutcome::NoLease);
}

#[test]
fn tenant_cannot_refund_a_request_id_that_a_service_has_also_used() {
    for (lease_us, is_hold) in [(None, false), (None, true), (Some(SECOND), false), (Some(SECOND), true)] {
        let (mut shard, mut asked) = (Shard::dated(bucket("1/h:10", &[])), item(4, None, lease_us));
        shard.apply(checking(vec![asked.clone()], Some("1")));
        asked.options.is_guarded = true;
        shard.apply(if is_hold { crate::kit::plans::holding(1, 1, asked) } else { checking(vec![asked], Some("1")) });
        shard.end_hold(1, 1, true);
        for (by_tenant, left) in [(true, 6), (false, 10)] {
            let (policy, key, request_id) = ("api".to_owned(), "k".to_owned(), "1".to_owned());
            shard.apply(if lease_us.is_some() {
                let items = vec![LeaseItem { policy, key, action: LeaseAction::Settle { cost: Some(0) } }];
                LeaseCommand { request_id, items, by_tenant }.into()
            } else {
                RefundCommand { policy, key, cost: 4, request_id, by_tenant }.into()
            });
            assert_eq!(shard.tokens("k"), left, "{lease_us:?} {is_hold} {by_tenant}");
        }
    }
}

#[test]
fn retry_guards_a_lease_only_if_a_service_sent_it_even_when_it_adds_a_lease() {
    for is_guarded in [false, true] {
        let (mut shard, mut asked) = (Shard::dated(bucket("1/h:10", &[])), item(4, None, Some(SECOND)));
        shard.policy("other", bucket("1/h:10", &[]));
        shard.apply(checking(vec![asked.clone()], Some("1")));
        asked.options.is_guarded = is_guarded;
        // Both leases are stored in one row.
        shard.apply(checking(vec![asked.clone(), CheckItem { policy: "other".into(), ..asked }], Some("1")));
        let items =
            vec![LeaseItem { policy: "api".into(), key: "k".into(), action: LeaseAction::Settle { cost: Some(0) } }];
        shard.apply(LeaseCommand { request_id: "1".into(), items, by_tenant: true }.into());
        assert_eq!(shard.tokens("k"), if is_guarded { 6 } else { 10 });
    }
}

#[test]
fn refilled_tokens_are_deducted_from_only_one_late_settlement() {
    let mut shard = Shard::dated(bucket("60/min", &[]));
    shard.check(20);
    for id in ["a", "b"] {
        shard.reserve(id, 10, SECOND);
    }
    shard.now += 6 * SECOND + SECOND / 2;
    assert_eq!(["a", "b"].map(|id| shard.settle_at(id, 0).remaining), [31, 41]);
}

#[test]
fn late_settlements_share_a_refill_only_if_their_leases_were_expired_at_the_same_time() {
    let returned = |shard: &mut Shard, id: &str| {
        let before = shard.peek(0).remaining;
        shard.settle_at(id, 0).remaining - before
    };
    // A lease whose length is a power of two is not rounded, if it begins at a multiple of that length.
    const LEASE_US: u64 = 1 << 23;
    let mut shard = Shard::dated(bucket("60/min", &[]));
    shard.now = shard.now.next_multiple_of(LEASE_US);
    shard.check(30);
    for (id, cost, lease_us) in [("early", 1, LEASE_US / 8), ("a", 10, LEASE_US), ("b", 10, LEASE_US)] {
        shard.reserve(id, cost, lease_us);
    }
    shard.now += LEASE_US;
    assert_eq!(returned(&mut shard, "early"), 0);
    shard.now += 3 * SECOND;
    assert_eq!(returned(&mut shard, "a"), 7);
    // No token refills during this lease, so it doesn't affect the others.
    shard.reserve("brief", 1, SECOND / 10);
    shard.now += SECOND / 5;
    assert_eq!(["brief", "b"].map(|id| returned(&mut shard, id)), [1, 10]);
}

#[test]
fn slots_row_is_kept_after_the_lease_that_created_it_ends() {
    let mut shard = Shard::dated(slots("2", &[]));
    shard.reserve("short", 1, SECOND);
    shard.reserve("long", 1, DAY_US);
    shard.idle(3 * HOUR_US);
    assert_eq!(shard.peek(0).remaining, 1);
}
