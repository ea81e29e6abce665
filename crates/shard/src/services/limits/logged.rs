//! Decides a check in steps through the log. If a shard is down, the policy's `on_unavailable` decides.
//!
//! A check on several shards first reads all of them, without taking anything: if one denies, that is the answer.
//! Otherwise it may be [`held`] in memory after all. If not, all shards but the last hold the cost, the last one
//! decides, and the holds are committed after the answer. If this node dies or doesn't learn the decision, the leaders
//! of the shards [end the holds](super::overdue) as the last shard has decided.
//!
//! If only the holds of other checks are in the way, the check releases its own holds and reads again after a pause,
//! until the others are settled. Then it starts over. So a check that is denied in the end never makes another one
//! fail.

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

/// The first pause while other checks hold the missing tokens: about as long as most checks take. Each pause is twice
/// as long as the last, so even a check with two seconds to wait asks only about ten times.
const HOLDS_PAUSE_MIN: Duration = Duration::from_millis(2);

/// A [`CheckRequest`] that may outlive its caller.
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

/// The result of reading all parts, or of taking from them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Allowed,
    /// Only the holds of other checks are in the way.
    AwaitsHolds,
    /// Only a new attempt can be decided.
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

/// A running check.
pub(super) struct Run {
    limits: Arc<Limits>,
    request: Request,
    /// How long a shard may take to answer.
    wait_max: Duration,
    attempt: Attempt,
    /// The check has asked for holds in memory, and may do so again.
    may_hold_ahead: bool,
    /// What the only shard of the check has said before this run began.
    reply: Option<ShardReply>,
    held: Vec<ShardId>,
    /// It is unknown whether these shards have taken the hold.
    unsure: Vec<ShardId>,
    /// Whether everything that was held and not spent has come back, or is certain to.
    given_back: bool,
    /// The latest result of each item.
    results: Vec<Option<ItemResult>>,
    degraded: Vec<Option<Degraded>>,
    /// Shards that have not answered this attempt, and are not waited for again.
    silent: Vec<ShardId>,
    /// The results from when holds of other checks were in the way. If there is no time for a newer answer, these are
    /// the answer and `on_unavailable` doesn't apply.
    awaiting: Option<Vec<Option<ItemResult>>>,
}

impl Run {
    /// `undecided` is what the check has learnt if it has asked for holds in memory.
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

    /// The wait for a shard that is asked now.
    fn wait(&self) -> Wait {
        Wait::new(self.wait_max, self.request.deadline)
    }

