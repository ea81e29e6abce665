//! What the results of checks have told this process about stored policies. It stands in for the nodes when they don't
//! respond. All clients with the same nodes share it.

// Only the middleware acts on an outage.
#![cfg_attr(not(feature = "axum"), allow(dead_code))]

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::{LazyLock, Mutex},
    time::Duration,
};

use reqwest::header::HeaderMap;

use crate::{Decision, Limit, LimitResult, limits::is_inline_rate, lock};

/// The most policies that are remembered. Those that fail closed are the last to be forgotten.
const POLICIES_MAX: usize = 10_000;
/// The most plans whose rates are remembered for one policy.
const PLANS_MAX: usize = 64;

/// The policies of all clusters, by a hash of the cluster and the name.
static POLICIES: Mutex<BTreeMap<u64, KnownPolicy>> = Mutex::new(BTreeMap::new());

/// A handle to what is known about the policies of one cluster.
#[derive(Clone, Copy)]
pub(crate) struct KnownPolicies {
    cluster: u64,
}

#[derive(Default)]
struct KnownPolicy {
    on_outage: OnOutage,
    is_rate: bool,
    /// The rate of the last result that counted a key without an override, for the hash of each plan. The newest is last.
    rates: Vec<(u64, Rate)>,
}

/// What a policy's requests get while no node responds.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnOutage {
    #[default]
    Count,
    Allow,
    Deny,
}

#[derive(Clone, Copy, Hash)]
pub(crate) struct Rate {
    pub tokens: u64,
    pub window: Duration,
}

impl Rate {
    /// Reads a result's rate from the `RateLimit-Policy` header, whose items are like `"api";q=20;w=10`. Slots and
    /// shadow policies have none.
    pub(crate) fn of_result(limit: &Limit<'_>, result: &LimitResult, headers: &HeaderMap) -> Option<Rate> {
        let mut items = headers.get("ratelimit-policy")?.to_str().ok()?.split(',');
        let item =
            items.find_map(|item| item.trim().strip_prefix('"')?.strip_prefix(limit.policy)?.strip_prefix('"'))?;
        let number = |name| item.split(';').find_map(|parameter| parameter.strip_prefix(name)?.parse().ok());
        // If a check has several keys under one policy, the item describes only one of them.
        let tokens = number("q=").filter(|tokens| *tokens == result.limit)?;
        Some(Rate { tokens, window: Duration::from_secs(number("w=")?) })
    }
}

impl KnownPolicies {
    pub(crate) fn of_cluster(mut nodes: Vec<&str>) -> KnownPolicies {
        nodes.sort_unstable();
        KnownPolicies { cluster: hash(nodes) }
    }

    /// Identifies something that belongs to this cluster.
    pub(crate) fn id(self, name: impl Hash) -> u64 {
        hash((self.cluster, name))
    }

    /// Returns whether a policy is known to be no quota.
    pub(crate) fn is_rate(self, policy: &str) -> bool {
        is_inline_rate(policy) || lock(&POLICIES).get(&self.id(policy)).is_some_and(|known| known.is_rate)
    }

    /// Returns `None` for a stored policy without any result yet.
    pub(crate) fn on_outage(self, policy: &str) -> Option<OnOutage> {
        if is_inline_rate(policy) {
            return Some(OnOutage::Count);
        }
        Some(lock(&POLICIES).get(&self.id(policy))?.on_outage)
    }

    /// Returns the rate under which a stored policy last counted any key, if possible under the requested plan.
    pub(crate) fn last_rate(self, limit: &Limit<'_>) -> Option<Rate> {
        let (plan, policies) = (hash(limit.plan), lock(&POLICIES));
        let rates = &policies.get(&self.id(limit.policy))?.rates;
        Some(rates.iter().find(|(known, _)| *known == plan).or(rates.last())?.1)
    }

    /// Records the results of a check.
    pub(crate) fn record(self, limits: &[Limit<'_>], decision: &Decision) {
        for (limit, result) in limits.iter().zip(&decision.results).filter(|(it, _)| !is_inline_rate(it.policy)) {
            let (id, mut policies) = (self.id(limit.policy), lock(&POLICIES));
            if policies.len() >= POLICIES_MAX && !policies.contains_key(&id) {
                let open = policies.iter().find(|(_, known)| known.on_outage != OnOutage::Deny).map(|(id, _)| *id);
                open.and_then(|open| policies.remove(&open)).or_else(|| Some(policies.pop_first()?.1));
            }
            policies.entry(id).or_default().record(limit, result, &decision.headers);
        }
        #[cfg(feature = "axum")]
        crate::middleware::remember_keys(self, limits, decision);
    }
}

impl KnownPolicy {
    fn record(&mut self, limit: &Limit<'_>, result: &LimitResult, headers: &HeaderMap) {
        self.on_outage = match result.on_unavailable.as_deref() {
            Some("deny") => OnOutage::Deny,
            Some("allow") => OnOutage::Allow,
            _ if result.shadow => OnOutage::Allow,
            _ => OnOutage::Count,
        };
        // A quota's result has no period either if it is degraded, or if its key is exempt or has no plan.
        let has_counted = result.degraded.is_none() && result.remaining < result.limit;
        self.is_rate = result.period.is_none() && (has_counted || self.is_rate);
        if has_counted
            && !result.overridden
            && let Some(rate) = Rate::of_result(limit, result, headers)
        {
            let plan = hash(result.plan.as_deref());
            self.rates.retain(|(known, _)| *known != plan);
            if self.rates.len() == PLANS_MAX {
                self.rates.remove(0);
            }
            self.rates.push((plan, rate));
        }
    }
}

/// Hashes with a random key, so that no caller can choose a rate-limit key that collides with another.
fn hash(value: impl Hash) -> u64 {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    KEY.hash_one(value)
}
