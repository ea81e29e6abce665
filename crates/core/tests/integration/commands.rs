//! Example-based tests of each rate-limit command.

use onceward_core::{
    command::*,
    limits::*,
    replay::{ABORTED_ATTEMPTS_MAX, GRANTS_MAX},
    time::ShardTime,
};

use crate::kit::{MemoryRows, Shard, denying, items_of, sliding_window, token_bucket};

const SECOND_US: u64 = 1_000_000;

fn decided(reply: CheckReply) -> Decision {
    match reply {
        CheckReply::Decided(decision) => decision,
        other => panic!("{other:?}"),
    }
}

#[test]
fn costs_on_the_same_bucket_add_up() {
    let mut shard = Shard::with("1/h", 5);
    let decision = shard.checks(&[("api", "k", 2), ("api", "k", 2), ("api", "other", 5)]);
    assert!(decision.allowed);
    assert_eq!(decision.results.iter().map(|result| result.remaining).collect::<Vec<_>>(), [1, 1, 0]);
    let reply = shard.check_as(CheckMode::Enforce, &[("api", "x", 3), ("api", "x", 3)], None);
    let exceeds = LimitRefusal::CostExceedsBurst { policy: "api".into(), key: "x".into(), cost: 6, burst: 5 };
    assert_eq!(reply, CheckReply::Refused(exceeds));
}

#[test]
fn unknown_policy_rejects_the_whole_check() {
    let mut shard = Shard::with("1/h", 5);
    let before = shard.rows.clone();
    let reply = shard.check_as(CheckMode::Enforce, &[("api", "k", 1), ("nope", "k", 1)], None);
    assert_eq!(reply, CheckReply::Refused(LimitRefusal::PolicyNotFound { policy: "nope".into() }));
    assert_eq!(shard.rows, before);
}

#[test]
fn exempt_keys_are_never_counted_and_denied_ones_never_allowed() {
    let mut spec = denying(denying(token_bucket("1/h", 2), "bad"), "internal-rogue");
    spec.exempt = Exemptions::from(vec!["health".into(), "internal-*".into()]);
    let mut shard = Shard::data();
    shard.policy("api", spec);
    let before = shard.rows.clone();
    for key in ["health", "internal-7", "internal-"] {
        let decision = shard.checks(&[("api", key, 1_000)]);
        assert!(decision.allowed && decision.results[0].exempt);
    }
    for key in ["bad", "internal-rogue"] {
        let denied = shard.checks(&[("api", key, 1)]).results.remove(0);
        assert_eq!((denied.allowed, denied.limit, denied.remaining, denied.retry_after_us), (false, 0, 0, None));
        assert!(!shard.checks(&[("api", key, 1_000)]).allowed);
    }
    assert_eq!(shard.rows, before);
}

#[test]
fn peek_reports_what_a_check_would_decide_and_the_current_remainder() {
    let mut shard = Shard::with("1/s", 5);
    shard.check(3);
    for (cost, allowed) in [(0, true), (2, true), (3, false)] {
        let peeked = shard.peek(cost);
        assert_eq!((peeked.allowed, peeked.remaining), (allowed, 2), "for a cost of {cost}");
    }
    // A peek uses the caller's clock, not the time of the last write.
    shard.now += SECOND_US;
    assert_eq!((shard.peek(3).allowed, shard.peek(3).remaining), (true, 3));
    let admitted = decided(shard.check_with_id(3, "id"));
    assert_eq!(decided(shard.check_as(CheckMode::Peek, &[("api", "k", 3)], Some("id"))), admitted);
}

#[test]
fn peek_counts_tokens_held_by_an_earlier_attempt_of_the_same_request_as_available() {
    let mut shard = Shard::with("1/h", 5);
    let items = [("api", "k", 5)];
    let held = shard.hold_with_id(1, 1, &items, SECOND_US, Some("a"));
    let peek =
        |id: &str, hold| PeekQuery { items: items_of(&items), request_id: Some(id.into()), hold: Some(HoldId(hold)) };
    let ask = |peek: PeekQuery| {
        peek.answer(&shard.rows, &mut DecodedPolicies::default(), None, ShardTime(shard.now)).unwrap()
    };
    assert_eq!(HoldReply::from(ask(peek("a", 1))), held);
    assert!(matches!(ask(peek("a", 2)), CheckReply::AwaitsHolds(_)));
    assert!(matches!(ask(peek("b", 1)), CheckReply::AwaitsHolds(_)));
}

