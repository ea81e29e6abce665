//! Example-based tests of plans and assignments.

mod bans;
mod crashes;
mod credits;
mod customers;
mod dates;
mod deletions;
mod edits;
mod exports;
mod generations;
mod holds;
mod invoices;
mod leases;
mod periods;
mod purchases;
mod quotas;
mod results;
mod rows;
mod waits;

use onceward_core::{
    codec::keys::Kind,
    command::Reply,
    limits::{bounds::ASSIGNMENTS_MAX, *},
};

use crate::kit::{Shard, ahead::SECOND, billing::*, plans::*, webhooks::DAY_US};

/// Returns a bucket, a window and a quota that allow 10, or 100 with the plan `pro`.
fn each_kind() -> [Shard; 3] {
    let plans = [("pro", "100/day"), ("free", "10/day")];
    let window = draft("sliding_window", "10/day", &plans).validate().unwrap();
    [bucket("10/day", &plans), window, quota("10/day", &plans)].map(Shard::dated)
}

fn window(rate: &str) -> PolicySpec {
    draft("sliding_window", rate, &[]).validate().unwrap()
}

/// Returns what a read of the key's usage shows.
fn last_used(shard: &mut Shard) -> ItemResult {
    let options = ItemOptions { plan: PlanChoice::LastUsed, ..ItemOptions::default() };
    result_of(shard.peek_item(CheckItem { options, ..item(0, None, None) }))
}

fn rows_after(shard: &mut Shard, us: u64, kind: Kind) -> usize {
    shard.now += us;
    shard.expire();
    shard.rows_of(kind)
}

fn usage(result: ItemResult) -> Usage {
    *result.usage.unwrap()
}

fn keys_of(page: Vec<(String, Assignment)>) -> Vec<String> {
    page.into_iter().map(|(key, _)| key).collect()
}

#[test]
fn plan_upgrade_applies_at_once_and_a_downgrade_keeps_the_usage() {
    for mut shard in each_kind() {
        assert!(shard.check(10).allowed && !shard.check(1).allowed);
        shard.assign(Some("pro"));
        assert_eq!(shard.check(20).remaining, 70);
        shard.assign(None);
        let denied = shard.check(1);
        assert_eq!((denied.allowed, denied.limit, denied.remaining, usage(denied).used), (false, 10, 0, 30));
        shard.assign(Some("pro"));
        assert_eq!(shard.peek(0).remaining, 70);
    }
}

#[test]
fn alternating_between_two_plans_gains_no_tokens() {
    for mut shard in each_kind() {
        let plans = ["free", "pro"].into_iter().cycle().take(400);
        assert_eq!(plans.filter(|plan| shard.check_under(plan, 1).allowed).count(), 100);
    }
}

#[test]
fn assignment_survives_reset_and_expiry_and_a_deleted_plan_falls_back_to_the_default() {
    let mut shard = Shard::dated(bucket("10/s", &[("pro", "100/s")]));
    shard.assign(Some("pro"));
    shard.check(60);
    shard.reset();
    assert_eq!(shard.check(1).remaining, 99);
    shard.now += DAY_US;
    shard.expire();
    assert_eq!((shard.rows_of(Kind::Bucket), shard.check(1).remaining), (0, 99));
    shard.policy("api", bucket("10/s", &[]));
    assert_eq!([shard.check(1).limit, shard.check_under("pro", 1).limit], [10, 10]);
    shard.policy("api", bucket("10/s", &[("pro", "50/s")]));
    assert_eq!(shard.check(1).limit, 50);
}

#[test]
fn check_that_names_an_unknown_plan_fails_unless_the_plan_is_optional() {
    let mut shard = Shard::dated(bucket("10/s", &[("pro", "100/s"), ("max", "500/s")]));
    let refusal = LimitRefusal::PlanNotFound { policy: "api".into(), plan: "gold".into() };
    assert_eq!(shard.check_items(vec![item(1, Some("gold"), None)], None), CheckReply::Refused(refusal));
    let limit_under = |shard: &mut Shard, plan| {
        let options = ItemOptions { plan, ..ItemOptions::default() };
        result_of(shard.peek_item(CheckItem { options, ..item(1, None, None) })).limit
    };
    shard.check_under("max", 1);
    assert_eq!([PlanChoice::Assigned, PlanChoice::LastUsed].map(|plan| limit_under(&mut shard, plan)), [10, 500]);
    shard.assign(Some("pro"));
    let plans = [PlanChoice::IfKnown("gold".into()), PlanChoice::IfKnown("max".into()), PlanChoice::LastUsed];
    assert_eq!(plans.map(|plan| limit_under(&mut shard, plan)), [100, 500, 100]);
}

