//! Coordinates a check that one reply from one shard can't decide. The file reads in the order of the steps:
//!
//! 1. A check that spans several shards tries to reserve its cost [`in_memory`] on all leaders at once, if it has no
//!    `request_id` and its policies allow that. That decides most such checks.
//! 2. It peeks at all its buckets, without taking anything. If one denies, that is the answer.
//! 3. If all have enough and it has tried step 1, it tries the leaders' memory once more. A bucket for which another
//!    check is waiting grants reservations only to checks that have peeked, because those rarely release them.
//! 4. If the leaders can't reserve it in memory, it takes its cost through the log, with the two-phase commit in
//!    [`logged`].
//!
//! If only other checks' reservations are in the way, the check releases its own, backs off, and peeks again. It holds
//! nothing while it waits, so checks can't deadlock, and one that is denied in the end only delays the others. The
//! policy's `on_unavailable` decides for a shard that is down, except that a check that has been waiting is denied if
//! that shard has certainly not counted it.

mod in_memory;
mod logged;

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    faults::{self, Fault},
    limits::{
        CheckItem, CheckMode, CheckReply, Decision, EffectiveRule, Escrow, ItemResult, LimitRefusal, OnUnavailable,
        OtherShardsStatus, PeekQuery, PolicyKind, RecordRefusalCommand,
    },
    query::Query,
    seams::Entropy,
};
use tokio::time::{Instant, sleep};
use tracing::{Instrument, error};

use self::in_memory::{InMemoryOutcome, Undecided};
use super::{
    CheckDecision, CheckError, CheckRequest, CheckResult, Degraded, LimitService,
    attempt::CommitAttempt,
    locator::{BucketLocator, ShardItems},
    must_peek_first,
    shard_call::{ShardReply, overloaded_error},
    shard_timeout,
};
use crate::{
    protocol::outcome::{NotApplied, ServiceError},
    routing::{forward::BorrowedCheck, liveness::CallDeadlines},
    services::policies::PolicySnapshot,
};

/// The first backoff of a check that waits for other checks' reservations, about as long as most checks take. It
/// doubles each time, so even two seconds of waiting need only about ten tries.
const BACKOFF_MIN: Duration = Duration::from_millis(2);

impl LimitService {
    /// Decides a check that spans several shards, that must read its buckets before it takes tokens, or that its one
    /// shard could not decide at once. In the last case, `reply` is that shard's reply.
    pub(super) async fn coordinate_check(
        self: &Arc<Self>,
        request: CheckRequest<'_>,
        locator: &mut BucketLocator<'_>,
        reply: Option<ShardReply>,
    ) -> CheckResult {
        let (parts, wait_max) =
            (locator.group_by_shard(request.items), shard_timeout(&locator.policies, request.items));
        let mut undecided = None;
        if parts.len() > 1 && self.may_hold_ahead(request, &locator.policies) {
            let wait = CallDeadlines::new(wait_max, request.deadline).for_first_step();
            undecided = Some(match in_memory::decide(&self.router, &parts, OtherShardsStatus::Unknown, wait).await? {
                InMemoryOutcome::Decided(decision) => return Ok(decision.into()),
                InMemoryOutcome::AwaitsHolds(_) => Undecided::default(),
                InMemoryOutcome::Undecided(undecided) => undecided,
            });
        }
        let peeks_first = reply.is_none() && must_peek_first(request, &locator.policies);
        Box::pin(
            CheckCoordinator::new(self.clone(), request, wait_max, reply, undecided)
                .run_to_completion(parts, peeks_first),
        )
        .await
    }

    /// Returns whether the leaders can probably reserve the check's cost in memory, as far as this node's copies of the
    /// policies tell. If not, asking them would waste a round trip.
    fn may_hold_ahead(&self, request: CheckRequest<'_>, policies: &PolicySnapshot) -> bool {
        let has_advance = |item: &CheckItem| {
            policies.get(&item.policy).is_none_or(|policy| {
                match policy.spec.resolve_rule_without_assignment(&item.key, &item.options.plan) {
                    EffectiveRule::Limit(effective_limit) => {
                        let may_fit = item.cost <= effective_limit.advance_tokens() || !policy.spec.plans.is_empty();
                        policy.spec.escrow_in_effect() == Escrow::Auto && may_fit
                    }
                    EffectiveRule::Exempt | EffectiveRule::Deny => true,
                }
            })
        };
        request.mode != CheckMode::Peek && request.request_id.is_none() && request.items.iter().all(has_advance)
    }

