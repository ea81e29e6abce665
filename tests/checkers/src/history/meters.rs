//! What a history says about meters: policies with plans, quotas, reservations or slots.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A policy with plans, a quota, reservations or slots. It is written before it is used, and only the default of one
/// with an `overage` changes later.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Meter {
    pub kind: MeterKind,
    /// What a key without a plan gets.
    pub default: Allowance,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub plans: BTreeMap<String, Allowance>,
    /// Whether checks may be answered from memory.
    #[serde(default)]
    pub escrow: bool,
    /// Whether checks pass while their shard is unavailable.
    #[serde(default)]
    pub is_lenient: bool,
    /// The percentages of a quota at which a notification is sent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notify_at: Vec<u64>,
    /// The overage that the plans allow. If it is set, the quota also keeps its past periods, and its keys get credits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overage: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MeterKind {
    Bucket,
    Window {
        window_us: u64,
    },
    /// A quota for each month in UTC.
    Month,
    Slots,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Allowance {
    /// The burst, the limit of a window, the quota, or the number of slots.
    pub limit: u64,
    /// The refill of a bucket.
    #[serde(default)]
    pub per_minute: u64,
}

/// One item of a check against meters: the cost for one policy and key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Charge {
    pub policy: String,
    pub key: String,
    pub cost: u64,
    /// The plan that the check names, instead of the assigned one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// Whether the cost is an estimate or a slot, under the lease of the check.
    #[serde(default)]
    pub reserve: bool,
}

/// One item of a call that extends or settles leases.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lease {
    pub policy: String,
    pub key: String,
    /// The real cost. `None` stands for the estimate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<u64>,
}

/// The usage of one policy and key, as a response reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Count {
    pub allowed: bool,
    /// `on_unavailable` decided, so the other fields are guesses.
    pub degraded: bool,
    pub plan: Option<String>,
    pub limit: u64,
    /// What is spent, including a debt, or the slots in use.
    pub used: u64,
    pub reserved: u64,
    /// When the period of a quota began, in milliseconds since 1970.
    pub period_ms: Option<u64>,
    pub credits: u64,
    /// The part of `limit` that is credits and overage.
    pub beyond: u64,
}

/// A record that a node's wall clock was set, and runs on from that time. The clock may show the new time a moment
/// later, but not earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WallClock {
    pub at_us: u64,
    pub node: u16,
    pub wall_ms: u64,
}

/// A `limit.threshold.reached` that a receiver got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Threshold {
    pub at_us: u64,
    pub message_id: String,
    pub policy: String,
    pub key: String,
    pub period_ms: u64,
    pub percent: u64,
    #[serde(default)]
    pub limit: Option<u64>,
}

/// What a key was charged in one period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyPeriod {
    pub start_ms: u64,
    pub charged: u64,
    pub prepaid: u64,
    pub overage: u64,
    pub is_final: bool,
}

/// A `limit.period.closed` that a receiver got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closed {
    pub at_us: u64,
    pub message_id: String,
    pub policy: String,
    pub key: String,
    pub period: KeyPeriod,
}
