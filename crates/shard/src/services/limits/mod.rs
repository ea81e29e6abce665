//! Decides rate-limit checks from any node, and handles the commands that return tokens.
//!
//! # Problem
//!
//! A check has up to 16 items, such as a user's limit and its organisation's. Their buckets may be on different shards,
//! and the check must take its cost from all of them or from none. A check that is denied in the end must not use up
//! another one's tokens.
//!
//! # Technique
//!
//! Most checks have all their items on one shard. [`LimitService::check`] sends those to its leader, which decides from
//! memory or with one log entry. A check on several shards goes through [`steps`], a two-phase commit that this node
//! coordinates. It first *holds* (reserves) the cost on the shards, and then commits or releases the holds. A check on
//! one shard goes there too if it must read before it takes, or if its leader's reply doesn't decide it.
//!
//! If a shard doesn't reply, [`shard_call`] finds out why. An overloaded shard fails the check. For a shard that is
//! down, the policy's `on_unavailable` decides: it fails open, fails closed, or applies this node's own share of the
//! limit.
//!
//! # Invariants
//!
//! - A check is admitted only after every shard has taken or reserved its cost, unless `on_unavailable` has decided.
//! - An error says that nothing was counted only if that is certain. Otherwise it says that the outcome is unknown.
//!
//! # Example
//!
//! A check costs 1 for a user with 5 tokens on shard 2, and for an organisation with none on shard 7. Shard 2 holds a
//! token, and shard 7 denies. The node releases the hold and reports the denial, so the user still has 5.
//!
//! # Other files
//!
//! [`locator`] maps items to shards, [`batch`] shares messages among many checks, and [`bans`] logs the bans that
//! denials cause. [`leases`] extends and settles leases, [`date`] gives quotas their calendar, and [`overdue`] finishes
//! the checks of coordinators that have died.

mod attempt;
mod bans;
mod batch;
pub(crate) mod date;
mod leases;
mod locator;
pub(crate) mod overdue;
mod shard_call;
mod steps;

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    limits::{
        CheckItem, CheckMode, Decision, LimitRefusal, Policy, RefundCommand, RefundReply,
        bounds::{CHECKS_MAX, TIMEOUT_MS_MAX},
    },
    operation::Operation,
};
use tokio::time::{Instant, sleep};

use self::{
    locator::BucketLocator,
    shard_call::{ShardReply, overloaded_error},
};
use crate::{
    context::MemberContext,
    protocol::outcome::ServiceError,
    routing::{forward::BorrowedCheck, liveness::CallDeadlines, router::Router},
    services::{
        fallback::FallbackBuckets,
        policies::{PolicyCache, PolicySnapshot},
    },
};

/// The backoff before retrying a refund, a settlement or a ban that its shard has deferred.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// How long a node tries to commit or release the tokens that a multi-shard check has reserved.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a shard's reply if this node knows none of the check's policies yet, and so not their `timeout_ms`.
/// The request's own deadline still applies.
const UNKNOWN_POLICY_TIMEOUT: Duration = Duration::from_secs(60);

/// The most times that one request retries after giving a shard the calendar date. Each item may be a quota in another
/// time zone, and so need its own retry.
const DATE_RETRIES_MAX: usize = CHECKS_MAX + 1;

/// A rate-limit check whose input has been validated. It has 1 to 16 items, which are admitted together or not at all.
#[derive(Debug, Clone, Copy)]
pub struct CheckRequest<'r> {
    pub mode: CheckMode,
    pub items: &'r [CheckItem],
    pub request_id: Option<&'r str>,
    pub deadline: Instant,
}

/// The result of a rate-limit check. For each item whose shard was down, `degraded` says how it was decided instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckDecision {
    pub decision: Decision,
    pub degraded: Vec<Option<Degraded>>,
}

/// How an item was decided while its shard was down: by this node's own share of the limit, by failing open, or by
/// failing closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Degraded {
    Local,
    Allowed,
    Denied,
}

