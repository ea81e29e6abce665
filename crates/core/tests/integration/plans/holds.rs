//! Tests that a logged hold always ends with the outcome of its check, no matter who ends it or how late.

use onceward_core::{cluster::ShardId, command::Command, time::ShardTime};

use super::*;

fn deciding(attempt: u128) -> Command {
    let check = CheckCommand { items: vec![item(3, None, None)], request_id: Some("1".into()) };
    DecideCommand { id: HoldId(1), attempt, holders: vec![ShardId(2)], check }.into()
}

fn overdue(shard: &mut Shard) -> Vec<OverdueCheck> {
    shard.expire();
    OverdueCheck::list_page(&shard.rows, None, 10, ShardTime(shard.now))
        .unwrap()
        .into_iter()
        .map(|(_, it)| it)
        .collect()
}

fn is_allowed(reply: Reply) -> bool {
    matches!(reply, Reply::Hold(HoldReply::Decided(Decision { allowed: true, .. })))
}

#[test]
fn a_hold_waits_for_its_outcome_and_a_retry_shares_it() {
    for (spec, lease_us) in
        [(quota("10/month", &[]), None), (bucket("1/365d:10", &[]), None), (quota("10/month", &[]), Some(SECOND))]
    {
        for is_admitted in [false, true] {
            let mut shard = Shard::dated(spec.clone());
            assert!(is_allowed(shard.apply(holding(1, 7, item(3, None, lease_us)))));
            assert_eq!(overdue(&mut shard), []);
            shard.now += 3 * DAY_US;
            assert!(is_allowed(shard.apply(holding(1, 8, item(3, None, lease_us)))));
            assert_eq!(
                overdue(&mut shard),
                [OverdueCheck::Hold { id: HoldId(1), attempts: vec![7], decider: ShardId(2) }]
            );
            assert_eq!(attempts_with_holds(&shard.rows).unwrap(), [7, 8].into());
            assert!(shard.end_hold(1, 7, false) && !shard.end_hold(1, 7, true));
            assert_eq!(shard.peek(0).remaining, 7, "the retry may still be admitted");
            assert!(shard.end_hold(1, 8, is_admitted));
            assert_eq!((shard.peek(0).remaining, overdue(&mut shard)), (if is_admitted { 7 } else { 10 }, vec![]));
        }
    }
}

#[test]
fn decider_remembers_an_admission_until_told_to_forget_and_a_fence_aborts_an_attempt() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    assert_eq!(shard.apply(FenceCommand { attempt: 7 }.into()), Reply::Fence(false));
    shard.apply(ForgetOutcome { attempt: 7 }.into());
    shard.now += HOUR_US;
    assert_eq!(overdue(&mut shard), []);
    assert_eq!((shard.apply(deciding(7)), shard.peek(0).remaining), (Reply::Hold(HoldReply::Aborted), 10));

    assert!(is_allowed(shard.apply(deciding(8))));
    shard.now += 3 * DAY_US;
    assert_eq!(overdue(&mut shard), [OverdueCheck::Admission { id: HoldId(1), attempt: 8, holders: vec![ShardId(2)] }]);
    assert_eq!(shard.apply(FenceCommand { attempt: 8 }.into()), Reply::Fence(true));
    shard.apply(ForgetOutcome { attempt: 8 }.into());
    assert_eq!((overdue(&mut shard), shard.rows_of(Kind::Outcome)), (vec![], 0));
}

#[test]
fn a_refund_waits_for_the_commit_of_its_check() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    shard.apply(holding(1, 7, item(3, None, None)));
    assert_eq!(shard.refund(3, "1"), RefundReply::AwaitsHold);
    shard.end_hold(1, 7, true);
    // This retry takes nothing, so its hold must not admit another attempt after the refund.
    assert!(is_allowed(shard.apply(holding(1, 8, item(3, None, None)))));
    assert_eq!(shard.refund(3, "1"), RefundReply::Refunded { credited: 3, limit: 10, remaining: 10 });
    assert_eq!(shard.apply(holding(1, 9, item(3, None, None))), Reply::Hold(HoldReply::Busy));
}

