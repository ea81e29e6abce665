//! Loads buckets into the leader's cache, and evicts them with the CLOCK (second chance) algorithm.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::cached_bucket::{CachedBucket, FLUSH_DELAY_US_MAX};
use super::{AppliedRowsReader, LeaderBuckets};
use crate::codec::{self, keys};
use crate::faults::{self, Fault};
use crate::limits::bounds::POLICIES_MAX;
use crate::limits::counter::{Bucket, DEFAULT_KEY, KeyWithPolicy, PlanState};
use crate::limits::items::{CheckItem, CheckMode};
use crate::limits::policy::{EffectiveRule, Escrow, PolicyChain};
use crate::limits::results::ItemResult;
use crate::limits::tx::{Assignment, read_chain, read_default_bucket};

/// A bound on the cached policies. It is needed because a check can state any rate, such as `5/min`, and each distinct
/// rate is cached as a policy.
const CACHED_POLICIES_MAX: usize = 2 * POLICIES_MAX as usize;
/// How many buckets one sweep of the CLOCK hand examines before it gives up on finding one to evict.
const SWEEP_STEPS: usize = 8;
/// The most eviction sweeps that one check performs, which bounds its latency.
const SWEEPS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct CachedPolicy {
    chain: Arc<PolicyChain>,
    /// The stored default buckets by plan, which keys without a row or an override start from. A plan may have none.
    /// The empty name stands for keys without a plan.
    defaults: BTreeMap<String, Bucket>,
}

impl LeaderBuckets {
    /// Finds the bucket of a check's item in the cache, and loads it if its rows can be read without the disk. Only
    /// loading the item's policy may block on the disk.
    ///
    /// Returns `Ok` with the bucket's index, or `Err` with the item's result if it needs no bucket, as for an exempt
    /// key. Returns `None` if the item can't be decided from memory.
    pub(super) fn find_or_load(
        &mut self,
        item: &CheckItem,
        mode: CheckMode,
        rows: &dyn AppliedRowsReader,
    ) -> Option<Result<usize, ItemResult>> {
        if self.changing.contains_key(&item.policy) {
            return None;
        }
        self.key_buffer.clear();
        keys::write_bucket(&mut self.key_buffer, &item.policy, &item.key);
        if let Some((index, _, cached)) = self.buckets.get_full_mut(self.key_buffer.as_slice()) {
            cached.referenced = true;
            if cached.is_switching || !cached.has_plan(&item.options.plan) {
                return None;
            }
            let spec = cached.chain.spec();
            return Some(if spec.exempt.contains(&item.key) {
                Err(ItemResult::exempt(&spec.default_limit()))
            } else {
                Ok(index)
            });
        }
        if !self.policies.contains_key(&item.policy) {
            self.load_policy(&item.policy, rows);
        }
        let CachedPolicy { chain, defaults } = self.policies.get(&item.policy)?;
        let key_with_policy = KeyWithPolicy { chain: Arc::clone(chain), policy: &item.policy, key: &item.key };
        let (spec, choice) = (chain.spec(), &item.options.plan);
        let is_elsewhere = || !self.shard_and_count.owns_bucket(chain.placement(), &item.policy, &item.key);
        if chain.unknown_plan(choice).is_some() || choice.needs_counter() {
            return None;
        }
        let assigned = match chain.may_have_assignments() {
            true if spec.escrow_in_effect() == Escrow::Off || is_elsewhere() => return None,
            true => rows.get_cached(&keys::assignment(&item.policy, chain.created_revision, &item.key))?,
            false => None,
        };
        let assigned = assigned.map(|row| codec::decode::<Assignment>(&row)).transpose().ok()?.and_then(|it| it.plan);
        let plan = spec.resolve_plan(choice, assigned.as_deref());
        // Two kinds of peeks are left to the stored rows: one under another plan, because caching its bucket would
        // switch the key's plan, and one that asks for the usage of a denied key.
        let is_usage_of_denied = || item.cost == 0 && spec.resolve_rule(&item.key, plan) == EffectiveRule::Deny;
        if mode == CheckMode::Peek && (plan != spec.known_plan(assigned.as_deref()) || is_usage_of_denied()) {
            return None;
        }
        let effective_limit = match ItemResult::limit_or_fixed_result(spec, &item.key, plan) {
            Ok(effective_limit) => effective_limit,
            Err(result) => return Some(Err(result)),
        };
        if spec.escrow_in_effect() == Escrow::Off
            || self.in_flight.contains(self.key_buffer.as_slice())
            || is_elsewhere()
        {
            return None;
        }
        // Eviction starts when the cache is 7/8 full, because a bucket with unlogged tokens can only leave after a log
        // entry.
        if self.buckets.len() >= self.buckets_max - self.buckets_max / 8 {
            self.pending_sweeps = (self.pending_sweeps + 2).min(SWEEPS_MAX);
        }
        if self.buckets.len() >= self.buckets_max {
            return None;
        }
        // If the row can't be decoded, the check goes through the log. The process exits when an entry needs that row.
        let stored: Option<Bucket> =
            rows.get_cached(&self.key_buffer)?.map(|row| codec::decode(&row)).transpose().ok()?;
        let bucket = match stored.filter(|bucket| bucket.created_revision == chain.created_revision) {
            // A row from the future was written by a newer leader, so this node must no longer answer.
            Some(bucket) if bucket.as_of > self.now => return None,
            Some(bucket) if bucket.plan() != plan || bucket.accounting.plan_state != PlanState::InUse => return None,
            Some(mut bucket) => {
                bucket.catch_up(chain, &item.key, &self.leader_history, self.now);
                bucket
            }
            None => {
                let default = defaults.get(plan.unwrap_or_default()).cloned();
                Bucket::without_row(&key_with_policy, plan, default, &self.leader_history, self.now)
            }
        };
        let cached = CachedBucket::new(bucket, key_with_policy, effective_limit, assigned);
        Some(Ok(self.buckets.insert_full(Bytes::copy_from_slice(&self.key_buffer), cached).0))
    }

