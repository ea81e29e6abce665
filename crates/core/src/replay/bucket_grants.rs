//! The bucket's side of an [expiring hold](super::expiring_holds): formats 2 and 3 record the tokens that a check over
//! several shards reserves as a *grant* in the bucket's row.

use serde::{Deserialize, Serialize};

use crate::faults::{self, Fault};
use crate::limits::{Bucket, EffectiveLimit, FillLevel, HoldId};
use crate::time::ShardTime;

/// The most reservations that multi-shard checks can have on one bucket at a time. Each takes about 50 bytes of the
/// row. Beyond this, the one that expires first counts as spent, so the key may lose those tokens.
pub const GRANTS_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    id: HoldId,
    /// The id of the check's latest attempt. Only that attempt can end the reservation.
    holder: u128,
    granted: u64,
    /// How many of the reserved tokens are known to be spent.
    spent_total: u64,
    ends_at: ShardTime,
}

impl Grant {
    fn outstanding(&self) -> u64 {
        self.granted.saturating_sub(self.spent_total)
    }
}

impl Bucket {
    /// Fills the bucket for a reset, except for the tokens that unfinished multi-shard checks have reserved.
    pub(crate) fn refill_except_grants(&mut self, effective_limit: &EffectiveLimit) {
        self.fill = FillLevel::Full;
        if let granted @ 1.. = self.granted() {
            self.fill.reserve(effective_limit, self.as_of, granted);
        }
    }

    pub(crate) fn granted(&self) -> u64 {
        self.grants.iter().fold(0, |sum, grant| sum.saturating_add(grant.outstanding()))
    }

    pub(crate) fn earliest_grant_expiry(&self) -> Option<ShardTime> {
        self.grants.first().map(|grant| grant.ends_at)
    }

    pub(crate) fn expire_grants(&mut self) {
        let ended = self.grants.iter().take_while(|grant| grant.ends_at <= self.as_of).count();
        for grant in self.grants.drain(..ended) {
            self.fill.spend_reserved(self.as_of, self.as_of, grant.outstanding());
        }
    }

    /// Reserves `cost` for a multi-shard check. Unless it is released before `ends_at`, it counts as spent.
    pub(super) fn add_grant(
        &mut self,
        effective_limit: &EffectiveLimit,
        id: HoldId,
        holder: u128,
        cost: u64,
        ends_at: ShardTime,
    ) {
        self.fill.reserve(effective_limit, self.as_of, cost);
        if self.grants.len() >= GRANTS_MAX {
            let soonest = self.grants.remove(0);
            self.fill.spend_reserved(self.as_of, self.as_of, soonest.outstanding());
        }
        self.insert_grant(Grant { id, holder, granted: cost, spent_total: 0, ends_at });
    }

    /// Passes an existing reservation to a retry of the same check, with a new expiry time.
    pub(super) fn transfer_grant(&mut self, id: HoldId, holder: u128, ends_at: ShardTime) {
        if let Some(at) = self.grants.iter().position(|grant| grant.id == id) {
            let grant = self.grants.remove(at);
            self.insert_grant(Grant { holder, ends_at, ..grant });
        }
    }

    fn insert_grant(&mut self, grant: Grant) {
        let at = self.grants.partition_point(|other| other.ends_at <= grant.ends_at);
        self.grants.insert(at, grant);
    }

    /// Ends a reservation by spending or releasing its tokens. If it no longer exists, it has already counted as spent.
    /// A reset in between makes no difference: it refills the bucket except for the reserved tokens.
    pub(super) fn end_grant(&mut self, id: HoldId, holder: u128, spent: bool) {
        let Some(at) = self.grants.iter().position(|grant| grant.id == id && grant.holder == holder) else { return };
        let grant = self.grants.remove(at);
        if spent {
            self.fill.spend_reserved(self.as_of, self.as_of, grant.outstanding());
        } else {
            let reserved = self.reserved_tokens();
            let times = if faults::active(Fault::AbortTwice) { 2 } else { 1 };
            self.fill.release_reserved(grant.outstanding() * times, reserved);
        }
    }
}
