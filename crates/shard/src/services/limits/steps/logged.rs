//! The slow path of a check: a two-phase commit through the shards' logs.
//!
//! The shards are asked one after the other. Each but the last logs a hold, which reserves its part of the cost. The
//! last one is the *decider*: if it admits its own part, it records the admission of the whole check in the same entry.
//! That entry is the commit point. The node then commits or releases the holds. If it dies first, their shards
//! [ask the decider](crate::services::limits::overdue).

use futures::future::join_all;
use onceward_core::{cluster::ShardId, limits::CheckMode};
use tokio::time::timeout_at;

use super::{CheckCoordinator, StepOutcome, unknown_unless_released};
use crate::{
    protocol::outcome::{NotApplied, ServiceError},
    services::limits::{
        CheckError, Degraded,
        locator::ShardItems,
        shard_call::{ShardReply, overloaded_error},
    },
};

impl CheckCoordinator {
    /// Takes the cost on all shards or on none, with a two-phase commit through the log. Each shard but the last
    /// reserves its part, and the last one decides.
    pub(super) async fn charge_through_log(&mut self, parts: &[ShardItems]) -> Result<StepOutcome, CheckError> {
        let (mut taken, mut decided_by) = (Vec::with_capacity(parts.len()), None);
        let decider = parts[parts.len() - 1].shard;
        for (number, part) in parts.iter().enumerate() {
            let is_last = number + 1 == parts.len();
            let reply = match self.silent.contains(&part.shard) {
                // This shard has just failed to reply, so treat it as down without waiting again.
                true => ShardReply::Unavailable { may_have_counted: false },
                false => match self.reply.take() {
                    Some(reply) => reply,
                    None => self.hold_or_decide(part, decider).await,
                },
            };
            let is_in_doubt = reply.may_have_counted() && is_last && !self.shards_with_holds().is_empty();
            if reply.may_have_counted() && !is_last {
                self.unsure.push(part.shard);
            }
            let verdict = match reply {
                ShardReply::Decided(decision) if decision.allowed => {
                    match is_last {
                        true => decided_by = Some(part.shard),
                        false => self.held.push(part.shard),
                    }
                    // These results assume that the cost is taken, so don't record them until all shards have allowed
                    // it.
                    taken.push((part, decision));
                    continue;
                }
                ShardReply::Decided(decision) => Ok(self.record_results(part, decision, StepOutcome::Denied)),
                ShardReply::AwaitsHolds(decision) => Ok(self.record_results(part, decision, StepOutcome::AwaitsHolds)),
                ShardReply::Refused(refusal) => Err(CheckError::Refused(refusal)),
                ShardReply::Retry => Ok(StepOutcome::Retry),
                ShardReply::Unavailable { may_have_counted: false }
                | ShardReply::Overloaded { may_have_counted: false }
                    if self.awaiting.is_some() =>
                {
                    Ok(self.deny_with_last_results())
                }
                ShardReply::Overloaded { may_have_counted } => Err(overloaded_error(may_have_counted)),
                ShardReply::Unavailable { may_have_counted } => {
                    self.decide_for_unavailable_shard(part, may_have_counted)
                }
            };
            if verdict != Ok(StepOutcome::Allowed) {
                // The deciding shard may have admitted the check, so the reservations must not be released. Their
                // shards will ask it for the outcome later.
                if is_in_doubt {
                    return if self.request.mode == CheckMode::Shadow { verdict } else { Err(overloaded_error(true)) };
                }
                self.abort().await;
                return verdict.map_err(|error| unknown_unless_released(self.is_all_released, error));
            }
        }
        for (part, decision) in taken {
            self.record_results(part, decision, StepOutcome::Allowed);
        }
        let unconfirmed = self.commit(decided_by).await;
        for part in parts.iter().filter(|part| unconfirmed.contains(&part.shard)) {
            let verdict = self.decide_for_unavailable_shard(part, true)?;
            // Other shards may have committed their parts, so this is no denial.
            if verdict != StepOutcome::Allowed {
                return if self.request.mode == CheckMode::Shadow { Ok(verdict) } else { Err(overloaded_error(true)) };
            }
        }
        Ok(StepOutcome::Allowed)
    }

    fn shards_with_holds(&self) -> Vec<ShardId> {
        [&self.held[..], &self.unsure].concat()
    }

    async fn hold_or_decide(&self, part: &ShardItems, decider: ShardId) -> ShardReply {
        let (check, holders) = (self.request.to_borrowed_check(&part.items), self.shards_with_holds());
        if part.shard != decider {
            self.attempt.hold(&self.limits, part.shard, check, decider, self.call_deadlines()).await
        } else if holders.is_empty() {
            self.limits.check_on_shard(decider, check, || self.call_deadlines()).await
        } else {
            self.attempt.submit_to_decider(&self.limits, decider, check, holders, self.call_deadlines()).await
        }
    }

    /// Lets the policies' `on_unavailable` decide the items on a shard that is down. If a policy fails closed and that
    /// shard may have counted the check, the result is an "unknown outcome" error, except in shadow mode.
    fn decide_for_unavailable_shard(
        &mut self,
        part: &ShardItems,
        may_have_counted: bool,
    ) -> Result<StepOutcome, CheckError> {
        let silent = if may_have_counted { ServiceError::Unknown } else { NotApplied::NoQuorum.into() };
        let verdict = self.decide_by_fallback(part, true, silent.clone())?;
        let denied_by_mode = part.positions.iter().any(|position| self.degraded[*position] == Some(Degraded::Denied));
        if denied_by_mode && may_have_counted && self.request.mode != CheckMode::Shadow {
            return Err(CheckError::Service(silent));
        }
        Ok(verdict)
    }

    /// Releases the check's reservations on all shards. A shard that this doesn't reach releases its own later, after
    /// asking the deciding shard.
    async fn abort(&mut self) {
        let (held, unsure) = (std::mem::take(&mut self.held), std::mem::take(&mut self.unsure));
        let abort = |&shard: &ShardId| self.attempt.end_hold(&self.limits.router, shard, false);
        join_all(held.iter().chain(&unsure).map(abort)).await;
    }

    /// Commits the check's reservations, usually in the background. It waits if no shard has recorded the admission,
    /// because the deciding shard was down. It then returns the shards that don't confirm their reservations, which they
    /// may have released as overdue.
    async fn commit(&mut self, decided_by: Option<ShardId>) -> Vec<ShardId> {
        let holders = self.shards_with_holds();
        if holders.is_empty() {
            return Vec::new();
        }
        let commit = tokio::spawn(self.attempt.commit_holds(self.limits.router.clone(), holders, decided_by));
        if decided_by.is_some() {
            return Vec::new();
        }
        let confirmed = timeout_at(self.call_deadlines().reply_by, commit).await.ok().and_then(Result::ok);
        let is_confirmed = |shard| confirmed.as_ref().is_some_and(|all| all.contains(shard));
        self.held.iter().filter(|shard| !is_confirmed(shard)).copied().collect()
    }
}
