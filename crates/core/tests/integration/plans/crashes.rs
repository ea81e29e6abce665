//! Tests of the debit that a leader crash costs a key whose plan, override or debt changes around the same time.

use onceward_core::format::Format;

use super::*;

/// Returns a policy with an optional override for the key `k`. Its advance is 1 by default, and 10 under the plan
/// `pro`.
fn with_override(rate: Option<(&str, u64)>) -> PolicySpec {
    let mut spec = bucket("1/s:8", &[("pro", "1/s:80")]);
    spec.overrides
        .extend(rate.map(|(rate, burst)| ("k".into(), Override::Limit { rate: rate.parse().unwrap(), burst })));
    spec
}

#[test]
fn switching_plans_repeatedly_after_a_crash_causes_no_debt() {
    let mut shard = Shard::dated(bucket("1/s:40", &[("free", "1/s:40"), ("pro", "1/s:80")]));
    shard.change_leader();
    for plan in ["free", "pro"].into_iter().cycle().take(200) {
        shard.check_under(plan, 1);
    }
    shard.now += 82 * SECOND;
    assert!(shard.check_under("pro", 80).allowed);
}

#[test]
fn key_that_alternates_between_plans_pays_the_crash_debit_once() {
    let mut shard = Shard::dated(bucket("1000/min", &[("a", "1000/min"), ("b", "1600/min")]));
    shard.crash_and_recover();
    shard.now += 3 * SECOND;
    assert!((0..100).all(|turn| shard.check_under(["a", "b"][turn % 2], 1).allowed));
}

#[test]
fn settlement_that_causes_debt_waits_for_the_previous_leaders_lease_to_end() {
    let mut shard = Shard::dated(bucket("1/s:80", &[]));
    shard.reserve("r", 1, 60 * SECOND);
    shard.change_leader();
    assert_eq!(
        shard.lease("r", LeaseAction::Settle { cost: Some(80) }),
        LeaseOutcome::Refused(LimitRefusal::DebtWaits)
    );
    shard.now += 2 * SECOND;
    assert_eq!(usage(shard.settle_at("r", 80)).debt, 10);
}

#[test]
fn settlement_that_fits_despite_the_debit_does_not_wait_and_debits_add_to_debt() {
    let mut shard = Shard::dated(bucket("1/s:80", &[]));
    shard.reserve("fits", 1, 60 * SECOND);
    shard.reserve("owes", 1, 60 * SECOND);
    shard.change_leader();
    assert_eq!(shard.settle_at("fits", 69).remaining, 0);
    shard.now += 2 * SECOND;
    shard.ahead(AnswerAheadCommand::Open);
    assert_eq!(usage(shard.settle_at("owes", 8)).debt, 5);
    shard.crash_and_recover();
    assert_eq!(usage(shard.peek(0)).debt, 5 - 2 + 10);
}

#[test]
fn plan_switch_after_a_crash_pays_the_new_plans_advance_once() {
    let mut shard = Shard::dated(bucket("1/s:40", &[("free", "1/s:40"), ("pro", "1/s:80")]));
    shard.crash_and_recover();
    assert_eq!(["free", "pro", "free", "pro"].map(|plan| shard.check_under(plan, 1).remaining), [34, 63, 22, 61]);
}

#[test]
fn key_without_a_row_keeps_its_debit_when_assigned_a_plan() {
    let mut shard = Shard::dated(bucket("1/s:80", &[("small", "1/s:16")]));
    shard.crash_and_recover();
    shard.assign(Some("small"));
    assert_eq!(shard.peek(0).remaining, 16 - 10 - 2);
}

#[test]
fn key_without_a_row_starts_an_override_with_the_lowest_level_of_any_plan() {
    let mut shard = Shard::dated(with_override(None));
    shard.crash_and_recover();
    shard.policy("api", with_override(Some(("1/s", 100))));
    assert_eq!(shard.check_under("pro", 0).remaining, 7);
}

#[test]
fn format_3_considers_only_the_assigned_plan_when_a_key_gets_an_override() {
    for (format, remaining) in [(Format::THREE, 100), (Format::NEWEST, 70)] {
        let mut spec = bucket("1/s:4", &[("pro", "1/s:80")]);
        let mut shard = Shard::dated_at(format, spec.clone());
        shard.crash_and_recover();
        spec.overrides.insert("k".into(), Override::Limit { rate: "1/s".parse().unwrap(), burst: 100 });
        shard.policy("api", spec);
        assert_eq!(shard.check_under("pro", 0).remaining, remaining);
    }
}

#[test]
fn key_without_a_row_uses_the_plan_of_its_next_check_when_its_override_is_removed() {
    for (crashes, remaining) in [(1, 35), (2, 32)] {
        let mut shard = Shard::dated(with_override(Some(("1/s", 40))));
        for left in (0..crashes).rev() {
            shard.crash_and_recover();
            shard.policy("api", with_override((left > 0).then_some(("1/s", 40))));
        }
        assert_eq!(shard.check_under("pro", 0).remaining, remaining);
    }
}

#[test]
fn key_with_a_row_returns_to_its_previous_plan_when_its_override_is_removed() {
    let mut shard = Shard::dated(with_override(Some(("1/s", 40))));
    shard.check_under("pro", 30);
    shard.crash_and_recover();
    shard.policy("api", with_override(None));
    assert_eq!(usage(shard.check(1)).used, 80 - 7);
}

#[test]
fn policy_edit_keeps_each_plans_debit_and_adds_none() {
    for (before, remaining) in [("1/s:80", 70), ("1/s:4", 80)] {
        let mut shard = Shard::dated(bucket("1/s:4", &[("pro", before)]));
        shard.crash_and_recover();
        shard.policy("api", bucket("1/s:4", &[("pro", "2/s:80")]));
        assert_eq!(shard.check_under("pro", 0).remaining, remaining);
    }
}

#[test]
fn bucket_row_with_an_unknown_plan_is_kept_for_a_day() {
    for (plans, rows) in [(&[("pro", "1/s:80")][..], [1, 0]), (&[], [0, 0])] {
        let mut shard = Shard::dated(PolicySpec {
            overrides: with_override(Some(("1/s", 40))).overrides,
            ..bucket("1/s:8", plans)
        });
        shard.crash_and_recover();
        shard.policy("api", bucket("1/s:8", plans));
        assert_eq!([HOUR_US, 23 * HOUR_US].map(|us| rows_after(&mut shard, us, Kind::Bucket)), rows);
    }
}

#[test]
fn bucket_row_with_an_unknown_plan_is_kept_beyond_a_day_until_it_is_full() {
    let mut shard = Shard::dated(with_override(None));
    shard.crash_and_recover();
    shard.policy("api", with_override(Some(("1/30d", 100))));
    assert_eq!(rows_after(&mut shard, DAY_US, Kind::Bucket), 1);
}
