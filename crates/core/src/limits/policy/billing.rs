//! The billing settings of a quota: how many closed periods it keeps, and how much overage it admits.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Override, PolicySpec};

/// The value of an overage cap that means no limit.
pub const UNLIMITED: u64 = u64::MAX;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BillingSettings {
    pub keep_periods: u16,
    /// The units that a key without a plan may use beyond its allowance in each period.
    pub overage: u64,
    /// The overage caps of the plans, and of the overridden keys, that have one.
    pub overage_of_plans: BTreeMap<String, u64>,
    pub overage_of_keys: BTreeMap<String, u64>,
    /// An event is published when a key's credits fall below this number.
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub notify_below: u64,
}

impl BillingSettings {
    pub fn has_overage(&self) -> bool {
        self.overage > 0 || !self.overage_of_plans.is_empty() || !self.overage_of_keys.is_empty()
    }
}

impl PolicySpec {
    pub fn billing(&self) -> Option<&BillingSettings> {
        Some(&self.kind.calendar()?.billing)
    }

    pub fn keep_periods(&self) -> u16 {
        self.billing().map_or(0, |billing| billing.keep_periods)
    }

    pub fn notify_below(&self) -> u64 {
        self.billing().map_or(0, |billing| billing.notify_below)
    }

    /// Returns the most that a key may use beyond its allowance in one period.
    pub fn overage(&self, key: &str, plan: Option<&str>) -> u64 {
        let Some(billing) = self.billing() else { return 0 };
        let given = match self.known_plan(plan) {
            _ if self.overrides.contains_key(key) => billing.overage_of_keys.get(key),
            Some(plan) => billing.overage_of_plans.get(plan),
            None => Some(&billing.overage),
        };
        given.copied().unwrap_or(0)
    }

    pub fn uses_billing(&self) -> bool {
        self.keep_periods() > 0 || self.sells_units()
    }

    /// Returns whether the policy has overage, a credit threshold, or a limit with an allowance of zero.
    pub fn sells_units(&self) -> bool {
        let is_prepaid = |given: &Override| matches!(given, Override::Limit { burst: 0, .. });
        self.billing().is_some_and(|billing| billing.has_overage() || billing.notify_below > 0)
            || self.burst == 0
            || self.plans.values().chain(self.overrides.values()).any(is_prepaid)
    }
}
