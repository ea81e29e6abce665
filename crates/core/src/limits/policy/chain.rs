//! A policy chain is a data shard's copy of a policy together with its recent changes. An idle bucket uses it to catch
//! up: it refills under each earlier limit for as long as that limit applied.
//!
//! The default limit, each plan and each override have separate histories. So adding and removing one key's override
//! doesn't affect the buckets of other keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{EffectiveLimit, EffectiveRule, Escrow, PeriodUnit, PlanChoice, Policy, PolicySpec};
use crate::limits::bounds::{
    LIMIT_CHANGES_MAX, OVERRIDE_CHANGES_MAX, PLANS_MAX, QUOTA_EDITS_MAX, REMOVED_OVERRIDES_MAX,
};
use crate::{
    codec::{self, keys},
    placement::Placement,
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChain {
    pub created_revision: u64,
    newest: CurrentRevision,
    /// The history of the default limit, for keys without an override or a plan.
    effective_limits: Timeline<EffectiveLimit>,
    /// The history of the override of each key that has one, or had one recently. A value is `None` while there was no
    /// override.
    overrides: NamedTimelines,
    /// The latest change of an override or a plan whose history has been dropped.
    forgotten: RevisionStart,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(super) bucket_rules: BucketRules,
}

/// The state that determines a key's bucket, besides the default limit and the overrides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(super) struct BucketRules {
    pub(super) placement: Placement,
    /// The history that debits for crashed leaders need. It is `None` if the policy has not changed since its shard
    /// first admitted from memory.
    pub(super) for_debits: Option<DebitHistory>,
    /// The history of each plan's limit. [`NO_PLAN`] has an entry if keys without a plan are or were denied.
    #[serde(default)]
    pub(super) plans: NamedTimelines,
    /// The recent edits of a quota. An old row lacks them until the policy next changes.
    #[serde(default)]
    pub(super) quota_edits: Option<Vec<QuotaEdit>>,
    /// Whether the row keys of its quotas include the creating revision, because a deleted policy of the same name may
    /// still own the plain keys.
    #[serde(default)]
    pub(super) is_apart: bool,
}

/// One edit of a quota's policy, with its local time and the calendar that applied before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotaEdit {
    pub(crate) revision: u64,
    /// The local time of the edit, in the time zone that applied before it.
    pub(crate) local_s: i64,
    /// The local time in that zone to which the shard's date was last set back.
    pub(crate) set_back_s: i64,
    pub(crate) previous_unit: PeriodUnit,
    /// The UTC offset of the time zone that applied before the edit.
    pub(crate) previous_offset_s: i32,
}

type NamedTimelines = BTreeMap<String, Timeline<Option<EffectiveRule>>>;

/// The entry in the plans' history for keys without a plan. No real plan has an empty name.
const NO_PLAN: &str = "";

/// The history that a bucket needs, besides its limit, to compute what it is charged for crashed leaders.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DebitHistory {
    changed_at: ShardTime,
    escrow: Timeline<Escrow>,
}

/// A policy's current revision with its specification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CurrentRevision {
    revision: u64,
    spec: PolicySpec,
}

/// A policy revision, and the time at which it took effect on this shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct RevisionStart {
    revision: u64,
    stamp: ShardTime,
}

/// The history of one value, in ascending order of revision. Each entry applies until the next one starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Timeline<T>(Vec<(RevisionStart, T)>);

/// The rules that have applied to a key's bucket since its row was written.
pub(crate) struct RuleHistory {
    /// The rule when the row was written, or `None` if that is no longer known.
    pub(crate) first: Option<EffectiveRule>,
    /// The rules that took effect afterwards, each with its time.
    pub(crate) then: Vec<(ShardTime, EffectiveRule)>,
}

impl PolicyChain {
    pub(crate) fn new(policy: &Policy, stamp: ShardTime) -> PolicyChain {
        let (revision, spec) = (policy.revision, &policy.spec);
        let at = RevisionStart { revision, stamp };
        let named = |given: BTreeMap<&str, EffectiveRule>| {
            given.into_iter().map(|(name, given)| (name.to_owned(), Timeline(vec![(at, Some(given))]))).collect()
        };
        let (placement, plans) = (policy.placement, named(plan_rules(spec)));
        PolicyChain {
            created_revision: policy.created_revision,
            effective_limits: Timeline(vec![(at, spec.default_limit())]),
            overrides: named(override_rules(spec)),
            newest: CurrentRevision { revision, spec: spec.clone() },
            forgotten: RevisionStart::default(),
            bucket_rules: BucketRules { placement, for_debits: None, plans, quota_edits: None, is_apart: false },
        }
    }

    pub(crate) fn with_separate_rows(mut self, is_apart: bool) -> PolicyChain {
        self.bucket_rules.is_apart = is_apart;
        self
    }

