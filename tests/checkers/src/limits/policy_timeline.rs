//! The timeline of each policy: which limits may have been in force at any time, and how many tokens each change may
//! have added to a bucket.

use std::collections::{BTreeMap, BTreeSet};

use super::over_admission::TopUp;
use crate::{
    bounds::{DRIFT_PERCENT, max_lost_tokens},
    history::{Algorithm, ClientCall, Operation, PolicyLimit, Reply},
};

/// Amounts are in millionths of a token, so that sums are exact enough for every rate and every length of a run.
pub(super) const TOKEN: i128 = 1_000_000;

/// A change of a policy that may have taken effect, and the time in which it may have been in force.
struct PolicyChange {
    /// `None` if the policy was deleted.
    terms: Option<PolicyLimit>,
    from_us: u64,
    /// The time by which the change was in effect on every shard. `u64::MAX` if that is not known.
    effective_us: u64,
    /// When the system shard had stored it. A change after that has a greater revision.
    stored_us: u64,
    superseded_us: u64,
}

/// The history of a policy.
pub(super) struct Policy {
    changes: Vec<PolicyChange>,
    /// The segments of the timeline, in time order. The first begins at 0, and each lasts until the next one begins.
    segments: Vec<Segment>,
    top_ups: Vec<TopUp>,
}

struct Segment {
    from_us: u64,
    capacity: u64,
    /// The fastest refill rate that may be in force, including clock drift, in millionths of a token per second.
    rate: i128,
    /// What was refilled from 0 to `from_us`.
    refilled: i128,
}

/// Policy timelines by policy name, with a separate one for each key that ever had an override.
type ByName<'a> = BTreeMap<(&'a str, Option<String>), Policy>;

/// All policies of a history.
pub(super) struct Policies<'a>(ByName<'a>);

impl<'a> Policies<'a> {
    pub(super) fn new(operations: &'a [Operation]) -> Policies<'a> {
        Policies(stored(operations).into_iter().chain(rates(operations)).collect())
    }

    pub(super) fn of(&self, policy: &'a str, key: &str) -> Option<&Policy> {
        self.0.get(&(policy, Some(key.to_owned()))).or_else(|| self.0.get(&(policy, None)))
    }
}

/// Returns the policies of the checks that bring their own rates.
fn rates(operations: &[Operation]) -> ByName<'_> {
    let mut policies = BTreeMap::new();
    for operation in operations {
        let ClientCall::Check { items, .. } = &operation.call else { continue };
        for (name, terms) in items.iter().filter_map(|item| Some((item.policy.as_str(), item.inline_limit()?))) {
            policies.entry((name, None)).or_insert_with(|| Policy::constant(terms));
        }
    }
    policies
}

fn stored(operations: &[Operation]) -> ByName<'_> {
    let mut changes: BTreeMap<&str, Vec<PolicyChange>> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.may_have_applied()) {
        let (policy, terms) = match (&operation.call, operation.reply()) {
            (ClientCall::PutPolicy { policy, terms }, None | Some(Reply::Policy { .. })) => {
                (policy, Some(terms.clone()))
            }
            (ClientCall::DeletePolicy { policy }, None | Some(Reply::Deleted)) => (policy, None),
            _ => continue,
        };
        let stored_us = operation.effective_until_us();
        let pending = matches!(operation.reply(), Some(Reply::Policy { pending: true, .. }));
        changes.entry(policy).or_default().push(PolicyChange {
            terms,
            from_us: operation.invoked_us,
            effective_us: if pending { u64::MAX } else { stored_us },
            stored_us,
            superseded_us: u64::MAX,
        });
    }
    let mut policies = BTreeMap::new();
    for (policy, changes) in changes {
        let terms = changes.iter().filter_map(|change| change.terms.as_ref());
        let overridden: BTreeSet<&String> = terms.flat_map(|terms| terms.overrides.keys()).collect();
        for key in overridden.into_iter().map(|key| Some(key.as_str())).chain([None]) {
            let of_key = |change: &PolicyChange| PolicyChange {
                terms: change.terms.as_ref().map(|terms| terms.for_key(key)),
                ..*change
            };
            policies.insert((policy, key.map(str::to_owned)), Policy::new(changes.iter().map(of_key).collect()));
        }
    }
    policies
}

impl Policy {
    /// Returns a policy that has always had this limit.
    pub(super) fn constant(terms: PolicyLimit) -> Policy {
        let (from_us, effective_us, stored_us) = (0, 0, 0);
        Policy::new(vec![PolicyChange {
            terms: Some(terms),
            from_us,
            effective_us,
            stored_us,
            superseded_us: u64::MAX,
        }])
    }

