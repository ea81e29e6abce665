//! PolicyChain: a policy on a data shard with its latest changes, so that a bucket nobody touched meanwhile can be
//! brought from the terms it was left under to those in force, each for as long as it was.
//!
//! Changes are kept by what they change. An override that comes and goes costs the buckets of other keys nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Allowance, Escrow, PeriodUnit, PlanChoice, Policy, PolicySpec, Terms};
use crate::limits::bounds::{
    FORMER_OVERRIDES_MAX, OVERRIDE_CHANGES_MAX, PLANS_MAX, QUOTA_EDITS_MAX, TERMS_CHANGES_MAX,
};
use crate::{
    codec::{self, keys},
    placement::Placement,
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChain {
    pub created_revision: u64,
    newest: Revision,
    /// What held for keys without an override.
    terms: Changes<Terms>,
    /// For each key that has an override, or had one lately: what it said, `None` while there was none.
    overrides: Named,
    /// The latest change of an override that is no longer known.
    forgotten: Start,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(super) bucket_rules: BucketRules,
}

/// What decides a key's bucket besides its terms and its override.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(super) struct BucketRules {
    pub(super) placement: Placement,
    /// `None` if the policy has not changed since its shard was first opened.
    pub(super) for_debits: Option<ForDebits>,
    /// Like `overrides`, by plan. [`NO_PLAN`] has an entry if the default is or was to deny.
    #[serde(default)]
    pub(super) plans: Named,
    /// `None` if the policy has not changed since its shard rose to format 4.
    #[serde(default)]
    pub(super) quota_edits: Option<Vec<QuotaEdit>>,
    /// Its quotas have rows of their own, because a deleted policy of its name may have the usual ones.
    #[serde(default)]
    pub(super) is_apart: bool,
}

/// A revision that has replaced one of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotaEdit {
    pub(crate) revision: u64,
    /// The clocks of the former zone had reached this time by then.
    pub(crate) local_s: i64,
    /// They had this time when the date was last set back.
    pub(crate) set_back_s: i64,
    pub(crate) former_unit: PeriodUnit,
    /// The former zone was so far ahead of UTC.
    pub(crate) former_offset_s: i32,
}

type Named = BTreeMap<String, Changes<Option<Allowance>>>;

/// No plan has this name.
const NO_PLAN: &str = "";

/// What a bucket needs besides its terms to find out what the debits cost it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ForDebits {
    changed_at: ShardTime,
    escrow: Changes<Escrow>,
}

/// The revision in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Revision {
    revision: u64,
    spec: PolicySpec,
}

/// A revision, and when it came into force on this shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Start {
    revision: u64,
    stamp: ShardTime,
}

/// Values by ascending revision, each from its start to the next one's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Changes<T>(Vec<(Start, T)>);

/// What held for a key's bucket since its row was written.
pub(crate) struct Course {
    /// When it was written; `None` when that is no longer known.
    pub(crate) first: Option<Allowance>,
    /// What came into force after that, and when.
    pub(crate) then: Vec<(ShardTime, Allowance)>,
}

impl PolicyChain {
    pub(crate) fn new(policy: &Policy, stamp: ShardTime) -> PolicyChain {
        let (revision, spec) = (policy.revision, &policy.spec);
        let at = Start { revision, stamp };
        let named = |given: BTreeMap<&str, Allowance>| {
            given.into_iter().map(|(name, given)| (name.to_owned(), Changes(vec![(at, Some(given))]))).collect()
        };
        let (placement, plans) = (policy.placement, named(plans_of(spec)));
        PolicyChain {
            created_revision: policy.created_revision,
            terms: Changes(vec![(at, spec.terms())]),
            overrides: named(overrides_of(spec)),
            newest: Revision { revision, spec: spec.clone() },
            forgotten: Start::default(),
            bucket_rules: BucketRules { placement, for_debits: None, plans, quota_edits: None, is_apart: false },
        }
    }

