//! The results of checks, and the refusals of commands.

mod billing;
mod format3;

use serde::{Deserialize, Serialize};

pub use self::billing::*;
use crate::limits::policy::{Allowance, Period, PolicySpec, Terms};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckReply {
    Decided(Decision),
    Refused(Refusal),
    /// Denied for now, and nothing was taken: other checks hold what is missing, and may give it back. Ask again when
    /// they are settled.
    AwaitsHolds(Decision),
}

/// What a counter says of a cost. The greatest verdict on any of its counters decides a check, in the log and in
/// memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Fits,
    /// Only holds are in the way, and they may be given back.
    AwaitsHolds,
    Denied,
}

impl Verdict {
    pub(crate) fn reply(self, results: Vec<ItemResult>) -> CheckReply {
        let decision = Decision { allowed: self == Verdict::Fits, results };
        if self == Verdict::AwaitsHolds { CheckReply::AwaitsHolds(decision) } else { CheckReply::Decided(decision) }
    }
}

/// `allowed` is the conjunction over the results, which stand in the order of the items.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub allowed: bool,
    pub results: Vec<ItemResult>,
}

/// What one item came to. Instants are relative to the entry's stamp, in µs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct ItemResult {
    pub allowed: bool,
    /// The key is exempt: always allowed, never counted.
    pub exempt: bool,
    /// The capacity in whole tokens, for a quota with its credits and its overage; 0 for a `deny` override.
    pub limit: u64,
    /// Whole tokens left after this decision, never above `limit`.
    pub remaining: u64,
    /// After this wait the item's cost is admitted if nobody else asks; 0 when allowed, `None` when never.
    pub retry_after_us: Option<u64>,
    /// After this wait the bucket is full again; 0 when it is.
    pub reset_after_us: u64,
    /// Time in which an empty bucket fills (token bucket: burst/rate, rounded up), or the sliding window.
    pub window_us: u64,
    /// After this wait one more token is left. `None` if no token will come back, and on a shard that can't store it.
    #[serde(default)]
    pub more_after_us: Option<u64>,
    #[serde(default)]
    pub usage: Option<Box<Usage>>,
    #[serde(default)]
    pub mark: Mark,
}

/// What bans and shadows add to a result, from format 7 on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    #[default]
    None,
    /// The cost is denied, and a node that enforces this has to send a [`super::BanCommand`] before it answers.
    OwesBan,
    Banned {
        left_us: u64,
    },
    /// The policy is a shadow. Its shard denies as usual, and the node that answers turns that into an admission.
    /// `would_refuse` is `None` if the shard's verdict has not come in time.
    Shadow {
        would_refuse: Option<bool>,
    },
}

impl ItemResult {
    /// Returns the terms of a key that is counted. The policy alone decides about the others, so they get their result.
    pub(crate) fn unless_counted(spec: &PolicySpec, key: &str, plan: Option<&str>) -> Result<Terms, ItemResult> {
        match spec.resolve(key, plan) {
            Allowance::Limit(terms) => Ok(terms),
            Allowance::Exempt => Err(ItemResult::exempt(&spec.terms())),
            Allowance::Deny => {
                let usage = plan.map(|plan| Box::new(Usage { plan: Some(plan.to_owned()), ..Usage::default() }));
                Err(ItemResult { window_us: spec.terms().fill_us(), usage, ..ItemResult::default() }.under(spec))
            }
        }
    }

    /// The counter of an exempt key isn't looked at, and reads as full.
    pub(crate) fn exempt(terms: &Terms) -> ItemResult {
        let allowed = ItemResult { allowed: true, exempt: true, retry_after_us: Some(0), ..ItemResult::default() };
        ItemResult { limit: terms.burst(), remaining: terms.burst(), window_us: terms.fill_us(), ..allowed }
    }

    /// Marks a denial by a shadow. The node that asks may not know yet that the policy is one.
    pub(crate) fn under(mut self, spec: &PolicySpec) -> ItemResult {
        if spec.is_shadow && !self.allowed {
            self.mark = Mark::Shadow { would_refuse: Some(true) };
        }
        self
    }

    /// Returns the result of a key whose ban lasts for this long. No wait in it is shorter.
    pub fn banned_for(self, left_us: u64) -> ItemResult {
        ItemResult {
            remaining: 0,
            retry_after_us: self.retry_after_us.map(|us| if self.allowed { us } else { us.max(left_us) }),
            reset_after_us: self.reset_after_us.max(left_us),
            more_after_us: Some(self.more_after_us.filter(|_| self.remaining == 0).unwrap_or(0).max(left_us)),
            mark: Mark::Banned { left_us },
            ..self
        }
    }

