//! Tests that a quota keeps what each key was charged in each period, and sends one event when a period closes.

use onceward_core::{
    codec::keys,
    command::Command,
    format::{Format, RaiseFormat},
    limits::bounds::{ADMITTED_ID_US, CLOSING_BATCH_MIN, LATE_SETTLE_US},
    replay::{EndLegacyHold, LegacyHold},
    system::{PolicyReply, SystemCommand, SystemReply},
    time::ShardTime,
};
use serde_json::json;

use super::*;

const DAY_MS: u64 = DAY_US / 1_000;

fn charged(shard: &Shard) -> Vec<(u64, bool)> {
    shard.history().iter().map(|period| (period.count.charged, period.is_final)).collect()
}

fn on_day(month: u8, day: u8) -> PeriodSelector {
    PeriodSelector::EndingIn { year: 2026, month, day: Some(day) }
}

/// Returns a shard whose clock is `us` microseconds before the end of its first day.
fn before_midnight(us: u64) -> Shard {
    let mut shard = Shard::dated(quota_keeping_periods(9, "100/day", &[]));
    shard.now += DAY_US - us;
    shard
}

#[test]
fn idle_keys_period_is_closed_with_one_event_and_eventually_removed() {
    let mut shard = Shard::dated(quota_keeping_periods(2, "1/day", &[("pro", "10/day+9")]));
    shard.add_credits("a", 2, None);
    shard.check_under("pro", 15);
    shard.idle(DAY_US - SECOND);
    assert_eq!((charged(&shard), shard.closed().len()), (vec![(15, false)], 0));
    shard.idle(SECOND);
    let told = json!({"policy": "api", "key": "k", "plan": "pro", "limit": 10, "charged": 15, "prepaid": 2, "overage": 3,
        "policyId": 1, "carriedDebt": 0, "periodStart": "2026-01-25T00:00:00Z", "periodEnd": "2026-01-26T00:00:00Z"});
    for _ in 0..3 {
        assert_eq!((charged(&shard), shard.closed()), (vec![(15, true)], vec![told.clone()]));
        assert_eq!([JANUARY, on_day(1, 25), on_day(1, 26)].map(|which| shard.periods(&which).len()), [1, 1, 0]);
        shard.idle(DAY_US);
    }
    assert_eq!((charged(&shard), shard.rows_of_periods(), shard.rows_of(Kind::Quota)), (vec![], [0; 5], 0));
}

#[test]
fn a_period_is_final_only_when_nothing_can_change_it() {
    let mut shard = before_midnight(SECOND);
    shard.reserve("r", 10, 2 * SECOND);
    shard.now += SECOND + SECOND / 2;
    shard.lease("r", LeaseAction::Extend { lease_us: HOUR_US });
    shard.idle(HOUR_US + LATE_SETTLE_US - SECOND);
    assert_eq!(charged(&shard), [(10, false)]);
    let mut unsettled = shard.reopened();
    unsettled.idle(HOUR_US / 6);
    assert_eq!(charged(&unsettled), [(10, true)]);
    shard.settle_at("r", 4);
    assert_eq!((charged(&shard), shard.closed().len()), (vec![(4, true)], 1));

    let mut shard = before_midnight(SECOND);
    shard.check_with_id(10, "r");
    shard.idle(ADMITTED_ID_US - SECOND);
    shard.refund(3, "r");
    assert_eq!(charged(&shard), [(7, false)]);
    shard.idle(2 * SECOND);
    assert_eq!(charged(&shard), [(7, true)]);

    for is_admitted in [false, true] {
        let mut shard = before_midnight(SECOND);
        shard.apply(holding(1, 1, item(10, None, None)));
        shard.idle(3 * DAY_US);
        assert_eq!(charged(&shard), [(10, false)]);
        shard.end_hold(1, 1, is_admitted);
        assert_eq!(charged(&shard), Vec::from_iter(is_admitted.then_some((10, false))), "it can be refunded now");
    }
}

#[test]
fn debt_is_billed_only_in_the_period_that_caused_it() {
    let mut shard = before_midnight(SECOND);
    shard.reserve("r", 10, SECOND);
    shard.settle_at("r", 130);
    shard.idle(DAY_US);
    assert_eq!((shard.check(5).remaining, charged(&shard)), (65, vec![(130, true), (5, false)]));
}

