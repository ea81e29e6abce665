//! What the results of checks have told this process about stored policies. It stands in for the nodes when they don't
//! respond. All clients with the same nodes share it.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    sync::Mutex,
};

use crate::{Limit, LimitResult, limits::is_inline_rate, lock};

/// The most policies that are remembered. Those that fail closed are the last to be forgotten.
const POLICIES_MAX: usize = 10_000;

/// The policies of all clusters, by a hash of the cluster and the name.
static POLICIES: Mutex<BTreeMap<u64, KnownPolicy>> = Mutex::new(BTreeMap::new());

/// A handle to what is known about the policies of one cluster.
#[derive(Clone, Copy)]
pub(crate) struct KnownPolicies {
    cluster: u64,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct KnownPolicy {
    pub fails_closed: bool,
    pub is_rate: bool,
}

impl KnownPolicies {
    pub(crate) fn of_cluster(mut nodes: Vec<&str>) -> KnownPolicies {
        nodes.sort_unstable();
        KnownPolicies { cluster: hash(nodes) }
    }

    pub(crate) fn get(self, policy: &str) -> KnownPolicy {
        if is_inline_rate(policy) {
            return KnownPolicy { fails_closed: false, is_rate: true };
        }
        lock(&POLICIES).get(&hash((self.cluster, policy))).copied().unwrap_or_default()
    }

    /// Records the results of a check.
    pub(crate) fn record(self, limits: &[Limit<'_>], results: &[LimitResult]) {
        for (limit, result) in limits.iter().zip(results).filter(|(limit, _)| !is_inline_rate(limit.policy)) {
            let (id, mut policies) = (hash((self.cluster, limit.policy)), lock(&POLICIES));
            if policies.len() >= POLICIES_MAX && !policies.contains_key(&id) {
                let open = policies.iter().find(|(_, known)| !known.fails_closed).map(|(id, _)| *id);
                open.and_then(|open| policies.remove(&open)).or_else(|| Some(policies.pop_first()?.1));
            }
            let known = policies.entry(id).or_default();
            known.fails_closed = result.on_unavailable.as_deref() == Some("deny");
            // A quota's result has no period either if it is degraded, or if its key is exempt or has no plan.
            let has_counted = result.degraded.is_none() && result.allowed && result.remaining < result.limit;
            known.is_rate = result.period.is_none() && (has_counted || known.is_rate);
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}
