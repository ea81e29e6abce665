//! The calls about rate limits, quotas and their policies.

use std::sync::Arc;

use futures::future::BoxFuture;
use onceward_core::{
    cluster::ShardId,
    limits::{
        AddCredits, AssignCommand, BanCommand, BanReply, CreditsReply, GiveBackCommand, LeaseCommand, LeaseOutcome,
        LimitRefusal, Policy, PolicyDataSummary, PolicyName, PolicySpec, RefundCommand, RefundReply, ResetCommand,
        ResetReply, RevokeCredits,
    },
    system::{PolicyDeletionCommand, SystemCommand, WriteCondition},
};
use tokio::time::Instant;

use super::ResponseFuture;
use crate::{
    node::Node,
    protocol::outcome::ServiceError,
    services::{
        limits::{CheckError, CheckRequest, CheckResult, OnCheckResult},
        policies::{self, PolicyRemoval, PutPolicyOutcome},
    },
};

pub trait LimitCalls {
    /// Decides a rate-limit check of 1–16 valid items.
    fn check<'a>(&'a self, request: CheckRequest<'a>) -> BoxFuture<'a, CheckResult>;
    /// Decides independent checks, and reports each as soon as it is decided.
    fn check_batch<'a>(&'a self, requests: &'a [CheckRequest<'a>], on_checked: OnCheckResult<'a>) -> BoxFuture<'a, ()>;
    fn refund(&self, command: RefundCommand, deadline: Instant) -> ResponseFuture<'_, RefundReply>;
    /// Returns tokens to a key without referring to the check that took them.
    fn give_back_tokens(&self, command: GiveBackCommand, deadline: Instant) -> ResponseFuture<'_, RefundReply>;
    fn reset(&self, command: ResetCommand, deadline: Instant) -> ResponseFuture<'_, ResetReply>;
    fn ban(&self, command: BanCommand, deadline: Instant) -> ResponseFuture<'_, BanReply>;
    /// Extends or settles leases, and returns an outcome for each item.
    fn extend_or_settle_lease(&self, command: LeaseCommand, deadline: Instant)
    -> ResponseFuture<'_, Vec<LeaseOutcome>>;
    /// Changes which plans are assigned to keys on one shard. Returns the reason if the command is rejected.
    fn assign_plans(
        &self,
        shard: ShardId,
        command: AssignCommand,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<LimitRefusal>>;
    /// Adds prepaid units to a key on this shard.
    fn add_credits(&self, shard: ShardId, command: AddCredits, deadline: Instant) -> ResponseFuture<'_, CreditsReply>;
    fn revoke_credits(
        &self,
        shard: ShardId,
        command: RevokeCredits,
        deadline: Instant,
    ) -> ResponseFuture<'_, CreditsReply>;
    fn put_policy(
        &self,
        name: PolicyName,
        spec: PolicySpec,
        condition: Option<WriteCondition>,
        deadline: Instant,
    ) -> ResponseFuture<'_, PutPolicyOutcome>;
    /// Deletes a policy. Returns the shards that may briefly go on using it, or `None` if there was no such policy.
    fn delete_policy(
        &self,
        name: PolicyName,
        removal: PolicyRemoval,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<Vec<ShardId>>>;
    /// Restores the deleted policy that was created at `revision`. Returns `None` if there is no such policy.
    fn restore_policy(
        &self,
        name: PolicyName,
        revision: u64,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<PutPolicyOutcome>>;
    /// Returns whether any key has stored state under a policy, such as an assignment or credits, and which of its
    /// plans are in use.
    fn policy_data_summary(&self, name: PolicyName, deadline: Instant) -> ResponseFuture<'_, PolicyDataSummary>;
    /// Returns this node's cached copy of a policy, which may be slightly stale.
    fn cached_policy(&self, name: &str) -> Option<Arc<Policy>>;
    /// Applies `test` to this node's copy of a stored policy. It is cheap enough to call for every check.
    fn test_policy(&self, name: &str, test: fn(&PolicySpec) -> bool) -> Option<bool>;
    fn is_shadow(&self, name: &str) -> bool {
        self.test_policy(name, |spec| spec.is_shadow) == Some(true)
    }
    fn policy(&self, name: PolicyName, deadline: Instant) -> ResponseFuture<'_, Option<Policy>>;
    /// Returns all policies, sorted by name.
    fn list_policies(&self, deadline: Instant) -> ResponseFuture<'_, Vec<Policy>>;
    /// Sets the date of quotas to the time of the nodes' wall clocks, provided that they agree with the day whose noon
    /// is `confirmed_noon_ms`. Both `Ok` and `Err` carry the wall clocks' time.
    fn set_quota_date(&self, confirmed_noon_ms: u64, deadline: Instant) -> ResponseFuture<'_, Result<u64, u64>>;
}

impl LimitCalls for Node {
    fn check<'a>(&'a self, request: CheckRequest<'a>) -> BoxFuture<'a, CheckResult> {
        Box::pin(async move {
            let serving = self.serving_node().map_err(CheckError::Service)?;
            serving.limits.check(request).await
        })
    }

    fn check_batch<'a>(&'a self, requests: &'a [CheckRequest<'a>], on_checked: OnCheckResult<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match self.serving_node() {
                Ok(serving) => serving.limits.check_batch(requests, on_checked).await,
                Err(error) => {
                    (0..requests.len()).for_each(|at| on_checked(at, Err(CheckError::Service(error.clone()))))
                }
            }
        })
    }

    fn refund(&self, command: RefundCommand, deadline: Instant) -> ResponseFuture<'_, RefundReply> {
        Box::pin(async move { self.serving_node()?.limits.refund(&command, deadline).await })
    }

    fn give_back_tokens(&self, command: GiveBackCommand, deadline: Instant) -> ResponseFuture<'_, RefundReply> {
        Box::pin(async move {
            self.serving_node()?
                .limits
                .submit_to_bucket_shard(&command, (&command.policy, &command.key), RefundReply::Misplaced, deadline)
                .await
        })
    }

    fn reset(&self, command: ResetCommand, deadline: Instant) -> ResponseFuture<'_, ResetReply> {
        Box::pin(async move {
            self.serving_node()?
                .limits
                .submit_to_bucket_shard(&command, (&command.policy, &command.key), ResetReply::Misplaced, deadline)
                .await
        })
    }

    fn ban(&self, command: BanCommand, deadline: Instant) -> ResponseFuture<'_, BanReply> {
        Box::pin(async move { self.serving_node()?.limits.ban(&command, deadline).await })
    }

    fn extend_or_settle_lease(
        &self,
        command: LeaseCommand,
        deadline: Instant,
    ) -> ResponseFuture<'_, Vec<LeaseOutcome>> {
        Box::pin(async move { self.serving_node()?.limits.extend_or_settle_lease(&command, deadline).await })
    }

    fn assign_plans(
        &self,
        shard: ShardId,
        command: AssignCommand,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<LimitRefusal>> {
        Box::pin(async move {
            self.serving_node()?.limits.submit_with_date(shard, &command, Option::as_ref, deadline).await
        })
    }

    fn add_credits(&self, shard: ShardId, command: AddCredits, deadline: Instant) -> ResponseFuture<'_, CreditsReply> {
        Box::pin(async move {
            self.serving_node()?.limits.submit_with_date(shard, &command, CreditsReply::refusal, deadline).await
        })
    }

    fn revoke_credits(
        &self,
        shard: ShardId,
        command: RevokeCredits,
        deadline: Instant,
    ) -> ResponseFuture<'_, CreditsReply> {
        Box::pin(async move {
            self.serving_node()?.limits.submit_with_date(shard, &command, CreditsReply::refusal, deadline).await
        })
    }

    fn put_policy(
        &self,
        name: PolicyName,
        spec: PolicySpec,
        condition: Option<WriteCondition>,
        deadline: Instant,
    ) -> ResponseFuture<'_, PutPolicyOutcome> {
        Box::pin(async move {
            let command = match condition {
                Some(condition) => SystemCommand::PutPolicyIf { name, spec, condition },
                None => SystemCommand::PutPolicy { name, spec },
            };
            policies::write_and_distribute(&self.serving_node()?.router, command, deadline)
                .await?
                .ok_or(ServiceError::Unknown)
        })
    }

    fn delete_policy(
        &self,
        name: PolicyName,
        removal: PolicyRemoval,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<Vec<ShardId>>> {
        Box::pin(async move {
            let serving = self.serving_node()?;
            policies::delete(&serving.router, name, removal, deadline).await
        })
    }

    fn restore_policy(
        &self,
        name: PolicyName,
        revision: u64,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<PutPolicyOutcome>> {
        Box::pin(async move {
            let undo = PolicyDeletionCommand::Undo {
                name,
                created_revision: revision,
                wall_ms: self.local.config.clock.wall_ms(),
            };
            policies::write_and_distribute(&self.serving_node()?.router, SystemCommand::PolicyDeletion(undo), deadline)
                .await
        })
    }

    fn policy_data_summary(&self, name: PolicyName, deadline: Instant) -> ResponseFuture<'_, PolicyDataSummary> {
        Box::pin(async move { Ok(policies::policy_data_summary(&self.serving_node()?.router, &name, deadline).await) })
    }

    fn cached_policy(&self, name: &str) -> Option<Arc<Policy>> {
        self.serving_node().ok()?.limits.policies.load().get(name)
    }

    fn test_policy(&self, name: &str, test: fn(&PolicySpec) -> bool) -> Option<bool> {
        self.local.serving.load().as_ref()?.limits.policies.test(name, test)
    }

    fn policy(&self, name: PolicyName, deadline: Instant) -> ResponseFuture<'_, Option<Policy>> {
        Box::pin(async move { policies::get(&self.serving_node()?.router, name.as_str(), deadline).await })
    }

    fn list_policies(&self, deadline: Instant) -> ResponseFuture<'_, Vec<Policy>> {
        Box::pin(async move { policies::list(&self.serving_node()?.router, deadline).await })
    }

    fn set_quota_date(&self, confirmed_noon_ms: u64, deadline: Instant) -> ResponseFuture<'_, Result<u64, u64>> {
        Box::pin(async move {
            crate::services::limits::date::set_operator_confirmed_date(
                &self.serving_node()?.router,
                confirmed_noon_ms,
                deadline,
            )
            .await
        })
    }
}