    fn new(mut changes: Vec<PolicyChange>) -> Policy {
        changes.sort_by_key(|change| change.from_us);
        for at in 0..changes.len() {
            let after = changes[at..].iter().filter(|later| later.from_us > changes[at].stored_us);
            let superseded_us = after.map(|later| later.effective_us).min().unwrap_or(u64::MAX);
            changes[at].superseded_us = superseded_us;
            // By then every shard has the later change. So it has this one, too, or will never get it.
            changes[at].effective_us = changes[at].effective_us.min(superseded_us);
        }
        let mut policy = Policy { changes, segments: Vec::new(), top_ups: Vec::new() };
        policy.build_segments();
        policy.top_ups = policy.changes.iter().filter_map(|change| policy.top_up(change)).collect();
        policy
    }

    fn build_segments(&mut self) {
        let mut cuts: Vec<u64> = vec![0];
        for change in &self.changes {
            cuts.extend([change.from_us, change.superseded_us.saturating_add(1)]);
        }
        cuts.sort_unstable();
        cuts.dedup();
        let mut refilled = 0;
        for (place, &from_us) in cuts.iter().enumerate() {
            let in_force: Vec<&PolicyChange> = self.in_force(from_us, from_us).collect();
            let terms = || in_force.iter().filter_map(|change| change.terms.as_ref());
            let rate = terms().map(PolicyLimit::rate).max().unwrap_or(0);
            // Under a policy that doesn't exist yet, every bucket is full.
            let capacity = match in_force.is_empty() {
                true => self.terms().map(PolicyLimit::capacity).max().unwrap_or(0),
                false => terms().map(PolicyLimit::capacity).max().unwrap_or(0),
            };
            self.segments.push(Segment { from_us, capacity, rate, refilled });
            if let Some(next_us) = cuts.get(place + 1).filter(|next_us| **next_us != u64::MAX) {
                refilled += refill(rate, next_us - from_us);
            }
        }
    }

    fn in_force(&self, from_us: u64, until_us: u64) -> impl Iterator<Item = &PolicyChange> {
        self.changes.iter().filter(move |change| change.from_us <= until_us && change.superseded_us >= from_us)
    }

    fn segment(&self, at_us: u64) -> &Segment {
        &self.segments[self.segments.partition_point(|segment| segment.from_us <= at_us) - 1]
    }

    /// The greatest capacity that is possible at this time, in tokens.
    pub(super) fn capacity(&self, at_us: u64) -> u64 {
        self.segment(at_us).capacity
    }

    pub(super) fn capacity_max(&self, from_us: u64, until_us: u64) -> u64 {
        let terms = self.in_force(from_us, until_us).filter_map(|change| change.terms.as_ref());
        terms.map(PolicyLimit::capacity).max().unwrap_or(0)
    }

    /// The least capacity that was ever in force until then.
    pub(super) fn capacity_min(&self, until_us: u64) -> u64 {
        let known = self.changes.iter().filter(|change| change.from_us <= until_us);
        known.filter_map(|change| change.terms.as_ref()).map(PolicyLimit::capacity).min().unwrap_or(0)
    }

    /// The most that a reset can give back. A sliding window may have counted more than its limit is now.
    pub(super) fn reset_max(&self, from_us: u64, until_us: u64) -> u64 {
        self.capacity_max(if self.window_us().is_some() { 0 } else { from_us }, until_us)
    }

    /// The most that can have been refilled from 0 to this time, in millionths.
    pub(super) fn refilled(&self, at_us: u64) -> i128 {
        let segment = self.segment(at_us);
        segment.refilled + refill(segment.rate, at_us - segment.from_us)
    }

    /// How much of a sum over an interval may be lost by rounding.
    pub(super) fn rounding(&self) -> i128 {
        self.segments.len() as i128 + 2
    }

    /// Returns the shortest window that a sliding-window policy ever had. `None` for a token bucket.
    pub(super) fn window_us(&self) -> Option<u64> {
        self.terms().filter(|terms| terms.algorithm == Algorithm::SlidingWindow).map(|terms| terms.window_us).min()
    }

    /// Returns whether the algorithm never changes. No single number describes a bucket's guarantee across such a
    /// change, and no workload makes one.
    pub(super) fn has_one_algorithm(&self) -> bool {
        let mut terms = self.terms();
        terms.next().is_some_and(|first| terms.all(|other| other.algorithm == first.algorithm))
    }

