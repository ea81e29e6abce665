//! The keys and prefixes that a policy exempts.

use onceward_core::limits::*;
use proptest::prelude::*;

proptest! {
    #[test]
    fn exemption_lookup_agrees_with_a_linear_scan(
        patterns in prop::collection::vec("[ab]{0,3}\\*?", 0..8),
        key in "[ab*]{0,5}",
    ) {
        let expected = patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            None => *pattern == key,
        });
        prop_assert_eq!(Exemptions::from(patterns).contains(&key), expected);
    }
}
