//! Sends the checks of a rate-limit layer to the nodes. It distinguishes an outage, in which this process may decide
//! by itself, from overload, in which it must not.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Mutex,
    time::{Duration, Instant},
};

use tracing::{error, warn};

use super::{
    RateLimit,
    denial_cache::DenialCache,
    fallback::{self, TakenTokens},
    problem::Problem,
};
use crate::{
    Answer, Decision, Limit, Onceward,
    calls::{ApiCall, NotSent},
    charges::Charges,
    known_policies::OnOutage,
    limits::check_body,
    lock,
    transport::CHECK,
};

/// How long a lease is renewed. After that, the slot of a response that never ends is freed.
const RENEW_MAX: Duration = Duration::from_secs(3_600);
/// The most times that a check is sent to each URL.
const ROUNDS_MAX: usize = 3;
/// How long a check is repeated while nodes wait for a leader. It is a policy's default `timeout_ms`, which outlasts an
/// election.
const ELECTION_WAIT: Duration = Duration::from_secs(2);
/// The shortest interval between two log messages of the same kind.
const LOG_EVERY: Duration = Duration::from_secs(5);

pub(super) struct LimitChecker {
    pub onceward: Onceward,
    refusals: Mutex<DenialCache>,
    outages: LogThrottle,
    overloads: LogThrottle,
    mistakes: LogThrottle,
}

/// What a check means for its request, unless that gets 503.
#[allow(clippy::large_enum_variant, reason = "it is never stored, and the large variant is the usual one")]
pub(super) enum Verdict {
    Refused(Decision),
    Admitted(Admitted),
}

#[derive(Default)]
pub(super) struct Admitted {
    /// The nodes' decision. It is `None` in an outage, and if no limit applies.
    pub decision: Option<Decision>,
    /// What the request has to settle or refund, if anything.
    pub charges: Option<Charges>,
    /// What the fallback has counted. It is `None` unless the fallback has decided.
    pub taken: Option<TakenTokens>,
}

enum CheckOutcome {
    Answered(Answer),
    /// No node responds at all. It has the nodes with their reasons.
    Outage(String),
    /// The nodes or this process are overloaded.
    Undecided,
}

#[derive(Default)]
struct LogThrottle(Mutex<Option<Instant>>);

impl LimitChecker {
    pub(super) fn new(onceward: &Onceward) -> LimitChecker {
        let (refusals, outages, overloads, mistakes) = Default::default();
        LimitChecker { onceward: onceward.clone(), refusals, outages, overloads, mistakes }
    }

