//! Check: takes the cost from every named bucket of this shard, or from none.

use serde::{Deserialize, Serialize};

use super::assess::{TakenBy, Taking};
use crate::limits::items::CheckItem;
use crate::limits::results::CheckReply;
use crate::limits::tx::LimitsTx;
use crate::rows::RowsError;

/// 1–16 checks whose buckets all live on this shard; costs on the same bucket add up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckCommand {
    pub items: Vec<CheckItem>,
    /// An admitted id is remembered per bucket for 60 s and answered alike.
    pub request_id: Option<String>,
}

/// Writes what the refusal of these items changes, and takes nothing. A check over several shards is refused by a peek.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteRefusal {
    pub items: Vec<CheckItem>,
}

impl CheckCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<CheckReply, RowsError> {
        let take = |Taking { counter, terms, cost, lease, .. }: Taking<'_>| {
            if lease.is_none() {
                counter.take(terms, cost);
            }
        };
        Ok(match tx.admit(&self.items, self.request_id.as_deref())? {
            Ok(assessment) => CheckReply::Decided(assessment.take(tx, TakenBy::Check, take)?),
            Err(reply) => reply,
        })
    }
}

impl NoteRefusal {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        match tx.assess(&self.items, None) {
            Ok(assessment) => assessment.store_refusal(tx)?,
            Err(stop) => drop(stop.refusal()?),
        }
        Ok(())
    }
}
