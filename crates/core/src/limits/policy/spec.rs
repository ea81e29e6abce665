//! The specification of a policy: what it counts, and what it allows each key and each plan.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Algorithm, Calendar, EffectiveLimit, EffectiveRule, Escrow, Exemptions, Rate, stored::StoredSpec};

/// A validated policy specification. See [`super::PolicyDraft::check`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredSpec", into = "StoredSpec")]
pub struct PolicySpec {
    pub kind: PolicyKind,
    /// The default rate, or a quota's default allowance. Concurrency limits don't use it.
    pub rate: Rate,
    /// The capacity of a token bucket, or the limit of any other kind.
    pub burst: u64,
    /// The limits of groups of keys, by the name of the plan.
    pub plans: BTreeMap<String, Override>,
    /// Whether keys without a plan are denied. The policy's own rate is then that of its smallest plan.
    pub denies_default: bool,
    pub on_unavailable: OnUnavailable,
    pub timeout_ms: u32,
    pub exempt: Exemptions,
    pub overrides: BTreeMap<String, Override>,
    /// Whether a leader may admit checks from memory. It is off for quotas and slots. See
    /// [`PolicySpec::escrow_in_effect`].
    pub escrow: Escrow,
    /// Only for rates: whether the policy counts without ever denying.
    pub is_shadow: bool,
    /// Only for rates: how long a key is banned after the policy denies it. 0 disables bans.
    pub ban_ms: u64,
}

/// The kind of limit that a policy enforces.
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

/// How a check's item selects its plan. Naming a deleted plan is the same as naming none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanChoice {
    #[default]
    Assigned,
    /// Uses this plan. The check is refused if the policy never had it.
    Named(String),
    /// Uses this plan if the policy has it, and otherwise the assigned one.
    IfKnown(String),
    /// For a peek: the assigned plan, or else the one that the key was last counted under.
    LastUsed,
    /// For a peek: the plan that the key was last counted under, or else the assigned one.
    Counted,
}

impl PolicySpec {
    /// Returns whether a denial by this policy starts a ban.
    pub fn bans_on_denial(&self) -> bool {
        self.ban_ms > 0 && !self.is_shadow
    }

    /// Returns whether a leader may admit this policy's checks from memory. A policy with `ban_ms` logs every check,
    /// because a key could otherwise be banned for tokens that it lost in a leader's crash.
    pub fn escrow_in_effect(&self) -> Escrow {
        if self.ban_ms > 0 { Escrow::Off } else { self.escrow }
    }

    /// Returns the rule for a key with this plan. A `deny` override takes precedence over an exemption, and an
    /// exemption over everything else.
    pub fn resolve_rule(&self, key: &str, plan: Option<&str>) -> EffectiveRule {
        match self.exempt.contains(key) && self.overrides.get(key) != Some(&Override::Deny) {
            true => EffectiveRule::Exempt,
            false => self.counter_rule(key, plan),
        }
    }

    /// Returns the rule for a key's counter, ignoring exemptions. The counter of an exempt key keeps refilling while it
    /// isn't charged.
    pub(crate) fn counter_rule(&self, key: &str, plan: Option<&str>) -> EffectiveRule {
        match self.overrides.get(key).or_else(|| self.plans.get(plan?)) {
            Some(given) => self.rule_from_override(*given),
            None if self.denies_default => EffectiveRule::Deny,
            None => EffectiveRule::Limit(self.default_limit()),
        }
    }

    pub(crate) fn rule_from_override(&self, given: Override) -> EffectiveRule {
        match given {
            Override::Deny => EffectiveRule::Deny,
            Override::Limit { rate, burst } => {
                EffectiveRule::Limit(EffectiveLimit::new(self.kind.algorithm(), rate, burst))
            }
        }
    }

    /// Returns the likely rule for an item, for a node that doesn't know the key's assigned plan. If keys without a
    /// plan are denied, it assumes the smallest plan.
    pub fn resolve_rule_without_assignment(&self, key: &str, choice: &PlanChoice) -> EffectiveRule {
        let plan = self.resolve_plan(choice, None);
        match self.resolve_rule(key, plan) {
            EffectiveRule::Deny if plan.is_none() && !self.overrides.contains_key(key) => {
                EffectiveRule::Limit(self.default_limit())
            }
            allowance => allowance,
        }
    }

    /// Returns the most that a leader may admit from memory under any plan. Its successor may count the key under
    /// another plan and withhold only that plan's advance, and both together must stay within the greatest burst.
    pub(crate) fn advance_max(&self) -> u64 {
        let all = self
            .plans
            .values()
            .filter_map(|given| self.rule_from_override(*given).effective_limit())
            .chain([self.default_limit()]);
        let (burst, left) =
            all.fold((0, 0), |(burst, left), it| (it.burst().max(burst), (it.burst() - it.advance_tokens()).max(left)));
        burst - left
    }

    /// Returns whether format 9 rejects a cost as an error, instead of denying it.
    pub(crate) fn cost_exceeds_capacity(&self, effective_limit: &EffectiveLimit, cost: u64) -> bool {
        cost > effective_limit.burst() && self.plans.is_empty() && !self.uses_billing()
    }

    /// Returns whether the policy is a token bucket or a sliding window without plans.
    pub fn is_plain_rate(&self) -> bool {
        self.kind.is_rate() && self.plans.is_empty() && !self.denies_default
    }

    /// Returns the plan if the policy has it.
    pub fn known_plan(&self, plan: Option<&str>) -> Option<&str> {
        Some(self.plans.get_key_value(plan?)?.0)
    }

    /// Returns the plan that applies: the chosen one if the policy has it, or else the assigned one if the policy has
    /// that.
    pub(crate) fn resolve_plan(&self, choice: &PlanChoice, assigned: Option<&str>) -> Option<&str> {
        self.known_plan(choice.name()).or_else(|| self.known_plan(assigned))
    }

    /// Returns the names of all plans, followed by `None` for the default.
    pub(crate) fn plans_and_default(&self) -> impl Iterator<Item = Option<&str>> {
        self.plans.keys().map(|plan| Some(plan.as_str())).chain([None])
    }

    /// Returns the default limit, for a key that has no plan, override or exemption.
    pub fn default_limit(&self) -> EffectiveLimit {
        EffectiveLimit::new(self.kind.algorithm(), self.rate, self.burst)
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

    /// Returns the algorithm with which a node counts its local share of the limit while the shard is unavailable.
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

    /// Formats the rate of a policy, a plan or an override as the API shows it. Returns `None` for slots, which have no
    /// rate.
    pub fn rate_text(&self, rate: Rate) -> Option<String> {
        match self {
            PolicyKind::TokenBucket | PolicyKind::SlidingWindow => Some(rate.to_string()),
            PolicyKind::Quota(calendar) => Some(format!("{}/{}", rate.amount, calendar.unit)),
            PolicyKind::Slots => None,
        }
    }
}
