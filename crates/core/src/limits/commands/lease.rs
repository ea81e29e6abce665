//! A lease is a cost that a check has reserved under its request_id: an estimate, or a slot. `extend` renews it, and `settle` puts
//! the real cost in its place. A lease that expires counts as spent, and its slot is free.

use serde::{Deserialize, Serialize};

use crate::{
    format::Format,
    limits::{
        counter::{Counter, Subject, ledger::Ending},
        results::{ItemResult, Refusal},
        tx::LimitsTx,
    },
    rows::RowsError,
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

impl LeaseCommand {
    /// Returns an outcome for each item.
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<Vec<LeaseOutcome>, RowsError> {
        self.items.iter().map(|item| item.apply(tx, &self.request_id)).collect()
    }
}

impl LeaseItem {
    fn apply(&self, tx: &mut LimitsTx<'_>, request_id: &str) -> Result<LeaseOutcome, RowsError> {
        let Some(chain) = tx.chain(&self.policy)? else {
            return Ok(LeaseOutcome::Refused(Refusal::PolicyNotFound { policy: self.policy.clone() }));
        };
        if !tx.has(&chain, &self.policy, &self.key) {
            return Ok(LeaseOutcome::Refused(Refusal::Misplaced { policy: self.policy.clone() }));
        }
        let (of, spec) = (Subject { chain: &chain, policy: &self.policy, key: &self.key }, &chain.newest().spec);
        let mut leases = tx.view().leases(&self.key, request_id)?;
        let Some(lease) = leases.value.position(of).map(|at| &mut leases.value.0[at]) else {
            let is_exempt = spec.exempt.contains(&self.key);
            return Ok(if is_exempt {
                LeaseOutcome::Done(ItemResult::exempt(&spec.terms()))
            } else {
                LeaseOutcome::NoLease
            });
        };
        if let (LeaseAction::Settle { cost }, Some(settled)) = (self.action, lease.settled) {
            let is_same = cost.unwrap_or(lease.cost) == settled;
            return Ok(if is_same {
                LeaseOutcome::Done(lease.result.clone())
            } else {
                LeaseOutcome::SettledAt(settled)
            });
        }
        let mut found = tx.view().counter(of)?;
        let (counter, now) = (&mut found.value, tx.now);
        if let Err(refusal) = counter.expect_current(of) {
            return Ok(LeaseOutcome::Refused(refusal));
        }
        let terms = of.terms(counter.plan());
        match self.action {
            LeaseAction::Extend { .. } if !lease.is_live(counter, now) => return Ok(LeaseOutcome::Ended),
            LeaseAction::Extend { lease_us } => {
                counter.unlist(&lease.claim(), lease.kind.is_listed());
                lease.ends_at = lease.ends_at.max(Ending::end(now, lease_us));
                if counter.has_issued(&lease.claim(), lease.kind.is_listed()) {
                    counter.ledger(lease.kind.is_listed()).add(&lease.claim());
                }
            }
            LeaseAction::Settle { cost } => {
                let cost = cost.unwrap_or(lease.cost);
                if let (Counter::Bucket(bucket), true) = (&*counter, !lease.kind.is_listed() && cost > lease.cost)
                    && bucket.delays_charge(&terms, cost - lease.cost)
                {
                    return Ok(LeaseOutcome::Refused(Refusal::DebtWaits));
                }
                counter.close(&terms, &lease.claim(), cost, lease.kind.is_listed());
                (lease.settled, lease.ends_at) = (Some(cost), now);
            }
        }
        let result = counter.report(&terms, 0, true, (now, Format::of(tx.rows)?));
        if lease.settled.is_some() {
            lease.result = result.clone();
        }
        tx.put_counter(of, found);
        tx.put_leases(leases);
        Ok(LeaseOutcome::Done(result))
    }
}
