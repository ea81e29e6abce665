//! Calls to the nodes. Each is retried on one node after the other until it gets a final response.

use std::{
    sync::{
        MutexGuard,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use reqwest::{Method, header::CONTENT_TYPE};
use serde_json::Value;

use crate::{
    Answer, Error, Onceward,
    leaders::LeaderCache,
    lock,
    transport::{
        BEGIN, BatchKind, BatchableRequest, CHECK, COMPLETE, CallOptions, NodeChoice, RetryableError, TrafficClass,
        TransportFailure, TryOutcome, outlasts_shedding,
    },
};

/// The content type of a completion that has JSON in its first line, followed by the raw response body.
pub(crate) const RAW_CONTENT_TYPE: &str = "application/octet-stream";
/// The size limit for batching. A longer completion is sent in its own call, and a longer response body is sent raw.
pub(crate) const BATCHED_BYTES_MAX: usize = 16 << 10;
/// The timeout of one try on one node, which may be frozen or cut off.
pub(crate) const TRY_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The backoff before a retry is random, up to a limit that starts here and doubles.
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// The highest backoff limit for calls to nodes. A cluster elects new leaders within seconds.
const NODE_BACKOFF_MAX: Duration = Duration::from_secs(2);

pub(crate) struct ApiCall<'a> {
    /// The account or limit key that the call is for, by which it is routed to the leader. It is empty if the call has
    /// none.
    routing_key: &'a str,
    method: Method,
    path: &'a str,
    body: Option<String>,
    content_type: &'static str,
    /// How long the node should wait for a message or an outcome. Each try's timeout is extended by that much.
    pub wait: Duration,
    /// Is true while a try is in flight, and stays so if one may have taken effect without a final response. It outlives
    /// the call, for cleaning up after a caller that is cancelled.
    pub is_outcome_unknown: Option<&'a AtomicBool>,
    /// Whether to fail at once, instead of waiting again, at a node that has already been silent for the check's whole
    /// timeout.
    pub skips_silent: bool,
    tries: AtomicUsize,
}

impl<'a> ApiCall<'a> {
    pub(crate) fn new(routing_key: &'a str, method: Method, path: &'a str, body: Option<&'a Value>) -> ApiCall<'a> {
        let (body, tries) = (body.map(Value::to_string), AtomicUsize::new(0));
        ApiCall {
            routing_key,
            method,
            path,
            body,
            content_type: "application/json",
            wait: Duration::ZERO,
            is_outcome_unknown: None,
            skips_silent: false,
            tries,
        }
    }

    pub(crate) fn post(routing_key: &'a str, path: &'a str, body: &'a Value) -> ApiCall<'a> {
        ApiCall::new(routing_key, Method::POST, path, Some(body))
    }

    /// Appends raw text to the JSON body, after a newline.
    pub(crate) fn with_raw_body_suffix(self, raw: &str) -> ApiCall<'a> {
        ApiCall { body: self.body.map(|json| [&json, "\n", raw].concat()), content_type: RAW_CONTENT_TYPE, ..self }
    }

    /// Returns the number of tries that may have reached a node.
    pub(crate) fn tries(&self) -> usize {
        self.tries.load(Relaxed)
    }

    /// Returns the kind of batch that the call can join, or `None` if it must be sent alone.
    fn batch_kind(&self) -> Option<BatchKind> {
        match self.path {
            // A call from `Onceward::request` has no routing key. It isn't batched, so that the user gets the node's
            // response unchanged.
            _ if self.routing_key.is_empty() => None,
            CHECK => Some(BatchKind::Check),
            BEGIN if self.wait.is_zero() => Some(BatchKind::Begin),
            COMPLETE if self.body.as_ref()?.len() <= BATCHED_BYTES_MAX => Some(BatchKind::Complete),
            _ => None,
        }
    }

    fn traffic_class(&self) -> TrafficClass {
        match self.path {
            BEGIN if self.wait.is_zero() => TrafficClass::Begin,
            BEGIN => TrafficClass::WaitingBegin,
            _ if !self.wait.is_zero() => TrafficClass::LongPoll,
            "/v1/limits/extend" | "/v1/limits/settle" | "/v1/limits/refund" => TrafficClass::Lease,
            "/v1/idempotency/extend" | COMPLETE | "/v1/idempotency/abandon" => TrafficClass::Lease,
            _ => TrafficClass::Other,
        }
    }

    fn set_outcome_unknown(&self, is_unclear: bool) -> bool {
        self.is_outcome_unknown.is_some_and(|flag| flag.swap(is_unclear, Relaxed))
    }
}

/// Why a try was not sent to any node.
pub(crate) enum NotSent {
    /// The queue of checks is full.
    Overloaded,
    /// The token's function has failed for this reason.
    NoToken(String),
}

impl Onceward {
    pub(crate) async fn call(&self, call: &ApiCall<'_>) -> Result<Answer, Error> {
        // Fail at once if the request can't be built, for example because its token has a line break.
        let call_options = CallOptions { token: self.token.fixed(), timeout: TRY_TIMEOUT };
        self.transport.request(0, call.method.clone(), call.path, &call_options).build()?;
        let mut tries =
            RetryState::new(self.deadline.saturating_add(call.wait), NODE_BACKOFF_MAX, self.transport.node_count());
        let mut last_node = None;
        loop {
            let was_unclear = call.set_outcome_unknown(true);
            // Only requests with the same timeout share a batch, so a batchable call's timeout doesn't shrink as its
            // deadline approaches.
            let left =
                if call.batch_kind().is_some() { self.deadline } else { tries.time_left().saturating_sub(call.wait) };
            let tried = self.try_next_node(&mut last_node, call, left.min(TRY_TIMEOUT));
            let mut failed = match self.transport.timeout_after(tries.time_left(), tried).await {
                Some(Ok(Ok(answer))) if !answer.is_retryable(call.path) => {
                    call.set_outcome_unknown(was_unclear);
                    return Ok(answer);
                }
                Some(Ok(Ok(answer))) => {
                    call.set_outcome_unknown(was_unclear || answer.may_have_applied());
                    RetryableError::from(&answer)
                }
                Some(Ok(Err(failure))) => {
                    call.set_outcome_unknown(was_unclear || failure.may_have_arrived);
                    failure.failed
                }
                Some(Err(NotSent::NoToken(reason))) => {
                    call.set_outcome_unknown(was_unclear);
                    if !outlasts_shedding(call.path) {
                        return Err(Error::local("invalid_token", reason));
                    }
                    RetryableError { retry_after: Duration::ZERO, reason }
                }
                Some(Err(NotSent::Overloaded)) => {
                    return Err(Error::Unavailable("too many checks are waiting".to_owned()));
                }
                None => return Err(Error::Unavailable("no answer before the deadline".to_owned())),
            };
            if outlasts_shedding(call.path) {
                // A balancer's `Retry-After` can be far longer than its shedding, and than a lease. Jitter doubles this.
                failed.retry_after = failed.retry_after.min(NODE_BACKOFF_MAX / 2);
            }
            tries.back_off(failed).await?;
        }
    }

    /// Makes one try of the call. The first try goes to the known leader, and each later one to the node after
    /// `last_node`.
    pub(crate) async fn try_next_node(
        &self,
        last_node: &mut Option<usize>,
        call: &ApiCall<'_>,
        timeout: Duration,
    ) -> Result<Result<Answer, TransportFailure>, NotSent> {
        let token = self.current_token().await.map_err(NotSent::NoToken)?;
        let (nodes, call_options) = (self.transport.node_count(), CallOptions { token, timeout });
        let route = match *last_node {
            None => NodeChoice::Preferably(self.leaders().preferred_node(call.routing_key, nodes)),
            Some(last) => NodeChoice::Exactly((last + 1) % nodes),
        };
        call.tries.fetch_add(1, Relaxed);
        let tried = match (call.batch_kind(), &call.body) {
            (Some(kind), Some(body)) => {
                let request = BatchableRequest {
                    kind,
                    body: body.clone(),
                    route,
                    call_options: call_options.clone(),
                    skips_silent: call.skips_silent,
                };
                match self.transport.enqueue(request).await {
                    // A large stored response doesn't fit into a line of a batch, so fetch it with a single call.
                    Some((node, Ok(Answer { status: 413, .. }))) if kind == BatchKind::Begin => {
                        Some(self.send_unbatched(node, call, &call_options).await)
                    }
                    tried => tried,
                }
            }
            _ => Some(self.send_unbatched(self.transport.choose_node(route), call, &call_options).await),
        };
        if matches!(tried, None | Some((_, Err(TransportFailure { may_have_arrived: false, .. })))) {
            call.tries.fetch_sub(1, Relaxed);
        }
        let (node, outcome) = tried.ok_or(NotSent::Overloaded)?;
        *last_node = Some(node);
        if let Ok(answer) = &outcome
            && !answer.is_retryable(call.path)
        {
            self.leaders().update_from_headers(call.routing_key, node, &answer.headers);
        }
        Ok(outcome)
    }

    async fn send_unbatched(&self, node: usize, call: &ApiCall<'_>, call_options: &CallOptions) -> TryOutcome {
        let mut request = self.transport.request(node, call.method.clone(), call.path, call_options);
        if let Some(body) = call.body.clone() {
            request = request.header(CONTENT_TYPE, call.content_type).body(body);
        }
        (node, self.transport.call(node, request, call_options.timeout + call.wait, call.traffic_class()).await)
    }

    fn leaders(&self) -> MutexGuard<'_, LeaderCache> {
        lock(&self.leaders)
    }
}

/// The retry state of one request: its deadline and its exponential backoff.
pub(crate) struct RetryState {
    number: usize,
    end: Instant,
    backoff: Duration,
    backoff_max: Duration,
    servers: usize,
}

impl RetryState {
    /// Creates the state. Each of the `servers` is tried once before the first backoff, because one server's failure
    /// says nothing about the next.
    pub(crate) fn new(deadline: Duration, backoff_max: Duration, servers: usize) -> RetryState {
        RetryState { number: 0, end: Instant::now() + deadline, backoff: BACKOFF_FIRST, backoff_max, servers }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    /// Waits until the next try is due. Fails if that would be after the deadline.
    pub(crate) async fn back_off(&mut self, failed: RetryableError) -> Result<(), Error> {
        self.number += 1;
        let mut delay = Duration::ZERO;
        if self.number >= self.servers {
            // Add jitter, so that clients with the same `Retry-After` don't all retry at the same moment.
            delay = failed.retry_after + random_below(self.backoff.max(failed.retry_after));
            self.backoff = (self.backoff * 2).min(self.backoff_max);
        }
        if delay >= self.time_left() {
            return Err(Error::Unavailable(failed.reason));
        }
        tokio::time::sleep(delay).await;
        Ok(())
    }
}

fn random_below(bound: Duration) -> Duration {
    // If no randomness is available, use the longest backoff.
    getrandom::u32().map_or(bound, |random| bound.mul_f64(f64::from(random) / f64::from(u32::MAX)))
}
