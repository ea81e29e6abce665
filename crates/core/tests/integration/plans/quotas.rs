//! Tests of calendar quotas and their threshold events.

use serde_json::json;

use super::*;

const DAY_MS: u64 = 86_400_000;
const HOUR_MS: u64 = DAY_MS / 24;
/// 1 February 2026.
const FEBRUARY_MS: u64 = DATE_MS + 7 * DAY_MS;

fn period(shard: &mut Shard) -> Period {
    let UsageKind::Quota(period) = usage(shard.peek(0)).metered else { panic!("no quota") };
    period
}

fn in_berlin(rate: &str) -> PolicySpec {
    PolicyDraft { time_zone: Some("Europe/Berlin".into()), ..draft("calendar", rate, &[]) }.validate().unwrap()
}

#[test]
fn anchor_on_the_31st_uses_the_last_day_of_shorter_months_without_drifting() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    let mut start_ms = FEBRUARY_MS - DAY_MS;
    shard.set_anchor((start_ms / 1_000) as i64);
    for (number, days) in (0..).zip([28, 31, 30, 31]) {
        shard.set_date(start_ms);
        assert_eq!(period(&mut shard), Period { number, start_ms, end_ms: start_ms + days * DAY_MS });
        assert!(shard.check(10).allowed);
        assert_eq!(shard.check(1).retry_after_us, Some(days * DAY_US));
        start_ms += days * DAY_MS;
    }
}

#[test]
fn daily_period_has_23_or_25_hours_when_daylight_saving_time_changes() {
    // Berlin changes its clocks on 29 March and on 25 October, at one o'clock in UTC.
    let changes_ms = [63, 273].map(|days| DATE_MS + days * DAY_MS + HOUR_MS);
    let changes = vec![((changes_ms[0] / 1_000) as i64, 7_200), ((changes_ms[1] / 1_000) as i64, 3_600)];
    let berlin = ZoneOffsets { changes, ..zone("Europe/Berlin", 3_600) };
    let mut shard = Shard::dated(in_berlin("10/day"));
    let no_date = CheckReply::Refused(LimitRefusal::NoDate { time_zone: berlin.name.clone() });
    assert_eq!(shard.peek_item(item(1, None, None)), no_date);
    for (change_ms, (since, hours)) in changes_ms.into_iter().zip([(2, 23), (3, 25)]) {
        shard.apply(ordering_date(change_ms, berlin.clone()));
        let Period { start_ms, end_ms, .. } = period(&mut shard);
        assert_eq!((change_ms - start_ms, end_ms - start_ms), (since * HOUR_MS, hours * HOUR_MS));
    }
}

#[test]
fn period_rolls_over_without_a_background_job_and_never_reopens() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    shard.check(10);
    shard.now += 7 * DAY_US - 1;
    assert!(!shard.peek(1).allowed);
    shard.now += 1;
    assert_eq!(shard.check(4).remaining, 6);
    shard.set_date(DATE_MS);
    assert_eq!((period(&mut shard).start_ms, shard.peek(0).remaining), (FEBRUARY_MS, 6));
    shard.set_date(FEBRUARY_MS);
    assert_eq!(shard.peek(0).remaining, 6);
}

#[test]
fn updated_zone_offsets_that_move_a_periods_end_do_not_renew_the_quota() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    shard.check(10);
    shard.apply(setting_date(FEBRUARY_MS, zone("UTC", -3_600)));
    assert_eq!(shard.check(1).retry_after_us, Some(HOUR_US));
}

#[test]
fn leader_crash_does_not_change_a_quotas_count() {
    let mut shard = Shard::dated(quota("1000000/day", &[]));
    shard.check(7);
    shard.crash_and_recover();
    shard.set_date(DATE_MS);
    assert_eq!(shard.peek(0).remaining, 999_993);
}

#[test]
fn one_check_may_cross_two_thresholds_and_each_fires_once_per_period() {
    let mut shard = Shard::dated(quota("5/month", &[("pro", "10/month")]));
    shard.assign(Some("pro"));
    shard.check(7);
    assert!(shard.notices().is_empty());
    shard.check_with_id(3, "r");
    assert_eq!(shard.thresholds(), [80, 100]);
    let data = json!({
        "policy": "api", "key": "k", "plan": "pro", "threshold": 80, "limit": 10, "used": 10,
        "periodStart": "2026-01-01T00:00:00Z", "periodEnd": "2026-02-01T00:00:00Z",
    });
    let notice = shard.notices().remove(0);
    assert_eq!((&notice["type"], &notice["data"]), (&json!("limit.threshold.reached"), &data));

    shard.refund(3, "r");
    assert!(shard.check(3).allowed && !shard.check(1).allowed);
    shard.reset();
    shard.now += 2 * HOUR_US;
    shard.expire();
    assert!(shard.check(10).allowed);
    assert_eq!(shard.thresholds(), [80, 100]);
    shard.set_date(FEBRUARY_MS);
    shard.check(8);
    assert_eq!(shard.thresholds(), [80, 100, 80]);
}

