//! The limits of an Envoy domain, in the configuration model of
//! [envoyproxy/ratelimit](https://github.com/envoyproxy/ratelimit#configuration), and the matching of descriptors
//! against them.

use std::collections::BTreeMap;

use onceward_core::{
    gates::bounds::DOMAIN_BYTES_MAX,
    limits::{
        Policy, Rate, RateUnit,
        bounds::{KEY_BYTES_MAX, TOKENS_PER_US_MAX},
    },
};
use percent_encoding::{AsciiSet, percent_encode};
use sha2::{Digest, Sha256};

use super::yaml::{self, ConfigError, DescriptorIn, RateLimitIn, Warnings, with_location};

#[derive(Debug)]
pub struct DomainConfig {
    pub name: String,
    /// Warnings about parts of the configuration that have no effect.
    pub warnings: Vec<String>,
    rules: Rules,
}

/// The rules at one nesting level, by descriptor key.
#[derive(Debug, Default)]
struct Rules(BTreeMap<String, KeyRules>);

/// The rules for one descriptor key, by the values that they match.
#[derive(Debug, Default)]
struct KeyRules {
    exact: BTreeMap<String, Rule>,
    /// The rules with wildcard values, in configuration order.
    patterns: Vec<(WildcardValue, Rule)>,
    any: Option<Box<Rule>>,
}

#[derive(Debug)]
struct Rule {
    limit: Option<EnvoyLimit>,
    /// Whether all values that match the pattern share one bucket.
    is_shared: bool,
    inner: Rules,
}

/// A descriptor value in which each `*` matches any text.
#[derive(Debug, PartialEq, Eq)]
struct WildcardValue(String);

/// A configured limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnvoyLimit {
    /// The rate, or `None` if unlimited.
    pub rate: Option<EnvoyRate>,
    pub name: String,
    /// The names of limits that are ignored when this one applies.
    pub replaces: Vec<String>,
    /// Whether the limit only counts, and never denies.
    pub is_shadow: bool,
    /// Whether the limit is in `quota_mode`. Such limits deny a request only if all of them are exceeded.
    pub is_quota: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EnvoyRate {
    pub requests: u32,
    pub unit: TimeUnit,
}

/// The time unit of a rate limit. The discriminants are those of Envoy's protobuf enum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeUnit {
    Second = 1,
    Minute = 2,
    Hour = 3,
    Day = 4,
    /// 30 days, or a calendar month if the settings say so.
    Month = 5,
    /// 365 days.
    Year = 6,
    Week = 7,
}

impl DomainConfig {
    /// Parses a domain's configuration from YAML or JSON.
    pub fn parse(text: &str) -> Result<DomainConfig, ConfigError> {
        let mut warnings = Warnings::default();
        let read = yaml::parse_domain(text, &mut warnings)?;
        read.warn_of_misplaced(&mut warnings)?;
        if !(1..=DOMAIN_BYTES_MAX).contains(&read.domain.value.len()) {
            return Err(ConfigError(with_location(
                &read.domain,
                format!("domain must have 1 to {DOMAIN_BYTES_MAX} bytes"),
            )));
        }
        let rules = Rules::new(read.descriptors, &mut warnings)?;
        Ok(DomainConfig { name: read.domain.value, warnings: warnings.0, rules })
    }

    /// Adds the descriptors of another file for the same domain. Fails and adds nothing if both have the same top-level
    /// descriptor.
    pub fn merge(&mut self, other: DomainConfig) -> Result<(), ConfigError> {
        for (key, of_key) in &other.rules.0 {
            let Some(own) = self.rules.0.get(key) else { continue };
            if let Some(value) = of_key.values().find(|value| own.has_value(value)) {
                return Err(ConfigError(format!("another file has a descriptor with key {key:?} and value {value:?}")));
            }
        }
        for (key, KeyRules { exact, patterns, any }) in other.rules.0 {
            let own = self.rules.0.entry(key).or_default();
            own.exact.extend(exact);
            own.patterns.extend(patterns);
            own.any = own.any.take().or(any);
        }
        Ok(())
    }

