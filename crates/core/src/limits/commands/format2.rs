//! Spend: takes what a leader of format 2 has admitted from memory. Nobody is asked any more, so nothing can refuse it.

use serde::{Deserialize, Serialize};

use crate::limits::items::CheckItem;
use crate::limits::policy::Allowance;
use crate::limits::tx::LimitsTx;
use crate::rows::RowsError;

/// One item a bucket. Stands first in its entry: whatever else is in it is decided by what is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpendCommand {
    pub items: Vec<CheckItem>,
}

impl SpendCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<(), RowsError> {
        for item in &self.items {
            // Without its policy the bucket is gone, too.
            let Some(of) = &tx.subject(&item.policy, &item.key)? else { continue };
            let mut bucket = tx.view().bucket(of)?;
            if let Allowance::Limit(terms) = of.counted(None) {
                bucket.value.take(&terms, item.cost);
                tx.put_bucket(of, bucket);
            }
        }
        Ok(())
    }
}