#[test]
fn estimates_fire_no_threshold_and_the_first_real_denial_fires_100_percent() {
    let mut shard = Shard::dated(quota("10/day", &[]));
    shard.reserve("r", 10, SECOND);
    let refused = shard.check(4);
    assert_eq!((refused.retry_after_us, usage(refused).is_denied_by_reservations), (Some(SECOND), true));
    shard.settle_at("r", 7);
    assert!(shard.notices().is_empty());
    // A check over several shards is denied by a peek, whose result says that the refusal must still be recorded on the
    // shard.
    for owes_notice in [true, false] {
        let refused = usage(shard.peek(4));
        assert_eq!((refused.owes_notice, refused.is_denied_by_reservations), (owes_notice, false));
        shard.apply(RecordRefusalCommand { items: vec![item(4, None, None)] }.into());
        assert_eq!((shard.thresholds(), shard.peek(0).remaining), (vec![100], 3));
    }
}

#[test]
fn setting_an_anchor_keeps_the_plan_that_the_keys_checks_name() {
    let mut shard = Shard::dated(quota("10/month", &[("pro", "100/month")]));
    shard.check_under("pro", 50);
    shard.set_anchor((DATE_MS / 1_000) as i64);
    assert!(shard.notices().is_empty());
}

#[test]
fn only_unpaid_debt_carries_into_the_next_period() {
    let mut shard = Shard::dated(quota("10/day", &[("pro", "100/day")]));
    shard.assign(Some("pro"));
    shard.reserve("a", 50, SECOND);
    shard.reserve("b", 50, SECOND);
    assert_eq!(usage(shard.settle_at("a", 55)).debt, 5);
    let mut unpaid = shard.reopened();
    assert_eq!(usage(shard.settle_at("b", 0)).debt, 0);
    for (shard, remaining) in [(&mut shard, 10), (&mut unpaid, 5)] {
        shard.assign(None);
        shard.now += DAY_US;
        assert_eq!(shard.peek(0).remaining, remaining);
    }
}

#[test]
fn quota_row_expires_even_if_its_new_time_zone_arrives_late() {
    let mut shard = Shard::dated(quota("10/day", &[]));
    shard.check(1);
    shard.policy("api", in_berlin("10/day"));
    shard.now += 2 * DAY_US;
    shard.expire();
    shard.apply(setting_date(DATE_MS, zone("Europe/Berlin", 3_600)));
    shard.now += HOUR_US;
    shard.expire();
    assert_eq!(shard.rows_of(Kind::Quota), 0);
}

#[test]
fn inline_policy_name_can_define_a_calendar_month_quota() {
    let (mut shard, name) = (Shard::dated(quota("1/day", &[])), Policy::implicit_name_for_monthly_quota(5));
    assert!(shard.checks(&[(&name, "k", 5)]).allowed);
    assert_eq!(shard.checks(&[(&name, "k", 1)]).results[0].retry_after_us, Some(7 * DAY_US));
}

#[test]
fn cost_above_the_limit_fires_no_threshold() {
    let mut shard = Shard::dated(quota("100/day", &[("pro", "1000/day")]));
    assert!(!shard.check(101).allowed && shard.notices().is_empty());
    shard.check(100);
    assert_eq!(shard.thresholds(), [80, 100]);
}

#[test]
fn a_key_that_is_denied_still_shows_what_it_has_used() {
    let mut shard = Shard::dated(quota("100/day", &[("unpaid", "deny")]));
    shard.check(42);
    shard.assign(Some("unpaid"));
    let Usage { plan, used, metered, .. } = usage(shard.peek(0));
    assert!(matches!((plan.as_deref(), used, metered), (Some("unpaid"), 42, UsageKind::Quota(_))));
}

#[test]
fn anchor_moves_the_period_of_a_key_without_usage() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    shard.check(10);
    shard.reset();
    shard.set_anchor((DATE_MS / 1_000) as i64);
    assert_eq!(period(&mut shard).start_ms, DATE_MS);
    assert_eq!(ShardDate::load_zones(&shard.rows).unwrap(), [zone("UTC", 0)]);
}

#[test]
fn first_denial_under_a_lowered_limit_fires_every_threshold() {
    let mut shard = Shard::dated(quota("10/day", &[]));
    shard.check(7);
    shard.policy("api", quota("5/day", &[]));
    shard.apply(RecordRefusalCommand { items: vec![item(1, None, None)] }.into());
    assert_eq!((shard.thresholds(), usage(shard.peek(1)).owes_notice), (vec![80, 100], false));
}

#[test]
fn thresholds_fire_again_under_a_higher_limit_but_never_twice_under_the_same_limit() {
    let mut shard = Shard::dated(quota("10/day", &[("pro", "100/day"), ("free", "10/day")]));
    shard.check(10);
    shard.assign(Some("pro"));
    assert_eq!(shard.thresholds(), [80, 100]);
    shard.check(70);
    assert!(!shard.check_under("free", 1).allowed);
    assert_eq!(shard.thresholds(), [80, 100, 80]);
    shard.check(20);
    for plan in ["free", "pro", "free"] {
        shard.check_under(plan, 1);
    }
    assert_eq!(shard.thresholds(), [80, 100, 80, 100]);
}