    pub(crate) fn apart(mut self, is_apart: bool) -> PolicyChain {
        self.bucket_rules.is_apart = is_apart;
        self
    }

    /// With an empty key, this is the prefix of the policy's quotas.
    pub fn quota_row(&self, policy: &str, key: &str) -> Bytes {
        match self.bucket_rules.is_apart {
            true => keys::quota_apart(policy, self.created_revision, key),
            false => keys::quota(policy, key),
        }
    }

    pub(crate) fn placement(&self) -> Placement {
        self.bucket_rules.placement
    }

    /// Notes that the policy is created or changed at `stamp`, on a shard that can have debits.
    pub(crate) fn note_for_debits(&mut self, stamp: ShardTime) {
        let escrow = Changes(vec![(Start::default(), self.newest.spec.escrow_in_effect())]);
        self.bucket_rules.for_debits.get_or_insert(ForDebits { changed_at: stamp, escrow }).changed_at = stamp;
    }

    /// Notes that `revision` is about to replace the newest one at format 4. A quota has the local times of its edit
    /// and of the last set-back, and the offset of its zone.
    pub(crate) fn note_edit(&mut self, revision: u64, times_s: Option<([i64; 2], i32)>) {
        let edits = self.bucket_rules.quota_edits.get_or_insert_default();
        if let (Some(calendar), Some(([local_s, set_back_s], former_offset_s))) =
            (self.newest.spec.kind.calendar(), times_s)
        {
            edits.push(QuotaEdit { revision, local_s, set_back_s, former_unit: calendar.unit, former_offset_s });
            edits.drain(..edits.len().saturating_sub(QUOTA_EDITS_MAX));
        }
    }

    /// Returns the remembered edits of a quota, the latest last.
    pub(crate) fn quota_edits(&self) -> &[QuotaEdit] {
        self.bucket_rules.quota_edits.as_deref().unwrap_or_default()
    }

    /// Returns the limit that a key had under a revision. A key that was denied has the policy's.
    pub(crate) fn limit_under(&self, key: &str, plan: Option<&str>, revision: u64) -> u64 {
        let course = self.course(key, plan, revision);
        match course.first.or(course.then.first().map(|(_, oldest)| *oldest)) {
            Some(Allowance::Limit(terms)) => terms.limit(),
            _ => self.terms.at(revision).copied().unwrap_or_else(|| self.newest.spec.terms()).limit(),
        }
    }

    /// Returns a time at which every bucket without a row was full, unless it follows the default bucket.
    pub(crate) fn changed_at(&self) -> ShardTime {
        self.bucket_rules.for_debits.as_ref().map_or(ShardTime::ZERO, |known| known.changed_at)
    }

