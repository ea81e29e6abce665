//! The items that a check asks for.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::limits::policy::PlanChoice;

/// What a check is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Enforce,
    /// Says what `Enforce` would say and changes nothing: a [`super::PeekQuery`].
    Peek,
    /// Counts as `Enforce` does; that the caller lets a denied request pass is the edge's business.
    Shadow,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckItem {
    pub policy: String,
    pub key: String,
    /// Tokens; 0 only with [`Mode::Peek`].
    pub cost: u64,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub options: ItemOptions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemOptions {
    pub plan: PlanChoice,
    /// The cost is reserved for this long, under the request_id of the check. Without an id, only a peek can have it.
    pub lease_us: Option<u64>,
    /// The key's own tenant may not settle, extend or refund what this takes.
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub is_guarded: bool,
}

/// Names a hold across its retries: the request_id's hash where there is one, else the coordinator's nonce.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HoldId(pub u128);

impl CheckItem {
    pub fn new(policy: impl Into<String>, key: impl Into<String>, cost: u64) -> CheckItem {
        CheckItem { policy: policy.into(), key: key.into(), cost, options: ItemOptions::default() }
    }

    pub fn is_on_counter_of(&self, other: &CheckItem) -> bool {
        self.policy == other.policy && self.key == other.key
    }

    /// Returns what these items cost together on the counter of this one.
    pub fn cost_among(&self, items: &[CheckItem]) -> u64 {
        items.iter().filter(|other| other.is_on_counter_of(self)).fold(0, |sum, other| sum.saturating_add(other.cost))
    }
}

/// Returns the first item on each counter, with its place.
pub(crate) fn first_items(items: &[CheckItem]) -> impl Iterator<Item = (usize, &CheckItem)> {
    items.iter().enumerate().filter(|(place, item)| !items[..*place].iter().any(|other| other.is_on_counter_of(item)))
}
