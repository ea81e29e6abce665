//! The command that bans a key of a rate limit: its checks are denied for a time, however many tokens it has.

use serde::{Deserialize, Serialize};

use crate::limits::counter::{Ban, Counter};
use crate::limits::policy::{EffectiveRule, Escrow};
use crate::limits::results::LimitRefusal;
use crate::limits::tx::{LimitsTx, LimitsTxError};
use crate::rows::RowsError;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BanCommand {
    pub policy: String,
    pub key: String,
    pub cause: BanCause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BanCause {
    /// The policy has denied a check. The ban lasts for the policy's `ban_ms`, and never extends an active ban.
    Refusal,
    /// A person bans the key for this long, which replaces an active ban.
    Person { for_us: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BanReply {
    Banned {
        left_us: u64,
    },
    PolicyNotFound,
    /// The key's bucket belongs on another shard. See [`LimitRefusal::Misplaced`].
    Misplaced,
    NotARate,
    /// The key is exempt, so a ban would refuse nothing.
    Exempt,
    /// The policy is a shadow, so a ban would refuse nothing.
    Shadow,
    /// The policy's `ban_ms` was removed after the denial.
    BansNobody,
    /// The ban has to wait, because a previous leader may still admit the key from its memory. The node retries, for a
    /// few seconds at most.
    Waits,
}

impl BanCommand {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<BanReply, RowsError> {
        let key_with_policy =
            &match tx.local_key_with_policy(&self.policy, &self.key).map_err(LimitsTxError::into_refusal) {
                Ok(key_with_policy) => key_with_policy,
                Err(Ok(LimitRefusal::PolicyNotFound { .. })) => return Ok(BanReply::PolicyNotFound),
                Err(other) => return other.map(|_| BanReply::Misplaced),
            };
        let (spec, mut found) = (key_with_policy.spec(), tx.view().counter(key_with_policy)?);
        let Counter::Bucket(bucket) = &mut found.value else { return Ok(BanReply::NotARate) };
        let for_us = match (self.cause, bucket.ban_left_us()) {
            _ if spec.is_shadow => return Ok(BanReply::Shadow),
            _ if spec.resolve_rule(key_with_policy.key, None) == EffectiveRule::Exempt => return Ok(BanReply::Exempt),
            _ if spec.escrow_in_effect() == Escrow::Auto && tx.leader_history.previous_leader_may_answer(tx.now) => {
                return Ok(BanReply::Waits);
            }
            (BanCause::Refusal, Some(left_us)) => return Ok(BanReply::Banned { left_us }),
            (BanCause::Refusal, None) if spec.ban_ms == 0 => return Ok(BanReply::BansNobody),
            (BanCause::Refusal, None) => spec.ban_ms.saturating_mul(1_000),
            (BanCause::Person { for_us }, _) => for_us,
        };
        let ban = Ban { until: tx.now.plus_us(for_us), is_by_person: self.cause != BanCause::Refusal };
        bucket.accounting.ban = Some(ban);
        tx.put_counter(key_with_policy, found)?;
        tx.index_ban(key_with_policy.policy, key_with_policy.key, ban)?;
        Ok(BanReply::Banned { left_us: for_us })
    }
}
