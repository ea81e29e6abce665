//! The names of policies.

use onceward_core::limits::{bounds::POLICY_NAME_BYTES_MAX, *};
use proptest::prelude::*;

#[test]
fn policy_names_are_what_the_contract_says() {
    let long = "a".repeat(POLICY_NAME_BYTES_MAX);
    for name in ["a", "0", "api", "a_b.c-d", long.as_str()] {
        assert_eq!(PolicyName::parse(name).expect(name).as_str(), name);
    }
    for name in ["", "_a", ".a", "-a", "A", "a b", "a/b", "ä", "a\0", "aaa\n", &format!("{long}a")] {
        assert!(PolicyName::parse(name).is_err(), "{name:?}");
    }
}

proptest! {
    #[test]
    fn any_text_is_a_name_or_an_error(text in "\\PC*") {
        prop_assert!(PolicyName::parse(&text).ok().is_none_or(|name| name.as_str() == text));
    }
}
