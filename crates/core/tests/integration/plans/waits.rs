//! Tests of the wait times that a rate limit reports when there are leases, debits or debts.

use onceward_core::format::{Format, RaiseFormat};

use super::*;

fn retry_after_us(shard: &mut Shard, cost: u64) -> Option<u64> {
    shard.peek(cost).retry_after_us
}

#[test]
fn retry_after_either_ends_before_a_pending_debit_or_includes_it() {
    let mut shard = Shard::dated(bucket("1/s:80", &[]));
    shard.check(69);
    shard.change_leader();
    assert_eq!([2, 5, 80].map(|cost| retry_after_us(&mut shard, cost)), [1, 4, 79].map(|s| Some(s * SECOND)));

    // A debit that exceeds the remaining tokens causes no debt.
    let mut shard = Shard::dated(bucket("1/s:80", &[]));
    shard.check(80);
    shard.change_leader();
    assert_eq!(retry_after_us(&mut shard, 1), Some(3 * SECOND));
}

#[test]
fn retry_after_is_one_second_only_if_the_cost_needs_reserved_tokens() {
    let mut shard = Shard::dated(bucket("100/s", &[]));
    shard.check(10);
    let reserved = shard.reserve("r", 60, 60 * SECOND);
    assert_eq!((reserved.reset_after_us, reserved.more_after_us), (700_000, Some(10_000)));
    assert_eq!([40, 41].map(|cost| retry_after_us(&mut shard, cost)), [Some(100_000), Some(SECOND)]);
    let by_reservations = |cost| usage(shard.peek(cost)).is_denied_by_reservations;
    assert_eq!([30, 31, 90, 91].map(by_reservations), [false, true, true, false]);
}

#[test]
fn sliding_window_pays_debt_only_with_capacity_that_is_not_leased() {
    let indebted = |set_aside: fn(&mut Shard)| {
        let mut shard = Shard::dated(window("10/16s"));
        set_aside(&mut shard);
        shard.reserve("r", 1, SECOND);
        shard.settle_at("r", 22);
        [3, 4].map(|cost| retry_after_us(&mut shard, cost).unwrap() / SECOND)
    };
    assert_eq!(indebted(|shard| _ = shard.reserve("long", 5, HOUR_US)), [68, 85]);
    assert_eq!(indebted(|shard| _ = shard.apply(holding(1, 7, item(5, None, None)))), [34, 51], "a hold soon ends");
}

#[test]
fn sliding_window_pays_debt_at_the_same_rate_whether_or_not_it_is_accessed() {
    for (real_cost, pause_s) in [(20, 17), (30, 34), (35, 50), (35, 51), (95, 100), (95, 170)] {
        let [mut asked, mut unasked] = [(); 2].map(|()| {
            let mut shard = Shard::dated(window("10/16s"));
            shard.check(4);
            shard.now += 5 * SECOND;
            shard.reserve("r", 1, SECOND);
            assert_eq!(usage(shard.settle_at("r", real_cost)).debt, real_cost - 6);
            shard.reserve("looks", 0, HOUR_US);
            shard
        });
        for _ in 0..pause_s {
            asked.now += SECOND;
            asked.lease("looks", LeaseAction::Extend { lease_us: HOUR_US });
        }
        unasked.now = asked.now;
        assert_eq!(unasked.peek(10), asked.peek(10), "{real_cost} after {pause_s} s");
    }
}

#[test]
fn sliding_window_computes_retry_after_for_a_huge_debt_quickly() {
    let mut shard = Shard::dated(window("10/16s"));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 100_000_000_005);
    assert_eq!(
        [5, 6].map(|cost| retry_after_us(&mut shard, cost)),
        [0, 1].map(|n| Some((10_000_000_000 + n) * 17 * SECOND))
    );
}

#[test]
fn rate_edit_keeps_fractional_tokens_and_fractional_debt() {
    for (real_cost, cost, wait_s) in [(10, 4, 90), (15, 1, 210)] {
        let mut shard = Shard::dated(bucket("1/s:10", &[]));
        shard.reserve("r", 1, SECOND);
        shard.settle_at("r", real_cost);
        shard.now += 5 * SECOND / 2;
        shard.policy("api", bucket("1/min:10", &[]));
        assert_eq!(retry_after_us(&mut shard, cost), Some(wait_s * SECOND));
    }
}

#[test]
fn retry_after_ignores_a_sub_window_that_has_just_expired() {
    let mut shard = Shard::dated(window("10/16s"));
    shard.check(4);
    shard.now += 5 * SECOND;
    shard.check(6);
    shard.now += 12 * SECOND;
    assert_eq!(retry_after_us(&mut shard, 5), Some(5 * SECOND));
}

#[test]
fn sliding_window_pays_no_debt_until_it_has_free_capacity() {
    let mut shard = Shard::dated(window("10/16s"));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 15);
    shard.now += 17 * SECOND - 1;
    assert_eq!(shard.peek(0).remaining, 0);
    shard.now += 1;
    assert_eq!(shard.peek(0).remaining, 5);
}

#[test]
fn sliding_window_pays_no_debt_while_a_lease_takes_its_whole_limit() {
    let mut shard = Shard::dated(window("10/16s"));
    shard.reserve("r", 0, SECOND);
    shard.reserve("long", 10, HOUR_US);
    shard.settle_at("r", 25);
    shard.now += 100 * SECOND;
    shard.policy("api", window("20/16s"));
    assert_eq!(usage(shard.peek(0)).debt, 15);
    assert_eq!(retry_after_us(&mut shard, 5), Some(35 * SECOND));
}

#[test]
fn sliding_window_pays_no_debt_while_a_format_3_hold_takes_its_whole_limit() {
    let mut shard = Shard::dated_at(Format::THREE, window("10/s"));
    shard.hold(1, 7, &[("api", "k", 10)], 4 * SECOND);
    shard.apply(RaiseFormat { to: Format::NEWEST }.into());
    shard.reserve("r", 0, SECOND);
    shard.settle_at("r", 25);
    shard.now += 3 * SECOND;
    shard.settle(1, 7, false);
    assert_eq!(usage(shard.peek(0)).debt, 15);
}
