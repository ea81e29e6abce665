//! Policies: what a limit allows. A specification is parsed and checked once, when it comes in.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use super::{
    Algorithm, Allowance, Calendar, CheckItem, Escrow, Exemptions, Meter, ParseError, PeriodUnit, PolicyOptions, Rate,
    Terms,
    bounds::{POLICY_NAME_BYTES_MAX, TIMEOUT_MS_MAX},
};
use crate::placement::Placement;

const CALENDAR_MONTH: &str = "/calendar-month";

/// A policy as stored: the specification and where it came from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub name: PolicyName,
    /// The revision on the system shard. It increases over all policies.
    pub revision: u64,
    /// The revision that created it; a policy deleted and made again starts with full buckets.
    pub created_revision: u64,
    pub spec: PolicySpec,
    #[serde(default, skip_serializing_if = "Placement::is_default")]
    pub placement: Placement,
}

/// `[a-z0-9][a-z0-9_.-]{0,62}`
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PolicyName(String);

/// A checked specification: see [`super::PolicyDraft::check`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicySpec {
    pub algorithm: Algorithm,
    pub rate: Rate,
    /// Capacity in tokens; for a sliding window equal to the rate's amount.
    pub burst: u64,
    pub on_unavailable: OnUnavailable,
    pub timeout_ms: u32,
    pub exempt: Exemptions,
    pub overrides: BTreeMap<String, Override>,
    pub escrow: Escrow,
    /// Format 3.
    #[serde(default, skip_serializing_if = "PolicyOptions::is_default")]
    pub more: Box<PolicyOptions>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnUnavailable {
    Local,
    Allow,
    Deny,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Override {
    Deny,
    Limit { rate: Rate, burst: u64 },
}

/// What is wrong with a field and what is allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    pub field: String,
    pub message: String,
}