impl Degraded {
    /// Returns the label that API responses and metrics use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Degraded::Local => "local",
            Degraded::Allowed => "allowed",
            Degraded::Denied => "denied",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckError {
    /// The check can't be decided under these policies, for example because one doesn't exist. No tokens were taken.
    Refused(LimitRefusal),
    /// A shard is down, and its policy is set to fail closed. No tokens were taken.
    DeniedUnavailable(CheckDecision),
    Service(ServiceError),
}

/// The outcome of a rate-limit check. A denial by a limit is `Ok`.
pub type CheckResult = Result<CheckDecision, CheckError>;

/// A callback that gets the outcome of each check in a batch, with the check's index. It is called once for each, in
/// any order.
pub type OnCheckResult<'a> = &'a (dyn Fn(usize, CheckResult) + Sync);

/// The service that decides rate-limit checks on this node, by calling the leaders of their shards.
pub(crate) struct LimitService {
    pub router: Arc<Router>,
    pub context: Arc<MemberContext>,
    pub policies: Arc<PolicyCache>,
    pub local: FallbackBuckets,
}

impl LimitService {
    pub(crate) fn check<'a>(self: &'a Arc<Self>, request: CheckRequest<'a>) -> impl Future<Output = CheckResult> {
        self.check_with_retries(request, None)
    }

    /// Decides a check, and retries it if a shard lacks the calendar date or the bucket is on another shard than
    /// expected. If the check was already sent to its shard as part of a batch, `first` is that shard's reply.
    async fn check_with_retries(
        self: &Arc<Self>,
        request: CheckRequest<'_>,
        mut first: Option<ShardReply>,
    ) -> CheckResult {
        let CheckRequest { mode, items, request_id, deadline } = request;
        let mut locator = BucketLocator::new(&self.router, self.policies.load());
        let mut dates = 0..DATE_RETRIES_MAX;
        loop {
            let is_direct = first.is_some() || !must_peek_first(request, &locator.policies);
            let reply = match (first.take(), locator.common_shard(items).filter(|_| is_direct)) {
                (Some(reply), Some(_)) => Some(reply),
                // The check was sent to one shard, but a policy has since been recreated and its buckets have moved.
                // That shard may have counted it, so starting over could charge twice.
                (Some(reply), None) if reply.may_have_counted() => return Err(overloaded_error(true)),
                (None, Some(shard)) => {
                    let wait = || CallDeadlines::new(shard_timeout(&locator.policies, items), deadline);
                    Some(self.check_on_shard(shard, BorrowedCheck { items, request_id }, wait).await)
                }
                (_, None) => None,
            };
            let answer = match reply {
                Some(ShardReply::Decided(decision)) => Ok(decision.into()),
                // Boxing the rare path keeps this future small for a check that one shard decides at once.
                reply => Box::pin(self.coordinate_check(request, &mut locator, reply)).await,
            };
            match answer {
                Err(CheckError::Refused(LimitRefusal::Misplaced { policy })) if locator.switch_placement(&policy) => {}
                Err(CheckError::Refused(LimitRefusal::NoDate { time_zone })) => {
                    let parts = locator.group_by_shard(items);
                    let set =
                        parts.iter().map(|part| date::set_shard_date(&self.router, part.shard, &time_zone, deadline));
                    if dates.next().is_none() || !Box::pin(join_all(set)).await.contains(&true) {
                        return Err(CheckError::Refused(LimitRefusal::NoDate { time_zone }));
                    }
                }
                Ok(answer) if bans::requires_ban(mode, &answer.decision) => {
                    return Ok(self.record_for_fallback(items, Box::pin(self.ban_denied_keys(request, answer)).await));
                }
                answer => return answer.map(|answer| self.record_for_fallback(items, answer)),
            }
        }
    }

    /// Passes the shards' results to this node's fallback buckets, which use them if a shard goes down. Returns the
    /// decision unchanged.
    fn record_for_fallback(&self, items: &[CheckItem], answer: CheckDecision) -> CheckDecision {
        let results = items.iter().zip(&answer.decision.results).zip(&answer.degraded);
        // Exempt and blocked keys have no bucket, so their results say nothing about one.
        for ((item, result), _) in
            results.filter(|((_, it), degraded)| degraded.is_none() && !it.exempt && !it.is_denied_by_policy())
        {
            self.local.record_result(item, result);
        }
        answer
    }

