//! G11: tenants are isolated. If a client checks only one bucket, it is denied only because of what was taken from that
//! bucket. Checks that combine this bucket with a used-up one of another client must not matter. A check of several
//! quotas takes all or nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    bounds::{HEALING_MAX_US, max_lost_tokens},
    history::{Algorithm, CallOutcome, ClientCall, History, Item, Mode, Operation, PolicyLimit, Reply},
    meters,
    time::seconds,
    verdict::{Checker, Verdict},
};

/// The time within which a denied check's holds are released, unless a fault is injected.
const HOLD_RELEASE_US: u64 = 1_000_000;

pub struct TenantIsolationChecker;

/// The checks that may have taken tokens from a bucket, each as its start time and cost.
type PossibleCharges = Vec<(u64, u64)>;

#[derive(Default)]
struct Bucket<'a> {
    taken: PossibleCharges,
    /// Checks of only this bucket.
    alone: Vec<(&'a Operation, &'a Item)>,
    /// Denied checks of this bucket together with others.
    denied_with_others: usize,
}

impl Checker for TenantIsolationChecker {
    fn promise(&self) -> &'static str {
        "G11"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let capacities = capacities(history);
        let mut judged = 0;
        for ((policy, key), bucket) in buckets(history) {
            let Some(capacity) = capacities.get(policy).copied() else { continue };
            if bucket.denied_with_others == 0 {
                continue;
            }
            for (operation, item) in &bucket.alone {
                let before = bucket.taken.iter().filter(|(began_us, _)| *began_us <= operation.returned_us);
                let own = if may_have_charged(operation) { item.cost } else { 0 };
                let taken = before.map(|(_, cost)| cost).sum::<u64>() - own;
                if taken + item.cost > capacity {
                    continue;
                }
                judged += 1;
                if is_denied(operation) {
                    let (at, cost) = (seconds(operation.returned_us), item.cost);
                    verdict.violated(format!(
                        "bucket {policy}/{key}: {cost} denied at {at}, although at most {taken} of {capacity} were taken"
                    ));
                }
            }
        }
        verdict.judged("checks beside denied ones of others", judged);
        meters::check_all_or_nothing(history, &mut verdict);
        let causeless = history
            .operations
            .iter()
            .filter(|call| call.outcome == CallOutcome::Refused && is_fault_free(call, history));
        verdict.measured("calls refused while nothing was done to the cluster", causeless.count().to_string());
        verdict.truncated()
    }
}

/// Returns the guaranteed capacity of each policy's buckets: the burst less the tokens that leader changes can cost.
/// Only token buckets without overrides are included, and only if their limit never changed.
fn capacities(history: &History) -> BTreeMap<&str, u64> {
    let mut only: BTreeMap<&str, Option<&PolicyLimit>> = BTreeMap::new();
    for operation in &history.operations {
        if let ClientCall::PutPolicy { policy, terms } = &operation.call {
            only.entry(policy).or_insert(Some(terms)).take_if(|known| *known != terms);
        }
    }
    let certain = |terms: Option<&PolicyLimit>| {
        let terms = terms.filter(|terms| terms.algorithm == Algorithm::TokenBucket && terms.overrides.is_empty())?;
        terms.burst.checked_sub(max_lost_tokens(terms)?)
    };
    only.into_iter().filter_map(|(policy, terms)| Some((policy, certain(terms)?))).collect()
}

fn buckets(history: &History) -> BTreeMap<(&str, &str), Bucket<'_>> {
    let mut buckets: BTreeMap<(&str, &str), Bucket<'_>> = BTreeMap::new();
    let from_memory = history.operations.iter().filter_map(|operation| match &operation.call {
        ClientCall::PutPolicy { policy, terms } if terms.escrow => Some(policy.as_str()),
        _ => None,
    });
    let from_memory: BTreeSet<&str> = from_memory.collect();
    for operation in &history.operations {
        let ClientCall::Check { items, mode, .. } = &operation.call else { continue };
        for item in items {
            let bucket = buckets.entry((&item.policy, &item.key)).or_default();
            if may_have_charged(operation) {
                bucket.taken.push((operation.invoked_us, item.cost));
            }
            // A fault may cost a bucket the tokens that were held in a leader's memory.
            let may_expire = from_memory.contains(item.policy.as_str());
            if items.len() > 1 && *mode != Mode::Peek && may_expire && !is_fault_free(operation, history) {
                bucket.taken.push((operation.invoked_us, item.cost));
            }
            if items.len() > 1 {
                bucket.denied_with_others += usize::from(is_denied(operation));
            } else if !is_banned(operation) {
                bucket.alone.push((operation, item));
            }
        }
    }
    buckets
}

fn is_denied(operation: &Operation) -> bool {
    matches!(operation.reply(), Some(Reply::Checked { allowed: false, results }) if results.iter().all(|result| !result.degraded))
}

/// Returns whether a check was denied by a ban. G1 checks whether the ban had a cause.
fn is_banned(operation: &Operation) -> bool {
    matches!(operation.reply(), Some(Reply::Checked { results, .. }) if results.iter().any(|result| result.banned))
}

/// Whether the call may have taken its cost.
fn may_have_charged(operation: &Operation) -> bool {
    !matches!(&operation.call, ClientCall::Check { mode: Mode::Peek, .. })
        && operation.may_have_applied()
        && !is_denied(operation)
}

/// Returns whether no fault was injected shortly before, during or shortly after the call.
fn is_fault_free(operation: &Operation, history: &History) -> bool {
    let met = |from_us: u64, until_us: u64| {
        operation.returned_us + HOLD_RELEASE_US >= from_us && operation.invoked_us <= until_us + HEALING_MAX_US
    };
    !history.nemeses.iter().any(|nemesis| met(nemesis.from_us, nemesis.until_us))
}