    /// Returns the row key of a key's quota. With an empty `key`, it is the prefix of all the policy's quota rows.
    pub fn quota_row_key(&self, policy: &str, key: &str) -> Bytes {
        match self.bucket_rules.is_apart {
            true => keys::quota_with_revision(policy, self.created_revision, key),
            false => keys::quota(policy, key),
        }
    }

    pub(crate) fn placement(&self) -> Placement {
        self.bucket_rules.placement
    }

    /// Records that the policy is created or changed at `stamp`, on a shard that can have debits for crashed leaders.
    pub(crate) fn record_change_for_debits(&mut self, stamp: ShardTime) {
        let escrow = Timeline(vec![(RevisionStart::default(), self.newest.spec.escrow_in_effect())]);
        self.bucket_rules.for_debits.get_or_insert(DebitHistory { changed_at: stamp, escrow }).changed_at = stamp;
    }

    /// Returns whether a bucket keeps its debt when its algorithm or its window changes. It doesn't if the last
    /// change was made under the old rules, which recorded no edits.
    pub(crate) fn keeps_debt_on_limit_change(&self) -> bool {
        self.bucket_rules.quota_edits.is_some()
    }

    /// Records that `revision` is about to replace the current one. For a quota, `times_s` has the local times of the
    /// edit and of the date's last set-back, and the zone's UTC offset.
    pub(crate) fn record_edit(&mut self, revision: u64, times_s: Option<([i64; 2], i32)>) {
        let edits = self.bucket_rules.quota_edits.get_or_insert_default();
        if let (Some(calendar), Some(([local_s, set_back_s], previous_offset_s))) =
            (self.newest.spec.kind.calendar(), times_s)
        {
            edits.push(QuotaEdit { revision, local_s, set_back_s, previous_unit: calendar.unit, previous_offset_s });
            edits.drain(..edits.len().saturating_sub(QUOTA_EDITS_MAX));
        }
    }

    /// Returns the remembered edits of a quota, oldest first.
    pub(crate) fn quota_edits(&self) -> &[QuotaEdit] {
        self.bucket_rules.quota_edits.as_deref().unwrap_or_default()
    }

    /// Returns the limit that a key had under a revision. For a key that was denied, it returns the policy's default
    /// limit.
    pub(crate) fn limit_at_revision(&self, key: &str, plan: Option<&str>, revision: u64) -> u64 {
        let course = self.rule_history(key, plan, revision);
        match course.first.or(course.then.first().map(|(_, oldest)| *oldest)) {
            Some(EffectiveRule::Limit(effective_limits)) => effective_limits.limit(),
            _ => self
                .effective_limits
                .value_at_revision(revision)
                .copied()
                .unwrap_or_else(|| self.newest.spec.default_limit())
                .limit(),
        }
    }

    /// Returns the time of the policy's last change. Every bucket without a row was full then, unless it starts from a
    /// default bucket.
    pub(crate) fn changed_at(&self) -> ShardTime {
        self.bucket_rules.for_debits.as_ref().map_or(ShardTime::ZERO, |known| known.changed_at)
    }

    /// Returns whether a change of the policy may have stored a default bucket, which keys without a row start from.
    pub(crate) fn may_have_default_bucket(&self) -> bool {
        self.bucket_rules.for_debits.is_some() && self.newest.revision != self.created_revision
    }

    /// Returns whether `escrow` is known to have been off all the time from `from` until just before `until`.
    pub(crate) fn had_escrow_off(&self, from: ShardTime, until: ShardTime) -> bool {
        let Some(known) = &self.bucket_rules.for_debits else {
            return self.newest.spec.escrow_in_effect() == Escrow::Off;
        };
        let last = known.escrow.0.iter().rfind(|(at, _)| at.stamp < until);
        last.is_some_and(|&(at, escrow)| escrow == Escrow::Off && at.stamp <= from)
    }

    pub(crate) fn may_have_assignments(&self) -> bool {
        !self.bucket_rules.plans.is_empty() || self.spec().kind.calendar().is_some()
    }

