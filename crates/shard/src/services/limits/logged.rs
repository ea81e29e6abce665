//! Coordinates a check that one reply from one shard can't decide. The file reads in the order of the steps:
//!
//! 1. A check that spans several shards tries to reserve its cost [`in_memory`] on all leaders at once. That decides
//!    most.
//! 2. It peeks at all its buckets, without taking anything. If one denies, that is the answer.
//! 3. If all have enough, it tries the leaders' memory once more. A busy bucket grants reservations only to checks that
//!    have peeked, because those rarely release them.
//! 4. Otherwise it takes its cost through the log, with the two-phase commit in [`logged`].
//!
//! If only other checks' reservations are in the way, the check releases its own, backs off, and starts again at step
//! 2. It holds nothing while it waits, so checks can't deadlock, and one that is denied in the end never makes another
//! fail. At any step, the policy's `on_unavailable` decides for a shard that is down.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    faults::{self, Fault},
    limits::{
        Allowance, CheckItem, CheckReply, Decision, ItemResult, Mode, NoteRefusal, OnUnavailable, Others, PeekQuery,
        PolicyKind, Refusal,
    },
    query::Query,
    seams::Entropy,
};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{Instrument, error};

use super::{
    CheckAnswer, CheckError, CheckRequest, Degraded, Limits,
    asking::ShardReply,
    attempt::Attempt,
    held::{self, InMemory, Undecided},
    placing::Part,
};
use crate::{
    protocol::outcome::{NotApplied, ServiceError},
    routing::{forward::Check, liveness::Wait},
};

/// The first backoff of a check that waits for other checks' reservations, about as long as most checks take. It
/// doubles each time, so even two seconds of waiting need only about ten tries.
const HOLDS_PAUSE_MIN: Duration = Duration::from_millis(2);

/// An owned copy of a [`CheckRequest`], so that the check can finish in its own task after its client has disconnected.
struct Request {
    mode: Mode,
    items: Vec<CheckItem>,
    request_id: Option<String>,
    deadline: Instant,
}

impl Request {
    fn check<'a>(&'a self, items: &'a [CheckItem]) -> Check<'a> {
        Check { items, request_id: self.request_id.as_deref() }
    }
}

/// The combined result of one step on all shards of a check. The variants are ordered so that the greatest among the
/// shards is the overall result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Allowed,
    /// The cost would fit if other checks released their reservations, so the check should wait and retry.
    AwaitsHolds,
    /// A shard has aborted this attempt, or is busy with an earlier one. The check must start over with a new attempt
    /// id.
    Again,
    Denied,
}

impl Limits {
    async fn peek(&self, shard: ShardId, peek: PeekQuery, wait: Wait) -> ShardReply {
        let query = || self.router.query::<CheckReply>(shard, Query::Peek(peek), wait.answer_by);
        match self.ask(shard, wait, query).await {
            ShardReply::Silent { .. } => ShardReply::Silent { may_have_counted: false },
            ShardReply::Overloaded { .. } => ShardReply::Overloaded { may_have_counted: false },
            reply => reply,
        }
    }
}

/// The state of one check, while this node coordinates it across its shards.
pub(super) struct Run {
    limits: Arc<Limits>,
    request: Request,
    /// How long each call to a shard may take.
    wait_max: Duration,
    attempt: Attempt,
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
    given_back: bool,
    /// The latest result of each item, in the order of the request.
    results: Vec<Option<ItemResult>>,
    degraded: Vec<Option<Degraded>>,
    /// The shards that have failed to reply during this attempt. They are treated as down without another wait.
    silent: Vec<ShardId>,
    /// The results of the last try that failed only because of other checks' reservations. If a later try times out,
    /// these are reported as a denial, so that waiting never makes a check fail open.
    awaiting: Option<Vec<Option<ItemResult>>>,
}

impl Run {
    /// Creates the state for coordinating a check. `undecided` is the result of an earlier try in the leaders' memory,
    /// if there was one.
    pub(super) fn new(
        limits: Arc<Limits>,
        request: CheckRequest<'_>,
        wait_max: Duration,
        reply: Option<ShardReply>,
        undecided: Option<Undecided>,
    ) -> Run {
        let CheckRequest { mode, items, request_id, deadline } = request;
        let request = Request { mode, items: items.to_vec(), request_id: request_id.map(str::to_owned), deadline };
        let count = request.items.len();
        let attempt = Attempt::new(&limits.router, request.check(&request.items));
        let (may_hold_ahead, undecided) = (undecided.is_some() && !attempt.lapses, undecided.unwrap_or_default());
        Run {
            limits,
            request,
            wait_max,
            attempt,
            may_hold_ahead,
            reply,
            held: Vec::new(),
            unsure: Vec::new(),
            given_back: !undecided.may_have_counted,
            results: vec![None; count],
            degraded: vec![None; count],
            silent: undecided.silent,
            awaiting: None,
        }
    }

