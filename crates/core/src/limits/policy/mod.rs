//! Policies say what a limit allows. A specification is parsed and checked once, when it comes in.

mod address;
mod billing;
mod calendar;
mod chain;
mod draft;
mod exempt;
mod format3;
mod parse_error;
mod rate;
mod spec;
mod terms;

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

pub use self::{
    address::*, billing::*, calendar::*, chain::*, draft::*, exempt::*, parse_error::*, rate::*, spec::*, terms::*,
};
use crate::limits::bounds::{POLICY_NAME_BYTES_MAX, TIMEOUT_MS_MAX};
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
    /// The policy that a name like `=100/min` stands for: a sliding window with this rate, and defaults for all else.
    /// Nobody stores such policies, as no [`PolicyName`] can be parsed from their names. `None` for every other name.
    pub fn of_rate(name: &str) -> Option<Policy> {
        let text = Policy::rate_in_name(name)?;
        let (rate, kind, escrow) = match text.strip_suffix(CALENDAR_MONTH) {
            None => (text.parse::<Rate>().ok()?, PolicyKind::SlidingWindow, Escrow::Auto),
            Some(amount) => {
                let quota = PolicyKind::Quota(Calendar::months_of_utc().into());
                (Policy::of_rate(&format!("={amount}/30d"))?.spec.rate, quota, Escrow::Off)
            }
        };
        // Only one spelling is a name. Replicas of other releases must agree on that, whatever spellings they read.
        let spelling =
            if kind.is_rate() { Policy::name_of_rate(rate) } else { Policy::name_of_calendar_month(rate.amount) };
        let spec = PolicySpec {
            kind,
            rate,
            burst: rate.amount,
            plans: BTreeMap::new(),
            denies_default: false,
            on_unavailable: OnUnavailable::Local,
            // Every question has a deadline of its own.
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
