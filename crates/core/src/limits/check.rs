//! Check: takes the cost from every named bucket of this shard, or from none.

use serde::{Deserialize, Serialize, Serializer, ser::SerializeTuple};

use super::{ItemOptions, Usage, decide::Draft, turn::Turn};
use crate::{format::Format, rows::RowsError};

/// 1–16 checks whose buckets all live on this shard; costs on the same bucket add up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckCommand {
    pub items: Vec<CheckItem>,
    /// An admitted id is remembered per bucket for 60 s and answered alike.
    pub request_id: Option<String>,
}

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
    /// Format 3.
    #[serde(default, skip_serializing_if = "ItemOptions::is_default")]
    pub more: ItemOptions,
}

/// Writes what the refusal of these items changes, and takes nothing. A check over several shards is refused by a peek.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteRefusal {
    pub items: Vec<CheckItem>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckReply {
    Decided(Decision),
    Refused(Refusal),
    /// Denied for now, and nothing was taken: other checks hold what is missing, and may give it back. Ask again when
    /// they are settled.
    AwaitsHolds(Decision),
}

/// `allowed` is the conjunction over the results, which stand in the order of the items.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub allowed: bool,
    pub results: Vec<ItemResult>,
}

/// What one item came to. Instants are relative to the entry's stamp, in µs.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ItemResult {
    pub allowed: bool,
    /// The key is exempt: always allowed, never counted.
    pub exempt: bool,
    /// The capacity in whole tokens; 0 for a `deny` override.
    pub limit: u64,
    /// Whole tokens left after this decision, never above `limit`.
    pub remaining: u64,
    /// After this wait the item's cost is admitted if nobody else asks; 0 when allowed, `None` when never.
    pub retry_after_us: Option<u64>,
    /// After this wait the bucket is full again; 0 when it is.
    pub reset_after_us: u64,
    /// Time in which an empty bucket fills (token bucket: burst/rate, rounded up), or the sliding window.
    pub window_us: u64,
    /// After this wait one more token is left. `None` if no token will come back, and before [`ItemResult::MORE_AFTER_FORMAT`].
    #[serde(default)]
    pub more_after_us: Option<u64>,
    #[serde(default)]
    pub usage: Option<Box<Usage>>,
}

/// Fields are positional, so only the absent ones at the end can be left out.
impl Serialize for ItemResult {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let length = if self.usage.is_some() { 9 } else { 7 + usize::from(self.more_after_us.is_some()) };
        let mut fields = serializer.serialize_tuple(length)?;
        fields.serialize_element(&self.allowed)?;
        fields.serialize_element(&self.exempt)?;
        fields.serialize_element(&self.limit)?;
        fields.serialize_element(&self.remaining)?;
        fields.serialize_element(&self.retry_after_us)?;
        fields.serialize_element(&self.reset_after_us)?;
        fields.serialize_element(&self.window_us)?;
        if length > 7 {
            fields.serialize_element(&self.more_after_us)?;
        }
        if length > 8 {
            fields.serialize_element(&self.usage)?;
        }
        fields.end()
    }
}

impl ItemResult {
    /// Rows and messages between nodes have `more_after_us` from this format on.
    pub const MORE_AFTER_FORMAT: Format = Format::THREE;

    /// Returns the wait until more tokens are left, or 0 if the bucket is full. Without `more_after_us` it may be too long,
    /// but it is never too short.
    pub fn until_more_us(&self) -> u64 {
        let refused_us = self.retry_after_us.filter(|_| !self.allowed);
        [self.more_after_us, refused_us].into_iter().flatten().fold(self.reset_after_us, u64::min)
    }
}

impl CheckItem {
    pub fn new(policy: impl Into<String>, key: impl Into<String>, cost: u64) -> CheckItem {
        CheckItem { policy: policy.into(), key: key.into(), cost, more: ItemOptions::default() }
    }

    pub fn is_on_bucket_of(&self, other: &CheckItem) -> bool {
        self.policy == other.policy && self.key == other.key
    }
}

/// Why a command on limits was not even decided; nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    PolicyNotFound {
        policy: String,
    },
    /// `cost` (added up over the items on this bucket) can never be admitted: the capacity is `burst`.
    CostExceedsBurst {
        policy: String,
        key: String,
        cost: u64,
        burst: u64,
    },
    /// The request_id was admitted on this bucket with another cost.
    RequestIdReused {
        policy: String,
        key: String,
        admitted_cost: u64,
    },
    /// The policy has the other placement, which puts the bucket on another shard.
    Misplaced {
        policy: String,
    },
    PlanNotFound {
        policy: String,
        plan: String,
    },
    /// The policy counts slots, and the item has no lease.
    NeedsLease {
        policy: String,
    },
    /// The request_id has had a lease on this key, which has ended.
    RequestIdSpent {
        policy: String,
        key: String,
    },
    /// The shard needs a [`super::SetDate`] with this zone first.
    NoDate {
        time_zone: String,
    },
}

impl CheckCommand {
    pub(crate) fn apply(&self, turn: &mut Turn<'_>) -> Result<CheckReply, RowsError> {
        let mut draft = match turn.decide(&self.items, self.request_id.as_deref()).and_then(Draft::expect_leases) {
            Ok(draft) => draft,
            Err(stop) => return Ok(CheckReply::Refused(stop.refusal()?)),
        };
        if !draft.allowed() {
            let reply = draft.untaken();
            draft.store_refusal(turn);
            return Ok(reply);
        }
        draft.take(None);
        let decision = draft.decision();
        draft.store(turn, true);
        Ok(CheckReply::Decided(decision))
    }
}

impl NoteRefusal {
    pub(crate) fn apply(&self, turn: &mut Turn<'_>) -> Result<(), RowsError> {
        match turn.decide(&self.items, None) {
            Ok(draft) => draft.store_refusal(turn),
            Err(stop) => drop(stop.refusal()?),
        }
        Ok(())
    }
}