/// One token is left, and three are held and may be released.
#[test]
fn check_waits_instead_of_being_denied_when_only_other_holds_block_it() {
    for spec in [token_bucket("1/h", 5), sliding_window("5/h")] {
        let mut shard = Shard::data();
        shard.policy("api", denying(spec, "bad"));
        shard.check(1);
        shard.hold(1, 1, &[("api", "k", 3)], SECOND_US);
        let before = shard.rows.clone();
        for (items, awaits) in [
            (vec![("api", "k", 4)], true),
            (vec![("api", "k", 5)], false),
            (vec![("api", "k", 2), ("api", "other", 1)], true),
            (vec![("api", "k", 2), ("api", "bad", 1)], false),
        ] {
            for mode in [CheckMode::Enforce, CheckMode::Peek] {
                let reply = shard.check_as(mode, &items, None);
                assert_eq!(matches!(reply, CheckReply::AwaitsHolds(_)), awaits, "{mode:?} {items:?}: {reply:?}");
                assert!(!crate::kit::decision(reply).allowed);
            }
            assert_eq!(matches!(shard.hold(2, 2, &items, SECOND_US), HoldReply::AwaitsHolds(_)), awaits);
        }
        assert_eq!(shard.rows, before, "nothing was taken");
        shard.settle(1, 1, false);
        assert!(shard.check(4).allowed);
    }
}

/// A hold may last an hour before it expires, but most holds are settled at once.
#[test]
fn unsettled_hold_does_not_lengthen_retry_after() {
    let mut shard = Shard::with("1/s", 2);
    shard.check(1);
    shard.hold(1, 1, &[("api", "k", 1)], 3_600 * SECOND_US);
    let denied = shard.check(2);
    assert_eq!((denied.retry_after_us, denied.reset_after_us), (Some(2 * SECOND_US), 2 * SECOND_US));
    shard.settle(1, 1, true);
    assert_eq!(shard.check(2), denied);
}

#[test]
fn admitted_request_id_is_deduplicated_for_sixty_seconds() {
    let mut shard = Shard::with("1/h", 5);
    let first = shard.check_with_id(2, "a");
    shard.now += 60 * SECOND_US - 1;
    assert_eq!(shard.check_with_id(2, "a"), first);
    let reused = LimitRefusal::RequestIdReused { policy: "api".into(), key: "k".into(), admitted_cost: 2 };
    assert_eq!(shard.check_with_id(1, "a"), CheckReply::Refused(reused));
    assert_eq!(shard.peek(0).remaining, 3);
    // The request id has expired although its row is still there. Its new use is remembered for another sixty seconds.
    shard.now += 1;
    assert_eq!(shard.refund(2, "a"), RefundReply::Forgotten);
    assert_eq!(decided(shard.check_with_id(1, "a")).results[0].remaining, 2);
    assert_eq!(shard.expire(), 1);
    assert_eq!(decided(shard.check_with_id(1, "a")).results[0].remaining, 2);
}

#[test]
fn denials_are_not_deduplicated_and_a_retry_is_charged_only_for_new_items() {
    let mut shard = Shard::with("1/s", 2);
    shard.policy("ip", token_bucket("1/s", 2));
    shard.check(2);
    assert!(!decided(shard.check_with_id(1, "a")).allowed);
    shard.now += SECOND_US;
    assert!(decided(shard.check_with_id(1, "a")).allowed);
    let both = shard.check_as(CheckMode::Enforce, &[("api", "k", 1), ("ip", "x", 1)], Some("a"));
    let both = decided(both);
    assert!(both.allowed, "api's bucket is empty, but the id was admitted there");
    assert_eq!(both.results[1].remaining, 1);
    assert_eq!(shard.peek(0).remaining, 0);
}

