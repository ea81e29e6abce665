//! Node-local fallback buckets, which decide rate-limit checks while a shard is unavailable.
//!
//! A local bucket starts full, so that no ordinary caller is denied during an election. It is kept when the shard comes
//! back, so a flapping shard grants no further burst. A key that its shard last reported as empty
//! ([`ExhaustedBuckets`]) starts empty.

use std::{
    collections::{HashMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use onceward_core::{
    faults::{self, Fault},
    limits::{CheckItem, EffectiveLimit, EffectiveRule, ItemResult, LocalBucket, OnUnavailable, Policy},
    seams::Clock,
};
use parking_lot::Mutex;

use super::exhausted::ExhaustedBuckets;

/// The most fallback buckets that a node keeps. Beyond that, the oldest is evicted, and leaves only an
/// [`EvictionSummary`].
const LOCAL_BUCKETS_MAX: usize = 100_000;
const SUMMARY_SLOTS: u64 = 1 << 16;
/// The fixed-point scale in which an eviction summary stores a fraction of a bucket's capacity.
const FRACTION_SCALE: u128 = 1 << 40;
/// The longest retry delay that a fallback decision reports, because the shard is usually back by then.
const RETRY_AFTER_US: u64 = 1_000_000;

type BucketKey = (String, String);

pub(crate) struct FallbackBuckets {
    clock: Arc<dyn Clock>,
    buckets: Mutex<BucketTable>,
    exhausted: ExhaustedBuckets,
    seed: HashSeed,
}

/// The secret seed for hashing bucket keys. Callers choose the keys, so without it they could craft a collision with
/// another caller's key.
#[derive(Clone, Copy, Default)]
struct HashSeed(u128);

impl HashSeed {
    fn hash(self, policy: &str, key: &str) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.0, policy, key).hash(&mut hasher);
        hasher.finish()
    }
}

/// A working copy of one of a check's buckets, with this node's share of its limit and the total cost of the check's
/// items on it.
struct WorkingBucket {
    bucket: LocalBucket,
    share: EffectiveLimit,
    cost: u64,
}

#[derive(Default)]
struct BucketTable {
    by_key: HashMap<BucketKey, LocalBucket>,
    by_age: VecDeque<BucketKey>,
    /// The summaries of evicted buckets, keyed by the hash of a bucket's key modulo [`SUMMARY_SLOTS`].
    summaries: HashMap<u64, EvictionSummary>,
    seed: HashSeed,
}

/// The tokens that evicted buckets were missing, kept so that their keys gain nothing from the eviction. Buckets with
/// the same hash share one summary, which has the greatest of their values.
#[derive(Clone, Copy, Default)]
struct EvictionSummary {
    missing_parts: u128,
    at_us: u64,
    /// The time by which all of these evicted buckets would have refilled.
    ends_us: u64,
}

impl FallbackBuckets {
    /// Creates an empty set of fallback buckets. `seed` is a random number that is generated once per process.
    pub(crate) fn new(clock: Arc<dyn Clock>, seed: u128) -> FallbackBuckets {
        let seed = HashSeed(seed);
        let buckets = Mutex::new(BucketTable { seed, ..BucketTable::default() });
        FallbackBuckets { clock, buckets, exhausted: ExhaustedBuckets::default(), seed }
    }

    /// Records a shard's result for an item, so that the fallback knows whether the key was exhausted.
    pub(crate) fn record_result(&self, item: &CheckItem, result: &ItemResult) {
        let hash = self.seed.hash(&item.policy, &item.key);
        if result.remaining > 0 {
            self.exhausted.take_exhausted_at(hash);
        } else if !result.allowed {
            self.exhausted.record(hash, self.clock.monotonic_us());
        }
        if faults::active(Fault::LocalShareAnew) {
            self.buckets.lock().by_key.remove(&bucket_key(item));
        }
    }

