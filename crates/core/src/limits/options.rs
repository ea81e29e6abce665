//! What format 3 adds to policies and to the items of a check: plans, other things to count than a rate, and leases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Calendar, Override};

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

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemOptions {
    pub plan: PlanChoice,
    /// The cost is reserved for this long, under the request_id of the check. Without an id, only a peek can have it.
    pub lease_us: Option<u64>,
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

impl ItemOptions {
    pub fn is_default(&self) -> bool {
        *self == ItemOptions::default()
    }
}