    /// Returns the limit for a descriptor, and the key of its bucket. Each entry of the descriptor matches one nesting
    /// level. On each level an exact value takes precedence, then the patterns, then the rule for any value.
    ///
    /// Clients choose the entries, so they may be arbitrary bytes.
    pub fn find_match(&self, descriptor: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Option<(&EnvoyLimit, String)> {
        let mut counted = Vec::new();
        let (mut rules, mut limit) = (&self.rules, None);
        for (key, value) in descriptor {
            let (rule, value) = rules.find_match(key.as_ref(), value.as_ref())?;
            counted.push((key.as_ref(), value));
            (rules, limit) = (&rule.inner, rule.limit.as_ref());
        }
        limit.map(|limit| (limit, bucket_key(&self.name, &counted)))
    }
}

/// Returns the key of a descriptor's bucket. It begins with the domain, so that an API token that is bound to one
/// account can have its own domain.
pub fn bucket_key(domain: &str, descriptor: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> String {
    const SEPARATORS: AsciiSet = AsciiSet::EMPTY.add(b'%').add(b':').add(b',').add(b'=');
    let part = |bytes| percent_encode(bytes, &SEPARATORS);
    let entries: Vec<String> =
        descriptor.iter().map(|(key, value)| format!("{}={}", part(key.as_ref()), part(value.as_ref()))).collect();
    let (domain, entries) = (domain.replace('%', "%25").replace(':', "%3A"), entries.join(","));
    if domain.len() + 1 + entries.len() <= KEY_BYTES_MAX {
        return format!("{domain}:{entries}");
    }
    let digest = Sha256::digest(entries);
    let digest: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{domain}:{digest}")
}

impl Rules {
    fn new(descriptors: Option<Vec<DescriptorIn>>, warnings: &mut Warnings) -> Result<Rules, ConfigError> {
        let mut rules = Rules::default();
        for descriptor in descriptors.into_iter().flatten() {
            rules.add(descriptor, warnings)?;
        }
        Ok(rules)
    }

    fn add(&mut self, mut read: DescriptorIn, warnings: &mut Warnings) -> Result<(), ConfigError> {
        read.warn_of_misplaced(warnings)?;
        let (key, value) = (&read.key.value, read.value.take().unwrap_or_default());
        let wrong = |what: &str| Err(ConfigError(with_location(&read.key, what)));
        if key.is_empty() {
            return wrong("key must not be empty");
        }
        let (is_pattern, is_shared) = (value.contains('*'), read.share_threshold.unwrap_or_default());
        if key.contains('*') {
            warnings.add(with_location(&read.key, "'*' stands for any text only in a value, not in the key"));
        } else if is_shared && !is_pattern {
            return wrong("share_threshold needs a value with '*' in the descriptor");
        }
        let of_key = self.0.entry(key.clone()).or_default();
        if of_key.has_value(&value) {
            return wrong(&format!("there is another descriptor with key {key:?} and value {value:?} beside the one"));
        }
        let limit = read.rate_limit.take().map(|limit| EnvoyLimit::new(*limit, &read, warnings)).transpose()?;
        let rule = Rule { limit, is_shared, inner: Rules::new(read.descriptors, warnings)? };
        if is_pattern {
            of_key.patterns.push((WildcardValue(value), rule));
        } else if value.is_empty() {
            of_key.any = Some(Box::new(rule));
        } else {
            of_key.exact.insert(value, rule);
        }
        Ok(())
    }

    /// Returns the rule that matches a descriptor entry, and the value to use in its bucket key.
    fn find_match<'r: 'v, 'v>(&'r self, key: &[u8], value: &'v [u8]) -> Option<(&'r Rule, &'v [u8])> {
        let of_key = self.0.get(str::from_utf8(key).ok()?)?;
        if let Some(rule) = str::from_utf8(value).ok().and_then(|value| of_key.exact.get(value)) {
            return Some((rule, value));
        }
        // A `*` also stands for bytes that are not UTF-8.
        let text = String::from_utf8_lossy(value);
        match of_key.patterns.iter().find(|(pattern, _)| pattern.matches(&text)) {
            Some((pattern, rule)) if rule.is_shared => Some((rule, pattern.0.as_bytes())),
            Some((_, rule)) => Some((rule, value)),
            None => of_key.any.as_deref().map(|rule| (rule, value)),
        }
    }
}

impl KeyRules {
    /// Returns the configured values. The empty string stands for the rule that matches any value.
    fn values(&self) -> impl Iterator<Item = &str> {
        let patterns = self.patterns.iter().map(|(pattern, _)| &pattern.0);
        self.exact.keys().chain(patterns).map(String::as_str).chain(self.any.as_ref().map(|_| ""))
    }

