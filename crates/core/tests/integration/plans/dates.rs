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
fn large_wall_clock_jump_changes_neither_the_date_nor_zone_offsets() {
    for wrong_ms in [DATE_MS + TEN_YEARS_MS, DATE_MS + DATE_LEAP_MS_MAX + 1, DATE_MS - TEN_YEARS_MS] {
        let mut shard = with_70_used(Format::NEWEST);
        shard.apply(setting_date(wrong_ms, zone("UTC", 3_600)));
        assert_eq!(usage_and_period_start(&mut shard), (70, 0));
        shard.now += DAY_US;
        assert_eq!(usage_and_period_start(&mut shard), (0, 1), "the date goes on by the shard clock");
    }
}

#[test]
fn date_follows_the_wall_clock_up_to_half_a_year_and_further_only_on_operator_order() {
    let mut shard = with_70_used(Format::NEWEST);
    shard.set_date(DATE_MS + DATE_LEAP_MS_MAX);
    assert_eq!(usage_and_period_start(&mut shard), (0, 180));
    shard.order_date(DATE_MS + TEN_YEARS_MS);
    assert_eq!(usage_and_period_start(&mut shard), (0, 3_653));
}

#[test]
fn restart_after_a_wall_clock_jump_renews_no_quota() {
    let mut shard = with_70_used(Format::NEWEST);
    shard.now += TEN_YEARS_MS * 1_000;
    shard.change_leader();
    shard.expire();
    shard.set_date(DATE_MS + TEN_YEARS_MS);
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn new_time_zone_is_accepted_even_while_the_wall_clock_is_rejected() {
    let mut shard = with_70_used(Format::NEWEST);
    shard.apply(setting_date(DATE_MS + TEN_YEARS_MS, zone("Etc/GMT", 0)));
    shard.policy(
        "api",
        PolicyDraft { time_zone: Some("Etc/GMT".into()), ..draft("calendar", "100/day", &[]) }.validate().unwrap(),
    );
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn usage_under_a_future_date_counts_until_the_corrected_period_ends() {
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
fn key_unused_under_a_wrong_date_gets_its_count_back_after_the_correction() {
    let mut shard = with_70_used(Format::NEWEST);
    shard.set_date(DATE_MS + 100 * DAY_MS);
    assert_eq!(usage_and_period_start(&mut shard), (0, 100));
    shard.order_date(DATE_MS);
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn operator_order_does_not_set_back_a_date_that_is_nearly_right() {
    let mut shard = Shard::dated(quota("100/day", &[]));
    shard.check(70);
    shard.order_date(DATE_MS - DATE_AHEAD_MS_MAX);
    assert_eq!(usage_and_period_start(&mut shard), (70, 0));
}

#[test]
fn date_that_jumped_at_format_3_can_be_corrected_after_the_upgrade() {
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
fn usage_survives_several_policy_edits_under_a_wrong_date() {
    for (rates, begins_on) in [(["200/day", "300/day"], 0), (["200/month", "300/month"], -24)] {
        let mut shard = Shard::dated(quota("100/day", &[]));
        shard.set_date(DATE_MS + 100 * DAY_MS);
        shard.check(90);
        rates.into_iter().for_each(|rate| shard.policy("api", quota(rate, &[])));
        shard.order_date(DATE_MS);
        assert_eq!(usage_and_period_start(&mut shard), (90, begins_on));
    }
}
