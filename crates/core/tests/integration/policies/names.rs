//! The names of policies.

use onceward_core::limits::{bounds::POLICY_NAME_BYTES_MAX, *};
use proptest::prelude::*;

use crate::kit::{Shard, token_bucket};

#[test]
fn policy_name_validation_matches_the_api_contract() {
    let long = "a".repeat(POLICY_NAME_BYTES_MAX);
    for name in ["a", "0", "api", "a_b.c-d", long.as_str()] {
        assert_eq!(PolicyName::parse(name).expect(name).as_str(), name);
    }
    for name in ["", "_a", ".a", "-a", "A", "a b", "a/b", "ä", "a\0", "aaa\n", &format!("{long}a")] {
        assert!(PolicyName::parse(name).is_err(), "{name:?}");
    }
}

#[test]
fn checks_work_under_the_longest_policy_name() {
    let (mut shard, name) = (Shard::data(), "a".repeat(POLICY_NAME_BYTES_MAX));
    shard.policy(&name, token_bucket("1/s", 5));
    assert_eq!(shard.reopened().checks(&[(&name, "k", 1)]).results[0].remaining, 4);
}

proptest! {
    #[test]
    fn parsing_any_text_as_a_policy_name_keeps_it_unchanged_or_fails(text in "\\PC*") {
        prop_assert!(PolicyName::parse(&text).ok().is_none_or(|name| name.as_str() == text));
    }
}
