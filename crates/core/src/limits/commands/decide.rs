//! The last shard of a check over several shards decides it, and knows the outcome for as long as a holder may ask.

use serde::{Deserialize, Serialize};

use super::CheckCommand;
use crate::limits::bounds::{FENCE_US, OVERDUE_US};
use crate::limits::items::HoldId;
use crate::limits::results::{CheckReply, HoldReply};
use crate::limits::tx::{Found, LimitsTx, Outcome};
use crate::{cluster::ShardId, rows::RowsError};

/// A check whose other parts the `holders` have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecideCommand {
    pub id: HoldId,
    pub attempt: u128,
    pub holders: Vec<ShardId>,
    pub check: CheckCommand,
}

/// Asks whether an attempt was admitted. If it was not, it never will be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceCommand {
    pub attempt: u128,
}

/// Says that every holder knows that this attempt was admitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetOutcome {
    pub attempt: u128,
}

impl DecideCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<HoldReply, RowsError> {
        let found = tx.view().outcome(self.attempt)?;
        if found.exists {
            return Ok(HoldReply::Aborted);
        }
        // An earlier attempt has had another shard decide.
        if tx.view().hold(self.id)?.exists {
            return Ok(HoldReply::Busy);
        }
        let reply = self.check.apply(tx)?;
        if matches!(&reply, CheckReply::Decided(decision) if decision.allowed) {
            let admitted = Outcome::Admitted { id: self.id, holders: self.holders.clone(), at: tx.now };
            tx.put_expiring(found.map(|_| admitted), tx.now.plus_us(OVERDUE_US));
        }
        Ok(reply.into())
    }
}

impl FenceCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<bool, RowsError> {
        let (found, at) = (tx.view().outcome(self.attempt)?, tx.now);
        let is_admitted = matches!(found.value, Some(Outcome::Admitted { .. }));
        if !found.exists {
            tx.put_expiring(found.map(|_| Outcome::Fenced { at }), at.plus_us(FENCE_US));
        }
        Ok(is_admitted)
    }
}

impl ForgetOutcome {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        match tx.view().outcome(self.attempt)? {
            Found { row, value: Some(Outcome::Admitted { .. }), .. } => tx.finish(row),
            _ => Ok(()),
        }
    }
}
