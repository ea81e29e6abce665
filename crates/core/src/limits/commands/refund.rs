//! Refund: gives back, at most once and never above the capacity, what was admitted under a request_id. The id is no
//! longer admitted then, so the next check with it is charged anew and may be refunded in turn. `GiveBackCommand`
//! belongs to no check, so whoever repeats it gives twice.

use serde::{Deserialize, Serialize};

use crate::limits::counter::{Counter, Subject};
use crate::limits::policy::Allowance;
use crate::limits::results::Refusal;
use crate::limits::tx::{AdmittedId, Found, LimitsTx, Refunded, Stop, View};
use crate::{codec::keys, rows::RowsError, time::ShardTime};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefundCommand {
    pub policy: String,
    pub key: String,
    pub cost: u64,
    pub request_id: String,
    /// It comes from the tenant of the keys, who doesn't see what is guarded.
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
    /// `credited`: tokens that reached the bucket, a part of one counted as one (less than asked at the capacity, 0
    /// after a reset). Repeating the refund answers the same and credits nothing more.
    Refunded {
        credited: u64,
        limit: u64,
        remaining: u64,
    },
    PolicyNotFound {
        policy: String,
    },
    /// Nothing is remembered under this request_id on this bucket (never admitted, or more than 60 s ago).
    Forgotten,
    /// More than was admitted, or another amount than in an earlier refund of this request_id.
    CostMismatch {
        admitted_cost: u64,
    },
    /// As [`super::Refusal::Misplaced`].
    Misplaced,
    /// The check is held here, and this shard has yet to learn how it has ended. Nothing was changed.
    AwaitsHold,
}

impl RefundCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<RefundReply, RowsError> {
        let has_admitted = |view: View<'_>, of: &Subject<'_>| {
            let found = view.found::<AdmittedId>(keys::admitted_id(of.policy, of.key, &self.request_id))?;
            Ok(found.value.is_some_and(|admitted| admitted.is_remembered(&of.chain, view.now)))
        };
        tx.subject_of_call((&self.policy, &self.key), has_admitted).map_or_else(refused, |of| self.refund(tx, &of))
    }

    fn refund(&self, tx: &mut LimitsTx<'_>, of: &Subject<'_>) -> Result<RefundReply, RowsError> {
        if tx.has_row(&keys::held_id(of.policy, of.key, &self.request_id))? {
            return Ok(RefundReply::AwaitsHold);
        }
        let found = tx.view().found::<AdmittedId>(keys::admitted_id(of.policy, of.key, &self.request_id))?;
        let seen = found.value.filter(|admitted| !(admitted.is_guarded && self.by_tenant));
        let Some(admitted) = seen.filter(|admitted| admitted.is_remembered(&of.chain, tx.now)) else {
            return Ok(RefundReply::Forgotten);
        };
        match admitted.refund {
            Some(refund) if refund.cost == self.cost => return Ok(refund.reply()),
            None if self.cost <= admitted.cost => {}
            _ => return Ok(RefundReply::CostMismatch { admitted_cost: admitted.cost }),
        }
        let refund = give_back(tx, of, tx.view().counter(of)?, (admitted.epoch, admitted.admitted_at), self.cost)?;
        tx.put(found.row, &AdmittedId { refund: Some(refund), ..admitted });
        Ok(refund.reply())
    }
}

impl GiveBackCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<RefundReply, RowsError> {
        tx.own_subject(&self.policy, &self.key).map_or_else(refused, |of| {
            let counter = tx.view().counter(&of)?;
            let Allowance::Limit(terms) = of.counted(counter.value.plan()) else {
                return Ok(RefundReply::Refunded { credited: 0, limit: 0, remaining: 0 });
            };
            // Whatever still counts can be given back: of a rate the oldest first, and of a quota the latest.
            let age_us = if of.spec().kind.is_rate() { terms.window_us() } else { 0 };
            let taken = (counter.value.epoch(), ShardTime(tx.now.0.saturating_sub(age_us)));
            Ok(give_back(tx, &of, counter, taken, self.cost)?.reply())
        })
    }
}

fn refused(stop: Stop) -> Result<RefundReply, RowsError> {
    Ok(match stop.refusal()? {
        Refusal::PolicyNotFound { policy } => RefundReply::PolicyNotFound { policy },
        _ => RefundReply::Misplaced,
    })
}

/// Gives back a cost that was `taken` in an epoch and at a time.
fn give_back(
    tx: &mut LimitsTx<'_>,
    of: &Subject<'_>,
    mut counter: Found<Counter>,
    taken: (u64, ShardTime),
    cost: u64,
) -> Result<Refunded, RowsError> {
    let credited = counter.value.give_back(taken.0, taken.1, cost);
    let (at, terms) = ((tx.now, tx.view().format()?), of.counted(counter.value.plan()).terms());
    let result = terms.map(|terms| counter.value.report(&terms, 0, true, at)).unwrap_or_default();
    // A period that has ended is charged less, even if nothing reaches the present one.
    if credited > 0 || counter.value.quota().is_some_and(|quota| !quota.books.tallies.is_empty()) {
        tx.put_counter(of, counter)?;
    }
    Ok(Refunded { cost, credited, limit: result.limit, remaining: result.remaining })
}

impl Refunded {
    fn reply(self) -> RefundReply {
        RefundReply::Refunded { credited: self.credited, limit: self.limit, remaining: self.remaining }
    }
}
