//! Bans keys that have exceeded a policy with `ban_ms`. A shard only marks such a denial, because it doesn't know
//! whether the check is enforced or just a dry run. This node then logs the ban before it responds.

use futures::future::join_all;
use onceward_core::limits::{
    BanCause, BanCommand, BanOrShadowStatus, BanReply, CheckItem, CheckMode, Decision, ItemResult,
};
use tokio::time::Instant;

use super::{CheckDecision, CheckRequest, LimitService, back_off_if_time_left};
use crate::protocol::outcome::ServiceError;

pub(super) fn requires_ban(mode: CheckMode, decision: &Decision) -> bool {
    !decision.allowed
        && mode == CheckMode::Enforce
        && decision.results.iter().any(|result| result.ban_or_shadow == BanOrShadowStatus::OwesBan)
}

impl LimitService {
    pub(crate) async fn ban(&self, command: &BanCommand, deadline: Instant) -> Result<BanReply, ServiceError> {
        loop {
            let reply = self
                .submit_to_bucket_shard(command, (&command.policy, &command.key), BanReply::Misplaced, deadline)
                .await?;
            if reply != BanReply::Waits || !back_off_if_time_left(deadline).await {
                return Ok(reply);
            }
        }
    }

    /// Bans the keys whose denials the shards have marked for it, and adds the bans to the results. If a shard doesn't
    /// confirm a ban in time, the result stays an ordinary denial, and the key's next denial tries again.
    pub(super) async fn ban_denied_keys(&self, request: CheckRequest<'_>, mut answer: CheckDecision) -> CheckDecision {
        let results = request.items.iter().zip(&mut answer.decision.results);
        let owing = results.filter(|(_, result)| result.ban_or_shadow == BanOrShadowStatus::OwesBan);
        join_all(owing.map(|(item, result)| self.ban_key(item, result, request.deadline))).await;
        answer
    }

    async fn ban_key(&self, item: &CheckItem, result: &mut ItemResult, deadline: Instant) {
        let command = BanCommand { policy: item.policy.clone(), key: item.key.clone(), cause: BanCause::Refusal };
        if let Ok(BanReply::Banned { left_us }) = self.ban(&command, deadline).await {
            *result = std::mem::take(result).with_ban(left_us);
        }
    }
}
