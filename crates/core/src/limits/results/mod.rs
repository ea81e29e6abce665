//! The results of checks, and the refusals of commands.

mod billing;
mod stored;

use serde::{Deserialize, Serialize};

pub use self::billing::*;
use crate::limits::policy::{EffectiveLimit, EffectiveRule, Period, PolicySpec};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckReply {
    Decided(Decision),
    Refused(LimitRefusal),
    /// The check is denied for now, and nothing was taken: other checks hold the missing tokens, and may release them.
    /// The caller should retry when those have ended.
    AwaitsHolds(Decision),
}

/// Whether a cost fits into one counter. The variants are ordered, and the worst verdict among a check's counters
/// decides the check, in the log and in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckVerdict {
    Fits,
    /// The cost would fit if undecided checks released their holds.
    AwaitsHolds,
    Denied,
}

impl CheckVerdict {
    pub(crate) fn into_reply(self, results: Vec<ItemResult>) -> CheckReply {
        let decision = Decision { allowed: self == CheckVerdict::Fits, results };
        if self == CheckVerdict::AwaitsHolds {
            CheckReply::AwaitsHolds(decision)
        } else {
            CheckReply::Decided(decision)
        }
    }
}

/// The decision on a check, with one result for each item, in order. It is `allowed` only if all results are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub allowed: bool,
    pub results: Vec<ItemResult>,
}

/// The result of one item of a check. All waits are in µs from the entry's timestamp.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct ItemResult {
    pub allowed: bool,
    /// Whether the key is exempt, so that it is always allowed and never counted.
    pub exempt: bool,
    /// The capacity in whole tokens. For a quota it includes the credits and the overage, and for a `deny` override it
    /// is 0.
    pub limit: u64,
    /// Whole tokens left after this decision, never above `limit`.
    pub remaining: u64,
    /// The wait until the item's cost would be admitted, if nothing else takes tokens. It is 0 if the item is allowed,
    /// and `None` if it never will be.
    pub retry_after_us: Option<u64>,
    /// The wait until the bucket is full again, or 0 if it is full.
    pub reset_after_us: u64,
    /// How long an empty token bucket takes to fill (burst/rate, rounded up), or the length of a sliding window.
    pub window_us: u64,
    /// The wait until one more token is available. It is `None` if no token will come back, or if the result is from an
    /// old entry.
    #[serde(default)]
    pub more_after_us: Option<u64>,
    #[serde(default)]
    pub usage: Option<Box<Usage>>,
    #[serde(default)]
    pub ban_or_shadow: BanOrShadowStatus,
}

/// The ban or shadow status of a result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BanOrShadowStatus {
    #[default]
    None,
    /// The cost is denied, and a node that enforces the denial has to send a [`super::BanCommand`] before it responds.
    OwesBan,
    Banned {
        left_us: u64,
    },
    /// The policy is a shadow. Its shard denies as usual, and the responding node turns that into an admission.
    /// `would_refuse` is `None` if the shard's verdict didn't arrive in time.
    Shadow {
        would_refuse: Option<bool>,
    },
}

impl ItemResult {
    /// Returns the effective limit of a key that has to be counted. For an exempt or denied key, the policy alone
    /// decides, so it returns the finished result as `Err`.
    pub(crate) fn limit_or_fixed_result(
        spec: &PolicySpec,
        key: &str,
        plan: Option<&str>,
    ) -> Result<EffectiveLimit, ItemResult> {
        match spec.resolve_rule(key, plan) {
            EffectiveRule::Limit(effective_limit) => Ok(effective_limit),
            EffectiveRule::Exempt => Err(ItemResult::exempt(&spec.default_limit())),
            EffectiveRule::Deny => {
                let usage = plan.map(|plan| Box::new(Usage { plan: Some(plan.to_owned()), ..Usage::default() }));
                Err(ItemResult { window_us: spec.default_limit().time_to_fill_us(), usage, ..ItemResult::default() }
                    .mark_if_shadow(spec))
            }
        }
    }

    /// Returns the result for an exempt key. Its counter isn't read, and is reported as full.
    pub(crate) fn exempt(effective_limit: &EffectiveLimit) -> ItemResult {
        let allowed = ItemResult { allowed: true, exempt: true, retry_after_us: Some(0), ..ItemResult::default() };
        ItemResult {
            limit: effective_limit.burst(),
            remaining: effective_limit.burst(),
            window_us: effective_limit.time_to_fill_us(),
            ..allowed
        }
    }

    /// Marks the result if it is a denial by a shadow policy. The calling node may not know yet that the policy is a
    /// shadow.
    pub(crate) fn mark_if_shadow(mut self, spec: &PolicySpec) -> ItemResult {
        if spec.is_shadow && !self.allowed {
            self.ban_or_shadow = BanOrShadowStatus::Shadow { would_refuse: Some(true) };
        }
        self
    }

    /// Adjusts the result for a key that is banned for another `left_us`: nothing remains, and no wait is shorter than
    /// the ban.
    pub fn with_ban(self, left_us: u64) -> ItemResult {
        ItemResult {
            remaining: 0,
            retry_after_us: self.retry_after_us.map(|us| if self.allowed { us } else { us.max(left_us) }),
            reset_after_us: self.reset_after_us.max(left_us),
            more_after_us: Some(self.more_after_us.filter(|_| self.remaining == 0).unwrap_or(0).max(left_us)),
            ban_or_shadow: BanOrShadowStatus::Banned { left_us },
            ..self
        }
    }

    pub fn is_shadow_result(&self) -> bool {
        matches!(self.ban_or_shadow, BanOrShadowStatus::Shadow { .. })
    }