/// Regression test: if a refunded request id were still remembered as admitted, it would pass again for free.
#[test]
fn refunded_request_id_can_be_charged_and_refunded_again() {
    let mut shard = Shard::with("1/d", 4);
    for cost in [4, 1, 3] {
        assert_eq!(decided(shard.check_with_id(cost, "a")).results[0].remaining, 4 - cost);
        assert_eq!(shard.peek(0).remaining, 4 - cost);
        // A partial refund is enough to make the id chargeable again. The rest stays charged until the reset.
        let refunded = RefundReply::Refunded { credited: 1, limit: 4, remaining: 5 - cost };
        assert_eq!(shard.refund(1, "a"), refunded);
        assert_eq!(shard.refund(1, "a"), refunded, "repeated, it credits nothing");
        assert_eq!(shard.peek(0).remaining, 5 - cost);
        shard.reset();
    }
    shard.check(4);
    assert!(!decided(shard.check_with_id(3, "a")).allowed, "nothing is left for it");
}

#[test]
fn refund_to_a_denied_key_is_available_once_the_denial_is_lifted() {
    let mut shard = Shard::with("1/d", 5);
    shard.check_with_id(3, "a");
    shard.policy("api", denying(token_bucket("1/d", 5), "k"));
    assert_eq!(shard.refund(3, "a"), RefundReply::Refunded { credited: 3, limit: 0, remaining: 0 });
    shard.policy("api", token_bucket("1/d", 5));
    assert_eq!(shard.peek(0).remaining, 5);
}

#[test]
fn refund_of_a_charge_from_before_a_reset_credits_nothing() {
    let mut shard = Shard::with("1/h", 5);
    shard.check_with_id(3, "a");
    shard.reset();
    // This also holds if the reset bucket was full and its row could have expired.
    shard.now += 30 * SECOND_US;
    shard.expire();
    assert_eq!(shard.check(4).remaining, 1);
    assert_eq!(shard.refund(3, "a"), RefundReply::Refunded { credited: 0, limit: 5, remaining: 1 });
}

#[test]
fn sliding_window_refund_credits_only_charges_still_in_the_window() {
    let mut shard = Shard::data();
    shard.policy("api", sliding_window("10/s"));
    shard.check_with_id(4, "a");
    shard.now += SECOND_US * 17 / 16;
    shard.check_with_id(6, "b");
    assert_eq!(shard.refund(4, "a"), RefundReply::Refunded { credited: 0, limit: 10, remaining: 4 });
    assert_eq!(shard.refund(5, "b"), RefundReply::Refunded { credited: 5, limit: 10, remaining: 9 });
    assert_eq!(shard.refund(4, "b"), RefundReply::CostMismatch { admitted_cost: 6 });
}

#[test]
fn hold_is_idempotent_and_abort_returns_its_tokens() {
    let mut shard = Shard::with("1/h", 5);
    let items = [("api", "k", 2), ("api", "k", 1)];
    let first = shard.hold(1, 1, &items, SECOND_US);
    assert_eq!(shard.hold(1, 1, &items, SECOND_US), first);
    assert_eq!(shard.peek(0).remaining, 2);
    assert!(shard.settle(1, 1, false).settled);
    assert!(!shard.settle(1, 1, false).settled);
    assert!(!shard.settle(1, 1, true).settled);
    assert_eq!(shard.peek(0).remaining, 5);
}

#[test]
fn a_denied_hold_takes_nothing() {
    let mut shard = Shard::with("1/h", 5);
    shard.check(4);
    let before = shard.rows.clone();
    let HoldReply::Decided(decision) = shard.hold(1, 1, &[("api", "new", 1), ("api", "k", 2)], SECOND_US) else {
        panic!("not decided");
    };
    assert!(!decision.allowed);
    assert_eq!(shard.rows, before);
}

