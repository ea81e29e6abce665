//! The ledger of a counter, which lists the tokens that leases and holds have reserved. Each reservation is a *claim*,
//! and the same rules apply to all:
//!
//! - Reserved tokens are unavailable from the moment of the claim, and they don't refill.
//! - A claim is settled at its real cost. The unused part comes back, and any excess is charged.
//! - A claim that expires counts as spent. So no background job has to run for a slot to become free.
//!
//! A hold in the leader's memory follows the same rules. No stored row may depend on it, so its bucket tracks it
//! outside the ledger.

use serde::{Deserialize, Serialize};

use crate::faults::{self, Fault};
use crate::time::ShardTime;

/// A lease's expiry time is rounded up by at most its duration divided by this.
const EXPIRY_ROUNDING_DIVISOR: u64 = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The tokens reserved by leases.
    pub(crate) reserved: ExpiringAmounts,
    /// The tokens reserved by holds that have no lease.
    held: ExpiringAmounts,
    /// The part of `reserved` whose checks over several shards are still undecided.
    held_reserved: ExpiringAmounts,
}

/// Amounts with their expiry times, in ascending order of time. The times are rounded, so the list stays short however
/// many leases there are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExpiringAmounts(Vec<(ShardTime, u64)>);

/// One reservation of tokens on a counter, with everything that is needed to settle or release it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) purpose: ClaimPurpose,
    /// The counter's epoch when the cost was reserved.
    pub(crate) epoch: u64,
    pub(crate) taken_at: ShardTime,
    pub(crate) ends_at: ShardTime,
    pub(crate) cost: u64,
    /// Whether the claim was made under the old rule that a bucket charges the cost at once, and only lists the claim
    /// for a later correction.
    pub(crate) is_listed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ClaimPurpose {
    Lease,
    Hold,
    /// A marker on a lease whose check over several shards is still undecided. It reserves no tokens of its own.
    HeldLease,
}

impl Claim {
    /// Returns how many tokens the claim takes from its counter.
    pub(super) fn tokens(&self) -> u64 {
        if self.purpose == ClaimPurpose::HeldLease { 0 } else { self.cost }
    }
}

impl Ledger {
    pub(crate) fn add(&mut self, claim: &Claim) {
        self.amounts_for_purpose(claim.purpose).add(claim.ends_at, claim.cost);
    }

    /// Removes a claim, unless it has already expired.
    pub(crate) fn remove(&mut self, claim: &Claim) {
        let list = self.amounts_for_purpose(claim.purpose);
        let first = list
            .first_expiry()
            .filter(|_| claim.purpose == ClaimPurpose::Lease && faults::active(Fault::ReleaseAnySlot));
        list.remove(first.map_or(claim.ends_at, |first| first.max(claim.ends_at)), claim.cost);
    }

    fn amounts_for_purpose(&mut self, purpose: ClaimPurpose) -> &mut ExpiringAmounts {
        match purpose {
            ClaimPurpose::Lease => &mut self.reserved,
            ClaimPurpose::Hold => &mut self.held,
            ClaimPurpose::HeldLease => &mut self.held_reserved,
        }
    }

    /// Returns the earliest expiry time of any reserved tokens.
    pub(crate) fn first_expiry(&self) -> Option<ShardTime> {
        self.reserved.first_expiry().into_iter().chain(self.held.first_expiry()).min()
    }

    pub(crate) fn expire(&mut self, now: ShardTime) {
        for ending in [&mut self.reserved, &mut self.held, &mut self.held_reserved] {
            ending.expire(now);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reserved.0.is_empty() && self.held.0.is_empty() && self.held_reserved.0.is_empty()
    }

    /// Returns how many tokens would come back if all holds were aborted.
    pub(crate) fn tokens_in_holds(&self) -> u64 {
        self.held.total().saturating_add(self.held_reserved.total())
    }

    /// Returns all reserved tokens, of leases and of holds.
    pub(crate) fn total(&self) -> u64 {
        self.reserved.total().saturating_add(self.held.total())
    }
}

impl ExpiringAmounts {
    /// Returns the rounded expiry time for a reservation that starts `now` and lasts for at least `length_us`.
    pub(crate) fn rounded_expiry(now: ShardTime, length_us: u64) -> ShardTime {
        let step = 1 << (length_us / EXPIRY_ROUNDING_DIVISOR).max(1).ilog2();
        ShardTime(now.plus_us(length_us).0.div_ceil(step).saturating_mul(step))
    }

    pub(super) fn expire(&mut self, now: ShardTime) {
        self.0.retain(|&(end, _)| end > now);
    }

    pub(super) fn add(&mut self, end: ShardTime, amount: u64) {
        match self.0.binary_search_by_key(&end, |&(end, _)| end) {
            Ok(at) => self.0[at].1 = self.0[at].1.saturating_add(amount),
            Err(at) => self.0.insert(at, (end, amount)),
        }
    }

    /// Subtracts an amount from the entry with this expiry time. It does nothing if that entry has expired.
    pub(super) fn remove(&mut self, end: ShardTime, amount: u64) {
        let Ok(at) = self.0.binary_search_by_key(&end, |&(end, _)| end) else { return };
        self.0[at].1 = self.0[at].1.saturating_sub(amount);
        if self.0[at].1 == 0 {
            self.0.remove(at);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().fold(0, |sum, &(_, amount)| sum.saturating_add(amount))
    }

    pub(crate) fn first_expiry(&self) -> Option<ShardTime> {
        self.0.first().map(|&(end, _)| end)
    }

    pub(crate) fn last_expiry(&self) -> Option<ShardTime> {
        self.0.last().map(|&(end, _)| end)
    }
}
