//! The parts of results that describe credits, overage and closed periods.

use serde::{Deserialize, Serialize};

use crate::limits::policy::PeriodUnit;

/// A quota's capacity, split into allowance, credits and overage. The spent amounts include reservations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaBreakdown {
    /// The units that the plan includes in each period, or `None` for a key that the policy denies.
    pub allowance: Option<u64>,
    /// The prepaid units that are left.
    pub credits: u64,
    /// The prepaid units that were spent in this period.
    pub prepaid: u64,
    pub overage: u64,
    pub overage_cap: u64,
}

/// What a key was charged in one period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodCharges {
    pub start_ms: u64,
    pub end_ms: u64,
    pub unit: PeriodUnit,
    /// The plan and the allowance under which the period was last charged.
    pub plan: Option<String>,
    pub limit: u64,
    /// The total cost of the period's checks, after refunds and settlements.
    pub charged: u64,
    /// The credits that were spent.
    pub prepaid: u64,
    pub overage: u64,
    /// The debt that was carried over from earlier periods.
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub carried_debt: u64,
}

impl PeriodCharges {
    /// Returns the date until which the period is retained, when `keep_periods` further periods are certain to have
    /// ended.
    pub(crate) fn kept_until_ms(&self, keep_periods: u16) -> u64 {
        self.end_ms.saturating_add(self.unit.longest_ms() * u64::from(keep_periods))
    }
}

/// The reason why credits could not be added, listed or revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CreditsRefusal {
    NoQuota,
    /// The purchase id was already used on this key, with other units or another expiry.
    IdReused,
    Expired,
    TooMany,
    TooManyExpiries,
    UnknownId,
    TooManyPurchases,
}
