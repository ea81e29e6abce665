//! The decision in the two-phase commit of a check over several shards. The last shard decides, and stores the outcome
//! for as long as a shard with a hold may ask for it.

use serde::{Deserialize, Serialize};

use super::CheckCommand;
use crate::limits::bounds::{FENCE_US, OVERDUE_US};
use crate::limits::items::HoldId;
use crate::limits::results::{CheckReply, HoldReply};
use crate::limits::tx::{CheckAttemptOutcome, LimitsTx, LoadedRow};
use crate::{cluster::ShardId, rows::RowsError};

/// A command that runs the last part of a check over several shards, and so decides it. The `holders` have reserved the
/// other parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecideCommand {
    pub id: HoldId,
    pub attempt: u128,
    pub holders: Vec<ShardId>,
    pub check: CheckCommand,
}

/// A command that asks whether an attempt was admitted. If it was not, the attempt is fenced, so that it never will be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceCommand {
    pub attempt: u128,
}

/// A command that deletes the outcome of an admitted attempt, once every shard with a hold has learnt it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetOutcome {
    pub attempt: u128,
}

impl DecideCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<HoldReply, RowsError> {
        let found = tx.view().check_outcome(self.attempt)?;
        if found.exists {
            return Ok(HoldReply::Aborted);
        }
        // An earlier attempt left a hold here, which means that it used another shard as its decider.
        if tx.view().hold(self.id)?.exists {
            return Ok(HoldReply::Busy);
        }
        let reply = self.check.apply(tx)?;
        if matches!(&reply, CheckReply::Decided(decision) if decision.allowed) {
            let admitted = CheckAttemptOutcome::Admitted { id: self.id, holders: self.holders.clone(), at: tx.now };
            tx.put_expiring(found.map(|_| admitted), tx.now.plus_us(OVERDUE_US));
        }
        Ok(reply.into())
    }
}

impl FenceCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<bool, RowsError> {
        let (found, at) = (tx.view().check_outcome(self.attempt)?, tx.now);
        let is_admitted = matches!(found.value, Some(CheckAttemptOutcome::Admitted { .. }));
        if !found.exists {
            tx.put_expiring(found.map(|_| CheckAttemptOutcome::Fenced { at }), at.plus_us(FENCE_US));
        }
        Ok(is_admitted)
    }
}

impl ForgetOutcome {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        match tx.view().check_outcome(self.attempt)? {
            LoadedRow { row, value: Some(CheckAttemptOutcome::Admitted { .. }), .. } => tx.delete_hold_or_outcome(row),
            _ => Ok(()),
        }
    }
}
