//! The check command, which takes the cost from all of its counters on this shard, or from none.

use serde::{Deserialize, Serialize};

use super::assess::{ChargeOrigin, PendingCharge};
use crate::limits::items::CheckItem;
use crate::limits::results::CheckReply;
use crate::limits::tx::LimitsTx;
use crate::rows::RowsError;

/// A check of 1 to 16 items whose counters are all on this shard. Costs on the same counter add up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckCommand {
    pub items: Vec<CheckItem>,
    /// The id that makes the check idempotent. Each counter remembers an admitted id for 60 s, and gives a retry the
    /// same result.
    pub request_id: Option<String>,
}

/// A command that stores the side effects of denying these items, and takes nothing. It is needed when a check over
/// several shards was denied by a peek, which writes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRefusalCommand {
    pub items: Vec<CheckItem>,
}

impl CheckCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<CheckReply, RowsError> {
        let take = |PendingCharge { counter, effective_limit, cost, lease, .. }: PendingCharge<'_>| {
            if lease.is_none() {
                counter.take(effective_limit, cost);
            }
        };
        Ok(match tx.assess_or_deny(&self.items, self.request_id.as_deref())? {
            Ok(assessment) => CheckReply::Decided(assessment.take_costs(tx, ChargeOrigin::Check, take)?),
            Err(reply) => reply,
        })
    }
}

impl RecordRefusalCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        match tx.assess(&self.items, None) {
            Ok(assessment) => assessment.store_denial_effects(tx)?,
            Err(error) => drop(error.into_refusal()?),
        }
        Ok(())
    }
}
