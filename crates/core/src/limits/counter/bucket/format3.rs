//! Formats 2 and 3 keep the cost of a hold as a grant, which is set aside like a claim of the ledger. Format 3 takes the cost of a
//! lease as spent, and only lists it.

use serde::{Deserialize, Serialize};

use super::Bucket;
use crate::{
    faults::{self, Fault},
    limits::{bounds::GRANTS_MAX, items::HoldId, policy::terms::Terms},
    time::ShardTime,
};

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

    /// Ends a grant: spent, or given back. A grant that isn't there was spent. A reset in between changes nothing, because
    /// it kept back what was outstanding.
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