#[test]
fn expired_hold_counts_as_spent() {
    let mut shard = Shard::with("1/h", 5);
    shard.hold(1, 1, &[("api", "k", 3)], SECOND_US);
    shard.now += SECOND_US;
    assert!(!shard.settle(1, 1, false).settled);
    assert_eq!(shard.peek(0).remaining, 2);
}

#[test]
fn retry_shares_the_hold_so_aborting_the_first_attempt_releases_nothing() {
    let mut shard = Shard::with("1/h", 5);
    let items = [("api", "k", 3)];
    let first = shard.hold(1, 1, &items, SECOND_US);
    shard.now += SECOND_US / 2;
    assert_eq!(shard.hold(1, 2, &items, SECOND_US), first);
    assert!(!shard.settle(1, 1, false).settled);
    assert_eq!(shard.hold(1, 1, &items, SECOND_US), HoldReply::Aborted);
    // The hold's lease runs from the newer attempt.
    shard.now += SECOND_US - 1;
    assert!(shard.settle(1, 2, true).settled);
    assert_eq!(shard.peek(0).remaining, 2);
}

/// Another shard may have admitted either attempt, whatever happens to the other attempt.
#[test]
fn shared_hold_is_released_only_when_both_attempts_have_aborted() {
    let (commit, abort) = (true, false);
    let orders: [(&[(u128, bool)], u64); 9] = [
        (&[(2, abort), (1, commit)], 2),
        (&[(1, commit), (2, abort)], 2),
        (&[(1, abort), (2, commit)], 2),
        (&[(2, commit), (1, abort)], 2),
        (&[(1, commit), (2, commit)], 2),
        (&[(1, abort), (2, abort)], 5),
        (&[(2, abort), (1, abort)], 5),
        (&[(1, abort)], 2),
        (&[(2, abort)], 2),
    ];
    for (order, remaining) in orders {
        let mut shard = Shard::with("1/h", 5);
        let items = [("api", "k", 3)];
        assert_eq!(shard.hold(1, 1, &items, SECOND_US), shard.hold(1, 2, &items, SECOND_US));
        let settled = order.iter().filter(|(attempt, spent)| shard.settle(1, *attempt, *spent).settled).count();
        assert_eq!(settled, usize::from(order.len() == 2), "{order:?}");
        shard.now += SECOND_US;
        assert_eq!(shard.peek(0).remaining, remaining, "{order:?}");
    }
}

#[test]
fn hold_shared_by_too_many_attempts_is_never_released() {
    for (attempts, remaining) in [(ABORTED_ATTEMPTS_MAX, 5), (ABORTED_ATTEMPTS_MAX + 1, 2)] {
        let mut shard = Shard::with("1/h", 5);
        let attempts = 0..attempts as u128;
        attempts.clone().for_each(|attempt| drop(shard.hold(1, attempt, &[("api", "k", 3)], SECOND_US)));
        for attempt in attempts {
            shard.settle(1, attempt, false);
        }
        assert_eq!(shard.peek(0).remaining, remaining);
    }
}

#[test]
fn an_abort_that_overtakes_its_hold_leaves_a_tombstone() {
    let mut shard = Shard::with("1/h", 5);
    assert!(!shard.settle(1, 1, false).settled);
    shard.now += 30 * SECOND_US;
    assert_eq!(shard.hold(1, 1, &[("api", "k", 1)], SECOND_US), HoldReply::Aborted);
    assert!(
        matches!(shard.hold(1, 2, &[("api", "k", 1)], SECOND_US), HoldReply::Decided(decision) if decision.allowed)
    );
    shard.now += 3_600 * SECOND_US;
    while shard.expire() > 0 {}
    assert!(!shard.rows.state.keys().any(|key| key[0] == 6), "hold rows expire");
}

#[test]
fn committed_hold_records_its_request_id() {
    let mut shard = Shard::with("1/h", 5);
    let items = [("api", "k", 2)];
    let HoldReply::Decided(decision) = shard.hold_with_id(1, 1, &items, SECOND_US, Some("a")) else { panic!() };
    // The request id is not remembered until the hold is settled.
    assert_eq!(shard.refund(2, "a"), RefundReply::Forgotten);
    assert!(shard.settle(1, 1, true).settled);
    assert_eq!(decided(shard.check_with_id(2, "a")), decision);
    assert_eq!(shard.hold_with_id(1, 2, &items, SECOND_US, Some("a")), HoldReply::Decided(decision));
    assert_eq!(shard.peek(0).remaining, 3);
    assert_eq!(shard.refund(2, "a"), RefundReply::Refunded { credited: 2, limit: 5, remaining: 5 });
}

