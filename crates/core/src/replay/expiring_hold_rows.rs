//! The rows of the [expiring holds](super::expiring_holds) of formats 2 and 3.

use serde::{Deserialize, Serialize};

use crate::limits::{CheckItem, Claim, ClaimPurpose, Decision, HoldId, LimitRefusal, LimitsView, LoadedRow};
use crate::{codec::keys, rows::RowsError, time::ShardTime};

/// How long an ended hold, or an abort that arrived before its hold, is remembered. That is far longer than a command
/// can be in transit.
const TOMBSTONE_US: u64 = 60_000_000;
/// The maximum number of aborted attempts that a hold remembers. Each is a request that ran into its deadline within
/// [`TOMBSTONE_US`].
pub const ABORTED_ATTEMPTS_MAX: usize = 8;

/// The row for one hold id in formats 2 and 3: the open hold if there is one, and the tombstones of aborted attempts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LegacyHoldRow {
    pub(crate) held: Option<OpenLegacyHold>,
    /// The aborted attempts, oldest first. Their hold commands may still be in transit.
    pub(super) aborted: Vec<u128>,
    /// The time until which `aborted` is kept.
    pub(super) remembered_until: ShardTime,
}

/// A hold of format 2 or 3 that has been neither committed nor aborted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenLegacyHold {
    /// The newest attempt that shares the hold.
    pub(super) attempt: u128,
    pub(crate) items: Vec<CheckItem>,
    pub(super) request_id: Option<String>,
    pub(super) decision: Decision,
    pub(super) ends_at: ShardTime,
    /// The other attempts that share the hold, each of which may have been admitted or may yet be. At most
    /// [`ABORTED_ATTEMPTS_MAX`] are kept. With the newest, that is more than can be remembered as aborted, so a hold
    /// with a full list is never released.
    #[serde(default)]
    pub(super) earlier: Vec<u128>,
    /// The indexes of the items for which nothing was taken, because their key is exempt or had already admitted the
    /// `request_id`. A refund may end that admission meanwhile, and then the hold must not renew it.
    #[serde(default)]
    pub(super) untaken: Vec<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) tentative: Vec<TentativeCharge>,
}

/// A cost that a hold has taken from a quota or under a lease, and that an abort gives back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TentativeCharge {
    /// The index of the first item that uses the counter.
    pub(super) item_index: u32,
    pub(super) epoch: u64,
    pub(super) taken_at: ShardTime,
    /// The time until which the counter's ledger lists the cost as held.
    pub(super) until: ShardTime,
    pub(super) is_leased: bool,
}

impl TentativeCharge {
    pub(super) fn claim(&self, cost: u64) -> Claim {
        let purpose = if self.is_leased { ClaimPurpose::HeldLease } else { ClaimPurpose::Hold };
        Claim { purpose, epoch: self.epoch, taken_at: self.taken_at, ends_at: self.until, cost, is_listed: true }
    }
}

impl LegacyHoldRow {
    pub(crate) fn next_expiry_check(&self) -> ShardTime {
        self.held.as_ref().map_or(self.remembered_until, |held| held.ends_at.max(self.remembered_until))
    }

    /// Returns the hold, unless it has expired.
    pub(super) fn unexpired_hold(&self, now: ShardTime) -> Option<&OpenLegacyHold> {
        self.held.as_ref().filter(|held| held.ends_at > now)
    }

    /// Removes and returns the hold if a commit by this attempt ends it.
    pub(super) fn take_if_committed(&mut self, attempt: u128, now: ShardTime) -> Option<OpenLegacyHold> {
        self.held.take_if(|held| held.ends_at > now && held.is_held_by(attempt))
    }

    /// Removes and returns the hold if all attempts that share it have aborted.
    pub(super) fn take_if_all_aborted(&mut self, now: ShardTime) -> Option<OpenLegacyHold> {
        let aborted = &self.aborted;
        self.held.take_if(|held| held.ends_at > now && held.holders().all(|attempt| aborted.contains(&attempt)))
    }

    pub(super) fn record_aborted(&mut self, attempt: u128, now: ShardTime) {
        if !self.aborted.contains(&attempt) {
            if self.aborted.len() >= ABORTED_ATTEMPTS_MAX {
                self.aborted.remove(0);
            }
            self.aborted.push(attempt);
        }
        self.remembered_until = now.plus_us(TOMBSTONE_US);
    }
}

impl OpenLegacyHold {
    pub(super) fn matches_check(&self, items: &[CheckItem], request_id: Option<&str>) -> bool {
        self.items == items && self.request_id.as_deref() == request_id
    }

    fn holders(&self) -> impl Iterator<Item = u128> {
        self.earlier.iter().copied().chain([self.attempt])
    }

    pub(super) fn is_held_by(&self, attempt: u128) -> bool {
        self.holders().any(|holder| holder == attempt)
    }

    pub(super) fn add_holder(&mut self, attempt: u128) {
        let earlier = std::mem::replace(&mut self.attempt, attempt);
        if self.earlier.len() < ABORTED_ATTEMPTS_MAX {
            self.earlier.push(earlier);
        }
    }

    /// Returns whether the hold relied on an earlier admission of its `request_id` that has been refunded since. A new
    /// attempt must then be charged again.
    pub(super) fn relies_on_refunded_admission(&self, view: LimitsView<'_>) -> Result<bool, RowsError> {
        let Some(request_id) = &self.request_id else { return Ok(false) };
        for item in self.untaken.iter().filter_map(|&item_index| self.items.get(item_index as usize)) {
            let earlier = view.admitted_id(item, request_id)?.value;
            if earlier.is_some_and(|earlier| earlier.refund.is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the hold took anything for the item at this index.
    pub(super) fn has_charged_item(&self, item_index: usize) -> bool {
        !self.untaken.iter().any(|&untaken| untaken as usize == item_index)
    }

    /// Returns the refusal for another hold with the same id but different items, which reuses the `request_id`.
    pub(super) fn id_reused_refusal(&self) -> LimitRefusal {
        let (policy, key, admitted_cost) =
            self.items.first().map_or_else(Default::default, |item| (item.policy.clone(), item.key.clone(), item.cost));
        LimitRefusal::RequestIdReused { policy, key, admitted_cost }
    }
}

impl LimitsView<'_> {
    /// Returns the decision of a hold that an earlier attempt of the same check has left.
    pub(crate) fn legacy_hold_decision(
        &self,
        id: HoldId,
        items: &[CheckItem],
        request_id: Option<&str>,
    ) -> Result<Option<Decision>, RowsError> {
        let row = self.legacy_hold(id)?.value.unwrap_or_default();
        let Some(held) = row.unexpired_hold(self.now).filter(|held| held.matches_check(items, request_id)) else {
            return Ok(None);
        };
        Ok((!held.relies_on_refunded_admission(*self)?).then(|| held.decision.clone()))
    }

    pub(super) fn legacy_hold(&self, id: HoldId) -> Result<LoadedRow<Option<LegacyHoldRow>>, RowsError> {
        self.load_row(keys::legacy_hold(id))
    }
}