    /// Returns the plan that a check requires by name, if the policy neither has it nor remembers having had it.
    pub(crate) fn unknown_plan<'p>(&self, choice: &'p PlanChoice) -> Option<&'p str> {
        let PlanChoice::Named(plan) = choice else { return None };
        (!self.bucket_rules.plans.contains_key(plan)).then_some(plan)
    }

    pub(crate) fn revision(&self) -> u64 {
        self.newest.revision
    }

    pub fn spec(&self) -> &PolicySpec {
        &self.newest.spec
    }

    /// Makes a later revision the current one, from the time `stamp` on.
    pub(crate) fn push(&mut self, policy: &Policy, stamp: ShardTime) {
        let (revision, spec) = (policy.revision, &policy.spec);
        let at = RevisionStart { revision, stamp };
        self.effective_limits.push(at, spec.default_limit(), LIMIT_CHANGES_MAX);
        let overrides = record_named_rules(
            &mut self.overrides,
            at,
            &override_rules(spec),
            OVERRIDE_CHANGES_MAX,
            REMOVED_OVERRIDES_MAX,
        );
        let plans =
            record_named_rules(&mut self.bucket_rules.plans, at, &plan_rules(spec), LIMIT_CHANGES_MAX, PLANS_MAX);
        self.forgotten = self.forgotten.max(overrides).max(plans);
        if let Some(known) = &mut self.bucket_rules.for_debits {
            known.escrow.push(at, spec.escrow_in_effect(), LIMIT_CHANGES_MAX);
        }
        self.newest = CurrentRevision { revision, spec: spec.clone() };
    }

    /// Returns the rules that have applied to a key's bucket since `revision`, under which its row was written.
    pub(crate) fn rule_history(&self, key: &str, plan: Option<&str>, revision: u64) -> RuleHistory {
        let plans = &self.bucket_rules.plans;
        let named = [self.overrides.get(key), plan.and_then(|plan| plans.get(plan)), plans.get(NO_PLAN)];
        let named = || named.into_iter().flatten();
        let counted = |revision| {
            let given = named().find_map(|changes| *changes.value_at_revision(revision)?);
            let default = || {
                self.effective_limits
                    .value_at_revision(revision)
                    .map(|&effective_limits| EffectiveRule::Limit(effective_limits))
            };
            given.or_else(default).unwrap_or_else(|| self.spec().counter_rule(key, plan))
        };
        let known_since = named()
            .map(Timeline::oldest_start)
            .fold(self.forgotten.max(self.effective_limits.oldest_start()), RevisionStart::max);
        let is_known = known_since.revision <= revision;
        let after = revision.max(known_since.revision);
        let mut then: Vec<RevisionStart> = (!is_known).then_some(known_since).into_iter().collect();
        then.extend(self.effective_limits.changes_after(after));
        then.extend(named().flat_map(|changes| changes.changes_after(after)));
        then.sort_unstable();
        then.dedup();
        RuleHistory {
            first: is_known.then(|| counted(revision)),
            then: then.into_iter().map(|at| (at.stamp, counted(at.revision))).collect(),
        }
    }
}

fn override_rules(spec: &PolicySpec) -> BTreeMap<&str, EffectiveRule> {
    spec.overrides.iter().map(|(key, given)| (key.as_str(), spec.rule_from_override(*given))).collect()
}

fn plan_rules(spec: &PolicySpec) -> BTreeMap<&str, EffectiveRule> {
    let plans = spec.plans.iter().map(|(plan, given)| (plan.as_str(), spec.rule_from_override(*given)));
    plans.chain(spec.denies_default.then_some((NO_PLAN, EffectiveRule::Deny))).collect()
}

/// Records the overrides or the plans of a new revision. It keeps the histories of at most `removed_max` removed ones
/// and drops the oldest, and returns the latest change that it has dropped.
fn record_named_rules(
    named: &mut NamedTimelines,
    at: RevisionStart,
    given: &BTreeMap<&str, EffectiveRule>,
    changes_max: usize,
    removed_max: usize,
) -> RevisionStart {
    for name in given.keys() {
        named.entry((*name).to_owned()).or_insert_with(|| Timeline(vec![(RevisionStart::default(), None)]));
    }
    for (name, changes) in &mut *named {
        changes.push(at, given.get(name.as_str()).copied(), changes_max);
    }
    let mut gone: Vec<RevisionStart> = named.values().filter_map(Timeline::removed_at).collect();
    gone.sort_unstable();
    let Some(&last) = gone.iter().nth_back(removed_max) else { return RevisionStart::default() };
    named.retain(|_, changes| changes.removed_at().is_none_or(|at| at > last));
    last
}

impl Timeline<Option<EffectiveRule>> {
    /// Returns when the override or the plan was removed, or `None` while it exists.
    fn removed_at(&self) -> Option<RevisionStart> {
        self.0.last().filter(|(_, given)| given.is_none()).map(|&(at, _)| at)
    }
}

impl<T: PartialEq> Timeline<T> {
    /// Appends a value if it differs from the last one. Beyond `max` entries, the oldest is dropped.
    fn push(&mut self, at: RevisionStart, value: T, max: usize) {
        if self.0.last().is_some_and(|(_, last)| *last == value) {
            return;
        }
        self.0.push((at, value));
        if self.0.len() > max {
            self.0.remove(0);
        }
    }

    /// Returns the start of the oldest entry, before which nothing is known.
    fn oldest_start(&self) -> RevisionStart {
        self.0.first().map_or_else(RevisionStart::default, |&(at, _)| at)
    }

    /// Returns the value that applied under a revision.
    fn value_at_revision(&self, revision: u64) -> Option<&T> {
        let above = self.0.partition_point(|(at, _)| at.revision <= revision);
        above.checked_sub(1).map(|last| &self.0[last].1)
    }

    fn changes_after(&self, revision: u64) -> impl Iterator<Item = RevisionStart> {
        self.0.iter().map(|&(at, _)| at).filter(move |at| at.revision > revision)
    }
}
