//! Local buckets that answer checks while a shard is unavailable.
//!
//! A local bucket starts empty and is kept when the shard comes back, so a shard that comes and goes never grants a
//! fresh burst.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use onceward_core::{
    limits::{Allowance, CheckItem, ItemResult, LocalBucket, OnUnavailable, Policy, Terms},
    seams::Clock,
};
use parking_lot::Mutex;

/// Buckets kept on a node. Beyond that the oldest is dropped; its key starts again from an empty bucket, so nothing
/// extra is admitted.
const LOCAL_BUCKETS_MAX: usize = 100_000;

type BucketKey = (String, String);

pub(crate) struct LocalBuckets {
    clock: Arc<dyn Clock>,
    buckets: Mutex<Buckets>,
}

/// A bucket of the check, and the total cost of its items.
struct Draft {
    bucket: LocalBucket,
    share: Terms,
    cost: u64,
}

#[derive(Default)]
struct Buckets {
    by_key: HashMap<BucketKey, LocalBucket>,
    by_age: VecDeque<BucketKey>,
}

impl LocalBuckets {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> LocalBuckets {
        LocalBuckets { clock, buckets: Mutex::default() }
    }

    /// Decides `items`, all or nothing, each by its policy's `on_unavailable`. Takes from the buckets only if all items
    /// are allowed and `take` is set; otherwise the results only report the present state. This node is one of
    /// `nodes` that share each limit.
    pub(crate) fn decide(
        &self,
        items: &[CheckItem],
        policies: &[Arc<Policy>],
        nodes: u16,
        take: bool,
    ) -> Vec<ItemResult> {
        let now_us = self.clock.monotonic_us();
        let mut buckets = self.buckets.lock();
        let mut drafts: HashMap<BucketKey, Draft> = HashMap::new();
        let mut results = Vec::with_capacity(items.len());
        for (item, policy) in items.iter().zip(policies) {
            results.push(match (policy.spec.guess(item), policy.spec.on_unavailable) {
                (Allowance::Exempt, _) => ItemResult { exempt: true, ..untouched(&policy.spec.terms(), true) },
                (Allowance::Deny, _) => {
                    let result = untouched(&policy.spec.terms(), false);
                    ItemResult { limit: 0, retry_after_us: None, reset_after_us: 0, ..result }
                }
                (Allowance::Limit(terms), OnUnavailable::Allow) => untouched(&terms, true),
                (Allowance::Limit(terms), OnUnavailable::Deny) => untouched(&terms, false),
                (Allowance::Limit(terms), OnUnavailable::Local) => {
                    let draft = drafts.entry(bucket_key(item)).or_insert_with_key(|key| {
                        let share = terms.share(nodes);
                        let bucket = buckets.find_or_make(key, || LocalBucket::new(&share, now_us));
                        Draft { bucket, share, cost: cost_on_bucket(items, item) }
                    });
                    let mut result = draft.bucket.peek(&draft.share, draft.cost, now_us);
                    // A cost above this node's share is never admitted here, but the shard may admit it.
                    result.retry_after_us.get_or_insert(RETRY_AFTER_US);
                    result
                }
            });
        }
        if take && results.iter().all(|result| result.allowed) {
            let take = |(key, Draft { mut bucket, share, cost }): (BucketKey, Draft)| {
                let result = bucket.take(&share, cost, now_us);
                buckets.by_key.entry(key.clone()).and_modify(|kept| *kept = bucket);
                (key, result)
            };
            let taken: HashMap<BucketKey, ItemResult> = drafts.into_iter().map(take).collect();
            for (item, result) in items.iter().zip(&mut results) {
                if let Some(taken) = taken.get(&bucket_key(item)) {
                    *result = taken.clone();
                }
            }
        }
        results
    }
}

/// The total cost of the items that are on the same bucket as `one`.
pub(crate) fn cost_on_bucket(items: &[CheckItem], one: &CheckItem) -> u64 {
    let same = items.iter().filter(|item| item.policy == one.policy && item.key == one.key);
    same.fold(0, |sum: u64, item| sum.saturating_add(item.cost))
}

fn bucket_key(item: &CheckItem) -> BucketKey {
    (item.policy.clone(), item.key.clone())
}

impl Buckets {
    /// A copy of the bucket. A new bucket is stored even if it then denies the check, so that it fills from now on.
    fn find_or_make(&mut self, key: &BucketKey, make: impl FnOnce() -> LocalBucket) -> LocalBucket {
        if let Some(bucket) = self.by_key.get(key) {
            return bucket.clone();
        }
        if self.by_age.len() >= LOCAL_BUCKETS_MAX
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.by_key.remove(&oldest);
        }
        let bucket = make();
        self.by_age.push_back(key.clone());
        self.by_key.insert(key.clone(), bucket.clone());
        bucket
    }
}

/// When a client should retry on a shard that is unavailable.
const RETRY_AFTER_US: u64 = 1_000_000;

