//! The items of a check. Each names a policy, a key and a cost.

use serde::{Deserialize, Serialize, Serializer};

use crate::codec;
use crate::limits::policy::PlanChoice;

/// Whether a check is enforced, only simulated, or counted without being enforced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckMode {
    Enforce,
    /// Returns what `Enforce` would return, and changes nothing. See [`super::PeekQuery`].
    Peek,
    /// Counts as `Enforce` does. Letting a denied request pass is up to the front end.
    Shadow,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckItem {
    pub policy: String,
    pub key: String,
    /// The cost in tokens. It may be 0 only with [`CheckMode::Peek`].
    pub cost: u64,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub options: ItemOptions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct ItemOptions {
    pub plan: PlanChoice,
    /// If set, the cost is only reserved, for this long, under the check's `request_id`. Only a peek may set it without
    /// an id.
    pub lease_us: Option<u64>,
    /// Whether the tenant that owns the key is barred from settling, extending or refunding this cost.
    #[serde(default)]
    pub is_guarded: bool,
    /// What a lease on a quota costs if it expires unsettled. It replaces the estimate, but never exceeds it.
    #[serde(default)]
    pub expiry_cost: Option<u64>,
    /// Whether the key stands for a client's address, as `ip-192.0.2.1` or a hash may. Only for a quota.
    #[serde(default)]
    pub is_address: bool,
}

/// Omits trailing fields that have their defaults, so that the bytes stay those that older releases wrote.
impl Serialize for ItemOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ItemOptions { plan, lease_us, is_guarded, expiry_cost, is_address } = self;
        match (is_guarded, expiry_cost) {
            _ if *is_address => (plan, lease_us, is_guarded, expiry_cost, is_address).serialize(serializer),
            (false, None) => (plan, lease_us).serialize(serializer),
            (true, None) => (plan, lease_us, is_guarded).serialize(serializer),
            (_, Some(_)) => (plan, lease_us, is_guarded, expiry_cost).serialize(serializer),
        }
    }
}

/// The id of a hold, which stays the same across retries. It is the hash of the `request_id` if there is one, and
/// otherwise the coordinator's nonce.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HoldId(pub u128);

impl CheckItem {
    pub fn new(policy: impl Into<String>, key: impl Into<String>, cost: u64) -> CheckItem {
        CheckItem { policy: policy.into(), key: key.into(), cost, options: ItemOptions::default() }
    }

    pub fn shares_counter_with(&self, other: &CheckItem) -> bool {
        self.policy == other.policy && self.key == other.key
    }

    /// Returns the total expiry cost of those `items` that use this item's counter, or `None` if it isn't below their
    /// total estimate.
    pub(crate) fn total_expiry_cost_on_counter(&self, items: &[CheckItem]) -> Option<u64> {
        let own = items.iter().filter(|other| other.shares_counter_with(self));
        let costs = own.map(|it| it.options.expiry_cost.unwrap_or(it.cost));
        Some(costs.fold(0, u64::saturating_add)).filter(|sum| *sum < self.total_cost_on_counter(items))
    }

    /// Returns the total cost of those `items` that use this item's counter.
    pub fn total_cost_on_counter(&self, items: &[CheckItem]) -> u64 {
        items
            .iter()
            .filter(|other| other.shares_counter_with(self))
            .fold(0, |sum, other| sum.saturating_add(other.cost))
    }
}

/// Returns the first item on each distinct counter, with its index.
pub(crate) fn first_item_per_counter(items: &[CheckItem]) -> impl Iterator<Item = (usize, &CheckItem)> {
    items
        .iter()
        .enumerate()
        .filter(|(index, item)| !items[..*index].iter().any(|other| other.shares_counter_with(item)))
}
