//! Rate-limit checks over any number of shards, all or nothing, and the commands that give tokens back.
//!
//! The leader of a shard answers a check on that shard alone, from memory or after one log entry. A check on several
//! shards is [`held`] in the memory of their leaders. What those ways don't decide is [`logged`]. If [`asking`] finds
//! that a shard is down, the policy's `on_unavailable` decides. The checks of a [`batch`] share their first step.
//! A refusal may begin [`bans`].

mod asking;
mod attempt;
mod bans;
mod batch;
pub(crate) mod date;
mod held;
mod leases;
mod logged;
pub(crate) mod overdue;
mod placing;

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    format::Capability,
    limits::{
        Allowance, CheckItem, Decision, Escrow, Mode, Others, Policy, RefundCommand, RefundReply, Refusal,
        bounds::{CHECKS_MAX, TIMEOUT_MS_MAX},
    },
    operation::Operation,
};
use tokio::time::{Instant, sleep};

use self::{
    asking::ShardReply,
    held::{InMemory, Undecided},
    logged::{Run, overloaded},
    placing::Placing,
};
use crate::{
    context::MemberContext,
    protocol::outcome::ServiceError,
    routing::{forward::Check, liveness::Wait, router::Router},
    services::{
        fallback::LocalBuckets,
        policies::{Known, PolicyView},
    },
};

/// The pause of a refund or a settlement that its shard can't take yet.
const AGAIN_PAUSE: Duration = Duration::from_millis(20);
/// How long a node tries to end a hold.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// A check waits this long for policies that this node doesn't know yet.
const UNKNOWN_POLICY_TIMEOUT: Duration = Duration::from_secs(60);

/// A request tells shards the date this often at most. Each of its items may have another zone.
const DATES_MAX: usize = CHECKS_MAX + 1;

/// A validated check of 1–16 items.
#[derive(Debug, Clone, Copy)]
pub struct CheckRequest<'r> {
    pub mode: Mode,
    pub items: &'r [CheckItem],
    pub request_id: Option<&'r str>,
    pub deadline: Instant,
}

/// The decision. `degraded` says, for each item, how it was decided if its shard didn't answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckAnswer {
    pub decision: Decision,
    pub degraded: Vec<Option<Degraded>>,
}

/// How a policy's `on_unavailable` decided an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Degraded {
    Local,
    Allowed,
    Denied,
}

impl Degraded {
    /// The name in answers and metrics.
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
    /// The request is not valid for these policies. Nothing was taken.
    Refused(Refusal),
    /// A shard is unavailable, and the policy says `deny`. Nothing was counted.
    DeniedUnavailable(CheckAnswer),
    Service(ServiceError),
}

/// The outcome of a check.
pub type Checked = Result<CheckAnswer, CheckError>;

/// It is called once for each check of a batch, with its index and its outcome.
pub type OnChecked<'a> = &'a (dyn Fn(usize, Checked) + Sync);

/// Decides checks.
pub(crate) struct Limits {
    pub router: Arc<Router>,
    pub context: Arc<MemberContext>,
    pub policies: Arc<PolicyView>,
    pub local: LocalBuckets,
}

