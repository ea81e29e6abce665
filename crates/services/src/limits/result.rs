//! The parts of a check's result that several responses show: the period, the billing and the reason for a denial.

use onceward_core::limits::{DenialReason, ItemResult, Period, QuotaBreakdown, UsageKind};
use onceward_shard::Degraded;
use serde::Serialize;
use utoipa::ToSchema;

use crate::{bounds::INTEGER_MAX, instant::Instant};

/// The current period of a quota.
#[derive(Debug, Clone, Copy, Serialize, ToSchema)]
#[schema(as = Period)]
pub struct PeriodBody {
    #[schema(value_type = String, format = DateTime)]
    pub start: Instant,
    /// The next period begins then.
    #[schema(value_type = String, format = DateTime)]
    pub end: Instant,
}

/// The parts of a quota that has credits, an overage or no allowance. Until calls are settled, their estimates count as
/// spent.
#[derive(Debug, Clone, Copy, Serialize, ToSchema)]
#[schema(as = Billing)]
pub struct BillingBody {
    /// What the plan includes in each period. Null if the key is denied.
    pub allowance: Option<u64>,
    /// The prepaid units that are left.
    pub credits: u64,
    /// The prepaid units that were spent in this period.
    pub prepaid: u64,
    /// The units that were admitted as overage in this period.
    pub overage: u64,
}

impl From<QuotaBreakdown> for BillingBody {
    fn from(QuotaBreakdown { allowance, credits, prepaid, overage, .. }: QuotaBreakdown) -> BillingBody {
        let [credits, prepaid, overage] = [credits, prepaid, overage].map(|units| units.min(INTEGER_MAX));
        BillingBody { allowance, credits, prepaid, overage }
    }
}

impl PeriodBody {
    pub fn from_usage_kind(metered: UsageKind) -> Option<PeriodBody> {
        let UsageKind::Quota(Period { start_ms, end_ms, .. }) = metered else { return None };
        Some(PeriodBody { start: Instant::from_wall_ms(start_ms), end: Instant::from_wall_ms(end_ms) })
    }
}

/// Returns which limit was exhausted, or `None` if the policy denied only because its shard is unavailable.
pub fn denial_reason(result: &ItemResult, degraded: Option<Degraded>) -> Option<DenialReason> {
    result.reason().filter(|_| degraded != Some(Degraded::Denied))
}

/// Converts microseconds to milliseconds. It rounds up, so that a client that waits this long is admitted.
pub fn ceil_ms(us: u64) -> u64 {
    us.div_ceil(1_000).min(INTEGER_MAX)
}