    async fn peek(&self, shard: ShardId, peek: PeekQuery, wait: CallDeadlines) -> ShardReply {
        let query = || self.router.query::<CheckReply>(shard, Query::Peek(peek), wait.reply_by);
        match self.call_shard(shard, wait, query).await {
            ShardReply::Unavailable { .. } => ShardReply::Unavailable { may_have_counted: false },
            ShardReply::Overloaded { .. } => ShardReply::Overloaded { may_have_counted: false },
            reply => reply,
        }
    }
}

/// An owned copy of a [`CheckRequest`], so that the check can finish in its own task after its client has disconnected.
struct OwnedCheckRequest {
    mode: CheckMode,
    items: Vec<CheckItem>,
    request_id: Option<String>,
    deadline: Instant,
}

impl OwnedCheckRequest {
    fn to_borrowed_check<'a>(&'a self, items: &'a [CheckItem]) -> BorrowedCheck<'a> {
        BorrowedCheck { items, request_id: self.request_id.as_deref() }
    }
}

/// The combined result of one step on all shards of a check. The variants are ordered so that the greatest among the
/// shards is the overall result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StepOutcome {
    Allowed,
    /// The cost would fit if other checks released their reservations, so the check should wait and retry.
    AwaitsHolds,
    /// A shard has aborted this attempt, or is busy with an earlier one. The check must start over with a new attempt
    /// id.
    Retry,
    Denied,
}

/// The state of one check, while this node coordinates it across its shards.
struct CheckCoordinator {
    limits: Arc<LimitService>,
    request: OwnedCheckRequest,
    /// How long each call to a shard may take.
    wait_max: Duration,
    attempt: CommitAttempt,
    /// Whether the check is eligible for reservations in the leaders' memory, which need no log entry.
    may_hold_ahead: bool,
    /// A reply that the check's only shard gave before the coordination began. It is used once, instead of asking
    /// again.
    reply: Option<ShardReply>,
    held: Vec<ShardId>,
    /// The shards that didn't confirm a reservation, but may have made it. They are committed or released like the
    /// others.
    unsure: Vec<ShardId>,
    /// Whether all tokens that this check has reserved and not spent are certain to be released. If not, an error must
    /// not claim that nothing was counted.
    is_all_released: bool,
    /// The latest result of each item, in the order of the request.
    results: Vec<Option<ItemResult>>,
    degraded: Vec<Option<Degraded>>,
    /// The shards that have failed to reply during this attempt. They are treated as down without another wait.
    silent: Vec<ShardId>,
    /// The results of the last try that failed only because of other checks' reservations. If a shard doesn't answer a
    /// later peek or log command, and has certainly not counted it, these are reported as a denial and `on_unavailable`
    /// doesn't apply.
    awaiting: Option<Vec<Option<ItemResult>>>,
}

impl CheckCoordinator {
    /// Creates the state for coordinating a check. `undecided` is the result of an earlier try in the leaders' memory,
    /// if there was one.
    fn new(
        limits: Arc<LimitService>,
        request: CheckRequest<'_>,
        wait_max: Duration,
        reply: Option<ShardReply>,
        undecided: Option<Undecided>,
    ) -> CheckCoordinator {
        let CheckRequest { mode, items, request_id, deadline } = request;
        let request =
            OwnedCheckRequest { mode, items: items.to_vec(), request_id: request_id.map(str::to_owned), deadline };
        let count = request.items.len();
        let attempt = CommitAttempt::new(&limits.router, request.to_borrowed_check(&request.items));
        let (may_hold_ahead, undecided) = (undecided.is_some(), undecided.unwrap_or_default());
        CheckCoordinator {
            limits,
            request,
            wait_max,
            attempt,
            may_hold_ahead,
            reply,
            held: Vec::new(),
            unsure: Vec::new(),
            is_all_released: !undecided.may_have_counted,
            results: vec![None; count],
            degraded: vec![None; count],
            silent: undecided.silent,
            awaiting: None,
        }
    }

    /// Returns the deadlines for a call to a shard that starts now.
    fn call_deadlines(&self) -> CallDeadlines {
        CallDeadlines::new(self.wait_max, self.request.deadline)
    }