impl Limits {
    pub(crate) fn check<'a>(self: &'a Arc<Self>, request: CheckRequest<'a>) -> impl Future<Output = Checked> {
        self.check_after(request, None)
    }

    /// `first` is what the only shard of the check has already said.
    async fn check_after(self: &Arc<Self>, request: CheckRequest<'_>, mut first: Option<ShardReply>) -> Checked {
        let CheckRequest { mode, items, request_id, deadline } = request;
        let mut placing = Placing::new(&self.router, self.policies.load());
        let mut dates = 0..DATES_MAX;
        loop {
            let is_direct = first.is_some() || !reads_first(request, &placing.policies);
            let reply = match (first.take(), placing.only_shard(items).filter(|_| is_direct)) {
                (Some(reply), Some(_)) => Some(reply),
                // A policy was created again meanwhile, so the buckets are no longer those that were asked for.
                (Some(reply), None) if reply.may_have_counted() => return Err(overloaded(true)),
                (None, Some(shard)) => {
                    let wait = || Wait::new(shard_timeout(&placing.policies, items), deadline);
                    Some(self.ask_to_check(shard, Check { items, request_id }, wait).await)
                }
                (_, None) => None,
            };
            let answer = match reply {
                Some(ShardReply::Decided(decision)) => Ok(decision.into()),
                // Boxed, because the usual check needs none of it.
                reply => Box::pin(self.decide_in_steps(request, &mut placing, reply)).await,
            };
            match answer {
                Err(CheckError::Refused(Refusal::Misplaced { policy })) if placing.correct(&policy) => {}
                Err(CheckError::Refused(Refusal::NoDate { time_zone })) => {
                    let parts = placing.parts(items);
                    let set = parts.iter().map(|part| date::set(&self.router, part.shard, &time_zone, deadline));
                    if dates.next().is_none() || !Box::pin(join_all(set)).await.contains(&true) {
                        return Err(CheckError::Refused(Refusal::NoDate { time_zone }));
                    }
                }
                Ok(answer) if bans::are_owed(mode, &answer.decision) => {
                    return Ok(self.answered(items, Box::pin(self.ban_refused(request, answer)).await));
                }
                answer => return answer.map(|answer| self.answered(items, answer)),
            }
        }
    }

    /// Tells the local buckets what the shards have said, and returns the answer.
    fn answered(&self, items: &[CheckItem], answer: CheckAnswer) -> CheckAnswer {
        let results = items.iter().zip(&answer.decision.results).zip(&answer.degraded);
        // The policy alone decides about exempt and blocked keys.
        for ((item, result), _) in
            results.filter(|((_, it), degraded)| degraded.is_none() && !it.exempt && !it.is_denied_by_policy())
        {
            self.local.note(item, result);
        }
        answer
    }

    /// Sends a command to the shard of its bucket. `misplaced` is the reply of any other shard.
    pub(crate) async fn submit<O: Operation<Reply: PartialEq> + Clone>(
        &self,
        command: &O,
        (policy, key): (&str, &str),
        misplaced: O::Reply,
        deadline: Instant,
    ) -> Result<O::Reply, ServiceError> {
        let mut placing = Placing::new(&self.router, self.policies.load());
        loop {
            let reply =
                self.router.submit(placing.shard(policy, key), command.clone(), deadline).await.into_result()?;
            if reply != misplaced || !placing.correct(policy) {
                return Ok(reply);
            }
        }
    }

    /// A check over several shards is answered before its holds are committed, so its refund may have to wait for that.
    pub(crate) async fn refund(&self, command: &RefundCommand, deadline: Instant) -> Result<RefundReply, ServiceError> {
        loop {
            let bucket = (command.policy.as_str(), command.key.as_str());
            let mut reply = self.submit(command, bucket, RefundReply::Misplaced, deadline).await?;
            let is_unknown = |reply: &_| matches!(reply, RefundReply::Forgotten | RefundReply::PolicyNotFound { .. });
            if is_unknown(&reply)
                && let Some(shard) = Placing::new(&self.router, self.policies.load()).other_shard(bucket.0, bucket.1)
            {
                let found = self.router.submit(shard, command.clone(), deadline).await.into_result()?;
                if !is_unknown(&found) && found != RefundReply::Misplaced {
                    reply = found;
                }
            }
            if reply != RefundReply::AwaitsHold || !pause_before(deadline).await {
                return Ok(reply);
            }
        }
    }

    /// Sends a command. If its shard refuses it for lack of a date, this sets the date and sends it again.
    pub(crate) async fn submit_with_date<O: Operation + Clone>(
        &self,
        shard: ShardId,
        command: &O,
        refusal: impl Fn(&O::Reply) -> Option<&Refusal>,
        deadline: Instant,
    ) -> Result<O::Reply, ServiceError> {
        let submit = || async { self.router.submit(shard, command.clone(), deadline).await.into_result() };
        let reply = submit().await?;
        match refusal(&reply) {
            Some(Refusal::NoDate { time_zone }) if date::set(&self.router, shard, time_zone, deadline).await => {
                submit().await
            }
            _ => Ok(reply),
        }
    }

    /// `reply` is what the only shard of the check has already said.
    async fn decide_in_steps(
        self: &Arc<Self>,
        request: CheckRequest<'_>,
        placing: &mut Placing<'_>,
        reply: Option<ShardReply>,
    ) -> Checked {
        let (parts, wait_max) = (placing.parts(request.items), shard_timeout(&placing.policies, request.items));
        let mut undecided = None;
        if parts.len() > 1 && self.may_hold_ahead(request, &placing.policies) {
            let wait = Wait::new(wait_max, request.deadline).for_first_step();
            undecided = Some(match held::decide(&self.router, &parts, Others::Unknown, wait).await? {
                InMemory::Decided(decision) => return Ok(decision.into()),
                InMemory::AwaitsHolds(_) => Undecided::default(),
                InMemory::Undecided(undecided) => undecided,
            });
        }
        let looks_first = reply.is_none() && reads_first(request, &placing.policies);
        Box::pin(Run::new(self.clone(), request, wait_max, reply, undecided).finish(parts, looks_first)).await
    }

    /// Returns whether it is worth asking for holds in memory.
    fn may_hold_ahead(&self, request: CheckRequest<'_>, policies: &Known) -> bool {
        let has_advance = |item: &CheckItem| {
            policies.get(&item.policy).is_none_or(|policy| match policy.spec.guess(&item.key, &item.options.plan) {
                Allowance::Limit(terms) => {
                    let may_fit = item.cost <= terms.advance() || !policy.spec.plans.is_empty();
                    policy.spec.escrow_in_effect() == Escrow::Auto && may_fit
                }
                Allowance::Exempt | Allowance::Deny => true,
            })
        };
        request.mode != Mode::Peek
            && request.request_id.is_none()
            && self.router.has_format(Capability::AnsweringAhead.format())
            && request.items.iter().all(has_advance)
    }
}

