//! The command that resets a key's counter. It starts a new epoch, with nothing used and no ban.

use serde::{Deserialize, Serialize};

use crate::limits::counter::Counter;
use crate::limits::results::LimitRefusal;
use crate::limits::tx::{LimitsTx, LimitsTxError};
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetCommand {
    pub policy: String,
    pub key: String,
    /// Whether a service asked for the reset, which then leaves quotas, slots and a person's ban alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_rates: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResetReply {
    Done,
    PolicyNotFound {
        policy: String,
    },
    /// The key's counter belongs on another shard. See [`super::LimitRefusal::Misplaced`].
    Misplaced,
    /// The command has `only_rates`, and the policy is a quota or a concurrency limit.
    NotARate,
}

impl ResetCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<ResetReply, RowsError> {
        let key_with_policy =
            &match tx.local_key_with_policy(&self.policy, &self.key).map_err(LimitsTxError::into_refusal) {
                Ok(key_with_policy) => key_with_policy,
                Err(Ok(LimitRefusal::PolicyNotFound { policy })) => return Ok(ResetReply::PolicyNotFound { policy }),
                Err(other) => return other.map(|_| ResetReply::Misplaced),
            };
        if self.only_rates && !key_with_policy.spec().kind.is_rate() {
            return Ok(ResetReply::NotARate);
        }
        let mut counter = tx.view().counter(key_with_policy)?;
        let kept = match &counter.value {
            Counter::Bucket(bucket) => bucket.accounting.ban.filter(|ban| ban.is_by_person && self.only_rates),
            Counter::Quota(_) | Counter::Slots(_) => None,
        };
        counter.value.reset(key_with_policy.effective_limit(counter.value.plan()), tx.now);
        if let Counter::Bucket(bucket) = &mut counter.value {
            bucket.accounting.ban = kept;
        }
        tx.put_counter(key_with_policy, counter)?;
        Ok(ResetReply::Done)
    }
}