    /// Returns the most tokens that one of the policy's buckets can lose without any client taking them. `None` if no
    /// bound is guaranteed.
    pub(super) fn max_lost_tokens(&self) -> Option<u64> {
        // If the limit changes, the tokens that a crash has cost may refill more slowly.
        if self.terms().any(|terms| terms.escrow) { max_lost_tokens(self.constant_limit()?) } else { Some(0) }
    }

    /// Returns the policy's limit if every change set the same one. It is in force from the first change on.
    pub(super) fn constant_limit(&self) -> Option<&PolicyLimit> {
        let first = self.changes.first()?.terms.as_ref()?;
        self.changes.iter().all(|change| change.terms.as_ref() == Some(first)).then_some(first)
    }

    /// Returns the smallest and the largest limit of a policy that was always `on_unavailable: local`. A node that is
    /// cut off may still use any of them. Returns `None` if anything but the limit of a sliding window was changed,
    /// because that may refill a bucket.
    pub(super) fn local_limit_range(&self) -> Option<(&PolicyLimit, &PolicyLimit)> {
        let least = self.terms().min_by_key(|terms| terms.burst)?;
        let keeps_counts =
            |terms: &PolicyLimit| terms.algorithm == Algorithm::SlidingWindow && terms.shares_counts_with(least);
        let is_known = |terms: &PolicyLimit| terms.on_unavailable == "local" && (terms == least || keeps_counts(terms));
        let are_known = self.changes.iter().all(|change| change.terms.as_ref().is_some_and(is_known));
        are_known.then_some((least, self.terms().max_by_key(|terms| terms.burst)?))
    }

    fn terms(&self) -> impl Iterator<Item = &PolicyLimit> {
        self.changes.iter().filter_map(|change| change.terms.as_ref())
    }

    /// Returns the tokens that changes of the policy may have added to a bucket.
    pub(super) fn top_ups(&self) -> impl Iterator<Item = TopUp> {
        self.top_ups.iter().copied()
    }

    /// Returns the tokens that a change may have added to a bucket. A full bucket is also full under the new limit, and
    /// so is one whose policy was deleted and created again. A sliding window keeps its counts while its length stays
    /// the same, so only the limit in force matters.
    fn top_up(&self, change: &PolicyChange) -> Option<TopUp> {
        let terms = change.terms.as_ref()?;
        if terms.algorithm == Algorithm::SlidingWindow {
            let mut before = self.in_force(change.from_us, change.effective_us);
            let keeps_counts =
                before.all(|before| before.terms.as_ref().is_some_and(|before| before.shares_counts_with(terms)));
            let amount = self.capacity_max(0, change.effective_us);
            return (!keeps_counts).then_some(TopUp { from_us: change.from_us, until_us: change.effective_us, amount });
        }
        let before = self.in_force(change.from_us, change.effective_us).filter(|before| !std::ptr::eq(*before, change));
        let kept = |before: &PolicyChange| {
            before.terms.as_ref().filter(|before| before.shares_counts_with(terms)).map_or(0, PolicyLimit::capacity)
        };
        // Before the first change, every bucket is full.
        let amount = terms.capacity().saturating_sub(before.map(kept).min()?);
        (amount > 0).then_some(TopUp { from_us: change.from_us, until_us: change.effective_us, amount })
    }
}

impl PolicyLimit {
    fn capacity(&self) -> u64 {
        match self.algorithm {
            Algorithm::TokenBucket => self.burst,
            Algorithm::SlidingWindow => self.amount,
        }
    }

    /// Returns the refill rate on the fastest possible clock, in millionths of a token per second. It is 0 for a
    /// sliding window, which refills only as its window moves.
    fn rate(&self) -> i128 {
        match self.algorithm {
            Algorithm::SlidingWindow => 0,
            Algorithm::TokenBucket => {
                let fastest = i128::from(self.amount) * TOKEN * 1_000_000 * i128::from(100 + DRIFT_PERCENT);
                fastest / (100 * i128::from(self.window_us.max(1))) + 1
            }
        }
    }

    /// Returns whether the costs that a bucket counted under this limit also count under `other`.
    fn shares_counts_with(&self, other: &PolicyLimit) -> bool {
        self.algorithm == other.algorithm
            && (self.algorithm == Algorithm::TokenBucket || self.window_us == other.window_us)
    }
}

fn refill(rate: i128, us: u64) -> i128 {
    rate * i128::from(us) / 1_000_000 + 1
}
