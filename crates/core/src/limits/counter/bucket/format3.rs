//! Compatibility with the reservations of storage formats 2 and 3.
//!
//! Those formats record the tokens that a multi-shard check reserves as a *grant* in the bucket's row. Format 3 charges
//! the estimate of a lease at once, and keeps the lease in a list so that it can be corrected later.

use serde::{Deserialize, Serialize, Serializer};

use super::BucketAccounting;
use crate::faults::{self, Fault};
use crate::limits::counter::{Bucket, Claim, FillLevel, PlanState};
use crate::limits::items::HoldId;
use crate::limits::policy::{EffectiveLimit, PolicyChain};
use crate::time::ShardTime;

/// The most reservations that multi-shard checks can have on one bucket at a time. Each takes about 50 bytes of the
/// row. Beyond this, the one that expires first counts as spent, so the key may lose those tokens.
pub const GRANTS_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grant {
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
    /// Settles a format 3 lease, whose estimate was charged in full: it refunds or charges the difference to the real
    /// `cost`.
    pub(super) fn settle_format3_lease(&mut self, effective_limit: &EffectiveLimit, claim: &Claim, cost: u64) {
        if cost < claim.cost {
            self.refund(claim.epoch, claim.taken_at, claim.cost - cost);
        } else {
            self.charge(effective_limit, cost - claim.cost);
        }
    }

    /// Converts the level to the algorithm of `to` as formats 2 and 3 did, if the policy was last changed under one of
    /// them. Those formats don't carry a debt over.
    pub(super) fn convert_algorithm_without_debt(&mut self, chain: &PolicyChain, to: &EffectiveLimit) {
        if !chain.keeps_debt_on_limit_change() {
            self.fill.convert_without_debt(to, self.as_of, self.reserved_tokens());
        }
    }

    /// Fills the bucket for a reset, except for the tokens that unfinished multi-shard checks have reserved.
    pub(super) fn refill_except_grants(&mut self, effective_limit: &EffectiveLimit) {
        self.fill = FillLevel::Full;
        if let granted @ 1.. = self.granted() {
            self.fill.reserve(effective_limit, self.as_of, granted);
        }
    }

    /// Returns how many tokens would come back if all undecided multi-shard checks were aborted, counting only the
    /// estimates that the older storage format 3 has charged for them in advance.
    pub(super) fn tokens_precharged_by_holds(&self) -> u64 {
        self.accounting.listed.tokens_in_holds().saturating_sub(self.fill.debt(self.as_of, 0))
    }

    pub(super) fn granted(&self) -> u64 {
        self.grants.iter().fold(0, |sum, grant| sum.saturating_add(grant.outstanding()))
    }

    pub(super) fn earliest_grant_expiry(&self) -> Option<ShardTime> {
        self.grants.first().map(|grant| grant.ends_at)
    }

    pub(super) fn expire_grants(&mut self) {
        let ended = self.grants.iter().take_while(|grant| grant.ends_at <= self.as_of).count();
        for grant in self.grants.drain(..ended) {
            self.fill.spend_reserved(self.as_of, self.as_of, grant.outstanding());
        }
    }

    /// Reserves `cost` for a multi-shard check. Unless it is released before `ends_at`, it counts as spent.
    pub(crate) fn add_grant(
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
    pub(crate) fn transfer_grant(&mut self, id: HoldId, holder: u128, ends_at: ShardTime) {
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
    pub(crate) fn end_grant(&mut self, id: HoldId, holder: u128, spent: bool) {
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

/// Omits trailing fields that have their defaults, so that a row that uses no newer feature keeps the bytes of its
/// older format. Format 3 has only the first two fields.
impl Serialize for BucketAccounting {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let BucketAccounting { plan, listed, ledger, plan_state, paid_at_switches, claims_since, refilled_late, ban } =
            self;
        match (ledger.is_empty(), plan_state, paid_at_switches, claims_since) {
            _ if ban.is_some() => {
                (plan, listed, ledger, plan_state, paid_at_switches, claims_since, refilled_late, ban)
                    .serialize(serializer)
            }
            (true, PlanState::InUse, None, None) => (plan, listed).serialize(serializer),
            _ if refilled_late.is_none() => {
                (plan, listed, ledger, plan_state, paid_at_switches, claims_since).serialize(serializer)
            }
            _ => {
                (plan, listed, ledger, plan_state, paid_at_switches, claims_since, refilled_late).serialize(serializer)
            }
        }
    }
}