    /// Runs the check to its end. A multi-shard check always reads its buckets before it takes tokens, and
    /// `peeks_first` makes a check on one shard do that too.
    async fn run_to_completion(
        self,
        mut parts: Vec<ShardItems>,
        peeks_first: bool,
    ) -> Result<CheckDecision, CheckError> {
        // The last shard records the decision, so put a shard with a fail-closed policy last, if there is one. The
        // check can't be admitted while that shard is down, so its admission is then always recorded.
        let denies = |item: &CheckItem| {
            let policies = self.limits.policies.load();
            policies.get_stored(&item.policy).is_some_and(|it| it.spec.on_unavailable == OnUnavailable::Deny)
        };
        parts.sort_by_key(|part| part.items.iter().any(denies));
        if parts.len() == 1 || self.request.mode == CheckMode::Peek {
            return self.decide(&parts, peeks_first).await;
        }
        // Run in a separate task, so that the reservations are committed or released even if the client disconnects.
        match tokio::spawn(async move { self.decide(&parts, true).await }.in_current_span()).await {
            Ok(answer) => answer,
            Err(panic) => {
                error!(%panic, "a check crashed");
                Err(CheckError::Service(ServiceError::Unknown))
            }
        }
    }

    async fn decide(mut self, parts: &[ShardItems], mut peeks_first: bool) -> Result<CheckDecision, CheckError> {
        let entropy = self.limits.context.entropy.clone();
        let mut backoff = Backoff::new(self.call_deadlines().reply_by);
        loop {
            let mut verdict = match peeks_first {
                true => {
                    self.peek_all(parts).await.map_err(|error| unknown_unless_released(self.is_all_released, error))?
                }
                false => StepOutcome::Allowed,
            };
            // This injected bug only shows when reservations are released. Ignore the first read's denial, so that
            // tests reach that case often.
            if faults::active(Fault::AbortTwice) && self.awaiting.is_none() && self.request.mode != CheckMode::Peek {
                verdict = StepOutcome::Allowed;
            }
            match verdict {
                _ if self.request.mode == CheckMode::Peek => {}
                StepOutcome::Allowed => {
                    verdict = match self.charge_in_memory(parts).await? {
                        Some(verdict) => verdict,
                        None => self.charge_through_log(parts).await?,
                    }
                }
                StepOutcome::Denied => self.log_first_denials(parts).await,
                StepOutcome::AwaitsHolds | StepOutcome::Retry => {}
            }
            match verdict {
                StepOutcome::Allowed => return Ok(self.into_decision()),
                StepOutcome::Denied => return self.into_denial(),
                StepOutcome::AwaitsHolds => self.awaiting = Some(self.results.clone()),
                StepOutcome::Retry => {}
            }
            let Some(delay) = backoff.next(Instant::now(), entropy.as_ref()) else {
                return if verdict == StepOutcome::Retry {
                    Err(unknown_unless_released(self.is_all_released, overloaded_error(false)))
                } else {
                    self.into_denial()
                };
            };
            sleep(delay).await;
            peeks_first = true;
            self.reset_for_retry();
        }
    }

    /// Reads the check's buckets on all its shards concurrently, without taking any tokens.
    async fn peek_all(&mut self, parts: &[ShardItems]) -> Result<StepOutcome, CheckError> {
        let wait = if self.request.mode == CheckMode::Peek {
            self.call_deadlines()
        } else {
            self.call_deadlines().for_first_step()
        };
        let reply = join_all(parts.iter().map(|part| async {
            if self.silent.contains(&part.shard) {
                return ShardReply::Unavailable { may_have_counted: false };
            }
            let request_id = self.request.request_id.clone();
            let hold = request_id.is_some().then_some(self.attempt.hold);
            self.limits.peek(part.shard, PeekQuery { items: part.items.clone(), request_id, hold }, wait).await
        }))
        .await;
        let mut verdict = StepOutcome::Allowed;
        for (part, reply) in parts.iter().zip(reply) {
            let of_part = match reply {
                ShardReply::Decided(decision) => self.record_results(part, decision, StepOutcome::Denied),
                ShardReply::AwaitsHolds(decision) => self.record_results(part, decision, StepOutcome::AwaitsHolds),
                ShardReply::Refused(refusal) => return Err(CheckError::Refused(refusal)),
                ShardReply::Unavailable { .. } | ShardReply::Overloaded { .. } if self.awaiting.is_some() => {
                    return Ok(self.deny_with_last_results());
                }
                ShardReply::Overloaded { .. } | ShardReply::Retry => return Err(overloaded_error(false)),
                ShardReply::Unavailable { .. } => {
                    self.silent.push(part.shard);
                    self.decide_by_fallback(part, false, NotApplied::NoQuorum.into())?
                }
            };
            verdict = verdict.max(of_part);
        }
        Ok(verdict)
    }