#[test]
fn refunded_request_id_can_be_held_and_charged_again() {
    let mut shard = Shard::with("1/d", 5);
    let items = [("api", "k", 2)];
    for attempt in 1..4 {
        shard.hold_with_id(1, attempt, &items, SECOND_US, Some("a"));
        assert!(shard.settle(1, attempt, true).settled);
        assert_eq!(shard.peek(0).remaining, 3, "charged by attempt {attempt}");
        assert_eq!(shard.refund(2, "a"), RefundReply::Refunded { credited: 2, limit: 5, remaining: 5 });
    }
}

/// The hold's commit arrives after the response, when the admission that it retried has already been refunded.
#[test]
fn hold_that_retried_an_admission_does_not_restore_it_after_a_refund() {
    let mut shard = Shard::with("1/d", 5);
    shard.policy("ip", token_bucket("1/d", 5));
    shard.check_with_id(2, "a");
    shard.hold_with_id(1, 1, &[("ip", "x", 1), ("api", "k", 2)], SECOND_US, Some("a"));
    shard.refund(2, "a");
    let mut asked_again = shard.reopened();
    asked_again.hold_with_id(1, 2, &[("ip", "x", 1), ("api", "k", 2)], SECOND_US, Some("a"));
    assert_eq!(asked_again.peek(0).remaining, 3, "who joins the hold after the refund is charged");
    assert!(shard.settle(1, 1, true).settled);
    shard.check(3);
    assert_eq!(shard.refund(2, "a"), RefundReply::Refunded { credited: 2, limit: 5, remaining: 5 }, "as before");
    assert_eq!(shard.peek(0).remaining, 2, "nothing was taken under the id, so nothing comes back");
}

#[test]
fn hold_with_the_same_id_but_different_items_is_refused() {
    let mut shard = Shard::with("1/h", 5);
    shard.hold_with_id(1, 1, &[("api", "k", 2)], SECOND_US, Some("a"));
    let reply = shard.hold_with_id(1, 2, &[("api", "k", 3)], SECOND_US, Some("a"));
    assert!(matches!(reply, HoldReply::Refused(LimitRefusal::RequestIdReused { admitted_cost: 2, .. })));
}

#[test]
fn reset_bucket_is_full_once_its_outstanding_holds_have_aborted() {
    let window = sliding_window("5/h");
    for policy in [token_bucket("1/h", 5), window] {
        let mut shard = Shard::data();
        shard.policy("api", policy);
        shard.hold(1, 1, &[("api", "k", 3)], 10 * SECOND_US);
        shard.hold(2, 1, &[("api", "k", 1)], 10 * SECOND_US);
        shard.reset();
        assert_eq!(shard.peek(0).remaining, 1, "what is outstanding may yet be spent");
        shard.settle(1, 1, false);
        assert_eq!(shard.peek(0).remaining, 4);
        shard.reset();
        shard.settle(2, 1, true);
        assert_eq!(shard.peek(0).remaining, 4, "this one was spent");
    }
}

#[test]
fn exceeding_the_hold_limit_spends_the_hold_that_expires_first() {
    let (burst, held) = (1000, GRANTS_MAX as u64 + 1);
    let mut shard = Shard::with("1/365d", burst);
    for id in 0..u128::from(held) {
        assert!(matches!(shard.hold(id, 1, &[("api", "k", 1)], SECOND_US + id as u64), HoldReply::Decided(_)));
    }
    assert!(shard.settle(0, 1, false).settled);
    assert_eq!(shard.peek(0).remaining, burst - held);
    assert!(shard.settle(1, 1, false).settled);
    assert_eq!(shard.peek(0).remaining, burst - held + 1);
}

