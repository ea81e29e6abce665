//! The leases of format 3. It charges a lease's estimate to the bucket at once, instead of reserving it, and lists the
//! lease in the row so that the charge can be corrected later.

use crate::limits::{Bucket, Claim, EffectiveLimit};

impl Bucket {
    /// Settles a format 3 lease, whose estimate was charged in full: it refunds or charges the difference to the real
    /// `cost`.
    pub(crate) fn settle_listed_lease(&mut self, effective_limit: &EffectiveLimit, claim: &Claim, cost: u64) {
        if cost < claim.cost {
            self.refund(claim.epoch, claim.taken_at, claim.cost - cost);
        } else {
            self.charge(effective_limit, cost - claim.cost);
        }
    }

    /// Returns how many tokens would come back if all undecided multi-shard checks were aborted, counting only the
    /// estimates that the older storage format 3 has charged for them in advance.
    pub(crate) fn tokens_precharged_by_holds(&self) -> u64 {
        self.accounting.listed.tokens_in_holds().saturating_sub(self.fill.debt(self.as_of, 0))
    }
}
