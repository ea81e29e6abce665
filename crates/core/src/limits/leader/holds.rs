//! Holds in the leader's memory: one shard's part in the two-phase commit of a check that spans several shards.
//!
//! A hold reserves tokens without changing the bucket's level. Committing it takes the tokens, and aborting it only
//! drops the reservation. A hold that nobody ends counts as committed when it expires, because its check may have been
//! admitted.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{AppliedRowsReader, LeaderBuckets, LeadershipProof, answer::AssessedItem};
use crate::faults::{self, Fault};
use crate::limits::bounds::{CACHED_HOLDS_MAX, HOLD_LEASE_US};
use crate::limits::items::{CheckItem, CheckMode, HoldId};
use crate::limits::results::{CheckVerdict, Decision, ItemResult};
use crate::time::ShardTime;

#[derive(Debug)]
pub(super) struct MemoryHold {
    /// The row key of each bucket, with the tokens reserved in it.
    pub(super) costs: Vec<(Bytes, u64)>,
    expires_at: ShardTime,
}

/// A shard leader's reply to the request to reserve a check's cost in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryHoldReply {
    /// The cost is reserved. `taken` has the results to report if the whole check is admitted, and `untaken` those to
    /// report if another shard denies it.
    Held {
        taken: Vec<ItemResult>,
        untaken: Vec<ItemResult>,
    },
    Denied(Decision),
    /// The leader can't reserve the cost in memory, so the check must go through the log.
    #[serde(rename = "AskTheLog")]
    NeedsLog,
    /// The cost would fit if other checks released their reservations, so the caller should wait and retry. Only
    /// callers that pass [`OtherShardsStatus::HadCapacity`] get this reply.
    AwaitsHolds(Decision),
}

/// What a check that spans several shards knows about its other shards, when it asks one of them to reserve tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OtherShardsStatus {
    Unknown,
    /// A read has just shown enough tokens on all shards. The check will probably be admitted, so it may reserve tokens
    /// even in a bucket that has paused new reservations for a waiting check.
    HadCapacity,
}

impl LeaderBuckets {
    /// Reserves the cost of `items` in memory under `id`, until [`Self::settle_hold`] ends the hold or it expires.
    pub fn reserve_hold(
        &mut self,
        id: HoldId,
        items: &[CheckItem],
        others: OtherShardsStatus,
        leadership: LeadershipProof,
        rows: &dyn AppliedRowsReader,
    ) -> MemoryHoldReply {
        match self.assess(items, CheckMode::Enforce, leadership, rows) {
            Some(CheckVerdict::Fits) => {}
            Some(CheckVerdict::Denied) => {
                return MemoryHoldReply::Denied(Decision { allowed: false, results: self.assessed_results() });
            }
            Some(CheckVerdict::AwaitsHolds) if others == OtherShardsStatus::HadCapacity => {
                return MemoryHoldReply::AwaitsHolds(Decision { allowed: false, results: self.assessed_results() });
            }
            Some(CheckVerdict::AwaitsHolds) | None => return MemoryHoldReply::NeedsLog,
        }
        let is_paused = self.assessed.iter().flatten().any(|item| !self.buckets[item.index].accepts_holds());
        if (is_paused && others == OtherShardsStatus::Unknown)
            || self.holds.len() >= CACHED_HOLDS_MAX
            || self.holds.contains_key(&id)
        {
            return MemoryHoldReply::NeedsLog;
        }
        let (untaken, mut costs) = (self.assessed_results(), Vec::with_capacity(items.len()));
        self.for_each_assessed(|memory, AssessedItem { index, cost, .. }| {
            let (row, cached) = memory.buckets.get_index_mut(index).expect("the assessment has found it");
            cached.bucket.held += cost;
            costs.push((row.clone(), cost));
        });
        self.holds.insert(id, MemoryHold { costs, expires_at: self.now.plus_us(HOLD_LEASE_US) });
        MemoryHoldReply::Held { taken: self.assessed_results(), untaken }
    }

    /// Ends a reservation: it takes the tokens if `spent`, and releases them otherwise. Returns whether the reservation
    /// still existed. It admits nothing new, so it needs no leader lease.
    pub fn settle_hold(&mut self, id: HoldId, spent: bool, now: ShardTime) -> bool {
        self.advance_clock(now);
        self.holds.swap_remove(&id).map(|hold| self.end_hold(hold, spent)).is_some()
    }

    pub(super) fn expire_holds(&mut self) {
        if self.now < self.next_hold_expiry {
            return;
        }
        let expired: Vec<_> = self.holds.extract_if(.., |_, hold| hold.expires_at <= self.now).collect();
        expired.into_iter().for_each(|(_, hold)| self.end_hold(hold, true));
        let next = self.holds.values().map(|hold| hold.expires_at).min();
        self.next_hold_expiry = next.unwrap_or(self.now.plus_us(HOLD_LEASE_US));
    }

    fn end_hold(&mut self, hold: MemoryHold, spent: bool) {
        for (row, cost) in hold.costs {
            let Some((index, _, cached)) = self.buckets.get_full_mut(&row) else { continue };
            cached.bucket.held = cached.bucket.held.saturating_sub(cost);
            if spent {
                cached.refresh(&self.leader_history, self.renewed, self.now);
                self.take_cost(index, cost);
            } else if faults::active(Fault::GiveBackAdds) {
                cached.bucket.refund(cached.bucket.epoch, self.now, cost);
            }
        }
    }
}
