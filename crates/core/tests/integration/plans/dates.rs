//! Tests that a shard's date jumps far ahead or goes back only on an operator's order, and that keys keep their usage
//! when it does.

use onceward_core::{
    format::{Format, RaiseFormat},
    limits::bounds::{DATE_AHEAD_MS_MAX, DATE_LEAP_MS_MAX},
};

use super::*;

const DAY_MS: u64 = DAY_US / 1_000;
const TEN_YEARS_MS: u64 = 3_653 * DAY_MS;

/// Returns the key's usage, and the day on which its period began, counted from [`DATE_MS`].
fn usage_and_period_start(shard: &mut Shard) -> (u64, i64) {
    let Usage { used, metered: UsageKind::Quota(period), .. } = usage(shard.peek(0)) else { panic!("no quota") };
    (used, (period.start_ms as i64 - DATE_MS as i64).div_euclid(DAY_MS as i64))
}

fn with_70_used(format: Format) -> Shard {
    let mut shard = Shard::dated_at(format, quota("100/day", &[]));
    assert!(shard.check(70).allowed);
    shard
}

#[test]
fn a_leap_of_the_clocks_either_way_changes_neither_the_date_nor_the_offsets_of_a_zone() {
    for wrong_ms in [DATE_MS + TEN_YEARS_MS, DATE_MS + DATE_LEAP_MS_MAX + 1, DATE_MS - TEN_YEARS_MS] {
        let mut shard = with_70_used(Format::NEWEST);
        shard.apply(setting_date(wrong_ms, zone("UTC", 3_600)));
        assert_eq!(usage_and_period_start(&mut shard), (70, 0));
        shard.now += DAY_US;
        assert_eq!(usage_and_period_start(&mut shard), (0, 1), "the date goes on by the shard clock");
    }
}

#[test]
fn the_date_follows_the_clocks_for_half_a_year_and_further_at_an_order() {
    let mut shard = with_70_used(Format::NEWEST);
    shard.set_date(DATE_MS + DATE_LEAP_MS_MAX);
    assert_eq!(usage_and_period_start(&mut shard), (0, 180));
    shard.order_date(DATE_MS + TEN_YEARS_MS);
    assert_eq!(usage_and_period_start(&mut shard), (0, 3_653));
}

#[test]
fn a_restart_with_a_clock_that_has_leapt_renews_no_quota() {
    let mut shard = with_70_used(Format::NEWEST);
    shard.now += TEN_YEARS_MS * 1_000;
    shard.change_leader();
    shard.expire();
    shard.set_date(DATE_MS + TEN_YEARS_MS);
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn a_new_zone_is_known_while_the_clocks_are_refused() {
    let mut shard = with_70_used(Format::NEWEST);
    shard.apply(setting_date(DATE_MS + TEN_YEARS_MS, zone("Etc/GMT", 0)));
    shard.policy(
        "api",
        PolicyDraft { time_zone: Some("Etc/GMT".into()), ..draft("calendar", "100/day", &[]) }.check().unwrap(),
    );
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn a_count_from_the_future_lasts_until_the_period_ends_to_which_the_date_was_set_back() {
    for (ahead_ms, is_asked) in [(DAY_MS, true), (100 * DAY_MS, true), (100 * DAY_MS, false)] {
        let mut shard = Shard::dated(quota("100/day", &[]));
        shard.set_date(DATE_MS + ahead_ms);
        shard.check(90);
        shard.policy("api", quota("200/day", &[]));
        shard.set_date(DATE_MS);
        assert_eq!(usage_and_period_start(&mut shard), (90, (ahead_ms / DAY_MS) as i64), "it doesn't go back unasked");
        shard.order_date(DATE_MS);
        if is_asked {
            assert_eq!((shard.check(5).remaining, usage_and_period_start(&mut shard)), (105, (95, 0)));
        }
        shard.now += DAY_US;
        assert_eq!(usage_and_period_start(&mut shard), (0, 1));
        shard.check(1);
        shard.policy("api", quota("300/day", &[]));
        shard.order_date(DATE_MS + DAY_MS);
        assert_eq!(usage_and_period_start(&mut shard), (1, 1), "an order may be repeated");
    }
}

#[test]
fn a_key_that_was_not_used_under_the_wrong_date_has_its_count_again() {
    let mut shard = with_70_used(Format::NEWEST);
    shard.set_date(DATE_MS + 100 * DAY_MS);
    assert_eq!(usage_and_period_start(&mut shard), (0, 100));
    shard.order_date(DATE_MS);
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn an_order_moves_no_date_back_that_is_about_right() {
    let mut shard = Shard::dated(quota("100/day", &[]));
    shard.check(70);
    shard.order_date(DATE_MS - DATE_AHEAD_MS_MAX);
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn a_date_that_has_leapt_at_format_3_is_set_right_after_the_rise() {
    let mut shard = Shard::dated_at(Format::THREE, quota("100/day", &[]));
    shard.set_date(DATE_MS + TEN_YEARS_MS);
    shard.check(70);
    shard.apply(RaiseFormat { to: Format::NEWEST }.into());
    shard.set_date(DATE_MS);
    assert_eq!(usage_and_period_start(&mut shard), (70, 3_653));
    shard.order_date(DATE_MS);
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn a_count_outlasts_several_edits_under_a_wrong_date() {
    for (rates, begins_on) in [(["200/day", "300/day"], 0), (["200/month", "300/month"], -24)] {
        let mut shard = Shard::dated(quota("100/day", &[]));
        shard.set_date(DATE_MS + 100 * DAY_MS);
        shard.check(90);
        rates.into_iter().for_each(|rate| shard.policy("api", quota(rate, &[])));
        shard.order_date(DATE_MS);
        assert_eq!(usage_and_period_start(&mut shard), (90, begins_on));
    }
}
