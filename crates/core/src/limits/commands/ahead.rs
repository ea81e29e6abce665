//! The commands that let a leader answer ahead, which means admitting checks from memory before they are logged. The
//! leader adds them to its own entries, and no caller waits for their replies.

use serde::{Deserialize, Serialize};

use crate::limits::counter::FillLevel;
use crate::limits::policy::EffectiveRule;
use crate::limits::tx::LimitsTx;
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AnswerAheadCommand {
    /// Lets the leader admit checks from memory.
    Open,
    /// Records that the leader has logged everything it admitted, and admits no more from memory. Its successor then
    /// charges no debit.
    Close,
    /// Replaces the stored levels of buckets with the leader's cached ones. It comes first in its entry, so that the
    /// other commands are decided by those levels.
    SetFills(Vec<CachedFillLevel>),
}

/// A bucket's level in the leader's cache, as of the entry's timestamp.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedFillLevel {
    pub policy: String,
    pub key: String,
    pub fill: FillLevel,
    /// The tokens reserved by holds in the leader's memory. The commands of this entry must not take them.
    pub held: u64,
    /// The key's plan, for a bucket that has no row yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}

impl AnswerAheadCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        if tx.view().format()?.lacks_answering_ahead() {
            return Ok(());
        }
        let now = tx.now;
        match self {
            AnswerAheadCommand::Open => {
                tx.update_leader_history(|leader_history| leader_history.start_answering_ahead(now))
            }
            AnswerAheadCommand::Close => {
                tx.update_leader_history(|leader_history| leader_history.stop_answering_ahead())
            }
            AnswerAheadCommand::SetFills(fills) => fills.iter().try_for_each(|fill| fill.apply(tx))?,
        }
        Ok(())
    }
}

impl CachedFillLevel {
    fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        // If the policy was deleted, the bucket is gone too.
        let (key_with_policy, plan) = (tx.key_with_policy(&self.policy, &self.key)?, self.plan.as_deref());
        let Some(key_with_policy) =
            &key_with_policy.filter(|key_with_policy| key_with_policy.counter_rule(plan) != EffectiveRule::Deny)
        else {
            return Ok(());
        };
        let mut bucket = tx.view().bucket_with_plan(key_with_policy, plan)?;
        bucket.value.fill = self.fill.clone();
        if self.held > 0 {
            tx.state.held.insert(bucket.row.clone(), self.held);
        }
        tx.put_bucket(key_with_policy, bucket);
        Ok(())
    }
}
