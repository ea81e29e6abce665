//! The events of quotas, which become operational webhooks.

use super::{Period, PeriodCharges};
use crate::id::CreationContext;

/// An event about one key of a quota, waiting to be published as an operational webhook.
#[derive(Debug)]
pub(crate) struct LimitNotice {
    pub policy: String,
    pub key: String,
    pub event: LimitEvent,
    pub creation: CreationContext,
    pub retention_us: u64,
}

#[derive(Debug)]
pub(crate) enum LimitEvent {
    /// The key has used this percentage of its allowance.
    ThresholdReached {
        plan: Option<String>,
        threshold: u8,
        limit: u64,
        used: u64,
        period: Period,
    },
    /// A period has become final. The second field is the revision that created the policy.
    PeriodClosed(PeriodCharges, Option<u64>),
    CreditsLow {
        credits: u64,
        threshold: u64,
    },
    CreditsExhausted {
        credits: u64,
    },
    OverageCapped {
        plan: Option<String>,
        cap: u64,
        overage: u64,
        period: Period,
    },
}
