//! Credit: gives tokens back to a bucket, never above its capacity. A refund belongs to a check, and is given once. A credit
//! belongs to nothing, so whoever repeats it gives twice.

use serde::{Deserialize, Serialize};

use super::refund::RefundReply;
use crate::{
    limits::{counter::Subject, policy::terms::Allowance, tx::LimitsTx},
    rows::RowsError,
    time::ShardTime,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreditCommand {
    pub policy: String,
    pub key: String,
    pub cost: u64,
}

impl CreditCommand {
    /// Answers like a refund.
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<RefundReply, RowsError> {
        let Some(chain) = tx.chain(&self.policy)? else {
            return Ok(RefundReply::PolicyNotFound { policy: self.policy.clone() });
        };
        if !tx.has(&chain, &self.policy, &self.key) {
            return Ok(RefundReply::Misplaced);
        }
        let of = Subject { chain: &chain, policy: &self.policy, key: &self.key };
        let mut counter = tx.view().counter(of)?;
        let Allowance::Limit(terms) = chain.newest().counted(&self.key, counter.value.plan()) else {
            return Ok(RefundReply::Refunded { credited: 0, limit: 0, remaining: 0 });
        };
        // Whatever still counts can be given back, the oldest first.
        let window_began = ShardTime(tx.now.0.saturating_sub(terms.window_us()));
        let credited = counter.value.give_back(counter.value.epoch(), window_began, self.cost);
        let remaining = counter.value.left(&terms);
        if credited > 0 {
            tx.put_counter(of, counter);
        }
        Ok(RefundReply::Refunded { credited, limit: terms.burst(), remaining })
    }
}