    pub(crate) fn verdict(&self) -> CheckVerdict {
        if self.allowed { CheckVerdict::Fits } else { CheckVerdict::Denied }
    }

    /// Returns whether the policy denies the key altogether, so that credits would not help either.
    pub fn is_denied_by_policy(&self) -> bool {
        self.limit == 0 && self.usage.as_ref().and_then(|usage| usage.beyond?.allowance).is_none()
    }

    /// Returns why the item is denied, or `None` if it is allowed.
    pub fn reason(&self) -> Option<DenialReason> {
        (!self.allowed).then_some(match self.usage.as_ref().map(|usage| usage.metered) {
            _ if self.is_denied_by_policy() => DenialReason::NoPlan,
            _ if matches!(self.ban_or_shadow, BanOrShadowStatus::Banned { .. }) => DenialReason::Banned,
            None | Some(UsageKind::Rate) => DenialReason::Rate,
            Some(UsageKind::Quota(_)) => DenialReason::Quota,
            Some(UsageKind::Slots) => DenialReason::Slots,
        })
    }

    /// Returns the usage. A plain rate has none stored, so it is derived from the remaining tokens.
    pub fn usage_or_derived(&self) -> Usage {
        let plain = || Usage { used: self.limit.saturating_sub(self.remaining), ..Usage::default() };
        self.usage.as_deref().cloned().unwrap_or_else(plain)
    }

    /// Returns the wait until more tokens are left, or 0 if the bucket is full. Without `more_after_us` it may be too
    /// long, but it is never too short.
    pub fn until_next_token_us(&self) -> u64 {
        let refused_us = self.retry_after_us.filter(|_| !self.allowed);
        [self.more_after_us, refused_us].into_iter().flatten().fold(self.reset_after_us, u64::min)
    }
}

/// The reason why an item is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DenialReason {
    Rate,
    Quota,
    Slots,
    /// The policy denies the key altogether, by its default, a plan or an override.
    NoPlan,
    Banned,
    /// Only for a shadow: the check names a plan that the policy lacks.
    UnknownPlan,
    /// Only for a shadow: the gate can't read the key, or another part of the request that the limit needs.
    Unreadable,
}

impl DenialReason {
    /// Returns the reason's name in API responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            DenialReason::Rate => "rate",
            DenialReason::Quota => "quota",
            DenialReason::Slots => "slots",
            DenialReason::NoPlan => "no_plan",
            DenialReason::Banned => "banned",
            DenialReason::UnknownPlan => "unknown_plan",
            DenialReason::Unreadable => "unreadable",
        }
    }
}

/// The reason why a command on limits could not be evaluated at all. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LimitRefusal {
    PolicyNotFound {
        policy: String,
    },
    /// The total `cost` of the items on this bucket can never be admitted, because its capacity is `burst`.
    CostExceedsBurst {
        policy: String,
        key: String,
        cost: u64,
        burst: u64,
    },
    /// The `request_id` was already admitted on this counter with a different cost.
    RequestIdReused {
        policy: String,
        key: String,
        admitted_cost: u64,
    },
    /// The counter belongs on another shard, because the policy's placement differs from the one that the sender
    /// assumed.
    Misplaced {
        policy: String,
    },
    PlanNotFound {
        policy: String,
        plan: String,
    },
    /// The policy counts slots, and the item has no lease.
    NeedsLease {
        policy: String,
    },
    /// The `request_id` has already had a lease on this key, which has ended.
    RequestIdSpent {
        policy: String,
        key: String,
    },
    /// The shard doesn't know the date or this time zone, and needs a [`super::SetDate`] with the zone first.
    NoDate {
        time_zone: String,
    },
    /// The settlement would cause a debt while checks may still be admitted that this shard has not logged. The caller
    /// can retry within seconds.
    DebtWaits,
}

/// The details of a key's usage in a result. A rate without a plan, a reservation or a debt doesn't report them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub metered: UsageKind,
    /// The plan that the key is counted under, or `None` for the default limit.
    pub plan: Option<String>,
    /// The units that are spent and still count, including the debt. For slots, it is the number in use.
    pub used: u64,
    /// The estimates of leases that are neither settled nor expired.
    pub reserved: u64,
    /// The units that have to be paid off before the next admission.
    pub debt: u64,
    /// Whether the cost is denied, but would fit if the reservations were released.
    pub is_denied_by_reservations: bool,
    /// Whether this denial has to publish an event, as the first one of a period. After a mere peek, the node has to
    /// send a [`super::RecordRefusalCommand`] for that.
    pub owes_notice: bool,
    /// The split into allowance, credits and overage. Only a quota with credits, with overage or without an allowance
    /// has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beyond: Option<QuotaBreakdown>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageKind {
    #[default]
    Rate,
    Quota(Period),
    Slots,
}

/// The reply to a hold, or to the deciding command of a check over several shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldReply {
    /// The shard has decided. If the decision allows the check, the costs are taken; otherwise nothing is.
    Decided(Decision),
    Refused(LimitRefusal),
    /// This attempt was aborted before its command arrived. Nothing was taken.
    Aborted,
    /// Other checks hold the missing tokens. See [`CheckReply::AwaitsHolds`].
    AwaitsHolds(Decision),
    /// The hold of an earlier attempt can't be shared, and has to end first. Nothing was taken.
    Busy,
}

impl From<CheckReply> for HoldReply {
    fn from(reply: CheckReply) -> HoldReply {
        match reply {
            CheckReply::Decided(decision) => HoldReply::Decided(decision),
            CheckReply::Refused(refusal) => HoldReply::Refused(refusal),
            CheckReply::AwaitsHolds(decision) => HoldReply::AwaitsHolds(decision),
        }
    }
}
