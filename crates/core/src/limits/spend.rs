//! Spend: takes what a leader of format 2 has admitted from memory. Nobody is asked any more, so nothing can refuse it.

use serde::{Deserialize, Serialize};

use super::{Allowance, CheckItem, counter::Subject, turn::Turn};
use crate::rows::RowsError;

/// One item a bucket. Stands first in its entry: whatever else is in it is decided by what is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpendCommand {
    pub items: Vec<CheckItem>,
}

impl SpendCommand {
    pub(crate) fn apply(&self, turn: &mut Turn<'_>) -> Result<(), RowsError> {
        for item in &self.items {
            // Without its policy the bucket is gone, too.
            let Some(chain) = turn.chain(&item.policy)? else { continue };
            let counted = chain.newest().counted(&item.key, None);
            let mut bucket = turn.view().bucket(Subject { chain: &chain, policy: &item.policy, key: &item.key })?;
            if let Allowance::Limit(terms) = counted {
                bucket.value.take(&terms, item.cost);
                turn.put_bucket(bucket, &chain, &item.key);
            }
        }
        Ok(())
    }
}