#[test]
fn many_periods_are_closed_in_batches_as_soon_as_the_date_passes_their_end() {
    let (mut shard, keys) = (Shard::dated(quota_keeping_periods(1, "100/month", &[])), 3 * CLOSING_BATCH_MIN + 1);
    (0..keys).for_each(|key| _ = shard.checks(&[("api", &key.to_string(), 1 + key as u64)]));
    assert!(!shard.periods_page(JANUARY, None, 1).is_complete);
    shard.set_date(DATE_MS + 7 * DAY_MS);
    assert!(shard.periods_page(JANUARY, None, 1).is_complete && !shard.periods_page(on_day(2, 1), None, 1).is_complete);
    for closed in [0, CLOSING_BATCH_MIN, 2 * CLOSING_BATCH_MIN, 3 * CLOSING_BATCH_MIN, keys, keys] {
        let listed = shard.periods(&JANUARY);
        assert!(listed.iter().all(|it| it.count.charged == 1 + it.key.parse::<u64>().unwrap()));
        assert_eq!(
            [listed.len(), listed.iter().filter(|it| it.is_final).count(), shard.closed().len()],
            [keys, closed, closed]
        );
        shard.now += 1;
        expire_rows(&mut shard, 24);
    }
}

fn expire_rows(shard: &mut Shard, limit: u32) {
    shard.apply(Command::Expire { up_to: ShardTime(shard.now), limit });
}

#[test]
fn policies_take_turns_so_a_large_one_delays_no_invoice_of_another() {
    let mut shard = Shard::dated(quota_keeping_periods(1, "100/month", &[]));
    shard.policy("aaa", quota_keeping_periods(1, "100/month", &[]));
    for (policy, keys) in [("aaa", 200), ("api", 6)] {
        (0..keys).for_each(|key| _ = shard.checks(&[(policy, &key.to_string(), 1)]));
    }
    shard.set_date(DATE_MS + 7 * DAY_MS + 60_000);
    for _ in 0..2 {
        shard.now += 1;
        assert!(!shard.periods(&JANUARY).iter().all(|period| period.is_final));
        expire_rows(&mut shard, 24);
    }
    let page = shard.periods_page(JANUARY, None, 9);
    assert!(page.is_complete && page.periods.iter().all(|period| period.is_final));
    assert_eq!((page.periods.len(), shard.closed().len()), (6, 16));
    assert!(closing_lag_ms(&shard.rows, ShardTime(shard.now)).unwrap() > 0);
    assert!(shard.rows.scheduled()[0].0.0 < shard.now, "the closer stays overdue, so that expiry speeds up");
    expire_rows(&mut shard, 400);
    assert_eq!(shard.closed().len(), 116);
    shard.idle(0);
    assert_eq!((shard.closed().len(), closing_lag_ms(&shard.rows, ShardTime(shard.now)).unwrap()), (206, 0));
}

#[test]
fn a_lower_keep_periods_deletes_the_older_periods_now_and_the_others_in_their_time() {
    let (nine, ten) = (Format::NINE, Format::TEN);
    for (format, upgraded, kept, later) in [(nine, nine, 10, 10), (nine, ten, 4, 0), (ten, ten, 4, 0)] {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(400, "100/day", &[]));
        for _ in 0..10 {
            shard.check(1);
            shard.idle(DAY_US);
        }
        shard.policy("api", quota_keeping_periods(3, "100/day", &[]));
        shard.apply(RaiseFormat { to: upgraded }.into());
        shard.idle(0);
        assert_eq!(shard.rows_of(Kind::Period), kept, "format {format}");
        shard.idle(45 * DAY_US);
        shard.policy("api", quota_keeping_periods(400, "100/day", &[]));
        assert_eq!(shard.history().len(), later, "format {format}");
    }
}

#[test]
fn one_expiry_run_closes_at_most_one_batch_of_periods() {
    let mut shard = before_midnight(HOUR_US);
    for key in 0..3 * CLOSING_BATCH_MIN {
        shard.apply(checking(vec![CheckItem::new("api", key.to_string(), 1)], None));
    }
    shard.now += 3 * HOUR_US;
    expire_rows(&mut shard, 24);
    assert_eq!(shard.closed().len(), CLOSING_BATCH_MIN);
}

#[test]
fn period_is_listed_under_the_end_date_that_follows_from_its_anchor() {
    let mut shard = Shard::dated(quota_keeping_periods(1, "100/month", &[]));
    shard.check(5);
    // This timestamp is 15 January.
    shard.set_anchor(1_768_435_200);
    assert_eq!([JANUARY, on_day(2, 14)].map(|which| shard.periods(&which).len()), [0, 1]);
    shard.idle(21 * DAY_US);
    let PeriodCharges { start_ms, end_ms, .. } = shard.history().remove(0).count;
    assert_eq!((charged(&shard), start_ms, end_ms), (vec![(5, true)], DATE_MS - 24 * DAY_MS, DATE_MS + 21 * DAY_MS));
}