    /// Returns whether a rule is configured with exactly this value.
    fn has_value(&self, value: &str) -> bool {
        self.exact.contains_key(value)
            || self.patterns.iter().any(|(pattern, _)| pattern.0 == value)
            || value.is_empty() && self.any.is_some()
    }
}

impl WildcardValue {
    fn matches(&self, value: &str) -> bool {
        let mut parts = self.0.split('*');
        let Some(mut rest) = parts.next().and_then(|first| value.strip_prefix(first)) else { return false };
        let Some(last) = parts.next_back() else { return rest.is_empty() };
        let Some(middle) = rest.strip_suffix(last) else { return false };
        rest = middle;
        parts.all(|part| match rest.split_once(part) {
            Some((_, behind)) => {
                rest = behind;
                true
            }
            None => false,
        })
    }
}

impl EnvoyLimit {
    fn new(read: RateLimitIn, descriptor: &DescriptorIn, warnings: &mut Warnings) -> Result<EnvoyLimit, ConfigError> {
        const UNITS: &str = "second, minute, hour, day, week, month or year";
        read.warn_of_misplaced(warnings)?;
        let wrong = |what: &str| Err(ConfigError(with_location(&descriptor.key, what)));
        let rate = match (read.unlimited.unwrap_or_default(), read.unit.as_deref().and_then(TimeUnit::parse)) {
            // Configuration generators write the unit `UNKNOWN` for an unlimited rate.
            (true, None) => None,
            (true, Some(_)) => return wrong("an unlimited rate_limit must not have a unit, as in the descriptor"),
            (false, None) => return wrong(&format!("unit must be {UNITS}, in the rate_limit of the descriptor")),
            (false, Some(unit)) => Some(EnvoyRate { requests: read.requests_per_unit.unwrap_or_default(), unit }),
        };
        let name = read.name.unwrap_or_default();
        let mut replaces = Vec::new();
        for replaced in read.replaces.into_iter().flatten() {
            replaced.warn_of_misplaced(warnings)?;
            let Some(replaced) = replaced.name.filter(|replaced| !replaced.is_empty() && *replaced != name) else {
                return wrong("replaces must list names of other limits, in the rate_limit of the descriptor");
            };
            replaces.push(replaced);
        }
        let (is_shadow, is_quota) =
            (descriptor.shadow_mode.unwrap_or_default(), descriptor.quota_mode.unwrap_or_default());
        Ok(EnvoyLimit { rate, name, replaces, is_shadow, is_quota })
    }
}

impl TimeUnit {
    const ALL: [(&str, TimeUnit); 7] = [
        ("second", TimeUnit::Second),
        ("minute", TimeUnit::Minute),
        ("hour", TimeUnit::Hour),
        ("day", TimeUnit::Day),
        ("week", TimeUnit::Week),
        ("month", TimeUnit::Month),
        ("year", TimeUnit::Year),
    ];

    fn parse(text: &str) -> Option<TimeUnit> {
        TimeUnit::ALL.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, unit)| unit)
    }

    pub fn from_proto(number: i32) -> Option<TimeUnit> {
        TimeUnit::ALL.into_iter().find(|(_, unit)| *unit as i32 == number).map(|(_, unit)| unit)
    }
}

impl EnvoyRate {
    /// Returns the name of the implicit policy for this rate, which doesn't have to be created.
    pub fn policy_name(self) -> String {
        Policy::implicit_name_for_rate(self.rate())
    }