    fn load_policy(&mut self, name: &str, rows: &dyn AppliedRowsReader) {
        if self.policies.len() >= CACHED_POLICIES_MAX {
            self.policies.clear();
        }
        // The error can be ignored: without the policy, the check goes through the log, which reports it.
        let _ = rows.read(&mut |rows| {
            if let Some(chain) = read_chain(rows, name)? {
                let key_with_policy = KeyWithPolicy { chain: Arc::clone(&chain), policy: name, key: DEFAULT_KEY };
                let mut defaults = BTreeMap::new();
                for plan in chain.spec().plans_and_default() {
                    let default = read_default_bucket(rows, &key_with_policy, plan)?;
                    defaults.extend(default.map(|bucket| (plan.unwrap_or_default().to_owned(), bucket)));
                }
                self.policies.insert(name.to_owned(), CachedPolicy { chain, defaults });
            }
            Ok(())
        });
    }

    /// Runs the eviction sweeps that earlier checks have requested.
    pub(super) fn evict(&mut self) {
        for _ in 0..std::mem::take(&mut self.pending_sweeps) {
            self.evict_one();
        }
    }

    /// Moves the CLOCK hand to a bucket that no check has used since the last pass, and evicts it. If the bucket has
    /// unlogged tokens, it is evicted only after a log entry has recorded them.
    fn evict_one(&mut self) {
        for _ in 0..SWEEP_STEPS.min(self.buckets.len()) {
            self.clock_hand = (self.clock_hand + 1) % self.buckets.len();
            let cached = &mut self.buckets[self.clock_hand];
            if std::mem::take(&mut cached.referenced)
                || cached.is_evicting
                || cached.is_in_flight
                || cached.bucket.held > 0
            {
                continue;
            }
            cached.refresh(&self.leader_history, self.renewed, self.now);
            if !cached.accepts_holds() {
                continue;
            }
            if cached.unlogged == 0 || faults::active(Fault::EvictUnlogged) {
                self.buckets.swap_remove_index(self.clock_hand);
            } else {
                cached.is_evicting = true;
                self.flush_by(self.clock_hand, self.now.plus_us(FLUSH_DELAY_US_MAX));
            }
            return;
        }
    }
}