#[test]
fn policy_edit_also_applies_to_the_periods_of_idle_keys() {
    let (mut shard, keys) = (Shard::dated(quota("100/month", &[])), 2 * CLOSING_BATCH_MIN);
    (0..keys).for_each(|key| _ = shard.checks(&[("api", &key.to_string(), 1)]));
    assert_eq!(shard.rows_of_periods(), [0; 5]);
    shard.policy("api", quota_keeping_periods(3, "100/month", &[]));
    shard.idle(0);
    assert_eq!(shard.periods(&JANUARY).len(), keys);
    shard.policy("api", quota_keeping_periods(4, "200/month", &[]));
    assert_eq!(shard.rows_of(Kind::QuotaRefreshScan), 0);
    shard.policy("api", quota_keeping_periods(3, "100/day", &[]));
    shard.set_date(DATE_MS + DAY_MS);
    assert!(!shard.periods_page(on_day(1, 25), None, 1).is_complete);
    shard.idle(0);
    assert!(shard.periods_page(on_day(1, 25), None, 1).is_complete);
    assert_eq!((shard.periods(&on_day(1, 25)).len(), shard.closed().len()), (keys, keys));
}

#[test]
fn period_retention_follows_policy_edits_and_periods_are_deleted_with_the_policy() {
    let mut shard = Shard::dated(quota_keeping_periods(2, "100/day", &[]));
    shard.check(5);
    shard.idle(DAY_US);
    shard.policy("api", quota_keeping_periods(9, "100/day", &[]));
    shard.idle(5 * DAY_US);
    for (periods, kept) in [(1, 0), (9, 1)] {
        shard.policy("api", quota_keeping_periods(periods, "100/day", &[]));
        assert_eq!([shard.history().len(), shard.periods(&JANUARY).len()], [kept; 2]);
    }
    shard.check(1);
    shard.policy_of_creation("api", quota_keeping_periods(9, "100/day", &[]), 99);
    assert_eq!(charged(&shard), []);
    shard.idle(20 * DAY_US);
    assert_eq!((shard.rows_of_periods(), shard.closed().len()), ([0; 5], 1));
    let ahead = PeriodsQuery {
        policy: "api".into(),
        revision: 1_000,
        which: JANUARY,
        after: None,
        limit: 1,
        created_revision: None,
    };
    assert_eq!(ahead.answer(&shard.rows, onceward_core::time::ShardTime::ZERO).unwrap(), None);
}

#[test]
fn quota_that_keeps_periods_cannot_change_its_algorithm() {
    let mut system = Shard::system();
    let replies = [
        quota_keeping_periods(1, "1/day", &[]),
        bucket("1/s", &[]),
        quota_keeping_periods(0, "1/day", &[]),
        bucket("1/s", &[]),
    ]
    .map(|spec| {
        let put = SystemCommand::PutPolicy { name: PolicyName::parse("api").unwrap(), spec };
        system.apply(put.into()) == Reply::System(SystemReply::Policy(PolicyReply::KeepsPeriods))
    });
    assert_eq!(replies, [false, true, false, false]);
}

#[test]
fn a_final_period_stays_as_it_is_when_the_date_is_set_back() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "100/month", &[]));
    shard.check(5);
    shard.set_date(DATE_MS + 40 * DAY_MS);
    shard.check(7);
    shard.order_date(DATE_MS);
    shard.check(1);
    shard.idle(7 * DAY_US);
    let january = shard.periods(&JANUARY).into_iter().map(|it| (it.count.start_ms, it.count.charged, it.is_final));
    assert_eq!(january.collect::<Vec<_>>(), [5, 8].map(|charged| (DATE_MS - 24 * DAY_MS, charged, true)));
}

#[test]
fn usage_from_format_3_becomes_the_first_charge_of_its_period() {
    let mut shard = Shard::dated_at(Format::THREE, quota("100/day", &[]));
    shard.check(80);
    shard.reserve("r", 10, DAY_US);
    shard.checks(&[("api", "idle", 3)]);
    shard.apply(RaiseFormat { to: Format::NEWEST }.into());
    shard.policy(
        "api",
        PolicyDraft { keep_periods: Some(2), notify_at: vec![80], ..draft("calendar", "110/day", &[]) }
            .validate()
            .unwrap(),
    );
    shard.idle(0);
    shard.check(10);
    assert_eq!(
        (shard.thresholds(), shard.rows.state.contains_key(&keys::quota_refresh_scan("api"))),
        (vec![80, 80], false)
    );
    shard.idle(DAY_US + LATE_SETTLE_US / 2);
    shard.settle_at("r", 1);
    assert_eq!(charged(&shard), [(91, false)]);
    shard.idle(2 * HOUR_US);
    assert_eq!(shard.closed().iter().map(|it| &it["charged"]).collect::<Vec<_>>(), [3, 91]);
}

