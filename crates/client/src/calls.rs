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
use tokio::sync::watch;

use crate::{
    Answer, Error, Onceward,
    leaders::Leaders,
    lock,
    transport::{BEGIN, CHECK, COMPLETE, Failed, Failure, Kind, Lane, Request, Route, Terms, Tried},
};

/// The type of a completion whose first line is JSON, and whose rest is the body of the response.
pub(crate) const RAW: &str = "application/octet-stream";
/// A longer completion travels alone, and a longer text is sent raw.
pub(crate) const BATCHED_BYTES_MAX: usize = 16 << 10;
/// How long to wait for one node, which may be frozen or cut off.
pub(crate) const TRY_MAX: Duration = Duration::from_millis(2_500);
/// The backoff before a retry is random, up to a limit that starts here and doubles.
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// The highest such limit for nodes. A cluster has new leaders within seconds.
const NODE_BACKOFF_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Call<'a> {
    /// Calls about the same thing go to the node that leads it. Empty for calls that are about nothing in particular.
    about: &'a str,
    method: Method,
    path: &'a str,
    body: Option<String>,
    content_type: &'static str,
    /// How long the node is asked to wait for another attempt. Each try may take that much longer.
    pub wait: Duration,
    pub doubt: Option<&'a Doubt>,
    /// Whether a check fails at once at a node that has been silent for its timeout, instead of waiting for it again.
    pub skips_silent: bool,
    tries: AtomicUsize,
}

/// What a caller that has gone must know about the tries of its call.
#[derive(Default)]
pub(crate) struct Doubt {
    /// It is true while a try may have taken effect without a final response.
    pub is_unclear: AtomicBool,
    /// It has a receiver for each try that is queued or on its way.
    pub in_flight: watch::Sender<()>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(about: &'a str, method: Method, path: &'a str, body: Option<&'a Value>) -> Call<'a> {
        let (body, tries) = (body.map(Value::to_string), AtomicUsize::new(0));
        Call {
            about,
            method,
            path,
            body,
            content_type: "application/json",
            wait: Duration::ZERO,
            doubt: None,
            skips_silent: false,
            tries,
        }
    }

    pub(crate) fn post(about: &'a str, path: &'a str, body: &'a Value) -> Call<'a> {
        Call::new(about, Method::POST, path, Some(body))
    }

    /// Lets this text follow the JSON as it is.
    pub(crate) fn append(self, raw: &str) -> Call<'a> {
        Call { body: self.body.map(|json| [&json, "\n", raw].concat()), content_type: RAW, ..self }
    }

    /// How often it may have reached a node.
    pub(crate) fn tries(&self) -> usize {
        self.tries.load(Relaxed)
    }

    /// `None` if it shares no batch.
    fn kind(&self) -> Option<Kind> {
        match self.path {
            // What a user sends with `Onceward::request` is about nothing, and gets the node's answer as it is.
            _ if self.about.is_empty() => None,
            CHECK => Some(Kind::Check),
            BEGIN if self.wait.is_zero() => Some(Kind::Begin),
            COMPLETE if self.body.as_ref()?.len() <= BATCHED_BYTES_MAX => Some(Kind::Complete),
            _ => None,
        }
    }

    fn lane(&self) -> Lane {
        match self.path {
            BEGIN if self.wait.is_zero() => Lane::Begin,
            BEGIN => Lane::WaitingBegin,
            "/v1/limits/extend" | "/v1/limits/settle" => Lane::Lease,
            "/v1/idempotency/extend" | COMPLETE | "/v1/idempotency/abandon" => Lane::Lease,
            _ => Lane::Other,
        }
    }

    fn set_unclear(&self, is_unclear: bool) -> bool {
        self.doubt.is_some_and(|doubt| doubt.is_unclear.swap(is_unclear, Relaxed))
    }
}

/// The queue of checks is full.
pub(crate) struct Overloaded;

impl Onceward {
    pub(crate) async fn call(&self, call: &Call<'_>) -> Result<Answer, Error> {
        // A request that can't be built, for example with a line break in its token, is worth no try.
        self.transport.request(0, call.method.clone(), call.path, &self.terms(TRY_MAX)).build()?;
        let mut tries =
            Tries::new(self.deadline.saturating_add(call.wait), NODE_BACKOFF_MAX, self.transport.node_count());
        let mut last_node = None;
        loop {
            let was_unclear = call.set_unclear(true);
            // Only requests with the same timeout share a call, so theirs doesn't shrink towards the deadline.
            let left = if call.kind().is_some() { self.deadline } else { tries.left().saturating_sub(call.wait) };
            let tried = self.try_next(&mut last_node, call, left.min(TRY_MAX));
            let failed = match self.transport.within(tries.left(), tried).await {
                Some(Ok(Ok(answer))) if answer.status < 500 => {
                    call.set_unclear(false);
                    return Ok(answer);
                }
                Some(Ok(Ok(answer))) => {
                    call.set_unclear(was_unclear || answer.status != 503);
                    Failed::from(&answer)
                }
                Some(Ok(Err(failure))) => {
                    call.set_unclear(was_unclear || failure.may_have_arrived);
                    failure.failed
                }
                Some(Err(Overloaded)) => return Err(Error::Unavailable("too many checks are waiting".to_owned())),
                None => return Err(Error::Unavailable("no answer before the deadline".to_owned())),
            };
            tries.back_off(failed).await?;
        }
    }