    /// With `looks_first`, even a check on a single shard reads before it takes.
    pub(super) async fn finish(self, mut parts: Vec<Part>, looks_first: bool) -> Result<CheckAnswer, CheckError> {
        if !self.attempt.lapses {
            // If possible, a shard decides that the check can't be admitted without. So every admission is recorded.
            let policies = self.limits.policies.load();
            let denies = |item: &CheckItem| {
                policies.stored(&item.policy).is_some_and(|it| it.spec.on_unavailable == OnUnavailable::Deny)
            };
            parts.sort_by_key(|part| part.items.iter().any(denies));
        }
        if parts.len() == 1 || self.request.mode == Mode::Peek {
            return self.decide(&parts, looks_first).await;
        }
        // In a task of its own, so that its holds are settled even if the client disconnects.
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
            // The seeded fault only shows in aborted holds, and heeding the first look makes those rare.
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

    /// Starts over with a new attempt id, so that late commands of the old attempt are recognised as aborted.
    fn begin_anew(&mut self) {
        self.degraded.fill(None);
        self.silent.clear();
        self.attempt = Attempt::new(&self.limits.router, self.request.check(&self.request.items));
    }

    /// Reads all parts at once, without taking anything.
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

    /// Has the first refusal of a quota told, which a read can't do. If that fails, the next refusal tries again.
    async fn note_refusal(&self, parts: &[Part]) {
        let owes =
            |&place: &usize| self.results[place].iter().flat_map(|result| &result.usage).any(|it| it.owes_notice);
        let owing = parts.iter().filter(|part| part.places.iter().any(owes));
        let note = |part: &Part| NoteRefusal { items: part.items.clone() };
        join_all(owing.map(|part| self.limits.router.submit(part.shard, note(part), self.wait().answer_by))).await;
    }

    /// Saves the entries of a check whose holds were refused only because it had not looked. `None`: it needs the log.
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

    /// Takes from all parts, or from none. All but the last are held first; the last one decides.
    async fn take(&mut self, parts: &[Part]) -> Result<Verdict, CheckError> {
        let (mut taken, mut decided_by) = (Vec::with_capacity(parts.len()), None);
        let decider = parts[parts.len() - 1].shard;
        for (number, part) in parts.iter().enumerate() {
            let is_last = number + 1 == parts.len();
            let reply = match self.silent.contains(&part.shard) {
                // It didn't answer a moment ago, so don't wait for it again.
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
                    // Reported only if all parts allow.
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
                // The last shard may have admitted the check, so the holds stay until their shards have asked there.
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

    /// Decides a part whose shard didn't answer, or returns the error that ends the check.
    fn take_without(&mut self, part: &Part, may_have_counted: bool) -> Result<Verdict, CheckError> {
        let silent = if may_have_counted { ServiceError::Unknown } else { NotApplied::NoQuorum.into() };
        let verdict = self.degrade(part, true, silent.clone())?;
        let denied_by_mode = part.places.iter().any(|place| self.degraded[*place] == Some(Degraded::Denied));
        if denied_by_mode && may_have_counted && self.request.mode != Mode::Shadow {
            return Err(CheckError::Service(silent));
        }
        Ok(verdict)
    }

    /// Decides a part by its policies' `on_unavailable`. Fails if a policy isn't known here, or if a cost is greater
    /// than the policy ever admits.
    fn degrade(&mut self, part: &Part, take: bool, silent: ServiceError) -> Result<Verdict, CheckError> {
        let policies = self.limits.policies.load();
        let known: Option<Vec<_>> = part.items.iter().map(|item| policies.get(&item.policy)).collect();
        let known = known.ok_or(CheckError::Service(silent))?;
        let mut denied = false;
        for ((place, item), policy) in part.places.iter().zip(&part.items).zip(&known) {
            // Exempt and blocked keys are decided by the policy alone, so the shard isn't needed.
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

    /// Stores the results of a part. Returns `otherwise` if the part isn't allowed.
    fn note(&mut self, part: &Part, decision: Decision, otherwise: Verdict) -> Verdict {
        for (place, result) in part.places.iter().zip(decision.results) {
            self.results[*place] = Some(result);
        }
        if decision.allowed { Verdict::Allowed } else { otherwise }
    }

    /// There was no time for a newer answer, so the last one counts.
    fn await_no_longer(&mut self) -> Verdict {
        if let Some(results) = self.awaiting.take() {
            self.results = results;
            self.degraded.fill(None);
        }
        Verdict::Denied
    }

    /// Gives the holds back. One that this doesn't reach comes back when its shard has asked the last one, unless it
    /// lapses.
    async fn abort(&mut self) {
        let (held, unsure) = (std::mem::take(&mut self.held), std::mem::take(&mut self.unsure));
        let abort = |&shard: &ShardId| self.attempt.end_hold(&self.limits.router, shard, false);
        let ended = join_all(held.iter().chain(&unsure).map(abort)).await;
        let (held, unsure) = ended.split_at(held.len());
        let is_back = held.iter().all(|ended| *ended == Some(true)) && unsure.iter().all(Option::is_some);
        self.given_back &= is_back || !self.attempt.lapses;
    }

    /// Commits the holds in the background. The check waits for that if no shard has recorded its admission, unless its
    /// holds would lapse as spent anyway and no refund can ask for them.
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

/// The error of a check whose shard is too busy.
pub(super) fn overloaded(may_have_counted: bool) -> CheckError {
    CheckError::Service(if may_have_counted { ServiceError::Unknown } else { NotApplied::Overloaded.into() })
}

/// The error that the client gets. Unless everything was certainly returned, it must not say that nothing was counted.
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

/// The pauses of a check that waits for the holds of other checks.
struct Pauses {
    longest: Duration,
    until: Instant,
}

impl Pauses {
    fn new(until: Instant) -> Pauses {
        Pauses { longest: HOLDS_PAUSE_MIN, until }
    }

    /// The next pause; `None` when time is up. Half of it is random, so that checks waiting for the same holds don't
    /// return at the same moment.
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
