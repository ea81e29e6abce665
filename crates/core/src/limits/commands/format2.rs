//! Spend: takes what a leader of format 2 has admitted from memory. Nobody is asked any more, so nothing can refuse it.

use serde::{Deserialize, Serialize};

use crate::{
    limits::{counter::Subject, items::CheckItem, policy::terms::Allowance, tx::LimitsTx},
    rows::RowsError,
};

/// One item a bucket. Stands first in its entry: whatever else is in it is decided by what is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpendCommand {
    pub items: Vec<CheckItem>,
}

impl SpendCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        for item in &self.items {
            // Without its policy the bucket is gone, too.
            let Some(chain) = tx.chain(&item.policy)? else { continue };
            let counted = chain.newest().counted(&item.key, None);
            let mut bucket = tx.view().bucket(Subject { chain: &chain, policy: &item.policy, key: &item.key })?;
            if let Allowance::Limit(terms) = counted {
                bucket.value.take(&terms, item.cost);
                tx.put_bucket(bucket, &chain, &item.key);
            }
        }
        Ok(())
    }
}
