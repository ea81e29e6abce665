//! The command that extends and settles leases. A lease is a cost that a check has reserved under its `request_id`: an
//! estimate, or a slot. `extend` renews it, and `settle` replaces it with the real cost. An expired lease costs its
//! estimate, or the expiry cost that its check named, and its slot is freed.

use serde::{Deserialize, Serialize};

use crate::limits::counter::{Counter, ExpiringAmounts, KeyWithPolicy};
use crate::limits::results::{ItemResult, LimitRefusal};
use crate::limits::tx::{LeaseExpiryCost, LimitsTx, LimitsTxError, LimitsView};
use crate::rows::RowsError;

/// A command that extends or settles leases on this shard. Each item is applied independently, so that one invalid item
/// doesn't keep the others' slots occupied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseCommand {
    pub request_id: String,
    /// The leases to change. Each pair of policy and key occurs once.
    pub items: Vec<LeaseItem>,
    /// Whether the tenant that owns the keys sent the command. Guarded leases are invisible to it.
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub by_tenant: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseItem {
    pub policy: String,
    pub key: String,
    pub action: LeaseAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseAction {
    /// Makes the lease last for at least this long from now.
    Extend { lease_us: u64 },
    /// Ends the lease at its real cost. `None` keeps the estimate.
    Settle { cost: Option<u64> },
    /// Extends the lease, and replaces its expiry cost if its check named one.
    Reprice { lease_us: u64, expiry_cost: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseOutcome {
    /// The action succeeded, and this is the counter's state afterwards.
    Done(ItemResult),
    /// No check has reserved anything under this id, or the lease is too old to be remembered.
    NoLease,
    /// The lease can't be extended, because it has expired or was settled, or its slots were reset.
    Ended,
    /// The lease was already settled at this different cost.
    SettledAt(u64),
    Refused(LimitRefusal),
}

impl LeaseCommand {
    /// Returns an outcome for each item.
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<Vec<LeaseOutcome>, RowsError> {
        let refused = |error: LimitsTxError| error.into_refusal().map(LeaseOutcome::Refused);
        self.items.iter().map(|item| item.apply(tx, self).or_else(refused)).collect()
    }
}

impl LeaseItem {
    fn apply(&self, tx: &mut LimitsTx<'_>, command: &LeaseCommand) -> Result<LeaseOutcome, LimitsTxError> {
        let mut leases = tx.view().leases(&self.key, &command.request_id)?;
        let has_lease = |_: LimitsView<'_>, key_with_policy: &KeyWithPolicy<'_>| {
            Ok(leases.value.index_for_policy(key_with_policy).is_some())
        };
        let key_with_policy = &tx.key_with_admitting_policy((&self.policy, &self.key), has_lease)?;
        let lease = leases.value.index_for_policy(key_with_policy).map(|at| &mut leases.value.0[at]);
        let Some(lease) = lease.filter(|lease| !(lease.is_guarded && command.by_tenant)) else {
            let exempt = key_with_policy
                .spec()
                .exempt
                .contains(key_with_policy.key)
                .then(|| ItemResult::exempt(&key_with_policy.spec().default_limit()));
            return Ok(exempt.map_or(LeaseOutcome::NoLease, LeaseOutcome::Done));
        };
        if let (LeaseAction::Settle { cost }, Some(settled)) = (self.action, lease.settled) {
            let same = (cost.unwrap_or(lease.cost) == settled).then(|| lease.result.clone());
            return Ok(same.map_or(LeaseOutcome::SettledAt(settled), LeaseOutcome::Done));
        }
        let mut found = tx.view().counter(key_with_policy)?;
        let (effective_limit, counter, claim, now) =
            (key_with_policy.effective_limit(found.value.plan()), &mut found.value, lease.claim(), tx.now);
        counter.require_current_period(key_with_policy)?;
        match self.action {
            LeaseAction::Extend { lease_us } | LeaseAction::Reprice { lease_us, .. } => {
                if !lease.is_live(counter, now) {
                    return Ok(LeaseOutcome::Ended);
                }
                if let LeaseAction::Reprice { expiry_cost, .. } = self.action {
                    lease.expiry = lease.expiry.map(|_| LeaseExpiryCost::Costs(expiry_cost.min(lease.cost)));
                }
                lease.ends_at = lease.ends_at.max(ExpiringAmounts::rounded_expiry(now, lease_us));
                counter.remove_claim(&claim);
                counter.add_claim(&lease.claim());
            }
            LeaseAction::Settle { cost } => {
                let cost = cost.unwrap_or(lease.cost);
                if matches!(counter, Counter::Bucket(bucket) if bucket.must_delay_settlement(&effective_limit, &claim, cost))
                {
                    return Err(LimitRefusal::DebtWaits.into());
                }
                counter.settle(&effective_limit, &claim, cost);
                (lease.settled, lease.ends_at) = (Some(cost), now);
            }
        }
        let result = counter.to_item_result(&effective_limit, 0, true, (now, tx.view().format()?));
        if lease.settled.is_some() {
            lease.result = result.clone();
        }
        tx.put_counter(key_with_policy, found)?;
        tx.put_leases(leases);
        Ok(LeaseOutcome::Done(result))
    }
}