#[test]
fn paging_with_any_page_size_returns_each_period_once() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "100/day", &[]));
    for cost in 1..=5 {
        shard.idle(DAY_US);
        shard.check(cost);
    }
    for limit in 1..=3 {
        let page = |after| shard.periods_page(PeriodSelector::OfKey("k".into()), after, limit);
        let pages = std::iter::successors(Some(page(None)), |before| Some(page(Some(before.next.clone()?))));
        let costs: Vec<_> = pages.take(9).flat_map(|page| page.periods).map(|it| it.count.charged).collect();
        assert_eq!(costs, [5, 4, 3, 2, 1]);
    }
    shard.idle(DAY_US);
    assert_eq!(shard.history().len(), 5);
}

#[test]
fn period_is_retained_for_keep_periods_times_the_longest_period_length() {
    let mut shard = Shard::dated(quota_keeping_periods(1, "100/day", &[]));
    let kept_until = shard.now + 2 * DAY_US + 2 * HOUR_US;
    shard.check(5);
    shard.idle(kept_until - shard.now - 1_000);
    assert_eq!(shard.history().len(), 1);
    shard.now = kept_until + 999;
    assert_eq!(shard.history().len(), 0);
    shard.expire();
    assert_eq!(shard.rows_of(Kind::Period), 0);
}

#[test]
fn a_settlement_counts_in_its_own_period_while_an_earlier_one_is_open() {
    let mut shard = before_midnight(SECOND);
    shard.reserve("1", 10, HOUR_US);
    shard.idle(2 * SECOND);
    shard.reserve("2", 20, HOUR_US);
    shard.settle_at("2", 5);
    assert_eq!(charged(&shard), [(10, false), (5, false)]);
}

#[test]
fn open_period_is_scheduled_once_and_not_visited_before_it_can_be_final() {
    let mut shard = before_midnight(SECOND);
    shard.reserve("r", 10, HOUR_US);
    shard.idle(2 * SECOND);
    shard.now += 10 * SECOND;
    assert_eq!(shard.expire(), 0);
    shard.settle_at("r", 4);
    assert_eq!(shard.rows_of(Kind::DuePeriod), 1);

    // The check can be refunded for another half millisecond.
    let mut shard = before_midnight(ADMITTED_ID_US);
    shard.check(1);
    shard.now += 500;
    shard.check_with_id(10, "r");
    shard.now += ADMITTED_ID_US - 500;
    assert!(shard.expire() > 0);
    shard.now += 1;
    assert_eq!(shard.expire(), 0);
    shard.idle(2 * SECOND);
    assert_eq!(charged(&shard), [(11, true)]);
}

#[test]
fn ending_a_format_3_hold_does_not_finalize_a_period_with_another_open_hold() {
    let mut shard = before_midnight(SECOND);
    shard.apply(holding(1, 1, item(10, None, None)));
    let (id, items) = (HoldId(2), vec![item(5, None, None)]);
    shard.apply(LegacyHold { id, attempt: 1, items, request_id: None, lease_us: SECOND }.into());
    shard.apply(EndLegacyHold { id, attempt: 1, spent: false }.into());
    shard.idle(DAY_US);
    assert_eq!(charged(&shard), [(10, false)]);
}

/// Returns a shard whose date is `ms` from the beginning of February, and whose key was charged in January.
fn near_february(ms: i64) -> Shard {
    let mut shard = Shard::dated(quota_keeping_periods(9, "100/month", &[]));
    shard.check(5);
    shard.now += (7 * DAY_US).checked_add_signed(ms * 1_000).unwrap();
    shard
}

fn move_to(shard: &mut Shard, rate: &str, offset_h: i32) {
    shard.apply(setting_date(DATE_MS + (shard.now - 600 * SECOND) / 1_000, zone("Other", offset_h * 3_600)));
    let draft = PolicyDraft { time_zone: Some("Other".into()), keep_periods: Some(9), ..draft("calendar", rate, &[]) };
    shard.policy("api", draft.validate().unwrap());
}

#[test]
fn time_zone_change_leaves_each_charge_within_the_bounds_of_its_period() {
    const HOUR_MS: u64 = 3_600_000;
    let february_ms = DATE_MS + 7 * DAY_MS;
    let end_ms = |shard: &Shard| shard.history()[0].count.end_ms;

    let mut shard = near_february(-86_400_000);
    move_to(&mut shard, "100/month", 2);
    shard.now += 2 * DAY_US;
    move_to(&mut shard, "200/month", 2);
    assert_eq!(end_ms(&shard), february_ms - 2 * HOUR_MS);

    // February has begun in the new time zone, so the edit ends January.
    let mut shard = near_february(-3_599_700);
    move_to(&mut shard, "100/month", 2);
    assert_eq!(end_ms(&shard), february_ms - HOUR_MS + 1_000);

    // February has not begun in the new time zone, but January has already ended.
    let mut shard = near_february(3_600_300);
    move_to(&mut shard, "100/month", -5);
    shard.check(1);
    assert_eq!(shard.history()[1].count.start_ms, february_ms + HOUR_MS);
}
