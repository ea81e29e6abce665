//! Reads how much of its limit a key has used.

use onceward_core::limits::{BanOrShadowStatus, CheckItem, CheckMode, PlanChoice, Policy};
use onceward_http::problem::Problem;
use onceward_shard::{CheckError, CheckRequest};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    assignments::{self, AssignmentBody},
    key_warnings,
    result::{BillingBody, PeriodBody, ceil_ms},
};
use crate::{Services, bounds::INTEGER_MAX};

/// The maximum number of retries of a read whose shard doesn't respond.
const TRIES_MAX: u32 = 8;

#[derive(Debug, Clone, Serialize, ToSchema)]
#[schema(as = Usage)]
pub struct UsageBody {
    pub policy: String,
    pub key: String,
    /// `token_bucket`, `sliding_window`, `calendar` or `concurrency`.
    pub algorithm: &'static str,
    /// The assigned plan, or else the one that checks have named lately. Null for the default.
    pub plan: Option<String>,
    /// The key is never counted.
    pub exempt: bool,
    /// 0 if the key is denied. For a quota, it includes the credits and the overage, and is 1000000000000 if the
    /// overage is unlimited.
    pub limit: u64,
    /// What is spent and still counts, or the slots in use.
    pub used: u64,
    pub remaining: u64,
    /// The estimates of calls that are not settled yet.
    pub reserved: u64,
    /// What has to be paid off before the next admission.
    pub debt: u64,
    /// After this time the bucket is full again, or the quota is renewed.
    pub reset_after_ms: u64,
    /// Only for a key that is banned: the time until its ban ends. `remaining` is 0 meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub banned_for_ms: Option<u64>,
    /// For the pages: after this time one more token is left.
    #[serde(skip)]
    pub more_after_ms: Option<u64>,
    /// Only for quotas.
    pub period: Option<PeriodBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub billing: Option<BillingBody>,
    /// Null if the key has none.
    pub assignment: Option<AssignmentBody>,
    /// Why requests probably don't have this key. Only for a key without usage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Returns the usage of a key, which must be valid. The result is never degraded: if the shard is unavailable, this
/// fails.
pub async fn query_usage(
    services: &Services,
    policy: &Policy,
    key: &str,
    plan: PlanChoice,
    deadline: tokio::time::Instant,
) -> Result<UsageBody, Problem> {
    let mut item = CheckItem::new(policy.name.as_str(), key, 0);
    let has_options = !policy.spec.is_plain_rate();
    if let Some(name) = plan.name() {
        assignments::check_plan_exists(policy, name).map_err(Problem::not_found)?;
        item.options.plan = plan;
    } else if has_options {
        item.options.plan = plan;
    }
    let items = &[item];
    // A check gives up on its shard after the policy's `timeout_ms`. Retry, because this call has time to wait for an
    // election.
    let mut tries = 0..TRIES_MAX;
    let result = loop {
        match services.node.check(CheckRequest { mode: CheckMode::Peek, items, request_id: None, deadline }).await {
            Ok(mut answer) if answer.degraded == [None] => break answer.decision.results.remove(0),
            Ok(_) | Err(CheckError::DeniedUnavailable(_)) if tries.next().is_some() => {}
            Ok(_) | Err(CheckError::DeniedUnavailable(_)) => {
                return Err(Problem::unavailable("the shard of this key is unavailable"));
            }
            Err(CheckError::Refused(refusal)) => return Err(refusal.into()),
            Err(CheckError::Service(error)) => return Err(error.into()),
        }
    };
    let assignment =
        if has_options { assignments::assignment_of_key(services, policy, key, deadline).await? } else { None };
    let usage = result.usage_or_derived();
    // During a ban, the key's real usage can't be seen.
    let is_unused =
        (usage.used == 0 && usage.reserved == 0) || matches!(result.ban_or_shadow, BanOrShadowStatus::Banned { .. });
    Ok(UsageBody {
        policy: policy.name.to_string(),
        key: key.to_owned(),
        algorithm: policy.spec.kind.name(),
        plan: usage.plan,
        exempt: result.exempt,
        limit: result.limit,
        used: usage.used.min(INTEGER_MAX),
        remaining: result.remaining,
        reserved: usage.reserved.min(INTEGER_MAX),
        debt: usage.debt.min(INTEGER_MAX),
        reset_after_ms: ceil_ms(result.reset_after_us),
        banned_for_ms: if let BanOrShadowStatus::Banned { left_us } = result.ban_or_shadow {
            Some(ceil_ms(left_us))
        } else {
            None
        },
        more_after_ms: result.more_after_us.map(ceil_ms),
        period: PeriodBody::from_usage_kind(usage.metered),
        billing: usage.beyond.map(BillingBody::from),
        assignment,
        warnings: Vec::from_iter(key_warnings::unlikely_key_warning(services, policy, key).filter(|_| is_unused)),
    })
}
