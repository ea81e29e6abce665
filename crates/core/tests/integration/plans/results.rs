//! Tests of the fields of a check's result other than `allowed`.

use super::*;

#[test]
fn exempt_key_reads_as_full_even_if_its_request_id_was_charged_before() {
    let mut shard = Shard::dated(bucket("1/s:10", &[]));
    shard.check_with_id(1, "r");
    shard.policy("api", PolicySpec { exempt: vec!["k".to_owned()].into(), ..bucket("1/s:10", &[]) });
    let full = ItemResult { limit: 10, remaining: 10, window_us: 10 * SECOND, ..ItemResult::default() };
    let exempt = ItemResult { allowed: true, exempt: true, retry_after_us: Some(0), ..full };
    assert_eq!(result_of(shard.check_with_id(2, "r")), exempt);
}

#[test]
fn result_names_the_plan_that_denies_the_key() {
    let mut shard = Shard::dated(bucket("1/s:10", &[("unpaid", "deny")]));
    shard.check(4);
    let usage = Some(Box::new(Usage { plan: Some("unpaid".into()), ..Usage::default() }));
    assert_eq!(shard.check_under("unpaid", 1), ItemResult { window_us: 10 * SECOND, usage, ..ItemResult::default() });
}

#[test]
fn plain_rate_derives_its_usage_and_next_token_time_from_the_remainder() {
    let mut shard = Shard::dated(bucket("1/s:10", &[]));
    assert_eq!(shard.peek(0).more_after_us, None);
    let result = shard.check(3);
    assert_eq!((&result.usage, result.usage_or_derived().used, result.until_next_token_us()), (&None, 3, SECOND));
    assert_eq!(usage(shard.reserve("r", 2, SECOND)).reserved, 2);
}

#[test]
fn concurrency_result_reports_when_one_slot_and_when_all_slots_are_free() {
    let mut shard = Shard { now: 1 << 30, ..Shard::dated(slots("1", &[("pro", "3")])) };
    shard.assign(Some("pro"));
    shard.reserve("long", 1, 1 << 28);
    shard.reserve("short", 1, 1 << 23);
    let usage = Usage { metered: UsageKind::Slots, plan: Some("pro".into()), used: 2, ..Usage::default() };
    let refused = ItemResult {
        limit: 3,
        remaining: 1,
        retry_after_us: Some(SECOND),
        reset_after_us: 1 << 28,
        more_after_us: Some(SECOND),
        usage: Some(Box::new(usage)),
        ..ItemResult::default()
    };
    assert_eq!(shard.reserve("more", 2, SECOND), refused);
    assert_eq!(shard.reserve("never", 4, SECOND), ItemResult { retry_after_us: None, ..refused });
    shard.reset();
    assert_eq!(shard.peek(0).remaining, 3);
}

#[test]
fn retry_after_covers_a_debt_of_several_periods() {
    let mut shard = Shard::dated(quota("100/day", &[]));
    shard.reserve("r", 1, SECOND);
    shard.settle_at("r", 350);
    let wait_us = shard.check(1).retry_after_us.unwrap();
    assert!((3 * DAY_US..4 * DAY_US).contains(&wait_us), "{wait_us}");
}

#[test]
fn denial_reason_names_the_exhausted_limit() {
    let reasons = [
        bucket("1/day", &[]),
        quota("1/day", &[]),
        slots("1", &[]),
        bucket("deny", &[("pro", "1/s")]),
        quota("0/day", &[]),
    ];
    let reasons = reasons.map(Shard::dated).map(|mut shard| {
        let first = shard.reserve("1", 1, SECOND);
        assert_eq!(first.reason().is_none(), first.allowed);
        shard.reserve("2", 1, SECOND).reason().unwrap().as_str()
    });
    assert_eq!(reasons, ["rate", "quota", "slots", "no_plan", "quota"]);
}