/// The result for an item that is decided without a bucket.
fn untouched(terms: &Terms, allowed: bool) -> ItemResult {
    ItemResult {
        allowed,
        exempt: false,
        limit: terms.burst(),
        remaining: if allowed { terms.burst() } else { 0 },
        retry_after_us: Some(if allowed { 0 } else { RETRY_AFTER_US }),
        reset_after_us: if allowed { 0 } else { RETRY_AFTER_US },
        window_us: terms.fill_us(),
        more_after_us: None,
        usage: None,
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeMap,
        sync::atomic::{AtomicU64, Ordering},
    };

    use onceward_core::limits::{OverrideDraft, PolicyDraft, PolicyName};

    use super::*;

    #[derive(Default)]
    struct SetClock(AtomicU64);

    impl Clock for SetClock {
        fn monotonic_us(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn wall_ms(&self) -> u64 {
            0
        }
    }

    fn draft() -> PolicyDraft {
        PolicyDraft { rate: Some("3/s".to_owned()), burst: Some(9), ..PolicyDraft::default() }
    }

    fn policy() -> Arc<Policy> {
        checked(draft())
    }

    fn checked(draft: PolicyDraft) -> Arc<Policy> {
        let name = PolicyName::parse("p").unwrap();
        Arc::new(Policy {
            name,
            revision: 1,
            created_revision: 1,
            spec: draft.check().unwrap(),
            placement: Default::default(),
        })
    }

    fn item(key: &str, cost: u64) -> CheckItem {
        CheckItem::new("p", key, cost)
    }

    fn allowed(results: &[ItemResult]) -> Vec<bool> {
        results.iter().map(|result| result.allowed).collect()
    }

    #[test]
    fn a_local_bucket_starts_empty_and_fills_to_the_nodes_share() {
        let clock = Arc::new(SetClock::default());
        let (local, policy) = (LocalBuckets::new(clock.clone()), policy());
        assert_eq!(allowed(&local.decide(&[item("k", 1)], std::slice::from_ref(&policy), 3, true)), [false]);
        clock.0.store(1_000_000, Ordering::Relaxed);
        let result = &local.decide(&[item("k", 1)], std::slice::from_ref(&policy), 3, true)[0];
        assert_eq!((result.allowed, result.limit, result.remaining), (true, 3, 0));
        clock.0.store(3_600_000_000, Ordering::Relaxed);
        assert_eq!(local.decide(&[item("k", 1)], std::slice::from_ref(&policy), 3, true)[0].remaining, 2);
    }

    /// Keys that were forgotten for newer ones, and began anew from full.
    #[test]
    fn a_key_that_is_forgotten_for_newer_ones_starts_from_empty() {
        let clock = Arc::new(SetClock::default());
        let (local, policy) = (LocalBuckets::new(clock.clone()), policy());
        let is_allowed = |key: &str| local.decide(&[item(key, 1)], std::slice::from_ref(&policy), 3, true)[0].allowed;
        for n in 0..LOCAL_BUCKETS_MAX {
            assert!(!is_allowed(&n.to_string()));
        }
        clock.0.store(3_600_000_000, Ordering::Relaxed);
        assert!(is_allowed("0"));
        assert!(!is_allowed("new"), "it takes the place of the oldest");
        assert!(!is_allowed("0"));
        assert!(is_allowed("2"));
        assert_eq!(local.buckets.lock().by_key.len(), LOCAL_BUCKETS_MAX);
    }

    /// With the shard, 9 at once are admitted.
    #[test]
    fn a_cost_above_the_nodes_share_may_be_asked_for_again() {
        let (local, policy) = (LocalBuckets::new(Arc::new(SetClock::default())), policy());
        let result = &local.decide(&[item("k", 9)], std::slice::from_ref(&policy), 3, true)[0];
        assert_eq!((result.allowed, result.limit, result.retry_after_us), (false, 3, Some(RETRY_AFTER_US)));
    }

    #[test]
    fn what_is_allowed_without_a_bucket_has_the_limit_of_its_key() {
        let more = OverrideDraft::Limit { rate: Some("5/s".to_owned()), burst: Some(50) };
        let policy = checked(PolicyDraft {
            on_unavailable: Some("allow".to_owned()),
            overrides: BTreeMap::from([("big".to_owned(), more)]),
            ..draft()
        });
        let local = LocalBuckets::new(Arc::new(SetClock::default()));
        let results = local.decide(&[item("big", 20), item("k", 1)], &[policy.clone(), policy.clone()], 3, true);
        assert_eq!(
            results.iter().map(|result| (result.allowed, result.limit)).collect::<Vec<_>>(),
            [(true, 50), (true, 9)]
        );
    }

    #[test]
    fn a_denied_group_takes_nothing_and_says_what_is_left() {
        let clock = Arc::new(SetClock::default());
        let (local, policy) = (LocalBuckets::new(clock.clone()), policy());
        local.decide(&[item("full", 1), item("empty", 1)], &[policy.clone(), policy.clone()], 3, true);
        clock.0.store(2_000_000, Ordering::Relaxed);
        assert_eq!(allowed(&local.decide(&[item("empty", 2)], std::slice::from_ref(&policy), 3, true)), [true]);
        for _ in 0..2 {
            let results =
                local.decide(&[item("full", 1), item("empty", 1)], &[policy.clone(), policy.clone()], 3, true);
            assert_eq!(allowed(&results), [true, false]);
            assert_eq!(results[0].remaining, 2, "nothing was taken");
        }
    }
}