#[test]
fn a_hold_has_a_bounded_number_of_attempts() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    let held = (0..100).filter(|&attempt| is_allowed(shard.apply(holding(1, attempt, item(3, None, None)))));
    assert_eq!((held.count(), shard.peek(0).remaining), (bounds::HOLD_ATTEMPTS_MAX, 7));
}

#[test]
fn check_waits_for_a_hold_only_if_it_would_fit_without_the_hold() {
    let rates = [bucket("10/day", &[]), window("10/day"), quota("10/day", &[])];
    let with_leases =
        rates.iter().chain([&slots("10", &[])]).map(|spec| (spec.clone(), Some(SECOND))).collect::<Vec<_>>();
    for (spec, lease_us) in rates.map(|spec| (spec, None)).into_iter().chain(with_leases) {
        let mut shard = Shard::dated(spec);
        shard.reserve("r", 3, SECOND);
        shard.apply(holding(1, 7, item(5, None, lease_us)));
        let waits = |cost| matches!(shard.peek_item(item(cost, None, None)), CheckReply::AwaitsHolds(_));
        assert_eq!([2, 3, 7, 8].map(waits), [false, true, true, false]);
    }
}

#[test]
fn hold_is_shared_only_by_retries_of_the_same_check() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    let items = vec![item(3, None, None), CheckItem::new("api", "other", 1)];
    let hold = HoldCommand { id: HoldId(1), attempt: 7, decider: ShardId(2), items, request_id: Some("1".into()) };
    let again = |hold: &HoldCommand| Command::from(HoldCommand { attempt: 8, ..hold.clone() });
    let busy = Reply::Hold(HoldReply::Busy);
    shard.check_with_id(3, "1");
    assert!(is_allowed(shard.apply(hold.clone().into())));
    assert_eq!(shard.apply(again(&HoldCommand { decider: ShardId(3), ..hold.clone() })), busy);
    assert_eq!(shard.apply(holding(1, 8, item(3, None, None))), busy);
    assert_eq!(shard.refund(4, "1"), RefundReply::CostMismatch { admitted_cost: 3 });
    shard.refund(3, "1");
    assert_eq!(shard.apply(again(&hold)), busy, "one of its keys has to be charged anew");
}

#[test]
fn a_hold_is_overdue_a_second_after_its_oldest_attempt() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    shard.apply(holding(1, 7, item(3, None, None)));
    shard.now += SECOND / 2;
    shard.apply(holding(1, 8, item(3, None, None)));
    shard.end_hold(1, 7, false);
    shard.now += bounds::OVERDUE_US - 1;
    assert_eq!(overdue(&mut shard), []);
    shard.now += 1;
    assert_eq!(overdue(&mut shard), [OverdueCheck::Hold { id: HoldId(1), attempts: vec![8], decider: ShardId(2) }]);
}

#[test]
fn fence_lasts_a_day_even_if_its_attempt_was_admitted_and_forgotten() {
    let mut shard = Shard::dated(quota("10/month", &[]));
    shard.apply(deciding(7));
    shard.apply(ForgetOutcome { attempt: 7 }.into());
    shard.apply(FenceCommand { attempt: 7 }.into());
    let rows = [2 * SECOND, bounds::FENCE_US - 2 * SECOND - 1, 1].map(|us| rows_after(&mut shard, us, Kind::Outcome));
    assert_eq!(rows, [1, 1, 0]);
}

#[test]
fn an_abort_cancels_no_lease_but_its_own() {
    let mut shard = Shard::dated(slots("1", &[]));
    shard.policy("other", slots("1", &[]));
    let slot = || item(1, None, Some(60 * SECOND));
    let of_other = |shard: &mut Shard| {
        result_of(shard.check_items(vec![CheckItem { policy: "other".into(), ..slot() }], Some("1"))).allowed
    };
    assert!(of_other(&mut shard));
    shard.apply(holding(1, 7, slot()));
    shard.end_hold(1, 7, false);
    assert!(shard.peek(0).remaining == 1 && of_other(&mut shard));

    shard.apply(holding(1, 8, slot()));
    shard.policy_of_creation("api", slots("1", &[]), 2);
    shard.reserve("1", 1, 60 * SECOND);
    shard.end_hold(1, 8, false);
    assert_eq!((shard.peek(0).remaining, shard.settle_at("1", 1).remaining), (0, 1));
}