    pub fn is_of_shadow(&self) -> bool {
        matches!(self.mark, Mark::Shadow { .. })
    }

    pub(crate) fn verdict(&self) -> Verdict {
        if self.allowed { Verdict::Fits } else { Verdict::Denied }
    }

    /// Returns whether the policy gives the key nothing, and no credits would help.
    pub fn is_denied_by_policy(&self) -> bool {
        self.limit == 0 && self.usage.as_ref().and_then(|usage| usage.beyond?.allowance).is_none()
    }

    /// Returns what has run out, if the item is denied.
    pub fn reason(&self) -> Option<Reason> {
        (!self.allowed).then_some(match self.usage.as_ref().map(|usage| usage.metered) {
            _ if self.is_denied_by_policy() => Reason::NoPlan,
            _ if matches!(self.mark, Mark::Banned { .. }) => Reason::Banned,
            None | Some(Metered::Rate) => Reason::Rate,
            Some(Metered::Quota(_)) => Reason::Quota,
            Some(Metered::Slots) => Reason::Slots,
        })
    }

    /// Returns the usage. That of a plain rate follows from what remains.
    pub fn usage_or_plain(&self) -> Usage {
        let plain = || Usage { used: self.limit.saturating_sub(self.remaining), ..Usage::default() };
        self.usage.as_deref().cloned().unwrap_or_else(plain)
    }

    /// Returns the wait until more tokens are left, or 0 if the bucket is full. Without `more_after_us` it may be too
    /// long, but it is never too short.
    pub fn until_more_us(&self) -> u64 {
        let refused_us = self.retry_after_us.filter(|_| !self.allowed);
        [self.more_after_us, refused_us].into_iter().flatten().fold(self.reset_after_us, u64::min)
    }
}

/// Why an item is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Reason {
    Rate,
    Quota,
    Slots,
    /// The policy gives the key nothing, by its default, a plan or an override.
    NoPlan,
    Banned,
    /// Only for a shadow, from format 8 on: the check names a plan that the policy lacks.
    UnknownPlan,
    /// Only for a shadow, from format 8 on: the gate can't read the key, or another thing that the limit needs.
    Unreadable,
}

impl Reason {
    /// The name in answers.
    pub const fn as_str(self) -> &'static str {
        match self {
            Reason::Rate => "rate",
            Reason::Quota => "quota",
            Reason::Slots => "slots",
            Reason::NoPlan => "no_plan",
            Reason::Banned => "banned",
            Reason::UnknownPlan => "unknown_plan",
            Reason::Unreadable => "unreadable",
        }
    }
}

/// Why a command on limits was not even decided; nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    PolicyNotFound {
        policy: String,
    },
    /// `cost` (added up over the items on this bucket) can never be admitted: the capacity is `burst`.
    CostExceedsBurst {
        policy: String,
        key: String,
        cost: u64,
        burst: u64,
    },
    /// The request_id was admitted on this bucket with another cost.
    RequestIdReused {
        policy: String,
        key: String,
        admitted_cost: u64,
    },
    /// The policy has the other placement, which puts the bucket on another shard.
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
    /// The request_id has had a lease on this key, which has ended.
    RequestIdSpent {
        policy: String,
        key: String,
    },
    /// The shard needs a [`super::SetDate`] with this zone first.
    NoDate {
        time_zone: String,
    },
    /// The settlement would make a debt while checks may still be admitted that this shard has not logged. That ends
    /// within seconds.
    DebtWaits,
}

/// A rate without a plan, a reservation or a debt has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub metered: Metered,
    /// `None` stands for the default.
    pub plan: Option<String>,
    /// What is spent and still counts, including the debt. For slots, it is the number in use.
    pub used: u64,
    /// The estimates of leases that are neither settled nor expired.
    pub reserved: u64,
    /// What has to be paid off before the next admission.
    pub debt: u64,
    /// The cost is denied, and would fit if the reservations came back.
    pub is_denied_by_reservations: bool,
    /// This is the first refusal of a period, and the shard has to be told of it by a [`super::NoteRefusal`] if it has
    /// only been peeked at.
    pub owes_notice: bool,
    /// Only a quota with credits, with an overage or without an allowance has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beyond: Option<Beyond>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Metered {
    #[default]
    Rate,
    Quota(Period),
    Slots,
}

/// The reply to a hold, or to the decision of a check over several shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldReply {
    /// If it is allowed, the costs are taken. Otherwise nothing was taken.
    Decided(Decision),
    Refused(Refusal),
    /// This attempt was aborted before its command arrived. Nothing was taken.
    Aborted,
    /// As [`CheckReply::AwaitsHolds`].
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
