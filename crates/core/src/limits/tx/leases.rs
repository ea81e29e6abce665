//! The rows of leases. One row has the leases of a key and a request_id under all policies.

use serde::{Deserialize, Serialize};

use super::{Found, LimitsTx, View};
use crate::{
    codec::keys,
    faults::{self, Fault},
    limits::{
        bounds::{ADMITTED_ID_US, LATE_SETTLE_US},
        counter::{Counter, Subject},
        results::ItemResult,
    },
    rows::{RowsError, read},
    time::ShardTime,
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leases(pub(crate) Vec<Lease>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) policy: String,
    pub(crate) created_revision: u64,
    /// The epoch of the counter when the cost was taken.
    pub(crate) epoch: u64,
    pub(crate) taken_at: ShardTime,
    /// When it expires, or when it was settled.
    pub(crate) ends_at: ShardTime,
    pub(crate) cost: u64,
    pub(crate) settled: Option<u64>,
    /// This is the answer to the check, and later that to the settle.
    pub(crate) result: ItemResult,
}

impl Lease {
    fn forgotten_at(&self) -> ShardTime {
        self.ends_at.plus_us(if self.settled.is_some() { ADMITTED_ID_US } else { LATE_SETTLE_US })
    }

    /// Returns whether the lease still has what it reserved. Only slots are lost by a reset.
    pub(crate) fn is_live(&self, counter: &Counter, now: ShardTime) -> bool {
        let has_slot = !matches!(counter, Counter::Slots(_)) || counter.epoch() == self.epoch;
        self.settled.is_none() && self.ends_at > now && has_slot
    }

    /// Takes the cost off the counter's reservations.
    pub(crate) fn release(&self, counter: &mut Counter) {
        if counter.epoch() == self.epoch {
            let reserved = &mut counter.ledger().reserved;
            let first = reserved.first_end().filter(|_| faults::active(Fault::ReleaseAnySlot));
            reserved.remove(first.map_or(self.ends_at, |first| first.max(self.ends_at)), self.cost);
        }
    }
}

impl Leases {
    pub(crate) fn position(&self, of: Subject<'_>) -> Option<usize> {
        self.0.iter().position(|it| it.policy == of.policy && it.created_revision == of.chain.created_revision)
    }

    /// Returns when the row is to be looked at, or `None` if it can go. Most leases are settled long before they would expire.
    pub(crate) fn kept_until(&self, now: ShardTime) -> Option<ShardTime> {
        let forgotten_at = self.0.iter().map(Lease::forgotten_at).max()?;
        let age_us = self.0.iter().map(|lease| now.since_us(lease.taken_at)).min()?;
        Some(forgotten_at.min(now.plus_us(age_us.max(2 * ADMITTED_ID_US))))
    }
}

impl View<'_> {
    /// Returns the leases that are not forgotten.
    pub(crate) fn leases(&self, key: &str, request_id: &str) -> Result<Found<Leases>, RowsError> {
        let row = keys::leases(key, request_id);
        let stored: Option<Leases> = read(self.rows, &row)?;
        let (exists, mut value) = (stored.is_some(), stored.unwrap_or_default());
        value.0.retain(|lease| lease.forgotten_at() > self.now);
        Ok(Found { row, exists, value })
    }
}

impl LimitsTx<'_> {
    pub(crate) fn put_leases(&mut self, found: Found<Leases>) {
        let due = found.value.kept_until(self.now).unwrap_or(self.now.plus_us(1));
        self.put_expiring(found, due);
    }

    /// Removes the lease of a hold that is aborted. Returns false if it has been settled meanwhile.
    pub(crate) fn cancel_lease(&mut self, of: Subject<'_>, id: &str, counter: &mut Counter) -> Result<bool, RowsError> {
        let mut leases = self.view().leases(of.key, id)?;
        let open = leases.value.position(of).filter(|&at| leases.value.0[at].settled.is_none());
        let Some(at) = open else { return Ok(false) };
        leases.value.0.remove(at).release(counter);
        self.put_leases(leases);
        Ok(true)
    }
}
