//! The four kinds of policies, and what a node can tell from a policy alone.

use onceward_core::limits::*;

use crate::kit::{denying, plans::*};

#[test]
fn each_policy_kind_round_trips_and_only_a_rate_without_plans_is_plain() {
    for (algorithm, limit, rate, is_plain) in [
        ("token_bucket", "5/s", Some("5/s"), true),
        ("sliding_window", "5/min", Some("5/min"), true),
        ("calendar", "5/month", Some("5/month"), false),
        ("concurrency", "5", None, false),
    ] {
        let spec = draft(algorithm, limit, &[]).validate().unwrap();
        assert_eq!((spec.kind.name(), spec.kind.rate_text(spec.rate).as_deref()), (algorithm, rate));
        assert_eq!(spec.is_plain_rate(), is_plain);
        assert!(!draft(algorithm, limit, &[("pro", limit)]).validate().unwrap().is_plain_rate());
    }
}

#[test]
fn a_key_whose_plan_is_not_known_is_guessed_to_have_the_smallest_one() {
    let spec = denying(bucket("deny", &[("free", "5/s"), ("pro", "50/s"), ("unpaid", "deny")]), "banned");
    let limit = |key, choice| {
        if let EffectiveRule::Limit(terms) = spec.resolve_rule_without_assignment(key, &choice) {
            terms.burst()
        } else {
            0
        }
    };
    assert_eq!(["k", "banned"].map(|key| limit(key, PlanChoice::Assigned)), [5, 0]);
    assert_eq!(["pro", "unpaid"].map(|plan| limit("k", PlanChoice::Named(plan.into()))), [50, 0]);
}