    /// Tries to reserve the cost in the leaders' memory again, now that a read has shown enough tokens everywhere.
    /// Returns `None` if the check needs the log after all.
    async fn charge_in_memory(&mut self, parts: &[ShardItems]) -> Result<Option<StepOutcome>, CheckError> {
        if !self.may_hold_ahead || !self.silent.is_empty() {
            return Ok(None);
        }
        let answer = in_memory::decide(
            &self.limits.router,
            parts,
            OtherShardsStatus::HadCapacity,
            self.call_deadlines().for_first_step(),
        )
        .await;
        let (decision, otherwise) =
            match answer.map_err(|error| unknown_unless_released(self.is_all_released, error))? {
                InMemoryOutcome::Decided(decision) => (decision, StepOutcome::Denied),
                InMemoryOutcome::AwaitsHolds(decision) => (decision, StepOutcome::AwaitsHolds),
                InMemoryOutcome::Undecided(Undecided { silent, may_have_counted }) => {
                    (self.silent, self.is_all_released) = (silent, self.is_all_released && !may_have_counted);
                    return Ok(None);
                }
            };
        self.results = decision.results.into_iter().map(Some).collect();
        Ok(Some(if decision.allowed { StepOutcome::Allowed } else { otherwise }))
    }

    /// Logs the denial on the shards whose quota has yet to send its event about a first denial, because a read can't
    /// publish one. If this fails, the next denial tries again.
    async fn log_first_denials(&self, parts: &[ShardItems]) {
        let owes =
            |&position: &usize| self.results[position].iter().flat_map(|result| &result.usage).any(|it| it.owes_notice);
        let owing = parts.iter().filter(|part| part.positions.iter().any(owes));
        let note = |part: &ShardItems| RecordRefusalCommand { items: part.items.clone() };
        join_all(owing.map(|part| self.limits.router.submit(part.shard, note(part), self.call_deadlines().reply_by)))
            .await;
    }

    /// Prepares another try of the check. It gets a new attempt id, so that shards can recognise and refuse delayed
    /// commands of the old one.
    fn reset_for_retry(&mut self) {
        self.degraded.fill(None);
        self.silent.clear();
        self.attempt = CommitAttempt::new(&self.limits.router, self.request.to_borrowed_check(&self.request.items));
    }

    /// Decides the items of an unreachable shard as their policies say: by failing open, by failing closed, or from
    /// this node's own share of the limit. It fails with `silent` if this node doesn't know a policy, and refuses items
    /// that the policy could never admit.
    fn decide_by_fallback(
        &mut self,
        part: &ShardItems,
        take: bool,
        silent: ServiceError,
    ) -> Result<StepOutcome, CheckError> {
        let policies = self.limits.policies.load();
        let known: Option<Vec<_>> = part.items.iter().map(|item| policies.get(&item.policy)).collect();
        let known = known.ok_or(CheckError::Service(silent))?;
        let mut denied = false;
        for ((position, item), policy) in part.positions.iter().zip(&part.items).zip(&known) {
            // The policy alone decides exempt and blocked keys, so they don't need the shard, and aren't marked as
            // degraded.
            let EffectiveRule::Limit(_) = policy.spec.resolve_rule_without_assignment(&item.key, &item.options.plan)
            else {
                continue;
            };
            if policy.spec.kind == PolicyKind::Slots
                && item.options.lease_us.is_none()
                && self.request.mode != CheckMode::Peek
            {
                return Err(CheckError::Refused(LimitRefusal::NeedsLease { policy: item.policy.clone() }));
            }
            denied |= policy.spec.on_unavailable == OnUnavailable::Deny;
            self.degraded[*position] = Some(match policy.spec.on_unavailable {
                OnUnavailable::Local => Degraded::Local,
                OnUnavailable::Allow => Degraded::Allowed,
                OnUnavailable::Deny => Degraded::Denied,
            });
        }
        let nodes = self.limits.context.layout().nodes.len() as u16;
        let results = self.limits.local.decide(&part.items, &known, nodes, take && !denied);
        let allowed = results.iter().all(|result| result.allowed);
        Ok(self.record_results(part, Decision { allowed, results }, StepOutcome::Denied))
    }