    /// Returns whether a change of the policy may have left a default bucket.
    pub(crate) fn may_have_default(&self) -> bool {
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

    /// Returns the plan that an item names, if the policy neither has it nor remembers it.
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

    /// Puts a later revision into force at `stamp`.
    pub(crate) fn push(&mut self, policy: &Policy, stamp: ShardTime) {
        let (revision, spec) = (policy.revision, &policy.spec);
        let at = Start { revision, stamp };
        self.terms.push(at, spec.terms(), TERMS_CHANGES_MAX);
        let overrides =
            push_named(&mut self.overrides, at, &overrides_of(spec), OVERRIDE_CHANGES_MAX, FORMER_OVERRIDES_MAX);
        let plans = push_named(&mut self.bucket_rules.plans, at, &plans_of(spec), TERMS_CHANGES_MAX, PLANS_MAX);
        self.forgotten = self.forgotten.max(overrides).max(plans);
        if let Some(known) = &mut self.bucket_rules.for_debits {
            known.escrow.push(at, spec.escrow_in_effect(), TERMS_CHANGES_MAX);
        }
        self.newest = Revision { revision, spec: spec.clone() };
    }

    /// What held for a key's bucket since `revision`, which its row was written under.
    pub(crate) fn course(&self, key: &str, plan: Option<&str>, revision: u64) -> Course {
        let plans = &self.bucket_rules.plans;
        let named = [self.overrides.get(key), plan.and_then(|plan| plans.get(plan)), plans.get(NO_PLAN)];
        let named = || named.into_iter().flatten();
        let counted = |revision| {
            let given = named().find_map(|changes| *changes.at(revision)?);
            let default = || self.terms.at(revision).map(|&terms| Allowance::Limit(terms));
            given.or_else(default).unwrap_or_else(|| self.spec().counted(key, plan))
        };
        let known_since = named().map(Changes::begin).fold(self.forgotten.max(self.terms.begin()), Start::max);
        let is_known = known_since.revision <= revision;
        let after = revision.max(known_since.revision);
        let mut then: Vec<Start> = (!is_known).then_some(known_since).into_iter().collect();
        then.extend(self.terms.after(after));
        then.extend(named().flat_map(|changes| changes.after(after)));
        then.sort_unstable();
        then.dedup();
        Course {
            first: is_known.then(|| counted(revision)),
            then: then.into_iter().map(|at| (at.stamp, counted(at.revision))).collect(),
        }
    }
}

fn overrides_of(spec: &PolicySpec) -> BTreeMap<&str, Allowance> {
    spec.overrides.iter().map(|(key, given)| (key.as_str(), spec.allowance(*given))).collect()
}

fn plans_of(spec: &PolicySpec) -> BTreeMap<&str, Allowance> {
    let plans = spec.plans.iter().map(|(plan, given)| (plan.as_str(), spec.allowance(*given)));
    plans.chain(spec.denies_default.then_some((NO_PLAN, Allowance::Deny))).collect()
}

/// Notes the overrides or plans of a new revision. Beyond `former_max`, it forgets those that are gone, the oldest
/// first, and returns the latest change that it has forgotten.
fn push_named(
    named: &mut Named,
    at: Start,
    given: &BTreeMap<&str, Allowance>,
    changes_max: usize,
    former_max: usize,
) -> Start {
    for name in given.keys() {
        named.entry((*name).to_owned()).or_insert_with(|| Changes(vec![(Start::default(), None)]));
    }
    for (name, changes) in &mut *named {
        changes.push(at, given.get(name.as_str()).copied(), changes_max);
    }
    let mut gone: Vec<Start> = named.values().filter_map(Changes::gone_since).collect();
    gone.sort_unstable();
    let Some(&last) = gone.iter().nth_back(former_max) else { return Start::default() };
    named.retain(|_, changes| changes.gone_since().is_none_or(|at| at > last));
    last
}

impl Changes<Option<Allowance>> {
    /// Since when a key has no override; `None` while it has one.
    fn gone_since(&self) -> Option<Start> {
        self.0.last().filter(|(_, given)| given.is_none()).map(|&(at, _)| at)
    }
}

impl<T: PartialEq> Changes<T> {
    /// Notes what holds from now on, if it is something else; beyond `max` the oldest is forgotten.
    fn push(&mut self, at: Start, value: T, max: usize) {
        if self.0.last().is_some_and(|(_, last)| *last == value) {
            return;
        }
        self.0.push((at, value));
        if self.0.len() > max {
            self.0.remove(0);
        }
    }

    /// Since when they are known.
    fn begin(&self) -> Start {
        self.0.first().map_or_else(Start::default, |&(at, _)| at)
    }

    /// What held under a revision.
    fn at(&self, revision: u64) -> Option<&T> {
        let above = self.0.partition_point(|(at, _)| at.revision <= revision);
        above.checked_sub(1).map(|last| &self.0[last].1)
    }

    fn after(&self, revision: u64) -> impl Iterator<Item = Start> {
        self.0.iter().map(|&(at, _)| at).filter(move |at| at.revision > revision)
    }
}
