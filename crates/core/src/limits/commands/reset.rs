//! Reset: one bucket begins a new epoch, full but for what outstanding grants may still spend. What they give back instead
//! comes on top, so that the bucket is full once they have ended unspent.

use serde::{Deserialize, Serialize};

use crate::{
    limits::{counter::Subject, tx::LimitsTx},
    rows::RowsError,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetCommand {
    pub policy: String,
    pub key: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResetReply {
    Done,
    PolicyNotFound {
        policy: String,
    },
    /// As [`super::Refusal::Misplaced`].
    Misplaced,
}

impl ResetCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<ResetReply, RowsError> {
        let Some(chain) = tx.chain(&self.policy)? else {
            return Ok(ResetReply::PolicyNotFound { policy: self.policy.clone() });
        };
        if !tx.has(&chain, &self.policy, &self.key) {
            return Ok(ResetReply::Misplaced);
        }
        let of = Subject { chain: &chain, policy: &self.policy, key: &self.key };
        let mut counter = tx.view().counter(of)?;
        counter.value.reset(of.terms(counter.value.plan()), tx.now);
        tx.put_counter(of, counter);
        Ok(ResetReply::Done)
    }
}
