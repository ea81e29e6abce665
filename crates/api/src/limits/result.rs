//! The JSON result for one policy and key, as checks, extensions and settlements return it.

use onceward_core::limits::{BanOrShadowStatus, DenialReason, ItemResult};
use onceward_services::{
    bounds::INTEGER_MAX,
    limits::{
        FallbackHints,
        result::{BillingBody, PeriodBody, ceil_ms, denial_reason},
    },
};
use onceward_shard::Degraded;
use serde::Serialize;
use utoipa::ToSchema;

/// The fields from `plan` to `denied_by` are omitted for a rate that has no plan, no reservation and no debt.
#[derive(Serialize, ToSchema)]
#[schema(as = CheckResult)]
pub struct CheckResultBody<'a> {
    policy: &'a str,
    key: &'a str,
    allowed: bool,
    /// For a quota, it includes the credits and the overage, and is 1000000000000 if the overage is unlimited.
    limit: u64,
    /// Whole tokens that are left after this response, never more than `limit`. A denied check takes none.
    remaining: u64,
    /// After this time the cost is admitted, if nobody else takes tokens. Null if it never is (a `deny` override). If
    /// slots or the reservations of a quota block it, it is at most 1000, and only a hint for when to retry.
    retry_after_ms: Option<u64>,
    /// After this time the bucket is full again, or the quota is renewed.
    reset_after_ms: u64,
    /// How the request was decided although the shard was unavailable: `local`, `allowed` or `denied`. Null if the
    /// shard decided.
    degraded: Option<&'static str>,
    /// The plan that it was counted under. Omitted for the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<&'a str>,
    /// What is spent and still counts, or the slots in use.
    #[serde(skip_serializing_if = "Option::is_none")]
    used: Option<u64>,
    /// The estimates of calls that are not settled yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    reserved: Option<u64>,
    /// What has to be paid off before the next admission.
    #[serde(skip_serializing_if = "Option::is_none")]
    debt: Option<u64>,
    /// Only for quotas.
    #[serde(skip_serializing_if = "Option::is_none")]
    period: Option<PeriodBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    billing: Option<BillingBody>,
    /// Only when denied: `reservations` if the cost would fit once they were released, and otherwise `usage`.
    #[serde(skip_serializing_if = "Option::is_none")]
    denied_by: Option<&'static str>,
    /// What has run out, if a limit denies: `rate`, `quota`, `slots`, `no_plan` or `banned`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// True under a policy with `shadow`, where `allowed` is always true. Omitted otherwise.
    #[schema(required = false)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shadow: bool,
    /// The verdict of a shadow. Omitted if it has not come in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    would_refuse: Option<bool>,
    /// In a check, `deny` or `allow` if the policy fails closed or open, so that a client can do the same when it reaches
    /// no node. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    on_unavailable: Option<&'static str>,
    /// In a check, true if the key has an override, so that its limit is not that of other keys. Omitted otherwise.
    #[schema(required = false)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    overridden: bool,
}

impl<'a> CheckResultBody<'a> {
    pub(super) fn new(policy: &'a str, key: &'a str, result: &'a ItemResult, degraded: Option<Degraded>) -> Self {
        let usage = result.usage.as_deref();
        let denied = usage.filter(|_| !result.allowed && result.retry_after_us.is_some());
        CheckResultBody {
            policy,
            key,
            allowed: result.allowed,
            limit: result.limit,
            remaining: result.remaining,
            retry_after_ms: result.retry_after_us.map(ceil_ms),
            reset_after_ms: ceil_ms(result.reset_after_us),
            degraded: degraded.map(Degraded::as_str),
            plan: usage.and_then(|usage| usage.plan.as_deref()),
            used: usage.map(|usage| usage.used.min(INTEGER_MAX)),
            reserved: usage.map(|usage| usage.reserved.min(INTEGER_MAX)),
            debt: usage.map(|usage| usage.debt.min(INTEGER_MAX)),
            period: usage.and_then(|usage| PeriodBody::from_usage_kind(usage.metered)),
            billing: usage.and_then(|usage| usage.beyond).map(BillingBody::from),
            denied_by: denied.map(|usage| if usage.is_denied_by_reservations { "reservations" } else { "usage" }),
            reason: denial_reason(result, degraded).map(DenialReason::as_str),
            shadow: result.is_shadow_result(),
            would_refuse: if let BanOrShadowStatus::Shadow { would_refuse } = result.ban_or_shadow {
                would_refuse
            } else {
                None
            },
            on_unavailable: None,
            overridden: false,
        }
    }

    pub(super) fn with_hints(self, hints: FallbackHints) -> Self {
        CheckResultBody { on_unavailable: hints.on_unavailable, overridden: hints.is_overridden, ..self }
    }
}