    pub fn rate(self) -> Rate {
        let (every, unit) = match self.unit {
            TimeUnit::Second => (1, RateUnit::Second),
            TimeUnit::Minute => (1, RateUnit::Minute),
            TimeUnit::Hour => (1, RateUnit::Hour),
            TimeUnit::Day => (1, RateUnit::Day),
            TimeUnit::Week => (7, RateUnit::Day),
            TimeUnit::Month => (30, RateUnit::Day),
            TimeUnit::Year => (365, RateUnit::Day),
        };
        // Clamp to the fastest supported rate, 10^9/s.
        let mut rate = Rate { amount: 1, every, unit };
        rate.amount = u64::from(self.requests).clamp(1, TOKENS_PER_US_MAX * rate.window_us());
        rate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found<'a>(domain: &'a DomainConfig, descriptor: &[(&str, &str)]) -> Option<(&'a str, String)> {
        domain.find_match(descriptor).map(|(limit, key)| (limit.name.as_str(), key))
    }

    /// Builds a domain from shorthand YAML in which each limit has only a name.
    fn domain(descriptors: &str) -> DomainConfig {
        let text =
            descriptors.replace("limit: ", "rate_limit: {unit: day, requests_per_unit: 1, name: ").replace(";", "}");
        DomainConfig::parse(&format!("domain: d\ndescriptors:\n{text}")).unwrap()
    }

    #[test]
    fn yaml_alias_bomb_is_rejected_before_it_is_expanded() {
        let text = |levels| {
            let level = |at: usize| {
                let below = (0..12).map(|key| format!("{{key: k{key}, descriptors: *l{at}}}")).collect::<Vec<_>>();
                format!("- {{key: a{at}, descriptors: &l{} [{}]}}\n", at + 1, below.join(", "))
            };
            let levels: String = (0..levels).map(level).collect();
            format!("domain: d\ndescriptors:\n- {{key: a, descriptors: &l0 [{{key: k}}]}}\n{levels}")
        };
        assert!(DomainConfig::parse(&text(3)).is_ok());
        let Err(ConfigError(refusal)) = DomainConfig::parse(&text(20)) else { panic!("it was accepted") };
        assert!(refusal.starts_with("with its aliases written out") && refusal.ends_with("at line 8"), "{refusal}");
    }

    #[test]
    fn most_specific_rule_at_the_descriptor_depth_applies() {
        let domain = domain(
            "- {key: ip, limit: any;}\n- {key: ip, value: 10.*, limit: pattern;}\n- {key: ip, value: 10.0.0.5, limit: exact;}\n\
             - {key: ip, value: '*', limit: later pattern;}\n- {key: a, limit: outer;, descriptors: [{key: b, limit: inner;}]}",
        );
        for (value, expected) in
            [("10.0.0.5", "exact"), ("10.0.0.6", "pattern"), ("9.9.9.9", "later pattern"), ("", "later pattern")]
        {
            assert_eq!(found(&domain, &[("ip", value)]).unwrap().0, expected, "{value}");
        }
        assert_eq!(found(&domain, &[("a", "1")]), Some(("outer", "d:a=1".to_owned())));
        assert_eq!(found(&domain, &[("a", "1"), ("b", "2")]), Some(("inner", "d:a=1,b=2".to_owned())));
        for none in [&[("a", "1"), ("b", "2"), ("c", "3")][..], &[("b", "2")], &[("a", "1"), ("c", "2")], &[]] {
            assert_eq!(found(&domain, none), None, "{none:?}");
        }
    }

    #[test]
    fn star_in_a_value_matches_any_text() {
        for (pattern, value, fits) in [
            ("*", "", true),
            ("a*", "a", true),
            ("a*", "ba", false),
            ("*a", "ba", true),
            ("a*a", "a", false),
            ("a*a", "aa", true),
            ("/api/*/action", "/api/1/action", true),
            ("/api/*/action", "/api/1/other", false),
            ("/a/*/b/*/c", "/a/1/b/2/c", true),
            ("/a/*/b/*/c", "/a/1/c/2/b/c", false),
            ("a*b*b", "ab", false),
            ("a**b", "ab", true),
            ("ü*", "üx", true),
        ] {
            assert_eq!(WildcardValue(pattern.to_owned()).matches(value), fits, "{pattern} {value}");
        }
    }