    /// Returns the deadlines for a call to a shard that starts now.
    fn wait(&self) -> Wait {
        Wait::new(self.wait_max, self.request.deadline)
    }

    /// Runs the check to its end. A multi-shard check always reads its buckets before it takes tokens, and
    /// `peeks_first` makes a check on one shard do that too.
    pub(super) async fn finish(self, mut parts: Vec<Part>, looks_first: bool) -> Result<CheckAnswer, CheckError> {
        if !self.attempt.lapses {
            // The last shard records the decision, so put the shards with fail-closed policies last. The check can't be
            // admitted while such a shard is down, so every admission gets recorded.
            let policies = self.limits.policies.load();
            let denies = |item: &CheckItem| {
                policies.stored(&item.policy).is_some_and(|it| it.spec.on_unavailable == OnUnavailable::Deny)
            };
            parts.sort_by_key(|part| part.items.iter().any(denies));
        }
        if parts.len() == 1 || self.request.mode == Mode::Peek {
            return self.decide(&parts, looks_first).await;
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

    async fn decide(mut self, parts: &[Part], mut looks_first: bool) -> Result<CheckAnswer, CheckError> {
        let entropy = self.limits.context.entropy.clone();
        let mut pauses = Pauses::new(self.wait().answer_by);
        loop {
            let mut verdict = match looks_first {
                true => self.look(parts).await.map_err(|error| told(self.given_back, error))?,
                false => Verdict::Allowed,
            };
            // This injected bug only shows when reservations are released. Ignore the first read's denial, so that
            // tests reach that case often.
            if faults::active(Fault::AbortTwice) && self.awaiting.is_none() && self.request.mode != Mode::Peek {
                verdict = Verdict::Allowed;
            }
            match verdict {
                _ if self.request.mode == Mode::Peek => {}
                Verdict::Allowed => {
                    verdict = match self.take_in_memory(parts).await? {
                        Some(verdict) => verdict,
                        None => self.take(parts).await?,
                    }
                }
                Verdict::Denied => self.note_refusal(parts).await,
                Verdict::AwaitsHolds | Verdict::Again => {}
            }
            match verdict {
                Verdict::Allowed => return Ok(self.answer()),
                Verdict::Denied => return self.denied(),
                Verdict::AwaitsHolds => self.awaiting = Some(self.results.clone()),
                Verdict::Again => {}
            }
            let Some(pause) = pauses.next(Instant::now(), entropy.as_ref()) else {
                return if verdict == Verdict::Again {
                    Err(told(self.given_back, overloaded(false)))
                } else {
                    self.denied()
                };
            };
            sleep(pause).await;
            looks_first = true;
            self.begin_anew();
        }
    }

    /// Prepares another try of the check. It gets a new attempt id, so that shards can recognise and refuse delayed
    /// commands of the old one.
    fn begin_anew(&mut self) {
        self.degraded.fill(None);
        self.silent.clear();
        self.attempt = Attempt::new(&self.limits.router, self.request.check(&self.request.items));
    }

    /// Reads the check's buckets on all its shards concurrently, without taking any tokens.
    async fn look(&mut self, parts: &[Part]) -> Result<Verdict, CheckError> {
        let wait = if self.request.mode == Mode::Peek { self.wait() } else { self.wait().for_first_step() };
        let reply = join_all(parts.iter().map(|part| async {
            if self.silent.contains(&part.shard) {
                return ShardReply::Silent { may_have_counted: false };
            }
            let request_id = self.request.request_id.clone();
            let hold = request_id.is_some().then_some(self.attempt.hold);
            self.limits.peek(part.shard, PeekQuery { items: part.items.clone(), request_id, hold }, wait).await
        }))
        .await;
        let mut verdict = Verdict::Allowed;
        for (part, reply) in parts.iter().zip(reply) {
            let of_part = match reply {
                ShardReply::Decided(decision) => self.note(part, decision, Verdict::Denied),
                ShardReply::AwaitsHolds(decision) => self.note(part, decision, Verdict::AwaitsHolds),
                ShardReply::Refused(refusal) => return Err(CheckError::Refused(refusal)),
                ShardReply::Silent { .. } | ShardReply::Overloaded { .. } if self.awaiting.is_some() => {
                    return Ok(self.await_no_longer());
                }
                ShardReply::Overloaded { .. } | ShardReply::Again => return Err(overloaded(false)),
                ShardReply::Silent { .. } => {
                    self.silent.push(part.shard);
                    self.degrade(part, false, NotApplied::NoQuorum.into())?
                }
            };
            verdict = verdict.max(of_part);
        }
        Ok(verdict)
    }

    /// Logs the denial on the shards whose quota has yet to send its event about a first denial, because a read can't
    /// publish one. If this fails, the next denial tries again.
    async fn note_refusal(&self, parts: &[Part]) {
        let owes =
            |&place: &usize| self.results[place].iter().flat_map(|result| &result.usage).any(|it| it.owes_notice);
        let owing = parts.iter().filter(|part| part.places.iter().any(owes));
        let note = |part: &Part| NoteRefusal { items: part.items.clone() };
        join_all(owing.map(|part| self.limits.router.submit(part.shard, note(part), self.wait().answer_by))).await;
    }

    /// Tries to reserve the cost in the leaders' memory again, now that a read has shown enough tokens everywhere.
    /// Returns `None` if the check needs the log after all.
    async fn take_in_memory(&mut self, parts: &[Part]) -> Result<Option<Verdict>, CheckError> {
        if !self.may_hold_ahead || !self.silent.is_empty() {
            return Ok(None);
        }
        let answer = held::decide(&self.limits.router, parts, Others::HadRoom, self.wait().for_first_step()).await;
        let (decision, otherwise) = match answer.map_err(|error| told(self.given_back, error))? {
            InMemory::Decided(decision) => (decision, Verdict::Denied),
            InMemory::AwaitsHolds(decision) => (decision, Verdict::AwaitsHolds),
            InMemory::Undecided(Undecided { silent, may_have_counted }) => {
                (self.silent, self.given_back) = (silent, self.given_back && !may_have_counted);
                return Ok(None);
            }
        };
        self.results = decision.results.into_iter().map(Some).collect();
        Ok(Some(if decision.allowed { Verdict::Allowed } else { otherwise }))
    }

    /// Takes the cost on all shards or on none, with a two-phase commit through the log. Each shard but the last
    /// reserves its part, and the last one decides.
    async fn take(&mut self, parts: &[Part]) -> Result<Verdict, CheckError> {
        let (mut taken, mut decided_by) = (Vec::with_capacity(parts.len()), None);
        let decider = parts[parts.len() - 1].shard;
        for (number, part) in parts.iter().enumerate() {
            let is_last = number + 1 == parts.len();
            let reply = match self.silent.contains(&part.shard) {
                // This shard has just failed to reply, so treat it as down without waiting again.
                true => ShardReply::Silent { may_have_counted: false },
                false => match self.reply.take() {
                    Some(reply) => reply,
                    None => self.ask(part, decider).await,
                },
            };
            let is_in_doubt = reply.may_have_counted() && is_last && !self.attempt.lapses && !self.holders().is_empty();
            if reply.may_have_counted() && !is_last {
                self.unsure.push(part.shard);
            }
            let verdict = match reply {
                ShardReply::Decided(decision) if decision.allowed => {
                    match is_last {
                        true => decided_by = Some(part.shard),
                        false => self.held.push(part.shard),
                    }
                    // These results assume that the cost is taken, so keep them aside until all shards have allowed it.
                    taken.push((part, decision));
                    continue;
                }
                ShardReply::Decided(decision) => Ok(self.note(part, decision, Verdict::Denied)),
                ShardReply::AwaitsHolds(decision) => Ok(self.note(part, decision, Verdict::AwaitsHolds)),
                ShardReply::Refused(refusal) => Err(CheckError::Refused(refusal)),
                ShardReply::Again => Ok(Verdict::Again),
                ShardReply::Silent { may_have_counted: false } | ShardReply::Overloaded { may_have_counted: false }
                    if self.awaiting.is_some() =>
                {
                    Ok(self.await_no_longer())
                }
                ShardReply::Overloaded { may_have_counted } => Err(overloaded(may_have_counted)),
                ShardReply::Silent { may_have_counted } => self.take_without(part, may_have_counted),
            };
            if verdict != Ok(Verdict::Allowed) {
                // The deciding shard may have admitted the check, so the reservations must not be released. Their
                // shards will ask it for the outcome later.
                if is_in_doubt {
                    return if self.request.mode == Mode::Shadow { verdict } else { Err(overloaded(true)) };
                }
                self.abort().await;
                return verdict.map_err(|error| told(self.given_back, error));
            }
        }
        for (part, decision) in taken {
            self.note(part, decision, Verdict::Allowed);
        }
        self.commit(decided_by).await;
        Ok(Verdict::Allowed)
    }

    fn holders(&self) -> Vec<ShardId> {
        [&self.held[..], &self.unsure].concat()
    }

    async fn ask(&self, part: &Part, decider: ShardId) -> ShardReply {
        let (check, holders) = (self.request.check(&part.items), self.holders());
        if part.shard != decider {
            self.attempt.hold(&self.limits, part.shard, check, decider, self.wait()).await
        } else if holders.is_empty() || self.attempt.lapses {
            self.limits.ask_to_check(decider, check, || self.wait()).await
        } else {
            self.attempt.decide(&self.limits, decider, check, holders, self.wait()).await
        }
    }

    /// Lets the policies' `on_unavailable` decide the items on a shard that is down. A denial becomes an "unknown
    /// outcome" error if that shard may have counted the check.
    fn take_without(&mut self, part: &Part, may_have_counted: bool) -> Result<Verdict, CheckError> {
        let silent = if may_have_counted { ServiceError::Unknown } else { NotApplied::NoQuorum.into() };
        let verdict = self.degrade(part, true, silent.clone())?;
        let denied_by_mode = part.places.iter().any(|place| self.degraded[*place] == Some(Degraded::Denied));
        if denied_by_mode && may_have_counted && self.request.mode != Mode::Shadow {
            return Err(CheckError::Service(silent));
        }
        Ok(verdict)
    }

    /// Decides the items of an unreachable shard as their policies say: by failing open, by failing closed, or from
    /// this node's own share of the limit. It fails with `silent` if this node doesn't know a policy, and refuses items
    /// that the policy could never admit.
    fn degrade(&mut self, part: &Part, take: bool, silent: ServiceError) -> Result<Verdict, CheckError> {
        let policies = self.limits.policies.load();
        let known: Option<Vec<_>> = part.items.iter().map(|item| policies.get(&item.policy)).collect();
        let known = known.ok_or(CheckError::Service(silent))?;
        let mut denied = false;
        for ((place, item), policy) in part.places.iter().zip(&part.items).zip(&known) {
            // Exempt and blocked keys have no bucket, so their results are exact even without the shard, and aren't
            // marked as degraded.
            let Allowance::Limit(terms) = policy.spec.guess(&item.key, &item.options.plan) else { continue };
            let (cost, burst) = (item.cost_among(&part.items), terms.burst());
            if policy.spec.kind == PolicyKind::Slots
                && item.options.lease_us.is_none()
                && self.request.mode != Mode::Peek
            {
                return Err(CheckError::Refused(Refusal::NeedsLease { policy: item.policy.clone() }));
            }
            if policy.spec.never_admits(&terms, cost) {
                let (policy, key) = (item.policy.clone(), item.key.clone());
                return Err(CheckError::Refused(Refusal::CostExceedsBurst { policy, key, cost, burst }));
            }
            denied |= policy.spec.on_unavailable == OnUnavailable::Deny;
            self.degraded[*place] = Some(match policy.spec.on_unavailable {
                OnUnavailable::Local => Degraded::Local,
                OnUnavailable::Allow => Degraded::Allowed,
                OnUnavailable::Deny => Degraded::Denied,
            });
        }
        let nodes = self.limits.context.layout().nodes.len() as u16;
        let results = self.limits.local.decide(&part.items, &known, nodes, take && !denied);
        let allowed = results.iter().all(|result| result.allowed);
        Ok(self.note(part, Decision { allowed, results }, Verdict::Denied))
    }

    /// Stores one shard's results at their items' positions. Returns `Allowed` if that shard allows them, and
    /// `otherwise` if not.
    fn note(&mut self, part: &Part, decision: Decision, otherwise: Verdict) -> Verdict {
        for (place, result) in part.places.iter().zip(decision.results) {
            self.results[*place] = Some(result);
        }
        if decision.allowed { Verdict::Allowed } else { otherwise }
    }

    /// Denies a check that has run out of time while waiting for other checks' reservations, with the last results that
    /// it got.
    fn await_no_longer(&mut self) -> Verdict {
        if let Some(results) = self.awaiting.take() {
            self.results = results;
            self.degraded.fill(None);
        }
        Verdict::Denied
    }

    /// Releases the check's reservations on all shards. A shard that this doesn't reach releases its own later, after
    /// asking the deciding shard. Only under older storage formats does that reservation count as spent.
    async fn abort(&mut self) {
        let (held, unsure) = (std::mem::take(&mut self.held), std::mem::take(&mut self.unsure));
        let abort = |&shard: &ShardId| self.attempt.end_hold(&self.limits.router, shard, false);
        let ended = join_all(held.iter().chain(&unsure).map(abort)).await;
        let (held, unsure) = ended.split_at(held.len());
        let is_back = held.iter().all(|ended| *ended == Some(true)) && unsure.iter().all(Option::is_some);
        self.given_back &= is_back || !self.attempt.lapses;
    }

    /// Commits the check's reservations, usually in the background. It waits for the commit in two cases:
    ///
    /// - No shard has recorded the admission, because the deciding one was down. The others would later release their
    ///   reservations.
    /// - Under an older storage format, the check has a `request_id`, so a refund may follow and must find it
    ///   committed.
    async fn commit(&mut self, decided_by: Option<ShardId>) {
        let (holders, lapses) = (self.holders(), self.attempt.lapses);
        if holders.is_empty() {
            return;
        }
        let commit =
            tokio::spawn(self.attempt.commit(self.limits.router.clone(), holders, decided_by.filter(|_| !lapses)));
        let waits = if lapses { self.request.request_id.is_some() } else { decided_by.is_none() };
        if waits {
            drop(timeout_at(self.wait().answer_by, commit).await);
        }
    }

    fn denied(self) -> Result<CheckAnswer, CheckError> {
        if self.degraded.contains(&Some(Degraded::Denied)) && self.request.mode != Mode::Shadow {
            return Err(told(self.given_back, CheckError::DeniedUnavailable(self.answer())));
        }
        Ok(self.answer())
    }

    fn answer(self) -> CheckAnswer {
        let results: Vec<ItemResult> =
            self.results.into_iter().map(|result| result.expect("every part was noted")).collect();
        let allowed = results.iter().all(|result| result.allowed);
        CheckAnswer { decision: Decision { allowed, results }, degraded: self.degraded }
    }
}

/// Returns the error for a check whose shard is overloaded: "unknown outcome" if the shard may have counted it, and
/// "not applied" otherwise.
pub(super) fn overloaded(may_have_counted: bool) -> CheckError {
    CheckError::Service(if may_have_counted { ServiceError::Unknown } else { NotApplied::Overloaded.into() })
}

/// Turns an error that would claim that nothing was counted into "unknown outcome", unless all of the check's
/// reservations were certainly released.
fn told(given_back: bool, error: CheckError) -> CheckError {
    match error {
        CheckError::Service(_)
        | CheckError::DeniedUnavailable(_)
        | CheckError::Refused(Refusal::NoDate { .. } | Refusal::Misplaced { .. })
            if !given_back =>
        {
            CheckError::Service(ServiceError::Unknown)
        }
        error => error,
    }
}

/// Exponential backoff with jitter, for a check that waits for other checks' reservations to end.
struct Pauses {
    longest: Duration,
    until: Instant,
}

impl Pauses {
    fn new(until: Instant) -> Pauses {
        Pauses { longest: HOLDS_PAUSE_MIN, until }
    }

    /// Returns the next pause, or `None` at the deadline. Half of it is random, so that checks that wait for the same
    /// reservations don't all retry at once.
    fn next(&mut self, now: Instant, entropy: &dyn Entropy) -> Option<Duration> {
        let part = (entropy.nonce() % 1_024) as u32;
        let pause = self.longest / 2 + self.longest / 2 * part / 1_024;
        self.longest *= 2;
        Some(pause.min(self.until.saturating_duration_since(now))).filter(|pause| !pause.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::OsEntropy;

    #[test]
    fn a_check_that_may_have_cost_something_is_not_said_to_be_uncounted() {
        let overloaded = || CheckError::Service(NotApplied::Overloaded.into());
        assert_eq!(told(true, overloaded()), overloaded());
        assert_eq!(told(false, overloaded()), CheckError::Service(ServiceError::Unknown));
        let undated = CheckError::Refused(Refusal::NoDate { time_zone: "UTC".to_owned() });
        assert_eq!(told(false, undated), CheckError::Service(ServiceError::Unknown));
        let refusal = || CheckError::Refused(Refusal::PolicyNotFound { policy: "p".to_owned() });
        assert_eq!(told(false, refusal()), refusal(), "it can never be decided");
    }

    #[test]
    fn a_check_that_waits_for_holds_asks_ten_times_in_two_seconds_and_never_past_its_time() {
        let began = Instant::now();
        let (mut now, until) = (began, began + Duration::from_secs(2));
        let mut pauses = Pauses::new(until);
        let mut asked = 0;
        while let Some(pause) = pauses.next(now, &OsEntropy) {
            now += pause;
            asked += 1;
        }
        assert_eq!(now, until);
        assert!((9..=12).contains(&asked), "{asked}");
    }
}
