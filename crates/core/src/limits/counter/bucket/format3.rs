//! Formats 2 and 3 keep the cost of a hold as a grant, which is set aside like a claim of the ledger. Format 3 takes
//! the cost of a lease as spent, and only lists it.

use serde::{Deserialize, Serialize, Serializer};

use super::Books;
use crate::faults::{self, Fault};
use crate::limits::counter::{Bucket, Claim, Fill, PlanState};
use crate::limits::items::HoldId;
use crate::limits::policy::{PolicyChain, Terms};
use crate::time::ShardTime;

/// Grants of one bucket that are outstanding at once: checks over several shards that are under way on it. At the bound
/// the one that ends first is closed as spent, which costs admits; each takes some 50 bytes of the bucket's row.
pub const GRANTS_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grant {
    id: HoldId,
    /// The newest attempt that holds it.
    holder: u128,
    granted: u64,
    /// How much of it is known to be spent.
    spent_total: u64,
    ends_at: ShardTime,
}

impl Grant {
    fn outstanding(&self) -> u64 {
        self.granted.saturating_sub(self.spent_total)
    }
}

impl Bucket {
    /// Puts the real cost in the place of a lease that counts as spent already.
    pub(super) fn close_listed(&mut self, terms: &Terms, claim: &Claim, cost: u64) {
        if cost < claim.cost {
            self.refund(claim.epoch, claim.taken_at, claim.cost - cost);
        } else {
            self.charge(terms, cost - claim.cost);
        }
    }

    /// Other terms are about to come into force, under a policy that may have been changed last at an older format.
    pub(super) fn convert_by_old_rules(&mut self, chain: &PolicyChain, to: &Terms) {
        if !chain.carries_debts() {
            self.fill.convert_without_debt(to, self.as_of, self.outstanding());
        }
    }

    /// Fills the bucket. Grants outlast a reset, so they still lack.
    pub(super) fn refill_but_for_grants(&mut self, terms: &Terms) {
        self.fill = Fill::Full;
        if let granted @ 1.. = self.granted() {
            self.fill.set_aside(terms, self.as_of, granted);
        }
    }

    /// Returns what comes back if the holds of all listed leases are aborted.
    pub(super) fn listed_in_holds(&self) -> u64 {
        self.books.listed.in_holds().saturating_sub(self.fill.debt(self.as_of, 0))
    }

    pub(super) fn granted(&self) -> u64 {
        self.grants.iter().fold(0, |sum, grant| sum.saturating_add(grant.outstanding()))
    }

    pub(super) fn first_grant_end(&self) -> Option<ShardTime> {
        self.grants.first().map(|grant| grant.ends_at)
    }

    pub(super) fn lapse_grants(&mut self) {
        let ended = self.grants.iter().take_while(|grant| grant.ends_at <= self.as_of).count();
        for grant in self.grants.drain(..ended) {
            self.fill.spend_aside(self.as_of, self.as_of, grant.outstanding());
        }
    }

    /// Takes `cost` for somebody to spend until the grant ends.
    pub(crate) fn grant(&mut self, terms: &Terms, id: HoldId, holder: u128, cost: u64, ends_at: ShardTime) {
        self.fill.set_aside(terms, self.as_of, cost);
        if self.grants.len() >= GRANTS_MAX {
            let soonest = self.grants.remove(0);
            self.fill.spend_aside(self.as_of, self.as_of, soonest.outstanding());
        }
        self.insert(Grant { id, holder, granted: cost, spent_total: 0, ends_at });
    }

    /// Another attempt holds the same, too.
    pub(crate) fn pass_on(&mut self, id: HoldId, holder: u128, ends_at: ShardTime) {
        if let Some(at) = self.grants.iter().position(|grant| grant.id == id) {
            let grant = self.grants.remove(at);
            self.insert(Grant { holder, ends_at, ..grant });
        }
    }

    fn insert(&mut self, grant: Grant) {
        let at = self.grants.partition_point(|other| other.ends_at <= grant.ends_at);
        self.grants.insert(at, grant);
    }

    /// Ends a grant: spent, or given back. A grant that isn't there was spent. A reset in between changes nothing,
    /// because it kept back what was outstanding.
    pub(crate) fn end_grant(&mut self, id: HoldId, holder: u128, spent: bool) {
        let Some(at) = self.grants.iter().position(|grant| grant.id == id && grant.holder == holder) else { return };
        let grant = self.grants.remove(at);
        if spent {
            self.fill.spend_aside(self.as_of, self.as_of, grant.outstanding());
        } else {
            let reserved = self.outstanding();
            let times = if faults::active(Fault::AbortTwice) { 2 } else { 1 };
            self.fill.put_back(grant.outstanding() * times, reserved);
        }
    }
}

/// Format 3 has only the first two fields.
impl Serialize for Books {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Books { plan, listed, ledger, plan_state, paid_at_switches, claims_since, refilled_late, ban } = self;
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
