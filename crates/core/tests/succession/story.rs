//! The history of a schedule: the results that callers got for each bucket, and when. The tally counts the cases that
//! the schedule exercised.

use std::collections::BTreeMap;

use onceward_core::limits::{CheckItem, Decision, EffectiveLimit, EffectiveRule, Escrow, Policy};

use crate::{
    plans::{PlanMode, limits_by_plan},
    policies::{BUCKETS, bucket_of},
};

/// A point in the history. Moments are numbered, so that those of one instant have an order. An entry's commands have
/// the moment of its stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    pub number: u64,
    /// The true time, in microseconds. No leader's clock runs faster.
    pub at_us: u64,
}

/// The settings of a policy as they apply to one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRule {
    pub created_revision: u64,
    /// The effective limit, or `None` if the key is denied.
    pub terms: Option<EffectiveLimit>,
    /// The possible limits of a key that switches plans.
    pub by_plan: Option<[Option<EffectiveLimit>; 3]>,
    pub is_exempt: bool,
    pub escrow: Escrow,
}

#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// The key's rule has changed. `None` means that the policy was deleted.
    Ruled(Option<KeyRule>),
    Admitted(u64),
    AdmittedAhead(u64),
    /// A hold began for a check that is admitted.
    Promised(u64),
    /// The shard learnt that the hold of an admitted check is spent.
    Charged(u64),
    /// A check was admitted with a lease.
    Reserved(u64),
    /// A lease was settled, at its estimate or above.
    Released(u64),
    /// A settlement has charged this much beyond its estimate.
    Overshot(u64),
    Exempted,
    Denied(u64),
    Peeked(u64),
    Returned {
        tokens: u64,
        taken_at_us: u64,
    },
    Reset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CoverageCase {
    AdmittedFromMemory,
    AdmittedByFormerLeader,
    AdmittedByFormerFormat2Leader,
    AdmittedByLog,
    Exempt,
    RepeatedId,
    Refund,
    HoldInMemory,
    HoldInLog,
    WaitForHolds,
    Eviction,
    Expiry,
    Debit,
    ForgottenDebit,
    Close,
    AbortedClosing,
    RefusedEntry,
    InheritedEntry,
    DeferredChange,
    ForgottenTerms,
    JudgedDenial,
    JudgedPeek,
    AdmittedFromMemoryUnderPlan,
    Assignment,
    Overshoot,
    Debt,
    WaitingDebt,
}

#[derive(Debug, Default)]
pub struct Coverage(BTreeMap<CoverageCase, u64>);

#[derive(Default)]
pub struct History {
    pub events: [Vec<(Moment, Event)>; BUCKETS.len()],
    /// The first violation that was detected directly, without the checker.
    pub flaw: Option<String>,
    pub tally: Coverage,
}

impl KeyRule {
    pub fn of(policy: &Policy, bucket: usize, plans: PlanMode) -> KeyRule {
        KeyRule {
            created_revision: policy.created_revision,
            terms: plans.effective_limit(&policy.spec, bucket),
            by_plan: (plans == PlanMode::Switching).then(|| limits_by_plan(&policy.spec, bucket)),
            is_exempt: policy.spec.resolve_rule(BUCKETS[bucket].1, None) == EffectiveRule::Exempt,
            escrow: policy.spec.escrow,
        }
    }
}

impl Coverage {
    pub fn add(&mut self, seen: CoverageCase, times: u64) {
        *self.0.entry(seen).or_default() += times;
    }

    pub fn add_all(&mut self, other: &Coverage) {
        other.0.iter().for_each(|(&seen, &times)| self.add(seen, times));
    }

    pub fn of(&self, seen: CoverageCase) -> u64 {
        self.0.get(&seen).copied().unwrap_or(0)
    }
}

impl History {
    pub fn record(&mut self, bucket: usize, moment: Moment, event: Event) {
        self.events[bucket].push((moment, event));
    }

    /// Records the decision of a check. `admitted` builds the event for a cost that is counted.
    pub fn record_decision(
        &mut self,
        items: &[CheckItem],
        decision: &Decision,
        moment: Moment,
        admitted: fn(u64) -> Event,
    ) {
        for (item, result) in items.iter().zip(&decision.results) {
            let event = match decision.allowed {
                true if result.exempt => Event::Exempted,
                true => admitted(item.cost),
                // In a check of several items, one may be denied only because of held tokens.
                false if items.len() == 1 => Event::Denied(item.cost),
                false => continue,
            };
            self.record(bucket_of(&item.policy, &item.key), moment, event);
        }
    }

    pub fn count(&mut self, seen: CoverageCase) {
        self.tally.add(seen, 1);
    }

    pub fn require(&mut self, holds: bool, flaw: &str) {
        if !holds {
            self.flaw.get_or_insert_with(|| flaw.to_owned());
        }
    }
}

/// Returns the buckets that an admitted check counts on, each with its cost.
pub fn counted_costs(items: &[CheckItem], decision: &Decision) -> Vec<(usize, u64)> {
    let counted = items.iter().zip(&decision.results).filter(|(_, result)| !result.exempt);
    counted.map(|(item, _)| (bucket_of(&item.policy, &item.key), item.cost)).collect()
}