    #[test]
    fn values_matching_a_share_threshold_pattern_share_one_bucket() {
        let domain = domain(
            "- {key: f, value: 'x/*', share_threshold: true, descriptors: [{key: m, limit: shared;}]}\n\
             - {key: f, value: 'y/*', limit: own;}",
        );
        let key = |descriptor: &[(&str, &str)]| found(&domain, descriptor).unwrap().1;
        assert_eq!(key(&[("f", "x/1"), ("m", "GET")]), key(&[("f", "x/2"), ("m", "GET")]));
        assert_ne!(key(&[("f", "x/1"), ("m", "GET")]), key(&[("f", "x/1"), ("m", "PUT")]));
        assert_ne!(key(&[("f", "y/1")]), key(&[("f", "y/2")]));
    }

    #[test]
    fn bucket_keys_are_unique_per_descriptor_and_bounded_in_length() {
        let long = "x".repeat(600);
        let descriptors: [&[(&str, &str)]; 9] = [
            &[("a", "b,c=d")],
            &[("a", "b"), ("c", "d")],
            &[("a=b", "")],
            &[("a", "b")],
            &[("a", "b%2Cc=d")],
            &[("a", ""), ("b", "")],
            &[("a", &long)],
            &[("b", &long)],
            &[("a,b", "")],
        ];
        let keys: std::collections::BTreeSet<String> = descriptors
            .iter()
            .flat_map(|descriptor| ["d", "d:e", "d%3Ae"].map(|domain| bucket_key(domain, descriptor)))
            .collect();
        assert_eq!(keys.len(), 27, "{keys:?}");
        let longest = bucket_key(&"%".repeat(DOMAIN_BYTES_MAX), &[("a", &long)]);
        assert!(keys.iter().chain([&longest]).all(|key| key.len() <= KEY_BYTES_MAX));
    }

    #[test]
    fn config_error_names_the_problem_and_its_line() {
        for (text, expected) in [
            ("", "line 1"),
            ("descriptors: []", "missing field `domain`"),
            ("domain: ''", "domain must have 1 to 128 bytes at line 1, column 9"),
            ("domain: a\ndescriptors:\n- key: b\n  valu: c", "unknown field `valu`"),
            ("domain: a\ndescriptors:\n- key: ''", "key must not be empty at line 3, column 8"),
            ("domain: a\ndescriptors:\n- value: b", "missing field `key`"),
            ("domain: a\ndescriptors:\n- key: b\n- key: b", "at line 4, column 8"),
            ("domain: a\ndescriptors: [{key: b, rate_limit: {requests_per_unit: 1}}]", "unit must be second, minute"),
            ("domain: a\ndescriptors: [{key: b, rate_limit: {unit: fortnight}}]", "unit must be second, minute"),
            ("domain: a\ndescriptors: [{key: b, rate_limit: {unit: day, requests_per_unit: -1}}]", "line 2, column"),
            ("domain: a\ndescriptors: [{key: b, rate_limit: {unit: day, unlimited: true}}]", "must not have a unit"),
            ("domain: a\ndescriptors: [{key: b, value: c, share_threshold: true}]", "needs a value with '*'"),
            (
                "domain: a\ndescriptors: [{key: b, rate_limit: {unlimited: true, replaces: [{name: ''}]}}]",
                "names of other",
            ),
        ] {
            let error = DomainConfig::parse(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
        let deep = format!("domain: a\ndescriptors: {}", "[{key: a, descriptors: ".repeat(10_000));
        assert!(DomainConfig::parse(&deep).is_err());
    }

    #[test]
    fn config_with_bom_crlf_or_json_syntax_is_accepted() {
        for text in [
            "\u{feff}domain: a\r\ndescriptors:\r\n- key: 7\r\n",
            "{\"domain\": \"a\", \"descriptors\": [{\"key\": \"7\"}]}",
            "domain: a\ndescriptors:\n",
        ] {
            assert_eq!(DomainConfig::parse(text).unwrap().name, "a");
        }
    }

    #[test]
    fn every_time_unit_maps_to_an_implicit_policy_name() {
        let names = TimeUnit::ALL.map(|(_, unit)| EnvoyRate { requests: u32::MAX, unit }.policy_name());
        let expected = [
            "1000000000/s",
            "4294967295/min",
            "4294967295/h",
            "4294967295/d",
            "4294967295/7d",
            "4294967295/30d",
            "4294967295/365d",
        ];
        assert_eq!(names, expected.map(|rate| format!("={rate}")));
        assert!(names.iter().all(|name| Policy::from_implicit_name(name).is_some()));
    }
}