    /// Sends a command to the shard that has the bucket of this policy and key. If that shard replies `misplaced`, this
    /// node's copy of the policy was stale, and it tries the other possible shard.
    pub(crate) async fn submit_to_bucket_shard<O: Operation<Reply: PartialEq> + Clone>(
        &self,
        command: &O,
        (policy, key): (&str, &str),
        misplaced: O::Reply,
        deadline: Instant,
    ) -> Result<O::Reply, ServiceError> {
        let mut locator = BucketLocator::new(&self.router, self.policies.load());
        loop {
            let reply =
                self.router.submit(locator.shard(policy, key), command.clone(), deadline).await.into_result()?;
            if reply != misplaced || !locator.switch_placement(policy) {
                return Ok(reply);
            }
        }
    }

    /// Gives back the tokens of an admitted check. A multi-shard check is answered before all its shards have committed
    /// it, so this retries while the shard still waits for that.
    pub(crate) async fn refund(&self, command: &RefundCommand, deadline: Instant) -> Result<RefundReply, ServiceError> {
        loop {
            let bucket = (command.policy.as_str(), command.key.as_str());
            let mut reply = self.submit_to_bucket_shard(command, bucket, RefundReply::Misplaced, deadline).await?;
            let is_unknown = |reply: &_| matches!(reply, RefundReply::Forgotten | RefundReply::PolicyNotFound { .. });
            if is_unknown(&reply)
                && let Some(shard) = BucketLocator::new(&self.router, self.policies.load())
                    .shard_under_deleted_policy(bucket.0, bucket.1)
            {
                let found = self.router.submit(shard, command.clone(), deadline).await.into_result()?;
                if !is_unknown(&found) && found != RefundReply::Misplaced {
                    reply = found;
                }
            }
            if reply != RefundReply::AwaitsHold || !back_off_if_time_left(deadline).await {
                return Ok(reply);
            }
        }
    }

    /// Sends a command that may need the calendar date. If the shard refuses it because it lacks the date, this sets it
    /// and sends the command once more.
    pub(crate) async fn submit_with_date<O: Operation + Clone>(
        &self,
        shard: ShardId,
        command: &O,
        refusal: impl Fn(&O::Reply) -> Option<&LimitRefusal>,
        deadline: Instant,
    ) -> Result<O::Reply, ServiceError> {
        let submit = || async { self.router.submit(shard, command.clone(), deadline).await.into_result() };
        let reply = submit().await?;
        match refusal(&reply) {
            Some(LimitRefusal::NoDate { time_zone })
                if date::set_shard_date(&self.router, shard, time_zone, deadline).await =>
            {
                submit().await
            }
            _ => Ok(reply),
        }
    }
}

/// Returns whether a check must read its buckets before it tries to take tokens, even on a single shard. That is so for
/// a peek, which only reads, and under a policy with bans, where the read denies a banned key without a log entry.
fn must_peek_first(request: CheckRequest<'_>, policies: &PolicySnapshot) -> bool {
    let bans = |item: &CheckItem| policies.get_stored(&item.policy).is_some_and(|policy| policy.spec.bans_on_denial());
    request.mode == CheckMode::Peek || request.items.iter().any(bans)
}

/// Sleeps briefly before a retry and returns true, or returns false at once if the deadline is too close for one.
async fn back_off_if_time_left(deadline: Instant) -> bool {
    let has_time = Instant::now() + 5 * RETRY_BACKOFF < deadline;
    if has_time {
        sleep(RETRY_BACKOFF).await;
    }
    has_time
}

/// Returns how long a check waits for a shard's reply: the smallest `timeout_ms` among its policies.
fn shard_timeout(policies: &PolicySnapshot, items: &[CheckItem]) -> Duration {
    let timeout_ms = |item: &CheckItem| match policies.get_stored(&item.policy) {
        Some(policy) => Some(policy.spec.timeout_ms),
        None => Policy::rate_from_implicit_name(&item.policy).map(|_| TIMEOUT_MS_MAX),
    };
    items.iter().filter_map(timeout_ms).min().map_or(UNKNOWN_POLICY_TIMEOUT, |ms| Duration::from_millis(ms.into()))
}

impl From<Decision> for CheckDecision {
    fn from(decision: Decision) -> CheckDecision {
        CheckDecision { degraded: vec![None; decision.results.len()], decision }
    }
}
