//! Policies, which say what a limit allows. A specification is parsed and validated once, when it is written.

mod address;
mod billing;
mod calendar;
mod chain;
mod draft;
mod effective_limit;
mod exempt;
mod parse_error;
mod rate;
mod spec;
mod stored;

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

pub use self::{
    address::*, billing::*, calendar::*, chain::*, draft::*, effective_limit::*, exempt::*, parse_error::*, rate::*,
    spec::*,
};
use crate::limits::bounds::{POLICY_NAME_BYTES_MAX, TIMEOUT_MS_MAX};
use crate::placement::Placement;

const CALENDAR_MONTH: &str = "/calendar-month";

/// A stored policy: its specification, with its name, its revisions and its placement on the shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub name: PolicyName,
    /// The revision of the policy's last change. The system shard has one increasing sequence for all policies.
    pub revision: u64,
    /// The revision that created the policy. It tells policies of the same name apart, so one that is deleted and
    /// created again starts with full buckets.
    pub created_revision: u64,
    pub spec: PolicySpec,
    #[serde(default, skip_serializing_if = "Placement::is_default")]
    pub placement: Placement,
}

/// A validated policy name, which matches `[a-z0-9][a-z0-9_.-]{0,62}`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PolicyName(String);

impl PolicyName {
    pub fn parse(text: &str) -> Result<PolicyName, ParseError> {
        let is_allowed = |(at, byte)| matches!((at, byte), (_, b'a'..=b'z' | b'0'..=b'9') | (1.., b'_' | b'.' | b'-'));
        if (1..=POLICY_NAME_BYTES_MAX).contains(&text.len()) && text.bytes().enumerate().all(is_allowed) {
            return Ok(PolicyName(text.to_owned()));
        }
        let allowed = "characters a-z, 0-9, '_', '.', '-', the first a letter or digit";
        Err(ParseError(format!("must be 1 to {POLICY_NAME_BYTES_MAX} {allowed}")))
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
    /// Returns the implicit policy that a name like `=100/min` stands for: a sliding window with this rate, and
    /// defaults for all else. Such policies are never stored, because their names are not valid [`PolicyName`]s.
    /// Returns `None` for any other name.
    pub fn from_implicit_name(name: &str) -> Option<Policy> {
        let text = Policy::rate_from_implicit_name(name)?;
        let (rate, kind, escrow) = match text.strip_suffix(CALENDAR_MONTH) {
            None => (text.parse::<Rate>().ok()?, PolicyKind::SlidingWindow, Escrow::Auto),
            Some(amount) => {
                let quota = PolicyKind::Quota(Calendar::monthly_utc().into());
                (Policy::from_implicit_name(&format!("={amount}/30d"))?.spec.rate, quota, Escrow::Off)
            }
        };
        // Only the canonical spelling of a rate is a valid name. Replicas of other releases must agree on that, even if
        // they parse more spellings.
        let spelling = if kind.is_rate() {
            Policy::implicit_name_for_rate(rate)
        } else {
            Policy::implicit_name_for_monthly_quota(rate.amount)
        };
        let spec = PolicySpec {
            kind,
            rate,
            burst: rate.amount,
            plans: BTreeMap::new(),
            denies_default: false,
            on_unavailable: OnUnavailable::Local,
            // Use the maximum, because every request has its own deadline.
            timeout_ms: TIMEOUT_MS_MAX,
            exempt: Exemptions::default(),
            overrides: BTreeMap::new(),
            escrow,
            is_shadow: false,
            ban_ms: 0,
        };
        let name = (spelling == name).then_some(PolicyName(spelling))?;
        Some(Policy { name, revision: 0, created_revision: 0, spec, placement: Placement::PolicyAndKey })
    }

    /// Returns the name of the implicit policy for a quota of `amount` per calendar month in UTC.
    pub fn implicit_name_for_monthly_quota(amount: u64) -> String {
        format!("={amount}{CALENDAR_MONTH}")
    }

    /// Returns the name of the implicit policy for a rate, which [`Policy::from_implicit_name`] parses.
    pub fn implicit_name_for_rate(rate: Rate) -> String {
        format!("={rate}")
    }

    /// Returns the rate's text in the name of an implicit policy, or `None` for the name of a stored policy.
    pub fn rate_from_implicit_name(name: &str) -> Option<&str> {
        name.strip_prefix('=')
    }
}
