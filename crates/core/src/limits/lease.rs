//! A lease is a cost that a check has reserved under its request_id: an estimate, or a slot. `extend` renews it, and `settle` puts
//! the real cost in its place. A lease that expires counts as spent, and its slot is free.
//!
//! One row has the leases of a key and a request_id under all policies.

use serde::{Deserialize, Serialize};

use super::{
    ItemResult, Refusal,
    bounds::{ADMITTED_ID_US, LATE_SETTLE_US},
    counter::{Counter, Subject},
    decide::exempt,
    pending::Ending,
    turn::{Found, Turn, View},
};
use crate::{
    codec::keys,
    faults::{self, Fault},
    format::Format,
    rows::{RowsError, read},
    time::ShardTime,
};

/// Extends or settles leases on this shard. Each item takes effect by itself, so that a wrong one keeps no slot of another taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseCommand {
    pub request_id: String,
    /// Each policy and key occurs once.
    pub items: Vec<LeaseItem>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseItem {
    pub policy: String,
    pub key: String,
    pub action: LeaseAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseAction {
    /// The lease lasts for at least this long from now.
    Extend { lease_us: u64 },
    /// `None` stands for the estimate.
    Settle { cost: Option<u64> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseOutcome {
    /// This is the counter afterwards.
    Done(ItemResult),
    /// No check has reserved anything under this id, or it is forgotten.
    NoLease,
    /// The lease can't be extended, because it has expired or was settled, or its slots were reset.
    Ended,
    /// The lease was settled at this other cost.
    SettledAt(u64),
    Refused(Refusal),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Leases(pub(super) Vec<Lease>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lease {
    pub(super) policy: String,
    pub(super) created_revision: u64,
    /// The epoch of the counter when the cost was taken.
    pub(super) epoch: u64,
    pub(super) taken_at: ShardTime,
    /// When it expires, or when it was settled.
    pub(super) ends_at: ShardTime,
    pub(super) cost: u64,
    pub(super) settled: Option<u64>,
    /// This is the answer to the check, and later that to the settle.
    pub(super) result: ItemResult,
}

impl Lease {
    fn forgotten_at(&self) -> ShardTime {
        self.ends_at.plus_us(if self.settled.is_some() { ADMITTED_ID_US } else { LATE_SETTLE_US })
    }

    /// Returns whether the lease still has what it reserved. Only slots are lost by a reset.
    pub(super) fn is_live(&self, counter: &Counter, now: ShardTime) -> bool {
        let has_slot = !matches!(counter, Counter::Slots(_)) || counter.epoch() == self.epoch;
        self.settled.is_none() && self.ends_at > now && has_slot
    }

    /// Takes the cost off the counter's reservations.
    fn release(&self, counter: &mut Counter) {
        if counter.epoch() == self.epoch {
            let reserved = &mut counter.pending().reserved;
            let first = reserved.first_end().filter(|_| faults::active(Fault::ReleaseAnySlot));
            reserved.remove(first.map_or(self.ends_at, |first| first.max(self.ends_at)), self.cost);
        }
    }
}

impl Leases {
    pub(super) fn position(&self, of: Subject<'_>) -> Option<usize> {
        self.0.iter().position(|it| it.policy == of.policy && it.created_revision == of.chain.created_revision)
    }

    /// Returns when the row is to be looked at, or `None` if it can go. Most leases are settled long before they would expire.
    pub(super) fn kept_until(&self, now: ShardTime) -> Option<ShardTime> {
        let forgotten_at = self.0.iter().map(Lease::forgotten_at).max()?;
        let age_us = self.0.iter().map(|lease| now.since_us(lease.taken_at)).min()?;
        Some(forgotten_at.min(now.plus_us(age_us.max(2 * ADMITTED_ID_US))))
    }
}

impl View<'_> {
    /// Returns the leases that are not forgotten.
    pub(super) fn leases(&self, key: &str, request_id: &str) -> Result<Found<Leases>, RowsError> {
        let row = keys::leases(key, request_id);
        let stored: Option<Leases> = read(self.rows, &row)?;
        let (exists, mut value) = (stored.is_some(), stored.unwrap_or_default());
        value.0.retain(|lease| lease.forgotten_at() > self.now);
        Ok(Found { row, exists, value })
    }
}

impl Turn<'_> {
    pub(super) fn put_leases(&mut self, found: Found<Leases>) {
        let due = found.value.kept_until(self.now).unwrap_or(self.now.plus_us(1));
        self.put_expiring(found, due);
    }

    /// Removes the lease of a hold that is aborted. Returns false if it has been settled meanwhile.
    pub(super) fn cancel_lease(&mut self, of: Subject<'_>, id: &str, counter: &mut Counter) -> Result<bool, RowsError> {
        let mut leases = self.view().leases(of.key, id)?;
        let open = leases.value.position(of).filter(|&at| leases.value.0[at].settled.is_none());
        let Some(at) = open else { return Ok(false) };
        leases.value.0.remove(at).release(counter);
        self.put_leases(leases);
        Ok(true)
    }
}

impl LeaseCommand {
    /// Returns an outcome for each item.
    pub(crate) fn apply(&self, turn: &mut Turn<'_>) -> Result<Vec<LeaseOutcome>, RowsError> {
        self.items.iter().map(|item| item.apply(turn, &self.request_id)).collect()
    }
}

impl LeaseItem {
    fn apply(&self, turn: &mut Turn<'_>, request_id: &str) -> Result<LeaseOutcome, RowsError> {
        let Some(chain) = turn.chain(&self.policy)? else {
            return Ok(LeaseOutcome::Refused(Refusal::PolicyNotFound { policy: self.policy.clone() }));
        };
        if !turn.has(&chain, &self.policy, &self.key) {
            return Ok(LeaseOutcome::Refused(Refusal::Misplaced { policy: self.policy.clone() }));
        }
        let (of, spec) = (Subject { chain: &chain, policy: &self.policy, key: &self.key }, &chain.newest().spec);
        let mut leases = turn.view().leases(&self.key, request_id)?;
        let Some(lease) = leases.value.position(of).map(|at| &mut leases.value.0[at]) else {
            let is_exempt = spec.exempt.contains(&self.key);
            return Ok(if is_exempt { LeaseOutcome::Done(exempt(&spec.terms())) } else { LeaseOutcome::NoLease });
        };
        if let (LeaseAction::Settle { cost }, Some(settled)) = (self.action, lease.settled) {
            let is_same = cost.unwrap_or(lease.cost) == settled;
            return Ok(if is_same {
                LeaseOutcome::Done(lease.result.clone())
            } else {
                LeaseOutcome::SettledAt(settled)
            });
        }
        let mut found = turn.view().counter(of)?;
        let (counter, now) = (&mut found.value, turn.now);
        if let Err(refusal) = counter.expect_current(of) {
            return Ok(LeaseOutcome::Refused(refusal));
        }
        let terms = of.terms(counter.plan());
        match self.action {
            LeaseAction::Extend { .. } if !lease.is_live(counter, now) => return Ok(LeaseOutcome::Ended),
            LeaseAction::Extend { lease_us } => {
                lease.release(counter);
                lease.ends_at = lease.ends_at.max(Ending::end(now, lease_us));
                if counter.epoch() == lease.epoch {
                    counter.pending().reserved.add(lease.ends_at, lease.cost);
                }
            }
            LeaseAction::Settle { cost } => {
                let cost = cost.unwrap_or(lease.cost);
                lease.release(counter);
                if cost < lease.cost {
                    counter.give_back(lease.epoch, lease.taken_at, lease.cost - cost);
                } else if cost > lease.cost && !faults::active(Fault::ForgetDebt) {
                    counter.charge(&terms, cost - lease.cost);
                }
                (lease.settled, lease.ends_at) = (Some(cost), now);
            }
        }
        let result = counter.report(&terms, 0, true, (now, Format::of(turn.rows)?));
        if lease.settled.is_some() {
            lease.result = result.clone();
        }
        turn.put_counter(of, found);
        turn.put_leases(leases);
        Ok(LeaseOutcome::Done(result))
    }
}