#[test]
fn recreated_policy_starts_with_full_buckets_and_no_request_ids() {
    let mut shard = Shard::with("1/h", 5);
    shard.check_with_id(5, "a");
    shard.copy("api", None);
    assert!(matches!(shard.check_with_id(5, "a"), CheckReply::Refused(LimitRefusal::PolicyNotFound { .. })));
    assert_eq!(shard.reset(), ResetReply::PolicyNotFound { policy: "api".into() });
    assert!(matches!(shard.refund(1, "a"), RefundReply::PolicyNotFound { .. }));
    shard.policy_of_creation("api", token_bucket("1/h", 5), 3);
    assert_eq!(shard.refund(5, "a"), RefundReply::Forgotten);
    assert_eq!(shard.check(1).remaining, 4);
}

#[test]
fn policy_copy_that_is_stale_or_skips_a_revision_changes_nothing() {
    let mut shard = Shard::with("1/h", 5);
    let before = shard.rows.clone();
    for (from, to) in [(2, 3), (0, 1), (0, 0)] {
        let change = PolicyChange { name: "api".into(), revision: to, policy: None, restorable: Vec::new() };
        let command = CopyPolicies { from, to, changes: vec![change] };
        assert_eq!(shard.apply(Command::CopyPolicies(command)), Reply::CopyPolicies { synced_revision: 1 });
    }
    assert_eq!(shard.rows, before);
    // A copy that begins at an earlier revision applies only the new changes.
    let policy = |revision, burst| {
        let name = PolicyName::parse("api").unwrap();
        let spec = token_bucket("1/h", burst);
        PolicyChange {
            restorable: Vec::new(),
            name: "api".into(),
            revision,
            policy: Some(Policy { name, revision, created_revision: 1, spec, placement: Default::default() }),
        }
    };
    let command = CopyPolicies { from: 0, to: 2, changes: vec![policy(1, 7), policy(2, 9)] };
    assert_eq!(shard.apply(Command::CopyPolicies(command)), Reply::CopyPolicies { synced_revision: 2 });
    assert_eq!(shard.peek(0).limit, 9);
}

#[test]
fn expiry_removes_only_buckets_that_are_full_and_due() {
    let mut shard = Shard::with("1/s", 10);
    shard.check(1);
    assert_eq!(shard.machine.next_expiry_due(&shard.rows).unwrap(), Some(ShardTime(shard.now + 61 * SECOND_US)));
    shard.now += 61 * SECOND_US - 1;
    assert_eq!(shard.expire(), 0);
    shard.check(10);
    shard.now += 1;
    assert_eq!(shard.expire(), 1, "it moved and is filed anew");
    assert_eq!(shard.machine.next_expiry_due(&shard.rows).unwrap(), Some(ShardTime(shard.now + 70 * SECOND_US - 1)));
    shard.now += 70 * SECOND_US;
    assert_eq!(shard.expire(), 1);
    assert!(shard.rows.expiry.is_empty());
}

#[test]
fn slow_bucket_expires_soon_after_its_policy_is_deleted_or_made_faster() {
    const DAY_US: u64 = 86_400 * SECOND_US;
    for faster in [None, Some("1000000/s")] {
        let mut shard = Shard::with("1/d", 10_000);
        shard.check(10_000);
        shard.now += DAY_US;
        assert_eq!(shard.expire(), 1, "it is looked at, and needed");
        assert_eq!(shard.peek(0).remaining, 1);
        match faster {
            None => shard.copy("api", None),
            Some(rate) => shard.policy("api", token_bucket(rate, 10_000)),
        }
        shard.now += DAY_US;
        assert_eq!(shard.expire(), 1);
        assert!(!shard.rows.state.keys().any(|key| key[0] == 4) && shard.rows.expiry.is_empty(), "{faster:?}");
    }
}