    /// Decides `items`, all or nothing, each by its policy's `on_unavailable`. It takes tokens only if all items are
    /// allowed and `take` is set. Otherwise the results only report the current state. Each limit is divided among
    /// `nodes` nodes.
    pub(crate) fn decide(
        &self,
        items: &[CheckItem],
        policies: &[Arc<Policy>],
        nodes: u16,
        take: bool,
    ) -> Vec<ItemResult> {
        let now_us = self.clock.monotonic_us();
        let mut buckets = self.buckets.lock();
        let mut drafts: HashMap<BucketKey, WorkingBucket> = HashMap::new();
        let mut results = Vec::with_capacity(items.len());
        for (item, policy) in items.iter().zip(policies) {
            results.push(
                match (
                    policy.spec.resolve_rule_without_assignment(&item.key, &item.options.plan),
                    policy.spec.on_unavailable,
                ) {
                    (EffectiveRule::Exempt, _) => {
                        ItemResult { exempt: true, ..result_without_bucket(&policy.spec.default_limit(), true) }
                    }
                    (EffectiveRule::Deny, _) => {
                        let result = result_without_bucket(&policy.spec.default_limit(), false);
                        ItemResult { limit: 0, retry_after_us: None, reset_after_us: 0, ..result }
                    }
                    (EffectiveRule::Limit(effective_limit), OnUnavailable::Allow) => {
                        result_without_bucket(&effective_limit, true)
                    }
                    (EffectiveRule::Limit(effective_limit), OnUnavailable::Deny) => {
                        result_without_bucket(&effective_limit, false)
                    }
                    // A plan that includes no units leaves nothing to share among the nodes, so deny.
                    (EffectiveRule::Limit(effective_limit), OnUnavailable::Local) if effective_limit.limit() == 0 => {
                        result_without_bucket(&effective_limit, false)
                    }
                    (EffectiveRule::Limit(effective_limit), OnUnavailable::Local) => {
                        let draft = drafts.entry(bucket_key(item)).or_insert_with_key(|key| {
                            let share = effective_limit.per_node_share(nodes);
                            if let Some(at_us) =
                                self.exhausted.take_exhausted_at(self.seed.hash(&item.policy, &item.key))
                            {
                                buckets.store(key, LocalBucket::new(&share, at_us), now_us);
                            }
                            WorkingBucket {
                                bucket: buckets.get_or_create(key, &share, now_us),
                                share,
                                cost: item.total_cost_on_counter(items),
                            }
                        });
                        cap_wait_times(draft.bucket.peek(&draft.share, draft.cost, now_us))
                    }
                },
            );
        }
        if take && results.iter().all(|result| result.allowed) {
            let take = |(key, WorkingBucket { mut bucket, share, cost }): (BucketKey, WorkingBucket)| {
                let result = cap_wait_times(bucket.take(&share, cost, now_us));
                buckets.store(&key, bucket, now_us);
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

/// Caps the wait times in a fallback result. A local bucket's times say nothing about the shard's bucket, which may
/// also admit a cost above this node's share.
fn cap_wait_times(result: ItemResult) -> ItemResult {
    let short = |us: u64| us.min(RETRY_AFTER_US);
    ItemResult {
        retry_after_us: Some(result.retry_after_us.map_or(RETRY_AFTER_US, short)),
        reset_after_us: short(result.reset_after_us),
        more_after_us: result.more_after_us.map(short),
        ..result
    }
}

fn bucket_key(item: &CheckItem) -> BucketKey {
    (item.policy.clone(), item.key.clone())
}

impl BucketTable {
    /// Returns a copy of the key's bucket. If there is none, it creates one, less the tokens that its eviction summary
    /// says are missing.
    fn get_or_create(&self, key: &BucketKey, share: &EffectiveLimit, now_us: u64) -> LocalBucket {
        if let Some(mut bucket) = self.by_key.get(key).cloned() {
            bucket.switch_limit(share, now_us);
            return bucket;
        }
        let Some(summary) = self.summaries.get(&self.summary_slot(key)).filter(|summary| summary.ends_us > now_us)
        else {
            return LocalBucket::full_minus(share, 0, now_us);
        };
        let missing = (summary.missing_parts * u128::from(share.burst())).div_ceil(FRACTION_SCALE);
        LocalBucket::full_minus(share, missing as u64, summary.at_us)
    }

    fn store(&mut self, key: &BucketKey, bucket: LocalBucket, now_us: u64) {
        if self.by_key.insert(key.clone(), bucket).is_some() {
            return;
        }
        self.by_age.push_back(key.clone());
        if self.by_age.len() > LOCAL_BUCKETS_MAX
            && let Some((oldest, mut bucket)) = self.by_age.pop_front().and_then(|key| self.by_key.remove_entry(&key))
        {
            self.summarize_eviction(&oldest, &bucket.level(now_us), now_us);
        }
    }

    fn summarize_eviction(&mut self, key: &BucketKey, level: &ItemResult, now_us: u64) {
        if level.remaining == level.limit {
            return;
        }
        let missing_parts = u128::from(level.limit - level.remaining) * FRACTION_SCALE / u128::from(level.limit);
        let summary = self.summaries.entry(self.summary_slot(key)).or_default();
        let earlier = Some(*summary).filter(|summary| summary.ends_us > now_us).unwrap_or_default();
        *summary = EvictionSummary {
            missing_parts: missing_parts.max(earlier.missing_parts),
            at_us: now_us,
            ends_us: now_us.saturating_add(level.reset_after_us).max(earlier.ends_us),
        };
    }

    fn summary_slot(&self, key: &BucketKey) -> u64 {
        self.seed.hash(&key.0, &key.1) % SUMMARY_SLOTS
    }
}

/// Returns the result for an item that is allowed or denied without using a bucket.
fn result_without_bucket(effective_limit: &EffectiveLimit, allowed: bool) -> ItemResult {
    ItemResult {
        allowed,
        exempt: false,
        limit: effective_limit.burst(),
        remaining: if allowed { effective_limit.burst() } else { 0 },
        retry_after_us: Some(if allowed { 0 } else { RETRY_AFTER_US }),
        reset_after_us: if allowed { 0 } else { RETRY_AFTER_US },
        window_us: effective_limit.time_to_fill_us(),
        ..ItemResult::default()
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
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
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
        policy_from(draft())
    }

    fn policy_from(draft: PolicyDraft) -> Arc<Policy> {
        let name = PolicyName::parse("p").unwrap();
        Arc::new(Policy {
            name,
            revision: 1,
            created_revision: 1,
            spec: draft.validate().unwrap(),
            placement: Default::default(),
        })
    }

    fn item(key: &str, cost: u64) -> CheckItem {
        CheckItem::new("p", key, cost)
    }

    fn allowed(results: &[ItemResult]) -> Vec<bool> {
        results.iter().map(|result| result.allowed).collect()
    }

    fn hourly() -> Arc<Policy> {
        Arc::new(Policy::from_implicit_name("=1000/h").unwrap())
    }

    fn take(local: &FallbackBuckets, policy: &Arc<Policy>, item: CheckItem) -> ItemResult {
        local.decide(&[item], std::slice::from_ref(policy), 3, true).remove(0)
    }

    #[test]
    fn fallback_bucket_starts_with_the_nodes_full_share() {
        for (policy, share) in [(policy(), 3), (hourly(), 333)] {
            let local = FallbackBuckets::new(Arc::new(ManualClock::default()), 7);
            let admitted = (0..400).take_while(|_| take(&local, &policy, item("k", 1)).allowed).count();
            assert_eq!(admitted, share);
        }
    }

    #[test]
    fn fallback_denial_reports_a_short_wait_but_the_bucket_refills_only_at_its_rate() {
        let clock = Arc::new(ManualClock::default());
        let (local, policy) = (FallbackBuckets::new(clock.clone(), 7), hourly());
        assert!(take(&local, &policy, item("k", 333)).allowed);
        clock.0.store(3_599_000_000, Ordering::Relaxed);
        let refused = take(&local, &policy, item("k", 1));
        assert!(!refused.allowed);
        assert_eq!([refused.retry_after_us, Some(refused.reset_after_us), refused.more_after_us], [Some(1_000_000); 3]);
    }

    #[test]
    fn eviction_by_a_flood_of_keys_does_not_refill_a_bucket_and_rarely_denies_new_keys() {
        let clock = Arc::new(ManualClock::default());
        let (local, policy) = (FallbackBuckets::new(clock.clone(), 7), hourly());
        assert!(take(&local, &policy, item("spent", 333)).allowed);
        let flood = (0..2 * LOCAL_BUCKETS_MAX).filter(|n| take(&local, &policy, item(&n.to_string(), 1)).allowed);
        assert!(flood.count() > 2 * LOCAL_BUCKETS_MAX - 50, "only keys with the hash of the spent one are refused");
        assert_eq!(local.buckets.lock().by_key.len(), LOCAL_BUCKETS_MAX);
        assert!(!take(&local, &policy, item("spent", 1)).allowed);
        clock.0.store(2 * 3_600_000_000, Ordering::Relaxed);
        assert!(take(&local, &policy, item("spent", 333)).allowed);
    }

    #[test]
    fn key_that_its_shard_last_reported_as_exhausted_starts_with_an_empty_fallback_bucket() {
        let (local, policy) = (FallbackBuckets::new(Arc::new(ManualClock::default()), 7), hourly());
        let effective_limit = policy.spec.default_limit();
        for key in ["over", "reset"] {
            local.record_result(&item(key, 1), &result_without_bucket(&effective_limit, false));
        }
        local.record_result(&item("reset", 1), &result_without_bucket(&effective_limit, true));
        let allowed = ["over", "over", "reset", "other"].map(|key| take(&local, &policy, item(key, 1)).allowed);
        assert_eq!(allowed, [false, false, true, true]);
    }

    #[test]
    fn editing_a_policy_back_and_forth_gives_no_further_burst() {
        let clock = Arc::new(ManualClock::default());
        let (local, small) = (FallbackBuckets::new(clock.clone(), 7), policy());
        let large = policy_from(PolicyDraft { burst: Some(300), ..draft() });
        assert!(take(&local, &large, item("k", 100)).allowed);
        for second in 1..=10 {
            clock.0.store(second * 1_000_000, Ordering::Relaxed);
            take(&local, &small, item("k", 3));
        }
        assert!(!take(&local, &large, item("k", 11)).allowed, "ten tokens have come back");
    }

    /// The shard itself would admit a cost of 9 at once.
    #[test]
    fn cost_above_the_nodes_share_is_denied_with_a_retry_delay() {
        let (local, policy) = (FallbackBuckets::new(Arc::new(ManualClock::default()), 7), policy());
        let result = &local.decide(&[item("k", 9)], std::slice::from_ref(&policy), 3, true)[0];
        assert_eq!((result.allowed, result.limit, result.retry_after_us), (false, 3, Some(RETRY_AFTER_US)));
    }

    #[test]
    fn fail_open_result_reports_the_keys_own_limit() {
        let more = OverrideDraft::Limit { rate: Some("5/s".to_owned()), burst: Some(50), overage: None };
        let policy = policy_from(PolicyDraft {
            on_unavailable: Some("allow".to_owned()),
            overrides: BTreeMap::from([("big".to_owned(), more)]),
            ..draft()
        });
        let local = FallbackBuckets::new(Arc::new(ManualClock::default()), 7);
        let results = local.decide(&[item("big", 20), item("k", 1)], &[policy.clone(), policy.clone()], 3, true);
        assert_eq!(
            results.iter().map(|result| (result.allowed, result.limit)).collect::<Vec<_>>(),
            [(true, 50), (true, 9)]
        );
    }

    #[test]
    fn denied_multi_item_check_takes_no_tokens_and_reports_the_remaining_ones() {
        let clock = Arc::new(ManualClock::default());
        let (local, policy) = (FallbackBuckets::new(clock.clone(), 7), policy());
        assert_eq!(allowed(&local.decide(&[item("empty", 3)], std::slice::from_ref(&policy), 3, true)), [true]);
        for _ in 0..2 {
            let results =
                local.decide(&[item("full", 1), item("empty", 1)], &[policy.clone(), policy.clone()], 3, true);
            assert_eq!(allowed(&results), [true, false]);
            assert_eq!(results[0].remaining, 3, "nothing was taken");
        }
    }
}
