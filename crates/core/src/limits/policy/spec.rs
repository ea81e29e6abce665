//! The specification of a policy: what it counts, and what it allows each key and each plan.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Algorithm, Allowance, Calendar, Escrow, Exemptions, Rate, Terms, format3::StoredSpec};

/// A checked specification: see [`super::PolicyDraft::check`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredSpec", into = "StoredSpec")]
pub struct PolicySpec {
    pub kind: PolicyKind,
    /// Slots don't use it.
    pub rate: Rate,
    /// The capacity of a token bucket, or the limit of any other kind.
    pub burst: u64,
    /// The limits of groups of keys, by the name of the plan.
    pub plans: BTreeMap<String, Override>,
    /// Keys without a plan are denied. The policy's own rate is then that of its smallest plan.
    pub denies_default: bool,
    pub on_unavailable: OnUnavailable,
    pub timeout_ms: u32,
    pub exempt: Exemptions,
    pub overrides: BTreeMap<String, Override>,
    /// It is off for quotas and slots. See [`PolicySpec::escrow_in_effect`].
    pub escrow: Escrow,
    /// Only for rates: the policy counts, and never refuses.
    pub is_shadow: bool,
    /// Only for rates: a key that the policy refuses stays refused for this long. 0 bans nobody.
    pub ban_ms: u64,
}

/// What a policy counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyKind {
    TokenBucket,
    SlidingWindow,
    Quota(Box<Calendar>),
    Slots,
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

/// Which plan an item is counted under. A plan that was deleted counts as not named.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanChoice {
    #[default]
    Assigned,
    /// The check is refused if the policy never had this plan.
    Named(String),
    /// The assigned plan counts if the policy doesn't have this one.
    IfKnown(String),
    /// For a peek: the assigned plan, or else the one that the key was last counted under.
    LastUsed,
    /// For a peek, from format 7 on: the plan that the key was last counted under, or else the assigned one.
    Counted,
}

impl PolicySpec {
    /// Returns whether a refusal by this policy begins a ban.
    pub fn begins_bans(&self) -> bool {
        self.ban_ms > 0 && !self.is_shadow
    }

    /// A policy with `ban_ms` logs every check. Otherwise a key could be banned for tokens that it has lost with a leader.
    pub fn escrow_in_effect(&self) -> Escrow {
        if self.ban_ms > 0 { Escrow::Off } else { self.escrow }
    }

    /// What holds for a key with this plan. An override goes before an exemption if it denies, and an exemption before
    /// the rest.
    pub fn resolve(&self, key: &str, plan: Option<&str>) -> Allowance {
        match self.exempt.contains(key) && self.overrides.get(key) != Some(&Override::Deny) {
            true => Allowance::Exempt,
            false => self.counted(key, plan),
        }
    }

    /// What holds for a key's counter. One that is exempt goes on refilling while it isn't counted.
    pub(crate) fn counted(&self, key: &str, plan: Option<&str>) -> Allowance {
        match self.overrides.get(key).or_else(|| self.plans.get(plan?)) {
            Some(given) => self.allowance(*given),
            None if self.denies_default => Allowance::Deny,
            None => Allowance::Limit(self.terms()),
        }
    }

    pub(crate) fn allowance(&self, given: Override) -> Allowance {
        match given {
            Override::Deny => Allowance::Deny,
            Override::Limit { rate, burst } => Allowance::Limit(Terms::new(self.kind.algorithm(), rate, burst)),
        }
    }

    /// What holds for an item as far as a node can tell that doesn't know the key's assignment. If the default is to
    /// deny, that is the smallest plan.
    pub fn guess(&self, key: &str, choice: &PlanChoice) -> Allowance {
        let plan = self.plan(choice, None);
        match self.resolve(key, plan) {
            Allowance::Deny if plan.is_none() && !self.overrides.contains_key(key) => Allowance::Limit(self.terms()),
            allowance => allowance,
        }
    }

    /// Returns the most that a leader may admit from memory under any plan. Its successor may count the key under
    /// another plan and keep back only that plan's advance, and both together must stay within the greatest burst.
    pub(crate) fn advance_max(&self) -> u64 {
        let all = self.plans.values().filter_map(|given| self.allowance(*given).terms()).chain([self.terms()]);
        let (burst, left) =
            all.fold((0, 0), |(burst, left), it| (it.burst().max(burst), (it.burst() - it.advance()).max(left)));
        burst - left
    }

    /// Returns whether a cost is a mistake of its caller. With plans or billing, a cost that is too high for one key is
    /// a usual one for another.
    pub fn never_admits(&self, terms: &Terms, cost: u64) -> bool {
        cost > terms.burst() && self.plans.is_empty() && !self.uses_billing()
    }

    /// Returns whether it is a token bucket or a sliding window without plans.
    pub fn is_plain_rate(&self) -> bool {
        self.kind.is_rate() && self.plans.is_empty() && !self.denies_default
    }

    /// Returns the plan if the policy has it.
    pub fn known_plan(&self, plan: Option<&str>) -> Option<&str> {
        Some(self.plans.get_key_value(plan?)?.0)
    }

    /// Returns the plan that counts for a key with this assigned plan.
    pub(crate) fn plan(&self, choice: &PlanChoice, assigned: Option<&str>) -> Option<&str> {
        self.known_plan(choice.name()).or_else(|| self.known_plan(assigned))
    }

    /// Returns the plans, and last `None` for the default.
    pub(crate) fn plans_and_default(&self) -> impl Iterator<Item = Option<&str>> {
        self.plans.keys().map(|plan| Some(plan.as_str())).chain([None])
    }

    /// What holds for a key that no list names.
    pub fn terms(&self) -> Terms {
        Terms::new(self.kind.algorithm(), self.rate, self.burst)
    }
}

impl PlanChoice {
    pub fn name(&self) -> Option<&str> {
        match self {
            PlanChoice::Named(name) | PlanChoice::IfKnown(name) => Some(name),
            PlanChoice::Assigned | PlanChoice::LastUsed | PlanChoice::Counted => None,
        }
    }

    /// Returns whether the plan depends on the key's counter.
    pub(crate) fn needs_counter(&self) -> bool {
        matches!(self, PlanChoice::LastUsed | PlanChoice::Counted)
    }
}

impl PolicyKind {
    pub fn is_rate(&self) -> bool {
        matches!(self, PolicyKind::TokenBucket | PolicyKind::SlidingWindow)
    }

    pub fn calendar(&self) -> Option<&Calendar> {
        if let PolicyKind::Quota(calendar) = self { Some(calendar) } else { None }
    }

    /// Returns how a node counts its own share of the limit.
    pub fn algorithm(&self) -> Algorithm {
        if *self == PolicyKind::SlidingWindow { Algorithm::SlidingWindow } else { Algorithm::TokenBucket }
    }

    /// Returns the value of `algorithm` in the API.
    pub fn name(&self) -> &'static str {
        match self {
            PolicyKind::TokenBucket => "token_bucket",
            PolicyKind::SlidingWindow => "sliding_window",
            PolicyKind::Quota(_) => "calendar",
            PolicyKind::Slots => "concurrency",
        }
    }

    /// Writes the rate of a policy, a plan or an override as the API does. Slots have none.
    pub fn rate_text(&self, rate: Rate) -> Option<String> {
        match self {
            PolicyKind::TokenBucket | PolicyKind::SlidingWindow => Some(rate.to_string()),
            PolicyKind::Quota(calendar) => Some(format!("{}/{}", rate.amount, calendar.unit)),
            PolicyKind::Slots => None,
        }
    }
}
