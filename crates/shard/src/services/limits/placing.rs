//! Finds the shards of buckets. A node's view of a policy may be old, but a shard refuses a bucket that the policy
//! places elsewhere. There are two placements, so the node then knows where to ask.

use std::collections::BTreeMap;

use onceward_core::{
    cluster::ShardId,
    format::Capability,
    limits::{CheckItem, Policy},
    placement::Placement,
    system::deleted_policies,
};

use crate::{routing::router::Router, services::policies::Known};

/// What one request assumes of its policies.
pub(super) struct Placing<'r> {
    router: &'r Router,
    pub policies: Known,
    /// The placement of policies that this node doesn't know yet, once it was needed.
    of_unknown: Option<Placement>,
    /// A shard has said that these policies have the other placement.
    corrected: Vec<String>,
    /// Each policy is taken to have the other placement, and no shard corrects that.
    is_reversed: bool,
}

/// The items on one shard, and their indexes in the request.
#[derive(Clone)]
pub(super) struct Part {
    pub shard: ShardId,
    pub places: Vec<usize>,
    pub items: Vec<CheckItem>,
}

impl Placing<'_> {
    pub(super) fn new(router: &Router, policies: Known) -> Placing<'_> {
        Placing { router, policies, of_unknown: None, corrected: Vec::new(), is_reversed: false }
    }

    pub(super) fn reversed(self) -> Self {
        Placing { is_reversed: true, ..self }
    }

    /// Returns where else a deleted policy of this name may have admitted a call.
    pub(super) fn other_shard(&mut self, policy: &str, key: &str) -> Option<ShardId> {
        if !self.router.cluster_format().has(Capability::Namesakes) || !self.has_deleted_namesake(policy) {
            return None;
        }
        let (own, shards) = (self.shard(policy, key), self.router.context.manifest.data_shards);
        [Placement::Key, Placement::PolicyAndKey]
            .map(|it| it.shard(policy, key, shards))
            .into_iter()
            .find(|it| *it != own)
    }

    /// In doubt, it has one.
    fn has_deleted_namesake(&self, policy: &str) -> bool {
        let system = self.router.local(ShardId::SYSTEM);
        let deleted = system.and_then(|system| system.group.read(|rows| deleted_policies(rows, policy)).ok());
        deleted.is_none_or(|deleted| !deleted.is_empty())
    }

    pub(super) fn shard(&mut self, policy: &str, key: &str) -> ShardId {
        let assumed = match self.policies.stored(policy) {
            Some(policy) => policy.placement,
            None if Policy::rate_in_name(policy).is_some() => Placement::PolicyAndKey,
            None => *self.of_unknown.get_or_insert_with(|| Placement::at(self.router.cluster_format())),
        };
        let placement = if self.is_corrected(policy) != self.is_reversed { assumed.other() } else { assumed };
        placement.shard(policy, key, self.router.context.manifest.data_shards)
    }

    /// Notes that a shard has refused a bucket of the policy. False: both placements were refused, because the policy
    /// was deleted and created again and only one of the two shards knows it yet.
    pub(super) fn correct(&mut self, policy: &str) -> bool {
        let is_first = !self.is_corrected(policy) && !self.is_reversed;
        self.corrected.extend(is_first.then(|| policy.to_owned()));
        is_first
    }

    fn is_corrected(&self, policy: &str) -> bool {
        self.corrected.iter().any(|corrected| corrected == policy)
    }

    /// Returns the shard of all items, if it is the same.
    pub(super) fn only_shard(&mut self, items: &[CheckItem]) -> Option<ShardId> {
        let mut shards = items.iter().map(|item| self.shard(&item.policy, &item.key));
        let first = shards.next()?;
        shards.all(|shard| shard == first).then_some(first)
    }

    /// Returns the parts in the order of their shards.
    pub(super) fn parts(&mut self, items: &[CheckItem]) -> Vec<Part> {
        let mut parts: BTreeMap<ShardId, Part> = BTreeMap::new();
        for (place, item) in items.iter().enumerate() {
            let shard = self.shard(&item.policy, &item.key);
            let part = parts.entry(shard).or_insert_with(|| Part { shard, places: Vec::new(), items: Vec::new() });
            part.places.push(place);
            part.items.push(item.clone());
        }
        parts.into_values().collect()
    }
}