#[test]
fn switching_to_a_denying_plan_and_back_gains_no_tokens() {
    let plans = [("pro", "100/day"), ("closed", "deny")];
    for mut shard in [bucket("deny", &plans), quota("deny", &plans)].map(Shard::dated) {
        for (plan, remaining) in [(None, 60), (Some("closed"), 20)] {
            shard.assign(plan);
            let denied = shard.check(1);
            assert_eq!((denied.allowed, denied.limit, denied.retry_after_us), (false, 0, None));
            shard.assign(Some("pro"));
            assert_eq!(shard.check(40).remaining, remaining);
        }
    }
}

#[test]
fn a_bucket_that_leaves_a_denied_plan_refills_at_the_rate_of_its_new_one() {
    let mut shard = Shard::dated(bucket("1000/day", &[("pro", "50/s:500")]));
    shard.check_under("pro", 500);
    shard.policy("api", bucket("1000/day", &[("pro", "deny")]));
    assert_eq!(shard.check(100).remaining, 400);
    shard.now += SECOND;
    assert_eq!(shard.peek(0).remaining, 400);
}

#[test]
fn assignments_are_imported_atomically_listed_and_deleted_with_their_policy() {
    let spec = || bucket("10/s", &[("pro", "100/s")]);
    let mut shard = Shard::dated(spec());
    let change = |key: usize, plan: &str| AssignmentChange {
        key: format!("{key:04}"),
        plan: AssignmentUpdate::Set(plan.into()),
        anchor: AssignmentUpdate::Keep,
    };
    let import = |created_revision, changes| AssignCommand { policy: "api".into(), created_revision, changes }.into();
    let reply = shard.apply(import(1, vec![change(0, "pro"), change(1, "gold")]));
    assert!(matches!(reply, Reply::Assign(Some(LimitRefusal::PlanNotFound { .. }))), "{reply:?}");
    assert_eq!(shard.rows_of(Kind::Assignment), 0);

    let keys = 2 * ASSIGNMENTS_MAX + 5;
    shard.apply(import(1, (0..keys).map(|key| change(key, "pro")).collect()));
    assert_eq!((shard.rows_of(Kind::Assignment), shard.rows_of(Kind::Bucket), shard.rows.expiry.len()), (keys, 0, 0));
    let page = |after: Option<&str>| AssignmentSelector::Page { after: after.map(str::to_owned), limit: 2 };
    assert_eq!(keys_of(shard.assignments(page(None))), ["0000", "0001"]);
    let longest = shard.assignments(AssignmentSelector::Page { after: None, limit: u32::MAX });
    assert_eq!(longest.len(), ASSIGNMENTS_MAX + 1, "one more tells whether a further page exists");
    assert_eq!(keys_of(shard.assignments(page(Some("0001")))), ["0002", "0003"]);

    // The shard has missed the deletion, and only sees that the policy was created again.
    shard.policy_of_creation("api", spec(), 2);
    assert_eq!(shard.checks(&[("api", "0001", 1)]).results[0].limit, 10);
    assert!(matches!(shard.apply(import(1, vec![change(1, "pro")])), Reply::Assign(Some(_))));
    shard.apply(import(2, vec![change(7, "pro")]));
    for left in [ASSIGNMENTS_MAX + 6, 6, 1, 1] {
        shard.now += 1;
        shard.expire();
        assert_eq!(shard.rows_of(Kind::Assignment), left);
    }
    assert_eq!(keys_of(shard.assignments(page(None))), ["0007"]);
}

#[test]
fn unassigned_plan_is_no_longer_shown_in_usage() {
    let mut shard = Shard::dated(bucket("deny", &[("pro", "1/h:10")]));
    let shown = |shard: &mut Shard| usage(last_used(shard)).plan;
    shard.assign(Some("pro"));
    shard.check(4);
    shard.assign(None);
    assert_eq!(shown(&mut shard), None);
    assert_eq!(shard.check_under("pro", 1).remaining, 5);
    assert_eq!(shown(&mut shard).as_deref(), Some("pro"));
    shard.reset();
    assert_eq!(shown(&mut shard).as_deref(), Some("pro"), "a reset keeps the plan");
    shard.assign(Some("pro"));
    shard.assign(None);
    shard.reset();
    assert_eq!(shown(&mut shard), None, "and it brings none back");
}
