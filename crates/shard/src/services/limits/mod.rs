//! Rate-limit checks over any number of shards, all or nothing, and the commands that give tokens back.
//!
//! The leader of a shard answers a check on that shard alone, from memory or after one log entry. A check on several shards is
//! [`held`] in the memory of their leaders. What those ways don't decide is [`logged`], and if a shard doesn't answer there, the
//! policy's `on_unavailable` decides.

pub(crate) mod date;
mod held;
mod leases;
mod logged;
mod placing;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    limits::{
        AheadCommand, Allowance, CheckItem, Decision, Escrow, Mode, Policy, Refusal,
        bounds::{CHECKS_MAX, TIMEOUT_MS_MAX},
    },
    operation::Operation,
};
use tokio::time::Instant;

use self::{
    held::Undecided,
    logged::{Run, Said},
    placing::Placing,
};
use crate::{
    membership::formats,
    routing::{forward::Check, outcome::ServiceError, router::Router},
    services::{
        fallback::LocalBuckets,
        policies::{Known, PolicyView},
    },
    surroundings::Surroundings,
};

/// How long a commit or a give-back is tried. After that the hold lapses, which is safe but stricter.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// A check waits this long for policies that this node doesn't know yet.
const PATIENCE_MAX: Duration = Duration::from_secs(60);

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

/// Decides checks.
pub(crate) struct Limits {
    pub router: Arc<Router>,
    pub surroundings: Arc<Surroundings>,
    pub policies: Arc<PolicyView>,
    pub local: LocalBuckets,
    /// The cluster is known to have a format with holds in memory.
    pub holds_ahead: AtomicBool,
}

impl Limits {
    pub(crate) async fn check(self: &Arc<Self>, request: CheckRequest<'_>) -> Result<CheckAnswer, CheckError> {
        let CheckRequest { mode, items, request_id, deadline } = request;
        let mut placing = Placing::new(&self.router, self.policies.load());
        let mut dates = 0..DATES_MAX;
        loop {
            let said = match placing.only_shard(items).filter(|_| mode != Mode::Peek) {
                Some(shard) => {
                    let deadline = || deadline.min(Instant::now() + patience(&placing.policies, items));
                    Some(self.ask_to_check(shard, Check { items, request_id }, deadline).await)
                }
                None => None,
            };
            let answer = match said {
                Some(Said::Decided(decision)) => return Ok(decision.into()),
                // Boxed, because the usual check needs none of it.
                said => Box::pin(self.decide_in_steps(request, &mut placing, said)).await,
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
                answer => return answer,
            }
        }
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

    /// Asks a shard to decide. The `deadline` is only needed if this node's memory has no answer.
    async fn ask_to_check(&self, shard: ShardId, check: Check<'_>, deadline: impl FnOnce() -> Instant) -> Said {
        let local = self.router.local(shard).filter(|_| check.request_id.is_none());
        if let Some(reply) = local.and_then(|local| local.answer_ahead(check.items, Mode::Enforce)) {
            return reply.into();
        }
        if self.router.quorum_is_lost(shard) {
            return Said::Silent { may_have_counted: false };
        }
        self.router.submit_check(shard, check, deadline()).await.into()
    }

    /// `said` is what the only shard of the check has already said.
    async fn decide_in_steps(
        self: &Arc<Self>,
        request: CheckRequest<'_>,
        placing: &mut Placing<'_>,
        said: Option<Said>,
    ) -> Result<CheckAnswer, CheckError> {
        let (parts, patience) = (placing.parts(request.items), patience(&placing.policies, request.items));
        let mut undecided = Undecided::default();
        if parts.len() > 1 && self.may_hold_ahead(request, &placing.policies) {
            match held::decide(&self.router, &parts, request.deadline.min(Instant::now() + patience)).await {
                Ok(decision) => return Ok(decision.into()),
                Err(known) => undecided = known,
            }
        }
        Box::pin(Run::new(self.clone(), request, patience, said, undecided).finish(parts)).await
    }

    /// Returns whether it is worth asking for holds in memory.
    fn may_hold_ahead(&self, request: CheckRequest<'_>, policies: &Known) -> bool {
        let has_advance = |item: &CheckItem| {
            policies.get(&item.policy).is_none_or(|policy| match policy.spec.guess(item) {
                Allowance::Limit(terms) => {
                    let may_fit = item.cost <= terms.advance() || !policy.spec.more.plans.is_empty();
                    policy.spec.escrow == Escrow::Auto && may_fit
                }
                Allowance::Exempt | Allowance::Deny => true,
            })
        };
        if !self.holds_ahead.load(Ordering::Relaxed) {
            self.holds_ahead.store(formats::of_cluster(&self.router) >= AheadCommand::FORMAT, Ordering::Relaxed);
        }
        request.mode != Mode::Peek
            && request.request_id.is_none()
            && self.holds_ahead.load(Ordering::Relaxed)
            && request.items.iter().all(has_advance)
    }
}

/// Returns how long a check waits for a shard: the smallest timeout of its policies.
fn patience(policies: &Known, items: &[CheckItem]) -> Duration {
    let timeout_ms = |item: &CheckItem| match policies.stored(&item.policy) {
        Some(policy) => Some(policy.spec.timeout_ms),
        None => Policy::rate_in_name(&item.policy).map(|_| TIMEOUT_MS_MAX),
    };
    items.iter().filter_map(timeout_ms).min().map_or(PATIENCE_MAX, |ms| Duration::from_millis(ms.into()))
}

impl From<Decision> for CheckAnswer {
    fn from(decision: Decision) -> CheckAnswer {
        CheckAnswer { degraded: vec![None; decision.results.len()], decision }
    }
}
