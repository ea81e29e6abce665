//! Tests that editing a quota keeps a key's count, whether or not the key is accessed between the edits.

use onceward_core::format::{Format, RaiseFormat};

use super::*;

/// The time until February begins. The test date is 25 January at midnight in UTC.
const UNTIL_FEBRUARY_US: u64 = 7 * DAY_US;

/// Returns two shards with the same history. Only on the second one is the row written after each step.
fn with_and_without_row_writes(first: PolicySpec, steps: &[&dyn Fn(&mut Shard)]) -> [Shard; 2] {
    [false, true].map(|is_asked| {
        let mut shard = Shard::dated(first.clone());
        for (number, step) in steps.iter().enumerate() {
            step(&mut shard);
            if is_asked {
                // A lease that is settled at no cost writes the row and changes no count.
                let id = format!("asked-{number}");
                shard.reserve(&id, 0, SECOND);
                shard.lease(&id, LeaseAction::Settle { cost: Some(0) });
            }
        }
        shard
    })
}

fn move_to(shard: &mut Shard, name: &str, offset_h: i32) {
    shard.apply(setting_date(DATE_MS + (shard.now - 600 * SECOND) / 1_000, zone(name, offset_h * 3_600)));
    let draft =
        PolicyDraft { time_zone: Some(name.into()), notify_at: vec![80, 100], ..draft("calendar", "100/month", &[]) };
    shard.policy("api", draft.validate().unwrap());
}

fn use_up(shard: &mut Shard) {
    let limit = shard.peek(0).limit;
    assert!(shard.check(limit).allowed);
}

#[test]
fn edit_to_a_longer_period_keeps_the_count_until_the_new_period_ends() {
    let edit = |shard: &mut Shard| shard.policy("api", quota("100/month", &[]));
    for mut shard in with_and_without_row_writes(quota("100/day", &[]), &[&use_up, &edit, &|it| it.now += 2 * DAY_US]) {
        shard.expire();
        assert_eq!(shard.check(1).retry_after_us, Some(UNTIL_FEBRUARY_US - 2 * DAY_US));
        assert_eq!(shard.thresholds(), [80, 100]);
    }
}

#[test]
fn edit_to_a_shorter_period_keeps_the_count_only_until_the_new_period_ends() {
    let edit = |shard: &mut Shard| shard.policy("api", quota("10/day", &[]));
    for mut shard in with_and_without_row_writes(quota("300/month", &[]), &[&use_up, &edit]) {
        assert_eq!(shard.check(1).retry_after_us, Some(DAY_US));
        shard.now += DAY_US;
        assert_eq!(shard.peek(0).remaining, 10);
    }
}

#[test]
fn moving_the_time_zone_west_does_not_reopen_the_previous_month() {
    let february = |shard: &mut Shard| shard.now += UNTIL_FEBRUARY_US + HOUR_US;
    let west = |shard: &mut Shard| move_to(shard, "Pacific/Honolulu", -10);
    for mut shard in with_and_without_row_writes(
        quota("100/month", &[]),
        &[&february, &use_up, &west, &west, &|it| it.now += DAY_US],
    ) {
        assert!(!shard.check(1).allowed);
        assert_eq!(shard.thresholds(), [80, 100]);
    }
}

#[test]
fn moving_the_time_zone_east_and_back_does_not_renew_a_month_twice() {
    let last_hour = |shard: &mut Shard| shard.now += UNTIL_FEBRUARY_US - HOUR_US;
    let east = |shard: &mut Shard| move_to(shard, "Asia/Tokyo", 9);
    for mut shard in with_and_without_row_writes(quota("100/month", &[]), &[&use_up, &last_hour, &east]) {
        use_up(&mut shard);
        move_to(&mut shard, "UTC", 0);
        shard.now += DAY_US;
        assert!(!shard.check(1).allowed, "going there and back gains nothing");
    }
}

#[test]
fn raising_the_limit_does_not_erase_debt_carried_from_earlier_periods() {
    let overshoot = |shard: &mut Shard| {
        shard.reserve("r", 1, SECOND);
        shard.settle_at("r", 350);
    };
    let raise = |shard: &mut Shard| shard.policy("api", quota("1000/day", &[]));
    for mut shard in
        with_and_without_row_writes(quota("100/day", &[]), &[&overshoot, &|it| it.now += 2 * DAY_US, &raise])
    {
        assert_eq!(usage(shard.peek(0)).used, 150);
    }
}

#[test]
fn format_3_quota_row_applies_an_edit_made_before_its_next_read() {
    let mut shard = Shard::dated_at(Format::THREE, quota("100/day", &[]));
    use_up(&mut shard);
    shard.apply(RaiseFormat { to: Format::NEWEST }.into());
    shard.policy("api", quota("100/month", &[]));
    shard.now += 2 * DAY_US;
    assert_eq!(usage(shard.peek(0)).used, 100);
}

#[test]
fn quota_count_survives_more_edits_than_the_edit_history_holds() {
    let mut shard = Shard::dated(quota("100/month", &[]));
    use_up(&mut shard);
    for edit in 0..2 * bounds::QUOTA_EDITS_MAX {
        // The unit is a day only for moments in which no day ends.
        shard.policy("api", quota(if edit % 2 == 0 { "100/day" } else { "100/month" }, &[]));
        shard.now += if edit % 2 == 0 { 1 } else { HOUR_US / 2 - 1 };
        shard.expire();
    }
    assert_eq!(usage(shard.peek(0)).used, 100);
}

#[test]
fn quota_row_keeps_the_effect_of_an_edit_dropped_from_the_history() {
    let mut shard = Shard::dated(quota("100/day", &[]));
    use_up(&mut shard);
    for edit in 0..=bounds::QUOTA_EDITS_MAX {
        shard.policy("api", quota(if edit % 2 == 0 { "100/month" } else { "101/month" }, &[]));
        shard.now += HOUR_US / 2;
        shard.expire();
    }
    shard.now += 2 * DAY_US;
    assert_eq!(usage(shard.peek(0)).used, 0, "February has begun");
}

#[test]
fn periods_before_an_edit_pay_debt_with_the_plans_old_limit() {
    let mut shard = Shard::dated(quota("10/day", &[("pro", "100/day")]));
    shard.assign(Some("pro"));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 350);
    shard.now += 2 * DAY_US;
    shard.policy("api", quota("10/day", &[("pro", "1000/day")]));
    assert_eq!(usage(shard.peek(0)).used, 150);
}

#[test]
fn updated_zone_offsets_do_not_renew_a_quota_twice() {
    let mut shard = Shard::dated(quota("100/day", &[]));
    shard.check(70);
    shard.apply(setting_date(DATE_MS, zone("UTC", -3_600)));
    assert_eq!(shard.peek(0).reset_after_us, DAY_US, "the period keeps the end that was told");
    shard.policy("api", quota("200/day", &[]));
    shard.check(1);
    shard.now += 2 * HOUR_US;
    assert_eq!(usage(shard.peek(0)).used, 71);
}

#[test]
fn a_change_of_the_algorithm_forgives_a_debt_only_at_format_3() {
    for (format, remaining) in [(Format::THREE, 10), (Format::NEWEST, 0)] {
        let mut shard = Shard::dated_at(format, bucket("10/s", &[]));
        shard.reserve("r", 1, SECOND);
        shard.settle_at("r", 30);
        shard.policy("api", window("10/s"));
        shard.now += 3 * SECOND / 2;
        assert_eq!(shard.peek(0).remaining, remaining);
    }
}
