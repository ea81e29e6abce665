//! Sends one step of a rate-limit check to a shard, and classifies the reply. If none comes, it finds out whether the
//! shard is overloaded or down.

use onceward_core::{
    cluster::ShardId,
    limits::{CheckMode, CheckReply, Decision, HoldReply, LimitRefusal},
};

use super::{CheckError, LimitService};
use crate::{
    protocol::outcome::{CommandOutcome, NotApplied, ServiceError},
    routing::{
        forward::BorrowedCheck,
        liveness::{CallDeadlines, PendingCall},
    },
};

/// A shard's reply to one step of a check, or the reason why there is none. `may_have_counted` is set if the command
/// may have been applied anyway.
pub(super) enum ShardReply {
    Decided(Decision),
    AwaitsHolds(Decision),
    Refused(LimitRefusal),
    /// The shard is down, or its leader's disk is nearly full, so the policy's `on_unavailable` decides the check.
    Unavailable {
        may_have_counted: bool,
    },
    /// The shard has aborted this attempt, or is still busy with an earlier one of the same request. Nothing was taken,
    /// and a new attempt may succeed.
    Retry,
    /// The shard is alive but overloaded, so the check fails with an error instead of failing open.
    Overloaded {
        may_have_counted: bool,
    },
}

impl ShardReply {
    pub(super) fn may_have_counted(&self) -> bool {
        matches!(
            self,
            ShardReply::Unavailable { may_have_counted: true } | ShardReply::Overloaded { may_have_counted: true }
        )
    }
}

impl LimitService {
    /// Calls one shard to decide a check and take its cost. `wait` supplies the deadlines, and is called only if this
    /// node can't answer from its own memory.
    pub(super) async fn check_on_shard(
        &self,
        shard: ShardId,
        check: BorrowedCheck<'_>,
        wait: impl FnOnce() -> CallDeadlines,
    ) -> ShardReply {
        if let Some(reply) = self.decide_from_memory(shard, check) {
            return reply.into();
        }
        let wait = wait();
        self.call_shard(shard, wait, || self.router.submit_check(shard, check, wait.reply_by)).await
    }

    /// Decides a check from this node's memory. Returns `None` if it doesn't lead the shard, or if the check needs a
    /// log entry.
    pub(super) fn decide_from_memory(&self, shard: ShardId, check: BorrowedCheck<'_>) -> Option<CheckReply> {
        self.router
            .local_replica(shard)
            .filter(|_| check.request_id.is_none())?
            .try_check_in_memory(check.items, CheckMode::Enforce)
    }

    pub(super) async fn call_shard<R: Into<ShardReply>, F: Future<Output = CommandOutcome<R>>>(
        &self,
        shard: ShardId,
        wait: CallDeadlines,
        send: impl FnOnce() -> F,
    ) -> ShardReply {
        if self.router.quorum_is_lost(shard) {
            return ShardReply::Unavailable { may_have_counted: false };
        }
        let call = self.router.begin_call(shard, wait);
        let outcome = send().await;
        self.classify_outcome(call, outcome).await
    }

    pub(super) async fn classify_outcome<R: Into<ShardReply>>(
        &self,
        call: PendingCall,
        outcome: CommandOutcome<R>,
    ) -> ShardReply {
        let may_have_counted = match outcome {
            CommandOutcome::Applied(reply) => return reply.into(),
            CommandOutcome::NotApplied(NotApplied::Overloaded) => {
                return ShardReply::Overloaded { may_have_counted: false };
            }
            CommandOutcome::NotApplied(NotApplied::DiskLow) => {
                return ShardReply::Unavailable { may_have_counted: false };
            }
            CommandOutcome::NotApplied(_) => false,
            CommandOutcome::Unknown => true,
        };
        // Boxing the rare path keeps this future small for a check that gets its reply.
        match Box::pin(self.router.is_shard_overloaded(call)).await {
            true => ShardReply::Overloaded { may_have_counted },
            false => ShardReply::Unavailable { may_have_counted },
        }
    }
}

/// Returns the error for a check whose shard is overloaded: "unknown outcome" if the shard may have counted it, and
/// "not applied" otherwise.
pub(super) fn overloaded_error(may_have_counted: bool) -> CheckError {
    CheckError::Service(if may_have_counted { ServiceError::Unknown } else { NotApplied::Overloaded.into() })
}

impl From<CheckReply> for ShardReply {
    fn from(reply: CheckReply) -> ShardReply {
        match reply {
            CheckReply::Decided(decision) => ShardReply::Decided(decision),
            CheckReply::AwaitsHolds(decision) => ShardReply::AwaitsHolds(decision),
            CheckReply::Refused(refusal) => ShardReply::Refused(refusal),
        }
    }
}

impl From<HoldReply> for ShardReply {
    fn from(reply: HoldReply) -> ShardReply {
        match reply {
            HoldReply::Decided(decision) => ShardReply::Decided(decision),
            HoldReply::AwaitsHolds(decision) => ShardReply::AwaitsHolds(decision),
            HoldReply::Refused(refusal) => ShardReply::Refused(refusal),
            HoldReply::Aborted | HoldReply::Busy => ShardReply::Retry,
        }
    }
}