    /// Checks a request's limits with the options of its `layer`.
    pub(super) async fn check(
        &self,
        layer: &RateLimit,
        limits: &[Limit<'_>],
        lease: Option<Duration>,
    ) -> Result<Verdict, Problem> {
        let (routing_key, mut body) = check_body(limits, None, lease);
        let (cache_key, sent) = (lease.is_none().then(|| body.to_string()), Instant::now());
        let cached = cache_key.as_ref().and_then(|key| lock(&self.refusals).cached_denial(key, sent));
        if let Some(denial) = cached.and_then(|answer| answer.parse_decision()) {
            return Ok(Verdict::Refused(denial));
        }
        let mut charges = Charges::new(&self.onceward, limits, lease, &mut body);
        let mut call = ApiCall::post(&routing_key, CHECK, &body);
        let checked = self.send_check(&mut call, layer.timeout).await;
        let answer = if let CheckOutcome::Answered(answer) = &checked { Some(answer) } else { None };
        let decision = charges.record(limits, &call, answer);
        if let Some((key, answer)) = cache_key.zip(answer) {
            lock(&self.refusals).record(key, answer, sent, Instant::now());
        }
        let (decision, taken) = match (checked, decision) {
            (CheckOutcome::Answered(answer), None) => {
                return Err(self.report_misconfigured(&answer.to_error().to_string()));
            }
            (CheckOutcome::Answered(Answer { status: 503, .. }), _) => {
                return Err(Problem::unavailable("a policy denies while its shard is unavailable"));
            }
            (CheckOutcome::Answered(_), Some(decision)) if !decision.allowed => return Ok(Verdict::Refused(decision)),
            (CheckOutcome::Answered(_), Some(decision)) => {
                charges.keep_renewing(RENEW_MAX);
                let results = limits.iter().zip(&decision.results);
                self.call_hook(
                    results.filter(|(_, it)| it.degraded.as_deref() == Some("allowed")).map(|(limit, _)| limit),
                );
                (Some(decision), None)
            }
            (CheckOutcome::Outage(nodes), _) if self.may_pass_in_outage(layer, limits, &nodes) => {
                let take = || fallback::take(self.onceward.known_policies, limits, Instant::now());
                let taken = match layer.fail_open.is_none().then(take).transpose() {
                    Ok(taken) => taken,
                    Err(refusal) => return Ok(Verdict::Refused(*refusal)),
                };
                self.call_hook(limits.iter());
                (None, taken)
            }
            _ => return Err(Problem::unavailable("the limit can't be checked now")),
        };
        Ok(Verdict::Admitted(Admitted { decision, charges: (!charges.is_empty()).then_some(charges), taken }))
    }

    /// Returns false if a request gets 503 in an outage, and logs what happens to the layer's requests.
    fn may_pass_in_outage(&self, layer: &RateLimit, limits: &[Limit<'_>], nodes: &str) -> bool {
        let known = self.onceward.known_policies;
        let closed = limits.iter().find_map(|limit| match known.on_outage(limit.policy) {
            Some(OnOutage::Deny) => Some((limit.policy, "has on_unavailable: deny")),
            None if layer.holds(limit.policy) => Some((limit.policy, "is in slots or reserve, and has had no result")),
            _ => None,
        });
        if self.outages.is_due() {
            let unchecked = limits.iter().filter(|limit| !fallback::has_numbers(known, limit));
            let unchecked: Vec<_> = unchecked.map(|limit| limit.policy).collect();
            let effect = match (layer.fail_open, closed) {
                (Some(false), _) => "get 503, because fail_open is off".to_owned(),
                (None, Some((policy, why))) => format!("get 503, because the policy {policy} {why}"),
                (None, None) if unchecked.is_empty() => "are counted by this process alone".to_owned(),
                (None, None) if unchecked.len() < limits.len() => {
                    format!("are counted by this process alone, and pass {} unchecked", unchecked.join(", "))
                }
                _ => "pass unchecked".to_owned(),
            };
            warn!(nodes, "no node of Onceward answers, so this limit's requests {effect}");
        }
        layer.fail_open.unwrap_or(closed.is_none())
    }

    fn call_hook<'l>(&self, unchecked: impl Iterator<Item = &'l Limit<'l>>) {
        let Some(hook) = &self.onceward.on_fail_open else { return };
        let policies: Vec<&str> = unchecked.map(|limit| limit.policy).collect();
        if !policies.is_empty() && catch_unwind(AssertUnwindSafe(|| hook(&policies))).is_err() {
            error!("the function of with_on_fail_open has panicked");
        }
    }

    /// Resets a key under these policies. A failure is only logged, and the key keeps its count.
    pub(super) async fn reset(&self, policies: &[String], key: &str, timeout: Duration) {
        let onceward = self.onceward.clone().with_deadline(timeout);
        for policy in policies {
            let answer =
                onceward.call(&ApiCall::post("", "/v1/limits/reset", &Limit::new(policy, key).bucket_json())).await;
            if let Err(error) = answer.and_then(|answer| answer.expect(&[204])) {
                warn!(%error, "a limit was not reset");
            }
        }
    }

    /// Tries each node once. It tries them all again, for up to [`ROUNDS_MAX`] rounds, if none responds although one
    /// of them is alive, or if one has lost its leader in the middle of the check (504) or has waited in vain for one. A
    /// node without a majority doesn't wait.
    async fn send_check(&self, call: &mut ApiCall<'_>, timeout: Duration) -> CheckOutcome {
        call.skips_silent = true;
        let (transport, mut reason) = (&self.onceward.transport, String::new());
        let (liveness, began) = (transport.liveness_counter(), Instant::now());
        for round in 1..=ROUNDS_MAX {
            let (mut last_node, mut is_busy, mut has_retry_after, mut denial) = (None, false, false, None);
            let mut may_be_electing = false;
            for _ in 0..transport.node_count() {
                let sent = Instant::now();
                let tried = self.onceward.try_next_node(&mut last_node, call, timeout).await;
                may_be_electing |=
                    matches!(&tried, Ok(Ok(answer)) if answer.status == 504 || sent.elapsed() >= timeout / 2);
                match tried {
                    Ok(Ok(answer)) if answer.status < 500 => return CheckOutcome::Answered(answer),
                    // The policy fails closed, and this node has no quorum. Another node may still reach one.
                    Ok(Ok(answer)) if answer.parse_decision().is_some() => denial = Some(answer),
                    Ok(Ok(answer)) => (is_busy, reason) = (true, answer.to_error().to_string()),
                    Ok(Err(failure)) if !is_busy => {
                        has_retry_after |= !failure.failed.retry_after.is_zero();
                        reason = failure.failed.reason;
                    }
                    Ok(Err(_)) => {}
                    Err(NotSent::Overloaded) => return self.report_undecided("too many checks are waiting"),
                    Err(NotSent::NoToken(reason)) => return self.report_undecided(&reason),
                }
            }
            if may_be_electing && round < ROUNDS_MAX && began.elapsed() < ELECTION_WAIT {
                continue;
            }
            if let Some(denial) = denial {
                return CheckOutcome::Answered(denial);
            }
            if is_busy {
                break;
            }
            if let Some(nodes) = transport.wait_for_total_outage(liveness).await {
                return CheckOutcome::Outage(nodes);
            }
            if has_retry_after {
                break;
            }
        }
        self.report_undecided(&reason)
    }

    fn report_undecided(&self, reason: &str) -> CheckOutcome {
        if self.overloads.is_due() {
            warn!(reason, "no node of Onceward decides about a limit, so requests get 503");
        }
        CheckOutcome::Undecided
    }

    /// Logs a misconfigured limit and returns a 503. A limit that can never be checked must not let everything pass.
    pub(super) fn report_misconfigured(&self, reason: &str) -> Problem {
        if self.mistakes.is_due() {
            error!(reason, "a limit can't be checked");
        }
        Problem::unavailable("this API has a limit that can't be checked; its owner finds the reason in the log")
    }
}

impl LogThrottle {
    fn is_due(&self) -> bool {
        let mut last = lock(&self.0);
        let is_due = last.is_none_or(|last| last.elapsed() >= LOG_EVERY);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