/// Returns whether a check reads its counters before it asks to take anything, even on a single shard. A peek does
/// nothing else. Under a policy that bans, the read refuses a banned key without a log entry.
fn reads_first(request: CheckRequest<'_>, policies: &Known) -> bool {
    let bans = |item: &CheckItem| policies.stored(&item.policy).is_some_and(|policy| policy.spec.begins_bans());
    request.mode == Mode::Peek || request.items.iter().any(bans)
}

/// Pauses and returns true if there is time for another try.
async fn pause_before(deadline: Instant) -> bool {
    let has_time = Instant::now() + 5 * AGAIN_PAUSE < deadline;
    if has_time {
        sleep(AGAIN_PAUSE).await;
    }
    has_time
}

/// Returns how long a check waits for a shard: the smallest timeout of its policies.
fn shard_timeout(policies: &Known, items: &[CheckItem]) -> Duration {
    let timeout_ms = |item: &CheckItem| match policies.stored(&item.policy) {
        Some(policy) => Some(policy.spec.timeout_ms),
        None => Policy::rate_in_name(&item.policy).map(|_| TIMEOUT_MS_MAX),
    };
    items.iter().filter_map(timeout_ms).min().map_or(UNKNOWN_POLICY_TIMEOUT, |ms| Duration::from_millis(ms.into()))
}

impl From<Decision> for CheckAnswer {
    fn from(decision: Decision) -> CheckAnswer {
        CheckAnswer { degraded: vec![None; decision.results.len()], decision }
    }
}