    /// Stores one shard's results at their items' positions. Returns `Allowed` if that shard allows them, and
    /// `otherwise` if not.
    fn record_results(&mut self, part: &ShardItems, decision: Decision, otherwise: StepOutcome) -> StepOutcome {
        for (position, result) in part.positions.iter().zip(decision.results) {
            self.results[*position] = Some(result);
        }
        if decision.allowed { StepOutcome::Allowed } else { otherwise }
    }

    /// Denies a check that has run out of time while waiting for other checks' reservations, with the last results that
    /// it got.
    fn deny_with_last_results(&mut self) -> StepOutcome {
        if let Some(results) = self.awaiting.take() {
            self.results = results;
            self.degraded.fill(None);
        }
        StepOutcome::Denied
    }

    fn into_denial(self) -> Result<CheckDecision, CheckError> {
        if self.degraded.contains(&Some(Degraded::Denied)) && self.request.mode != CheckMode::Shadow {
            return Err(unknown_unless_released(
                self.is_all_released,
                CheckError::DeniedUnavailable(self.into_decision()),
            ));
        }
        Ok(self.into_decision())
    }

    fn into_decision(self) -> CheckDecision {
        let results: Vec<ItemResult> =
            self.results.into_iter().map(|result| result.expect("every part was noted")).collect();
        let allowed = results.iter().all(|result| result.allowed);
        CheckDecision { decision: Decision { allowed, results }, degraded: self.degraded }
    }
}

/// Turns an error that would claim that nothing was counted into "unknown outcome", unless all of the check's
/// reservations were certainly released. A refusal that no retry can fix, such as an unknown policy, is left as it is.
fn unknown_unless_released(is_all_released: bool, error: CheckError) -> CheckError {
    match error {
        CheckError::Service(_)
        | CheckError::DeniedUnavailable(_)
        | CheckError::Refused(LimitRefusal::NoDate { .. } | LimitRefusal::Misplaced { .. })
            if !is_all_released =>
        {
            CheckError::Service(ServiceError::Unknown)
        }
        error => error,
    }
}

/// Exponential backoff with jitter, for a check that waits for other checks' reservations to end.
struct Backoff {
    longest: Duration,
    until: Instant,
}

impl Backoff {
    fn new(until: Instant) -> Backoff {
        Backoff { longest: BACKOFF_MIN, until }
    }

    /// Returns the next backoff, or `None` at the deadline. Half of it is random, so that checks that wait for the same
    /// reservations don't all retry at once.
    fn next(&mut self, now: Instant, entropy: &dyn Entropy) -> Option<Duration> {
        let part = (entropy.nonce() % 1_024) as u32;
        let delay = self.longest / 2 + self.longest / 2 * part / 1_024;
        self.longest *= 2;
        Some(delay.min(self.until.saturating_duration_since(now))).filter(|delay| !delay.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os_sources::OsEntropy;

    #[test]
    fn error_is_unknown_outcome_if_the_check_may_have_taken_tokens() {
        let overloaded = || CheckError::Service(NotApplied::Overloaded.into());
        assert_eq!(unknown_unless_released(true, overloaded()), overloaded());
        assert_eq!(unknown_unless_released(false, overloaded()), CheckError::Service(ServiceError::Unknown));
        let undated = CheckError::Refused(LimitRefusal::NoDate { time_zone: "UTC".to_owned() });
        assert_eq!(unknown_unless_released(false, undated), CheckError::Service(ServiceError::Unknown));
        let refusal = || CheckError::Refused(LimitRefusal::PolicyNotFound { policy: "p".to_owned() });
        assert_eq!(unknown_unless_released(false, refusal()), refusal(), "it can never be decided");
    }

    #[test]
    fn check_waiting_for_holds_retries_about_ten_times_in_two_seconds_and_stops_at_its_deadline() {
        let began = Instant::now();
        let (mut now, until) = (began, began + Duration::from_secs(2));
        let mut backoff = Backoff::new(until);
        let mut asked = 0;
        while let Some(delay) = backoff.next(now, &OsEntropy) {
            now += delay;
            asked += 1;
        }
        assert_eq!(now, until);
        assert!((9..=12).contains(&asked), "{asked}");
    }
}
