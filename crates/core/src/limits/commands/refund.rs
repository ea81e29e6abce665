//! Refund: gives back, at most once and never above the capacity, what was admitted under a request_id. The id is no longer
//! admitted then, so the next check with it is charged anew and may be refunded in turn.

use serde::{Deserialize, Serialize};

use crate::{
    codec::keys,
    limits::{
        counter::Subject,
        policy::terms::Allowance,
        tx::{
            Found, LimitsTx,
            admitted::{AdmittedId, Refunded},
        },
    },
    rows::{RowsError, Table},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefundCommand {
    pub policy: String,
    pub key: String,
    pub cost: u64,
    pub request_id: String,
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
    /// Books than was admitted, or another amount than in an earlier refund of this request_id.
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
        let Some(chain) = tx.chain(&self.policy)? else {
            return Ok(RefundReply::PolicyNotFound { policy: self.policy.clone() });
        };
        if !tx.has(&chain, &self.policy, &self.key) {
            return Ok(RefundReply::Misplaced);
        }
        if tx.rows.get(Table::State, &keys::held_id(&self.policy, &self.key, &self.request_id))?.is_some() {
            return Ok(RefundReply::AwaitsHold);
        }
        let found = tx.view().admitted_id(&self.policy, &self.key, &self.request_id)?;
        let Some(admitted) = found.value.filter(|admitted| admitted.is_remembered(&chain, tx.now)) else {
            return Ok(RefundReply::Forgotten);
        };
        match admitted.refund {
            Some(refund) if refund.cost == self.cost => return Ok(refund.reply()),
            Some(_) => return Ok(RefundReply::CostMismatch { admitted_cost: admitted.cost }),
            None if self.cost > admitted.cost => {
                return Ok(RefundReply::CostMismatch { admitted_cost: admitted.cost });
            }
            None => {}
        }
        let of = Subject { chain: &chain, policy: &self.policy, key: &self.key };
        let mut counter = tx.view().counter(of)?;
        let credited = counter.value.give_back(admitted.epoch, admitted.admitted_at, self.cost);
        let counted = chain.newest().counted(&self.key, counter.value.plan());
        let terms = if let Allowance::Limit(terms) = counted { Some(terms) } else { None };
        let refund = Refunded {
            cost: self.cost,
            credited,
            limit: terms.map_or(0, |terms| terms.burst()),
            remaining: terms.map_or(0, |terms| counter.value.left(&terms)),
        };
        if credited > 0 {
            tx.put_counter(of, counter);
        }
        let due = admitted.due();
        let value = AdmittedId { refund: Some(refund), ..admitted };
        tx.put_expiring(Found { row: found.row, exists: found.exists, value }, due);
        Ok(refund.reply())
    }
}

impl Refunded {
    fn reply(self) -> RefundReply {
        RefundReply::Refunded { credited: self.credited, limit: self.limit, remaining: self.remaining }
    }
}
