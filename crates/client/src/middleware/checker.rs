//! Sends the checks of a rate-limit layer to the nodes. It distinguishes an outage, in which requests may fail open,
//! from overload, in which they must not.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use tracing::{error, warn};

use super::{denial_cache::DenialCache, problem::Problem};
use crate::{
    Answer, Limit, Onceward,
    calls::{ApiCall, Overloaded},
    leases::CheckLease,
    limits::check_body,
    lock,
    transport::CHECK,
};

/// How long a lease is renewed. After that, the slot of a response that never ends is freed.
const RENEW_MAX: Duration = Duration::from_secs(3_600);
/// The most times that a check is sent to each URL.
const ROUNDS_MAX: usize = 3;
/// The shortest interval between two log messages of the same kind.
const LOG_EVERY: Duration = Duration::from_secs(5);

pub(super) struct LimitChecker {
    onceward: Onceward,
    refusals: Mutex<DenialCache>,
    outages: LogThrottle,
    overloads: LogThrottle,
    mistakes: LogThrottle,
}

pub(super) enum CheckOutcome {
    Answered(Answer),
    /// No node responds at all.
    Outage,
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

    pub(super) async fn check(&self, limits: &[Limit<'_>], timeout: Duration) -> CheckOutcome {
        let (routing_key, body) = check_body(limits, None, None);
        let (text, asked) = (body.to_string(), Instant::now());
        if let Some(refusal) = lock(&self.refusals).cached_denial(&text, asked) {
            return CheckOutcome::Answered(refusal);
        }
        let checked = self.send_check(&mut ApiCall::post(&routing_key, CHECK, &body), timeout).await;
        if let CheckOutcome::Answered(answer) = &checked {
            lock(&self.refusals).record(text, answer, asked, Instant::now());
        }
        checked
    }

    /// Sends a check with a lease. If it is admitted, the lease is stored in `lease`.
    pub(super) async fn check_with_lease(
        &self,
        limits: &[Limit<'_>],
        length: Duration,
        timeout: Duration,
        lease: &mut Option<CheckLease>,
    ) -> CheckOutcome {
        let (asked, routing_key, body) = CheckLease::new(&self.onceward, limits, length);
        let mut call = ApiCall::post(&routing_key, CHECK, &body);
        let checked = self.send_check(&mut call, timeout).await;
        let answer = if let CheckOutcome::Answered(answer) = &checked { Some(answer) } else { None };
        *lease = asked.keep_if_admitted(&call, answer, RENEW_MAX);
        checked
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

    /// Tries each node once. If none responds although one of them is alive, it tries them all again, for up to
    /// [`ROUNDS_MAX`] rounds.
    async fn send_check(&self, call: &mut ApiCall<'_>, timeout: Duration) -> CheckOutcome {
        call.skips_silent = true;
        let (transport, mut reason) = (&self.onceward.transport, String::new());
        let liveness = transport.liveness_counter();
        for _ in 0..ROUNDS_MAX {
            let (mut last_node, mut is_busy, mut has_retry_after, mut denial) = (None, false, false, None);
            for _ in 0..transport.node_count() {
                match self.onceward.try_next_node(&mut last_node, call, timeout).await {
                    Ok(Ok(answer)) if answer.status < 500 => return CheckOutcome::Answered(answer),
                    // The policy fails closed, and this node has no quorum. Another node may still reach one.
                    Ok(Ok(answer)) if answer.parse_decision().is_some() => denial = Some(answer),
                    Ok(Ok(answer)) => (is_busy, reason) = (true, answer.to_error().to_string()),
                    Ok(Err(failure)) if !is_busy => {
                        has_retry_after |= !failure.failed.retry_after.is_zero();
                        reason = failure.failed.reason;
                    }
                    Ok(Err(_)) => {}
                    Err(Overloaded) => return self.report_undecided("too many checks are waiting"),
                }
            }
            if let Some(denial) = denial {
                return CheckOutcome::Answered(denial);
            }
            if is_busy {
                break;
            }
            if let Some(nodes) = transport.wait_for_total_outage(liveness).await {
                if self.outages.is_due() {
                    warn!(nodes, "no node of Onceward answers, so requests pass unchecked unless fail_open is off");
                }
                return CheckOutcome::Outage;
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
