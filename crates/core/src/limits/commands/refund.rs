//! The commands that give tokens back. A refund returns what was admitted under a `request_id`, at most once and never
//! above the capacity. The id then no longer counts as admitted, so the next check with it is charged again, and may be
//! refunded in turn. `GiveBackCommand` belongs to no check and is not idempotent: a retry gives back twice.

use serde::{Deserialize, Serialize};

use crate::limits::counter::{Counter, KeyWithPolicy};
use crate::limits::policy::EffectiveRule;
use crate::limits::results::LimitRefusal;
use crate::limits::tx::{AdmittedId, LimitsTx, LimitsTxError, LimitsView, LoadedRow, RefundRecord};
use crate::{codec::keys, rows::RowsError, time::ShardTime};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefundCommand {
    pub policy: String,
    pub key: String,
    pub cost: u64,
    pub request_id: String,
    /// Whether the tenant that owns the key sent the command. Guarded admissions are invisible to it.
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub by_tenant: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GiveBackCommand {
    pub policy: String,
    pub key: String,
    pub cost: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefundReply {
    /// The refund is done. `credited` is how many tokens reached the bucket, rounded up: fewer than requested at the
    /// capacity, and 0 after a reset. A retry gets the same reply, and credits nothing more.
    Refunded {
        credited: u64,
        limit: u64,
        remaining: u64,
    },
    PolicyNotFound {
        policy: String,
    },
    /// The counter doesn't know this `request_id`: it was never admitted, or too long ago.
    Forgotten,
    /// The cost is more than was admitted, or differs from that of an earlier refund of this `request_id`.
    CostMismatch {
        admitted_cost: u64,
    },
    /// The key's counter belongs on another shard. See [`super::LimitRefusal::Misplaced`].
    Misplaced,
    /// The check has a hold here, and this shard doesn't know its outcome yet. Nothing was changed.
    AwaitsHold,
}

impl RefundCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<RefundReply, RowsError> {
        let has_admitted = |view: LimitsView<'_>, key_with_policy: &KeyWithPolicy<'_>| {
            let found = view.load_row::<AdmittedId>(keys::admitted_request_id(
                key_with_policy.policy,
                key_with_policy.key,
                &self.request_id,
            ))?;
            Ok(found.value.is_some_and(|admitted| admitted.is_valid(&key_with_policy.chain, view.now)))
        };
        tx.key_with_admitting_policy((&self.policy, &self.key), has_admitted)
            .map_or_else(refusal_reply, |key_with_policy| self.refund(tx, &key_with_policy))
    }

    fn refund(&self, tx: &mut LimitsTx<'_>, key_with_policy: &KeyWithPolicy<'_>) -> Result<RefundReply, RowsError> {
        if tx.has_row(&keys::held_request_id(key_with_policy.policy, key_with_policy.key, &self.request_id))? {
            return Ok(RefundReply::AwaitsHold);
        }
        let found = tx.view().load_row::<AdmittedId>(keys::admitted_request_id(
            key_with_policy.policy,
            key_with_policy.key,
            &self.request_id,
        ))?;
        let seen = found.value.filter(|admitted| !(admitted.is_guarded && self.by_tenant));
        let Some(admitted) = seen.filter(|admitted| admitted.is_valid(&key_with_policy.chain, tx.now)) else {
            return Ok(RefundReply::Forgotten);
        };
        match admitted.refund {
            Some(refund) if refund.cost == self.cost => return Ok(refund.reply()),
            None if self.cost <= admitted.cost => {}
            _ => return Ok(RefundReply::CostMismatch { admitted_cost: admitted.cost }),
        }
        let mut counter = tx.view().counter(key_with_policy)?;
        let tally = counter.value.as_quota_mut().and_then(|quota| quota.accounting.tally_for_epoch(admitted.epoch));
        if admitted.is_late(tx.now) && tally.is_none_or(|tally| tally.is_final(tx.now)) {
            return Ok(RefundReply::Forgotten);
        }
        let refund =
            refund_to_counter(tx, key_with_policy, counter, (admitted.epoch, admitted.admitted_at), self.cost)?;
        tx.put(found.row, &AdmittedId { refund: Some(refund), ..admitted });
        Ok(refund.reply())
    }
}

impl GiveBackCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<RefundReply, RowsError> {
        tx.local_key_with_policy(&self.policy, &self.key).map_or_else(refusal_reply, |key_with_policy| {
            let counter = tx.view().counter(&key_with_policy)?;
            let EffectiveRule::Limit(effective_limit) = key_with_policy.counter_rule(counter.value.plan()) else {
                return Ok(RefundReply::Refunded { credited: 0, limit: 0, remaining: 0 });
            };
            // Anything that still counts can be given back: for a rate the oldest tokens first, and for a quota the
            // latest.
            let age_us = if key_with_policy.spec().kind.is_rate() { effective_limit.window_us() } else { 0 };
            let taken = (counter.value.epoch(), ShardTime(tx.now.0.saturating_sub(age_us)));
            Ok(refund_to_counter(tx, &key_with_policy, counter, taken, self.cost)?.reply())
        })
    }
}

fn refusal_reply(error: LimitsTxError) -> Result<RefundReply, RowsError> {
    Ok(match error.into_refusal()? {
        LimitRefusal::PolicyNotFound { policy } => RefundReply::PolicyNotFound { policy },
        _ => RefundReply::Misplaced,
    })
}

/// Gives a cost back to a counter. `taken` is the counter's epoch and the time when the cost was taken.
fn refund_to_counter(
    tx: &mut LimitsTx<'_>,
    key_with_policy: &KeyWithPolicy<'_>,
    mut counter: LoadedRow<Counter>,
    taken: (u64, ShardTime),
    cost: u64,
) -> Result<RefundRecord, RowsError> {
    let credited = counter.value.refund(taken.0, taken.1, cost);
    let (at, effective_limit) =
        ((tx.now, tx.view().format()?), key_with_policy.counter_rule(counter.value.plan()).effective_limit());
    let result = effective_limit
        .map(|effective_limit| counter.value.to_item_result(&effective_limit, 0, true, at))
        .unwrap_or_default();
    // The refund may lower the charge of an ended period even if nothing reaches the current one.
    if credited > 0 || counter.value.as_quota_mut().is_some_and(|quota| !quota.accounting.tallies.is_empty()) {
        tx.put_counter(key_with_policy, counter)?;
    }
    Ok(RefundRecord { cost, credited, limit: result.limit, remaining: result.remaining })
}

impl RefundRecord {
    fn reply(self) -> RefundReply {
        RefundReply::Refunded { credited: self.credited, limit: self.limit, remaining: self.remaining }
    }
}
