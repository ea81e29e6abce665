//! Exemptions: the keys, prefixes of keys and ranges of addresses that a policy doesn't count.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{parse_range, split_trailing_range};

/// A marker that is stored among the patterns if address ranges are enabled. No key is empty. Without the marker,
/// `10.0.0.0/8` is just a literal key.
const RANGES_ENABLED_MARKER: &str = "";

/// The exemptions of a policy, as sorted patterns: keys, prefixes ending in `*`, and address ranges. A lookup is a
/// binary search for each kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub struct Exemptions {
    patterns: Box<[String]>,
    /// The prefixes without their `*`, sorted, with none a prefix of another. So only the greatest one that doesn't
    /// sort after a key can match it.
    prefixes: Box<[String]>,
    /// The address ranges, sorted, with none inside another.
    ranges: Box<[IpNet]>,
}

impl Exemptions {
    pub fn contains(&self, key: &str) -> bool {
        if self.patterns.is_empty() {
            return false;
        }
        let above = self.prefixes.partition_point(|prefix| prefix.as_str() <= key);
        let by_prefix = above.checked_sub(1).is_some_and(|at| key.starts_with(&self.prefixes[at]));
        // The exact search also finds the pattern `a*` for the key `a*`. That is harmless, because the prefix covers
        // that key anyway.
        by_prefix
            || self.is_in_range(key)
            || self.patterns.binary_search_by(|pattern| pattern.as_str().cmp(key)).is_ok()
    }

    /// Returns whether the key is an address inside an exempt range. The key may also be a network, such as the /64 of
    /// a client.
    fn is_in_range(&self, key: &str) -> bool {
        let holds = |key: IpNet| {
            let above = self.ranges.partition_point(|range| range.addr() <= key.addr());
            above.checked_sub(1).is_some_and(|at| self.ranges[at].contains(&key))
        };
        self.has_ranges() && parse_range(key).is_some_and(holds)
    }

    /// Returns the exempt address at the end of a key like `login:10.0.0.1`, which is not itself exempt.
    pub fn trailing_exempt_address(&self, key: &str) -> Option<String> {
        let (before, _) = split_trailing_range(key).filter(|(before, _)| !before.is_empty() && !self.contains(key))?;
        Some(key[before.len()..].replace("%3A", ":")).filter(|address| self.contains(address))
    }

    /// Makes the patterns that are address ranges match the addresses in them.
    pub fn enable_ranges(&mut self) {
        let mut ranges: Vec<_> =
            self.patterns.iter().filter_map(|it| Some(it.parse::<IpNet>().ok()?.trunc())).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|inner, outer| outer.contains(&*inner));
        self.ranges = ranges.into();
    }

    pub fn has_ranges(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// Returns the patterns as they were written, sorted and without duplicates.
    pub fn patterns(&self) -> &[String] {
        &self.patterns
    }
}

impl From<Vec<String>> for Exemptions {
    fn from(mut patterns: Vec<String>) -> Exemptions {
        patterns.sort_unstable();
        patterns.dedup();
        let mut prefixes: Vec<String> = patterns.iter().filter_map(|it| it.strip_suffix('*')).map(Into::into).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter.as_str()));
        let mut exemptions =
            Exemptions { patterns: patterns.into(), prefixes: prefixes.into(), ranges: Box::default() };
        if exemptions.patterns.first().is_some_and(|first| first == RANGES_ENABLED_MARKER) {
            exemptions.enable_ranges();
            exemptions.patterns = exemptions.patterns[usize::from(exemptions.has_ranges())..].into();
        }
        exemptions
    }
}

impl From<Exemptions> for Vec<String> {
    fn from(exemptions: Exemptions) -> Vec<String> {
        exemptions
            .has_ranges()
            .then(|| RANGES_ENABLED_MARKER.to_owned())
            .into_iter()
            .chain(exemptions.patterns)
            .collect()
    }
}

#[test]
fn address_ranges_match_only_once_enabled_and_stay_enabled_when_stored() {
    let patterns = ["10.0.0.0/16", "10.1.2.3/8", "10.2.0.0/16", "fd00::/8"].map(str::to_owned).to_vec();
    let mut exemptions = Exemptions::from(patterns.clone());
    assert!(exemptions.contains("fd00::/8") && !exemptions.contains("10.0.0.1"));
    exemptions.enable_ranges();
    let stored = Vec::from(exemptions);
    assert_eq!((stored[0].as_str(), &stored[1..]), ("", &patterns[..]));
    let exemptions = Exemptions::from(stored);
    for key in ["10.0.0.0", "10.255.255.255", "::ffff:10.3.0.1", "FDAB::1", "fd00:1::/64"] {
        assert!(exemptions.contains(key), "{key}");
    }
    for key in ["", "9.255.255.255", "11.0.0.0", "10.0.0.0/7", "10.0.0.1:a", "::10.0.0.1", "fe00::"] {
        assert!(!exemptions.contains(key), "{key}");
    }
}

#[test]
fn exempt_address_at_the_end_of_a_key_is_found_but_does_not_exempt_the_key() {
    let mut exemptions = Exemptions::from(["10.0.0.0/8", "fd00::/8", "203.0.113.9"].map(str::to_owned).to_vec());
    exemptions.enable_ranges();
    for (key, address) in [
        ("login:10.0.0.1", "10.0.0.1"),
        ("ann 203.0.113.9", "203.0.113.9"),
        ("login:fd00:1::/64", "fd00:1::/64"),
        ("/login:fd00%3A1%3A%3A", "fd00:1::"),
    ] {
        assert_eq!(
            (exemptions.trailing_exempt_address(key).as_deref(), exemptions.contains(key)),
            (Some(address), false)
        );
    }
    for key in ["10.0.0.1", "login:11.0.0.1", "2001:fd00::/64", "login:2001:fd00::/64", "ann"] {
        assert_eq!(exemptions.trailing_exempt_address(key), None, "{key}");
    }
}
