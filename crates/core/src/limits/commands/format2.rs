//! The command that logs the tokens that a leader of format 2 has admitted from memory. The callers already have their
//! replies, so it is never refused.

use serde::{Deserialize, Serialize};

use crate::limits::items::CheckItem;
use crate::limits::policy::EffectiveRule;
use crate::limits::tx::LimitsTx;
use crate::rows::RowsError;

/// The tokens admitted from memory, with one item for each bucket. It comes first in its entry, so that the other
/// commands are decided by what is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpendCommand {
    pub items: Vec<CheckItem>,
}

impl SpendCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        for item in &self.items {
            // If the policy was deleted, the bucket is gone too.
            let Some(of) = &tx.key_with_policy(&item.policy, &item.key)? else { continue };
            let mut bucket = tx.view().bucket(of)?;
            if let EffectiveRule::Limit(effective_limit) = of.counter_rule(None) {
                bucket.value.take(&effective_limit, item.cost);
                tx.put_bucket(of, bucket);
            }
        }
        Ok(())
    }
}
