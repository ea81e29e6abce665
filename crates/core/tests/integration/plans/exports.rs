//! Tests that the list of a month's periods for all keys claims to be complete only if it has every period.

use onceward_core::{codec::keys, format::Format};

use super::*;

const DAY_MS: u64 = DAY_US / 1_000;

/// Returns how many periods are listed for a month, and whether the list is complete.
fn month(shard: &Shard, month: u8) -> (usize, bool) {
    let page = shard.periods_page(PeriodSelector::EndingIn { year: 2026, month, day: None }, None, 9);
    (page.periods.len(), page.is_complete)
}

#[test]
fn two_periods_of_a_key_that_are_due_together_both_stay_listed() {
    for format in [Format::SEVEN, Format::NEWEST] {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(9, "10/month", &[]));
        for (request_id, days) in [("january", 10), ("february", 40)] {
            shard.check_with_id(1, request_id);
            shard.set_date(DATE_MS + days * DAY_MS);
        }
        shard.idle(0);
        assert_eq!(month(&shard, 2), (usize::from(format != Format::SEVEN), true), "it can still be refunded");
    }
}

#[test]
fn month_skipped_by_a_date_jump_is_complete_only_after_debt_payments_are_recorded() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "10/month+50", &[]));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 500);
    shard.set_date(DATE_MS + 40 * DAY_MS);
    assert_eq!([month(&shard, 1), month(&shard, 2)], [(1, true), (0, false)]);
    shard.idle(0);
    assert_eq!(month(&shard, 2), (1, true));
}

#[test]
fn a_month_with_an_open_period_that_has_no_tally_is_never_complete() {
    for format in [Format::SEVEN, Format::NEWEST] {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(9, "10/month", &[]));
        shard.check(1);
        shard.set_date(DATE_MS + 7 * DAY_MS);
        assert_eq!(month(&shard, 1), (1, true));
        let quota = keys::quota("api", "k");
        shard.rows.state.remove(&quota);
        shard.rows.expiry.retain(|filed, _| !filed.ends_with(&quota));
        assert_eq!(month(&shard, 1), (0, false));
        shard.idle(0);
        assert_eq!(month(&shard, 1), (0, format == Format::SEVEN), "from format 8 on, the closer notes the loss");
    }
}

#[test]
fn key_used_right_after_skipped_periods_paid_its_debt_keeps_all_its_periods() {
    let mut shard = Shard::dated(quota_keeping_periods(900, "10/day+50", &[]));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 200);
    shard.set_date(DATE_MS + 10 * DAY_MS);
    shard.now += 2 * DAY_US;
    shard.expire();
    shard.check(1);
    shard.idle(2 * DAY_US);
    assert_eq!(Vec::from_iter(shard.history().iter().map(|it| it.count.overage)), [50, 50, 50, 10, 0]);
}
