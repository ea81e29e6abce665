//! Finds the shard of each rate-limit bucket.
//!
//! A policy places its buckets by a hash of either the key alone, or the policy and the key. This node's copy of a
//! policy may be stale, but a shard refuses a bucket that doesn't belong on it. The node then tries the other
//! placement.

use std::collections::BTreeMap;

use onceward_core::{
    cluster::ShardId,
    limits::{CheckItem, Policy},
    placement::Placement,
    system::deleted_policies,
};

use crate::{routing::router::Router, services::policies::PolicySnapshot};

/// Maps the buckets of one request to shards, and remembers where a shard's refusal has shown this node's policies to
/// be stale.
pub(super) struct BucketLocator<'r> {
    router: &'r Router,
    pub policies: PolicySnapshot,
    /// The policies for which a shard has refused a bucket as misplaced, so that the other placement is used.
    corrected: Vec<String>,
    /// Set to search every bucket at its other possible shard, where a deleted policy of the same name may have put it.
    /// Refusals don't correct that.
    is_reversed: bool,
}

/// The items of a check that are on one shard, and their indexes in the request.
#[derive(Clone)]
pub(super) struct ShardItems {
    pub shard: ShardId,
    pub positions: Vec<usize>,
    pub items: Vec<CheckItem>,
}

impl BucketLocator<'_> {
    pub(super) fn new(router: &Router, policies: PolicySnapshot) -> BucketLocator<'_> {
        BucketLocator { router, policies, corrected: Vec::new(), is_reversed: false }
    }

    pub(super) fn with_opposite_placement(self) -> Self {
        BucketLocator { is_reversed: true, ..self }
    }

    /// Returns the other shard on which this key's bucket may have been under a deleted policy of the same name. A
    /// refund or a settlement may have to go there.
    pub(super) fn shard_under_deleted_policy(&self, policy: &str, key: &str) -> Option<ShardId> {
        if !self.has_deleted_generation(policy) {
            return None;
        }
        let (own, shards) = (self.shard(policy, key), self.router.context.manifest.data_shards);
        [Placement::Key, Placement::PolicyAndKey]
            .map(|it| it.shard(policy, key, shards))
            .into_iter()
            .find(|it| *it != own)
    }

    /// Returns whether a deleted policy of this name can still be restored. It returns true if that can't be read,
    /// which at worst costs an extra call.
    fn has_deleted_generation(&self, policy: &str) -> bool {
        let system = self.router.local_replica(ShardId::SYSTEM);
        let deleted = system.and_then(|system| system.group.read(|rows| deleted_policies(rows, policy)).ok());
        deleted.is_none_or(|deleted| !deleted.is_empty())
    }

    pub(super) fn shard(&self, policy: &str, key: &str) -> ShardId {
        let assumed = match self.policies.get_stored(policy) {
            Some(policy) => policy.placement,
            None if Policy::rate_from_implicit_name(policy).is_some() => Placement::PolicyAndKey,
            None => Placement::Key,
        };
        let placement =
            if self.was_placement_switched(policy) != self.is_reversed { assumed.opposite() } else { assumed };
        placement.shard(policy, key, self.router.context.manifest.data_shards)
    }

    /// A policy chooses its buckets' shards by hashing either the key alone, or the policy and the key. This switches
    /// to the other of the two, after a shard has refused a bucket as misplaced. Returns false if that was already
    /// tried, or if `is_reversed` is set. Both shards can refuse while a recreated policy has reached only one of them.
    pub(super) fn switch_placement(&mut self, policy: &str) -> bool {
        let is_first = !self.was_placement_switched(policy) && !self.is_reversed;
        self.corrected.extend(is_first.then(|| policy.to_owned()));
        is_first
    }

    fn was_placement_switched(&self, policy: &str) -> bool {
        self.corrected.iter().any(|corrected| corrected == policy)
    }

    /// Returns the shard of the items if they are all on the same one, and `None` otherwise.
    pub(super) fn common_shard(&self, items: &[CheckItem]) -> Option<ShardId> {
        let mut shards = items.iter().map(|item| self.shard(&item.policy, &item.key));
        let first = shards.next()?;
        shards.all(|shard| shard == first).then_some(first)
    }

    /// Groups the items by shard, in the order of the shards' ids.
    pub(super) fn group_by_shard(&self, items: &[CheckItem]) -> Vec<ShardItems> {
        let mut parts: BTreeMap<ShardId, ShardItems> = BTreeMap::new();
        for (position, item) in items.iter().enumerate() {
            let shard = self.shard(&item.policy, &item.key);
            let part =
                parts.entry(shard).or_insert_with(|| ShardItems { shard, positions: Vec::new(), items: Vec::new() });
            part.positions.push(position);
            part.items.push(item.clone());
        }
        parts.into_values().collect()
    }
}