    /// Sends the call once: at first to the node that leads it, and then to the one after `last_node`.
    pub(crate) async fn try_next(
        &self,
        last_node: &mut Option<usize>,
        call: &Call<'_>,
        timeout: Duration,
    ) -> Result<Result<Answer, Failure>, Overloaded> {
        let (nodes, terms) = (self.transport.node_count(), self.terms(timeout));
        let route = match *last_node {
            None => Route::Preferably(self.leaders().first(call.about, nodes)),
            Some(last) => Route::Exactly((last + 1) % nodes),
        };
        call.tries.fetch_add(1, Relaxed);
        let tried = match (call.kind(), &call.body) {
            (Some(kind), Some(body)) => {
                let _in_flight = call.doubt.map(|doubt| doubt.in_flight.subscribe());
                let request =
                    Request { kind, body: body.clone(), route, terms, skips_silent: call.skips_silent, _in_flight };
                match self.transport.enqueue(request).await {
                    // A line of a batch has no room for a large replay.
                    Some((node, Ok(Answer { status: 413, .. }))) if kind == Kind::Begin => {
                        Some(self.send_alone(node, call, timeout).await)
                    }
                    tried => tried,
                }
            }
            _ => Some(self.send_alone(self.transport.node_of(route), call, timeout).await),
        };
        if matches!(tried, None | Some((_, Err(Failure { may_have_arrived: false, .. })))) {
            call.tries.fetch_sub(1, Relaxed);
        }
        let (node, outcome) = tried.ok_or(Overloaded)?;
        *last_node = Some(node);
        if let Ok(answer @ Answer { status: ..500, .. }) = &outcome {
            self.leaders().learn(call.about, node, &answer.headers);
        }
        Ok(outcome)
    }

    async fn send_alone(&self, node: usize, call: &Call<'_>, timeout: Duration) -> Tried {
        let mut request = self.transport.request(node, call.method.clone(), call.path, &self.terms(timeout));
        if let Some(body) = call.body.clone() {
            request = request.header(CONTENT_TYPE, call.content_type).body(body);
        }
        (node, self.transport.call(node, request, timeout + call.wait, call.lane()).await)
    }

    fn terms(&self, timeout: Duration) -> Terms {
        Terms { token: self.token.clone(), timeout }
    }

    fn leaders(&self) -> MutexGuard<'_, Leaders> {
        lock(&self.leaders)
    }
}

/// The tries of one request, with exponential backoff.
pub(crate) struct Tries {
    number: usize,
    end: Instant,
    backoff: Duration,
    backoff_max: Duration,
    servers: usize,
}

impl Tries {
    /// Each of the `servers` is tried once before the first backoff: one that fails says nothing about the next.
    pub(crate) fn new(deadline: Duration, backoff_max: Duration, servers: usize) -> Tries {
        Tries { number: 0, end: Instant::now() + deadline, backoff: BACKOFF_FIRST, backoff_max, servers }
    }

    pub(crate) fn left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    /// Waits until the next try is due. It fails if that would be after the deadline.
    pub(crate) async fn back_off(&mut self, failed: Failed) -> Result<(), Error> {
        self.number += 1;
        let mut pause = Duration::ZERO;
        if self.number >= self.servers {
            // Clients that were told the same time don't come back at the same moment.
            pause = failed.retry_after + random_below(self.backoff.max(failed.retry_after));
            self.backoff = (self.backoff * 2).min(self.backoff_max);
        }
        if pause >= self.left() {
            return Err(Error::Unavailable(failed.reason));
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

fn random_below(bound: Duration) -> Duration {
    // If there is no randomness, the longest pause will do.
    getrandom::u32().map_or(bound, |random| bound.mul_f64(f64::from(random) / f64::from(u32::MAX)))
}
