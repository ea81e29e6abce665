//! Tests that only a customer's work leaves a period, and that a customer's credits outlast any edit.

use onceward_core::format::Format;

use super::*;

const ADDRESSES: [&str; 3] = ["192.0.2.1", "2001:db8::", "2001:db8::/64"];

fn check_key(shard: &mut Shard, key: &str, cost: u64, plan: Option<&str>) {
    let item = CheckItem { key: key.into(), ..item(cost, plan, None) };
    assert!(result_of(shard.check_items(vec![item], None)).allowed, "{key}");
}

/// Ends January, and returns the keys on its invoices. Each of them must have had its event.
fn invoiced(shard: &mut Shard) -> Vec<String> {
    shard.set_date(DATE_MS + 40 * DAY_US / 1_000);
    shard.idle(DAY_US);
    let page = shard.periods_page(JANUARY, None, 99);
    assert!(page.is_complete && page.periods.len() == shard.closed().len());
    page.periods.into_iter().map(|period| period.key).collect()
}

#[test]
fn an_address_is_limited_but_keeps_no_period() {
    for (format, lines) in [(Format::NINE, 3), (Format::TEN, 0)] {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(13, "10/month", &[("free", "10/month")]));
        for address in ADDRESSES {
            check_key(&mut shard, address, 10, Some("free"));
            assert!(!shard.checks(&[("api", address, 1)]).allowed);
        }
        assert_eq!(invoiced(&mut shard).len(), lines);
        assert_eq!(shard.rows_of(Kind::Period), lines);
    }
}

#[test]
fn a_key_that_stands_for_an_address_keeps_no_period_until_a_customer_uses_it() {
    let mut shard = Shard::dated(quota_keeping_periods(13, "10/month", &[]));
    for key in ["ip-192.0.2.1", "shared"] {
        let mut reserving = CheckItem { key: key.into(), ..item(2, None, Some(SECOND)) };
        reserving.options.is_address = true;
        assert!(result_of(shard.check_items(vec![reserving], Some(key))).allowed);
    }
    shard.idle(2 * SECOND);
    check_key(&mut shard, "shared", 1, None);
    assert_eq!(invoiced(&mut shard), ["shared"]);
}

#[test]
fn an_address_with_a_plan_credits_or_overage_is_a_customer() {
    let mut shard = Shard::dated(quota_keeping_periods(13, "10/month+5", &[("pro", "100/month")]));
    let assign = |shard: &mut Shard, key: &str, plan| {
        let mut command = assigning(plan, AssignmentUpdate::Keep);
        command.changes[0].key = key.into();
        shard.apply(command.into());
    };
    assign(&mut shard, "192.0.2.1", AssignmentUpdate::Set("pro".into()));
    check_key(&mut shard, "192.0.2.1", 1, None);
    shard.apply(AddCredits { key: "192.0.2.2".into(), ..adding("a", 3, None) }.into());
    check_key(&mut shard, "192.0.2.2", 13, None);
    check_key(&mut shard, "192.0.2.3", 11, None);
    for key in ["192.0.2.4", "192.0.2.5", "app:2.1.0.7", "org:17::42"] {
        check_key(&mut shard, key, 1, None);
    }
    for plan in [AssignmentUpdate::Set("pro".into()), AssignmentUpdate::Remove] {
        assign(&mut shard, "192.0.2.4", plan);
        check_key(&mut shard, "192.0.2.4", 1, None);
    }
    assert_eq!(invoiced(&mut shard), ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "app:2.1.0.7", "org:17::42"]);
}

#[test]
fn a_plan_for_an_address_adds_no_line_to_a_final_period() {
    let mut shard = Shard::dated(quota_keeping_periods(13, "10/month", &[("pro", "100/month")]));
    check_key(&mut shard, "192.0.2.1", 1, None);
    shard.set_date(DATE_MS + 40 * DAY_US / 1_000);
    assert!(shard.periods_page(JANUARY, None, 99).periods.is_empty());
    let mut command = assigning(AssignmentUpdate::Set("pro".into()), AssignmentUpdate::Keep);
    command.changes[0].key = "192.0.2.1".into();
    shard.apply(command.into());
    check_key(&mut shard, "192.0.2.1", 1, None);
    assert!(invoiced(&mut shard).is_empty());
}

#[test]
fn a_period_in_which_every_call_was_free_leaves_no_line() {
    for (format, then, lines) in [(Format::NINE, 0, 1), (Format::TEN, 0, 0), (Format::TEN, 1, 1)] {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(13, "10/month", &[]));
        shard.reserve("r", 5, SECOND);
        shard.settle_at("r", 0);
        shard.check_with_id(2, "c");
        shard.refund(2, "c");
        shard.check(then);
        assert_eq!(invoiced(&mut shard).len(), lines, "format {format}");
    }
}

#[test]
fn a_slow_failure_is_refunded_until_its_period_is_final() {
    for (format, minutes, left) in [(Format::NINE, 2, 0), (Format::TEN, 14, 15), (Format::TEN, 16, 0)] {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(13, "10/month", &[]));
        shard.add_credits("a", 5, None);
        shard.check_with_id(15, "c");
        shard.idle(minutes * 60 * SECOND);
        assert_eq!(shard.refund(15, "c"), shard.refund(15, "c"));
        assert_eq!(shard.peek(0).remaining, left, "format {format} after {minutes} minutes");
    }
    let mut shard = Shard::dated(quota_keeping_periods(13, "10/month", &[]));
    shard.add_credits("a", 5, None);
    shard.check_with_id(15, "c");
    shard.set_date(DATE_MS + 40 * DAY_US / 1_000);
    shard.idle(120 * SECOND);
    assert_eq!((shard.refund(15, "c"), shard.peek(0).remaining), (RefundReply::Forgotten, 10));
}

#[test]
fn an_id_passes_for_free_no_longer_than_a_minute_although_it_can_be_refunded() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    shard.check_with_id(4, "c");
    shard.idle(61 * SECOND);
    shard.check_with_id(4, "c");
    assert_eq!(shard.peek(0).remaining, 2);
}

#[test]
fn credits_outlast_the_deletion_of_a_quota_that_has_become_a_rate() {
    for (format, credits) in [(Format::NINE, 0), (Format::TEN, 500)] {
        let mut shard = Shard::dated_at(format, quota("10/month", &[]));
        shard.add_credits("a", 500, None);
        shard.policy("api", bucket("10/s", &[]));
        let (from, to) = (shard.revision, shard.revision + 1);
        let changes = vec![PolicyChange { name: "api".into(), revision: to, policy: None, restorable: vec![1] }];
        shard.apply(CopyPolicies { from, to, changes }.into());
        shard.revision = to;
        shard.idle(2 * DAY_US);
        shard.policy("api", bucket("10/s", &[]));
        shard.policy("api", quota("10/month", &[]));
        assert_eq!(shard.peek(0).remaining, 10 + credits, "format {format}");
    }
}
