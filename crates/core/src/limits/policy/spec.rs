//! The specification of a policy: what it counts, and what it allows each key and each plan.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    calendar::Calendar,
    exempt::Exemptions,
    rate::Rate,
    terms::{Algorithm, Allowance, Escrow, Terms},
};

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
    #[serde(default, skip_serializing_if = "PolicyOptions::is_default")]
    pub options: Box<PolicyOptions>,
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

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyOptions {
    pub meter: Meter,
    /// The limits of groups of keys, by the name of the plan.
    pub plans: BTreeMap<String, Override>,
    /// Keys without a plan are denied. The policy's own rate is then that of its smallest plan.
    pub denies_default: bool,
}

/// What a policy counts. Quotas and slots have their limit as the `burst` of a token bucket, and no escrow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Meter {
    /// A token bucket or a sliding window.
    #[default]
    Rate,
    Quota(Calendar),
    Slots,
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
        match self.overrides.get(key).or_else(|| self.options.plans.get(plan?)) {
            Some(given) => self.allowance(*given),
            None if self.options.denies_default => Allowance::Deny,
            None => Allowance::Limit(self.terms()),
        }
    }

    pub(crate) fn allowance(&self, given: Override) -> Allowance {
        match given {
            Override::Deny => Allowance::Deny,
            Override::Limit { rate, burst } => Allowance::Limit(Terms::new(self.algorithm, rate, burst)),
        }
    }

    /// What holds for an item as far as a node can tell that doesn't know the key's assignment. If the default is to deny, that
    /// is the smallest plan.
    pub fn guess(&self, key: &str, choice: &PlanChoice) -> Allowance {
        let plan = self.options.plan(choice, None);
        match self.resolve(key, plan) {
            Allowance::Deny if plan.is_none() && !self.overrides.contains_key(key) => Allowance::Limit(self.terms()),
            allowance => allowance,
        }
    }

    /// Returns the most that a leader may admit from memory under any plan. Its successor may count the key under another plan and
    /// keep back only that plan's advance, and both together must stay within the greatest burst.
    pub(crate) fn advance_max(&self) -> u64 {
        if self.options.plans.is_empty() {
            return u64::MAX;
        }
        let limits = self.options.plans.values().map(|given| self.allowance(*given));
        let all = limits
            .filter_map(|it| if let Allowance::Limit(terms) = it { Some(terms) } else { None })
            .chain([self.terms()]);
        let (burst, left) =
            all.fold((0, 0), |(burst, left), it| (it.burst().max(burst), (it.burst() - it.advance()).max(left)));
        burst - left
    }

    /// Returns the algorithm as the API names it.
    pub fn algorithm_name(&self) -> &'static str {
        match (&self.options.meter, self.algorithm) {
            (Meter::Rate, Algorithm::TokenBucket) => "token_bucket",
            (Meter::Rate, Algorithm::SlidingWindow) => "sliding_window",
            (Meter::Quota(_), _) => "calendar",
            (Meter::Slots, _) => "concurrency",
        }
    }

    /// Writes the rate of the policy, a plan or an override as the API does. Slots have none.
    pub fn rate_text(&self, rate: Rate) -> Option<String> {
        match &self.options.meter {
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

impl PlanChoice {
    pub fn name(&self) -> Option<&str> {
        match self {
            PlanChoice::Named(name) | PlanChoice::IfKnown(name) => Some(name),
            PlanChoice::Assigned | PlanChoice::LastUsed => None,
        }
    }
}

impl PolicyOptions {
    pub fn is_default(&self) -> bool {
        self.meter == Meter::Rate && self.plans.is_empty() && !self.denies_default
    }

    /// Returns the plan if the policy has it.
    pub fn known(&self, plan: Option<&str>) -> Option<&str> {
        Some(self.plans.get_key_value(plan?)?.0)
    }

    /// Returns the plan that counts for a key with this assigned plan.
    pub fn plan(&self, choice: &PlanChoice, assigned: Option<&str>) -> Option<&str> {
        self.known(choice.name()).or_else(|| self.known(assigned))
    }
}