#[test]
fn expire_respects_its_row_limit_and_the_shard_clock() {
    let mut shard = Shard::with("1/ms", 1);
    for key in 0..10 {
        shard.checks(&[("api", &key.to_string(), 1)]);
    }
    let expire = |shard: &mut Shard, up_to, limit| {
        let Reply::Expire { removed } = shard.apply(Command::Expire { up_to: ShardTime(up_to), limit }) else {
            panic!()
        };
        removed
    };
    assert_eq!(expire(&mut shard, u64::MAX, 100), 0);
    shard.now += 3_600 * SECOND_US;
    assert_eq!(expire(&mut shard, 1, 100), 0);
    assert_eq!(expire(&mut shard, u64::MAX, 4), 4);
    assert_eq!(expire(&mut shard, u64::MAX, 0), 0);
    assert_eq!(expire(&mut shard, u64::MAX, 100), 6);
}

#[test]
fn the_clock_never_goes_back() {
    let mut shard = Shard::with("1/s", 5);
    shard.check(5);
    let reached = shard.now;
    shard.now = 0;
    assert_eq!(shard.check(1).retry_after_us, Some(SECOND_US));
    assert_eq!(shard.reopened().machine.clock(&shard.rows).unwrap(), ShardTime(reached));
}

#[test]
fn inline_rate_as_policy_name_works_without_a_stored_policy() {
    let mut shard = Shard::data();
    let mut check = |policy: &str, cost| match shard.check_as(CheckMode::Enforce, &[(policy, "k", cost)], None) {
        CheckReply::Decided(decision) => Some((decision.allowed, decision.results[0].limit)),
        _ => None,
    };
    assert_eq!(check("=5/min", 5), Some((true, 5)));
    assert_eq!(check("=5/min", 1), Some((false, 5)));
    // A different rate has separate buckets.
    assert_eq!(check("=5/7d", 5), Some((true, 5)));
    for name in ["5/min", "=", "=5", "=0/min", "==5/min", "=5/min ", "=5/minute"] {
        assert_eq!(check(name, 1), None, "{name}");
        assert!(PolicyName::parse(name).is_err(), "{name}");
    }
    shard.now += 3_600 * SECOND_US;
    assert_eq!(shard.expire(), 1);
    assert_eq!(shard.rows.expiry.len(), 1, "the slow one is still needed");
}

#[test]
fn give_back_credits_at_most_the_tokens_still_charged() {
    let mut shard = Shard::with("1/h", 5);
    let credit = |shard: &mut Shard, policy: &str, cost| {
        let command = GiveBackCommand { policy: policy.into(), key: "k".into(), cost };
        match shard.apply(Command::GiveBack(command)) {
            Reply::Refund(RefundReply::Refunded { credited, remaining, .. }) => Some((credited, remaining)),
            _ => None,
        }
    };
    for policy in ["api", "=5/h"] {
        shard.checks(&[(policy, "k", 4)]);
        assert_eq!(credit(&mut shard, policy, 1), Some((1, 2)), "{policy}");
        assert_eq!(credit(&mut shard, policy, 1), Some((1, 3)), "it is given each time");
        assert_eq!(credit(&mut shard, policy, u64::MAX), Some((2, 5)));
        assert_eq!(credit(&mut shard, policy, 1), Some((0, 5)));
        assert!(!shard.checks(&[(policy, "k", 5), (policy, "other", 5)]).results.is_empty());
        assert!(!shard.checks(&[(policy, "k", 1)]).allowed);
    }
    assert_eq!(credit(&mut shard, "nope", 1), None);
    shard.policy("api", denying(token_bucket("1/h", 5), "k"));
    assert_eq!(credit(&mut shard, "api", 1), Some((0, 0)));
}

#[test]
fn commands_on_the_wrong_kind_of_shard_change_nothing() {
    let mut system = Shard::system();
    let check = CheckCommand { items: vec![], request_id: None };
    assert_eq!(system.apply(Command::Check(check)), Reply::Misrouted);
    let mut data = Shard { now: 0, ..Shard::data() };
    let forget = onceward_core::system::SystemCommand::ForgetDeletedPolicies { through: 1 };
    assert_eq!(data.apply(Command::System(forget)), Reply::Misrouted);
    assert_eq!(data.rows, MemoryRows::default());
}