impl PolicyName {
    pub fn parse(text: &str) -> Result<PolicyName, ParseError> {
        let body = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.' | b'-');
        let head = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9');
        match text.as_bytes() {
            [first, rest @ ..]
                if head(*first) && rest.len() < POLICY_NAME_BYTES_MAX && rest.iter().copied().all(body) =>
            {
                Ok(PolicyName(text.to_owned()))
            }
            _ => Err(ParseError(format!(
                "must be 1 to {POLICY_NAME_BYTES_MAX} characters a-z, 0-9, '_', '.', '-', the first a letter or digit"
            ))),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for PolicyName {
    type Error = ParseError;

    fn try_from(text: String) -> Result<PolicyName, ParseError> {
        PolicyName::parse(&text)
    }
}

impl fmt::Display for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Policy {
    /// The policy that a name like `=100/min` stands for: a sliding window with this rate, and defaults for all else. Nobody
    /// stores such policies, as no [`PolicyName`] can be parsed from their names. `None` for every other name.
    pub fn of_rate(name: &str) -> Option<Policy> {
        // Only one spelling is a name. Replicas of other releases must agree on that, whatever spellings they read.
        if let Some(amount) = Policy::rate_in_name(name)?.strip_suffix(CALENDAR_MONTH) {
            return Policy::of_calendar_month(amount).filter(|policy| policy.name.as_str() == name);
        }
        let rate = Policy::rate_in_name(name)?.parse().ok().filter(|rate| Policy::name_of_rate(*rate) == name)?;
        let spec = PolicySpec {
            algorithm: Algorithm::SlidingWindow,
            rate,
            burst: rate.amount,
            on_unavailable: OnUnavailable::Local,
            // Every question has a deadline of its own.
            timeout_ms: TIMEOUT_MS_MAX,
            exempt: Exemptions::default(),
            overrides: BTreeMap::new(),
            escrow: Escrow::Auto,
            more: Box::default(),
        };
        let (name, placement) = (PolicyName(name.to_owned()), Placement::PolicyAndKey);
        Some(Policy { name, revision: 0, created_revision: 0, spec, placement })
    }

    fn of_calendar_month(amount: &str) -> Option<Policy> {
        let Policy { spec, .. } = Policy::of_rate(&format!("={amount}/30d"))?;
        let calendar = Calendar { unit: PeriodUnit::Month, time_zone: "UTC".to_owned(), notify_at: Vec::new() };
        let more = Box::new(PolicyOptions { meter: Meter::Quota(calendar), ..PolicyOptions::default() });
        let (name, placement) = (PolicyName(Policy::name_of_calendar_month(spec.burst)), Placement::PolicyAndKey);
        let spec = PolicySpec { algorithm: Algorithm::TokenBucket, escrow: Escrow::Off, more, ..spec };
        Some(Policy { name, revision: 0, created_revision: 0, spec, placement })
    }

    /// From format 3 on, this name stands for a quota of the months of UTC.
    pub fn name_of_calendar_month(amount: u64) -> String {
        format!("={amount}{CALENDAR_MONTH}")
    }

    /// The name for [`Policy::of_rate`].
    pub fn name_of_rate(rate: Rate) -> String {
        format!("={rate}")
    }

    /// The rate in a name that [`Policy::name_of_rate`] made. `None` for the name of a stored policy.
    pub fn rate_in_name(name: &str) -> Option<&str> {
        name.strip_prefix('=')
    }
}

impl PolicySpec {
    /// What holds for a key with this plan. An override goes before an exemption if it denies, and an exemption before the rest.
    pub fn resolve(&self, key: &str, plan: Option<&str>) -> Allowance {
        match self.exempt.contains(key) && self.overrides.get(key) != Some(&Override::Deny) {
            true => Allowance::Exempt,
            false => self.counted(key, plan),
        }
    }

    /// What holds for a key's counter. One that is exempt goes on refilling while it isn't counted.
    pub(crate) fn counted(&self, key: &str, plan: Option<&str>) -> Allowance {
        match self.overrides.get(key).or_else(|| self.more.plans.get(plan?)) {
            Some(given) => self.allowance(*given),
            None if self.more.denies_default => Allowance::Deny,
            None => Allowance::Limit(self.terms()),
        }
    }

    pub(super) fn allowance(&self, given: Override) -> Allowance {
        match given {
            Override::Deny => Allowance::Deny,
            Override::Limit { rate, burst } => Allowance::Limit(Terms::new(self.algorithm, rate, burst)),
        }
    }

    /// What holds for an item as far as a node can tell that doesn't know the key's assignment. If the default is to deny, that
    /// is the smallest plan.
    pub fn guess(&self, item: &CheckItem) -> Allowance {
        let plan = self.more.plan(&item.more.plan, None);
        match self.resolve(&item.key, plan) {
            Allowance::Deny if plan.is_none() && !self.overrides.contains_key(&item.key) => {
                Allowance::Limit(self.terms())
            }
            allowance => allowance,
        }
    }

    /// Returns the algorithm as the API names it.
    pub fn algorithm_name(&self) -> &'static str {
        match (&self.more.meter, self.algorithm) {
            (Meter::Rate, Algorithm::TokenBucket) => "token_bucket",
            (Meter::Rate, Algorithm::SlidingWindow) => "sliding_window",
            (Meter::Quota(_), _) => "calendar",
            (Meter::Slots, _) => "concurrency",
        }
    }

    /// Writes the rate of the policy, a plan or an override as the API does. Slots have none.
    pub fn rate_text(&self, rate: Rate) -> Option<String> {
        match &self.more.meter {
            Meter::Rate => Some(rate.to_string()),
            Meter::Quota(calendar) => Some(format!("{}/{}", rate.amount, calendar.unit)),
            Meter::Slots => None,
        }
    }

    /// What holds for a key that no list names.
    pub fn terms(&self) -> Terms {
        Terms::new(self.algorithm, self.rate, self.burst)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
}
