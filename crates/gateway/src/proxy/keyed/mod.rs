//! Requests with an idempotency key. The API is called once, by this node. The call goes on if the client leaves, and
//! retries get its answer.

mod answer;
mod budget;
mod event;
mod fingerprint;
mod relay;

use std::{convert::Infallible, mem, sync::Arc, time::Duration};

use answer::{ApiAnswer, replay};
use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header},
    response::Response,
};
pub use budget::ResponseBudget;
use bytes::Bytes;
pub use fingerprint::Fingerprints;
use onceward_core::{
    faults::{self, Fault},
    format::Capability,
    gates::{DEFAULT_KEY_HEADER, GateName, GateSpec, KeyedSpec},
    idempotency::{AbandonCommand, Account, CompleteCommand, CompleteReply, ExtendCommand, Key, Publishing},
};
use onceward_http::{
    bounds::DEADLINE_MS_MAX,
    problem::{Code, Problem},
};
use onceward_shard::{BeginAnswer, BeginRequest, ServiceError};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use tracing::warn;

use super::{
    headers,
    leases::Tab,
    silence::Idling,
    upstreams::{CallError, Target, request_to},
};
use crate::{
    Gateway,
    bounds::{CALL_LEASE_MS, REPEAT_FOR, RETRY_WAIT_MS},
};

/// The API can store it with what it does: a smaller one comes from an earlier call.
const TOKEN: HeaderName = HeaderName::from_static("onceward-token");

const DEADLINE: Duration = Duration::from_millis(DEADLINE_MS_MAX);
/// A record has this much of its path. It never has the query, which may hold secrets.
const PATH_CHARS_KEPT: usize = 200;
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// A request to the API.
pub struct ApiRequest {
    pub method: Method,
    pub uri: Uri,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// A request with its key.
pub struct KeyedRequest {
    pub gateway: Arc<Gateway>,
    pub gate: GateName,
    pub spec: KeyedSpec,
    pub account: Account,
    pub key: Key,
    /// Identifies this attempt, so that a lost answer to `begin` costs nothing.
    pub attempt: String,
    pub fingerprints: Fingerprints,
    pub(super) target: Target,
    /// How long the API may be silent within the body of its answer.
    pub idle_timeout: Duration,
    pub request: ApiRequest,
}

type Client = oneshot::Sender<Result<Response, Problem>>;

/// The key of a request. The errors have the titles of the IETF draft
/// (<https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>).
pub fn key_of(gate: &GateSpec, headers: &HeaderMap, required: bool) -> Result<Option<Key>, Problem> {
    let mut values = headers.get_all(gate.key_header()).iter();
    let value = match (values.next(), values.next()) {
        (None, _) if required => {
            return Err(Problem::invalid(
                "Idempotency-Key is missing: send one that is new for each operation, and the same again with each retry",
            ));
        }
        (None, _) => return Ok(None),
        (Some(_), Some(_)) => return Err(Problem::invalid("the request has more than one Idempotency-Key")),
        (Some(value), None) => str::from_utf8(value.as_bytes()).unwrap_or("\u{0}"),
    };
    Key::parse(value).map(Some).map_err(|error| Problem::invalid(format!("Idempotency-Key {error}")))
}

/// The errors about keys are written for the usual header. This puts the gate's own in its place.
pub fn with_header_of(gate: &GateSpec, problem: Problem) -> Problem {
    Problem { detail: problem.detail.replace(DEFAULT_KEY_HEADER, gate.key_header()), ..problem }
}

/// A tunnel has no answer that could be stored.
pub fn check_kind(request: &HeaderMap) -> Result<(), Problem> {
    match headers::is_upgrade(request) {
        true => Err(Problem::invalid("an Idempotency-Key can't be used with upgrades to WebSocket")),
        false => Ok(()),
    }
}

impl KeyedRequest {
    /// Does everything that the request needs, also after the client has its answer or has left.
    pub async fn run(mut self, tab: Option<Tab>, client: Client) {
        if faults::active(Fault::CallBeforeBegin) {
            let _ = self.call(0, None).await;
        }
        let mut begun = self.begin().await;
        if matches!(begun, Ok(BeginAnswer::FingerprintMismatch)) {
            mem::swap(&mut self.fingerprints.current, &mut self.fingerprints.other);
            begun = self.begin().await;
        }
        // Unless the API is called, the leases cost nothing. They end before the client has its answer.
        let tab = tab.filter(|_| matches!(begun, Ok(BeginAnswer::Started { .. })));
        let answer = match begun {
            Ok(BeginAnswer::Started { token, .. }) => return self.work(token, tab, client).await,
            Ok(BeginAnswer::Completed(done)) => replay(done.response, &self.request.headers),
            // An attempt is only retired after its last `begin`.
            Ok(BeginAnswer::InProgress { .. } | BeginAnswer::Retired) => Err(outstanding()),
            Ok(BeginAnswer::Indeterminate) => Err(Problem::new(
                Code::Indeterminate,
                "an earlier request with this Idempotency-Key ended without an answer: it may or may not have been done, \
                 and a person or the API's own records must decide",
            )),
            Ok(BeginAnswer::FingerprintMismatch) => Err(Problem::new(
                Code::FingerprintMismatch,
                "Idempotency-Key is already used: it belongs to a request with another gate, method, path or body",
            )),
            Err(error @ (ServiceError::Unavailable { .. } | ServiceError::NeedsUpgrade { .. })) => {
                Err(Problem::unavailable(error.to_string()))
            }
            Err(ServiceError::Unknown) => {
                let _ = client.send(Err(Problem::unavailable("not applied: the API was not called")));
                return self.free_unclear().await;
            }
        };
        // If the receiver is gone, so is the client.
        let _ = client.send(answer);
    }

    /// Repeats a `begin` whose answer is lost. The result is unknown if one of them may have got the key, or may still
    /// get it.
    async fn begin(&self) -> Result<BeginAnswer, ServiceError> {
        let until = Instant::now() + DEADLINE;
        let mut is_unclear = false;
        loop {
            match self.gateway.api.service.begin(self.beginning(RETRY_WAIT_MS)).await {
                Err(ServiceError::Unknown) => is_unclear = true,
                Err(ServiceError::Unavailable { .. }) if is_unclear => {}
                answer => return answer,
            }
            if Instant::now() >= until {
                return Err(ServiceError::Unknown);
            }
            sleep(REPEAT_PAUSE).await;
        }
    }

    fn beginning(&self, wait_ms: u64) -> BeginRequest {
        BeginRequest {
            account: self.account.clone(),
            key: self.key.clone(),
            fingerprint: self.fingerprints.current.clone(),
            ttl_ms: self.spec.ttl_ms,
            lease_ms: CALL_LEASE_MS,
            on_lease_expiry: self.spec.on_lease_expiry,
            attempt_id: Some(self.attempt.clone()),
            wait_ms,
            deadline: Instant::now() + DEADLINE,
            request: Some(format!("{} {:.PATH_CHARS_KEPT$}", self.request.method, self.request.uri.path())),
        }
    }

    /// The API was not called, but the key may be held for it. Otherwise retries would wait for nothing.
    async fn free_unclear(&self) {
        let until = Instant::now() + REPEAT_FOR;
        while Instant::now() < until {
            match self.gateway.api.service.begin(self.beginning(0)).await {
                Ok(BeginAnswer::Started { token, .. }) => return self.free(token).await,
                Ok(_) => return,
                Err(_) => sleep(REPEAT_PAUSE).await,
            }
        }
    }

    async fn work(&self, token: u64, tab: Option<Tab>, client: Client) {
        let result = match self.holding(token, self.call(token, tab)).await {
            Ok(answer) if self.spec.is_freed_by(answer.status.as_u16()) => {
                self.free(token).await;
                Ok(answer.into())
            }
            Ok(answer) if matches!(answer.status.as_u16(), 502..=504) => Err(self.lose(token).await),
            Ok(answer) if answer.is_stream() => return self.stream(token, answer, client).await,
            Ok(answer) => {
                let command = self.completion(token, &answer);
                // The client gets the answer afterwards, so that no retry gets another one.
                let tell = |stored: Result<(), Problem>| drop(client.send(stored.map(|()| answer.into())));
                return self.holding(token, self.complete(command, tell)).await;
            }
            Err(CallError::Lost | CallError::BrokenRequest) => Err(self.lose(token).await),
            Err(CallError::Unmetered) => {
                self.lose(token).await;
                Err(CallError::Unmetered.into())
            }
            Err(CallError::NotSent) => {
                self.free(token).await;
                Err(CallError::NotSent.into())
            }
        };
        let _ = client.send(result);
    }

    /// Passes an answer on as it comes. The client sees its end only if it is stored.
    async fn stream(&self, token: u64, mut answer: ApiAnswer, client: Client) {
        let (relay, response) = answer.begin_response();
        let _ = client.send(Ok(response));
        if self.holding(token, answer.follow(&relay)).await.is_err() {
            self.lose(token).await;
            return;
        }
        let command = self.completion(token, &answer);
        let tell = |stored: Result<(), Problem>| {
            if stored.is_ok() {
                relay.end(answer.into_rest());
            }
        };
        self.holding(token, self.complete(command, tell)).await;
    }

    async fn call(&self, token: u64, tab: Option<Tab>) -> Result<ApiAnswer, CallError> {
        let ApiRequest { method, uri, headers, body } = &self.request;
        let mut headers = headers.clone();
        let body =
            tab.as_ref().and_then(|tab| tab.usage_asked.as_ref()).map_or(body.clone(), |it| it.in_whole(body.clone()));
        headers.insert(TOKEN, HeaderValue::from(token));
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
        // A retry may come from a client that reads no compressed answers.
        headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let request = request_to(method, uri, headers, Body::from(body));
        let (upstreams, target, idle_timeout) =
            (self.gateway.upstreams.clone(), self.target.clone(), self.idle_timeout);
        let call = async move {
            let response = upstreams.call(&target, request).await?;
            Ok(response.map(|body| Idling::limit(Body::new(body), idle_timeout)))
        };
        let response = match tab {
            Some(tab) => tab.watch(call).await,
            None => call.await,
        };
        ApiAnswer::read(response?, self.target.timeout).await
    }

    /// Renews the lease while the work runs.
    async fn holding<T>(&self, token: u64, work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = self.keep(token) => match never {},
        }
    }

    async fn keep(&self, token: u64) -> Infallible {
        loop {
            sleep(Duration::from_millis(CALL_LEASE_MS / 3)).await;
            self.extend(token, CALL_LEASE_MS).await;
        }
    }

    /// If it fails, the next one may succeed. If another attempt took over, nothing can be done about this call.
    async fn extend(&self, token: u64, lease_ms: u64) {
        let (account, key) = (self.account.clone(), self.key.clone());
        let extend = ExtendCommand { account, key, token, lease_us: lease_ms * 1_000, wall_ms: 0 };
        if let Err(error) = self.gateway.api.service.extend(extend, Instant::now() + DEADLINE).await {
            warn!(gate = %self.gate, ?error, "the lease of an idempotency key was not renewed");
        }
    }

    /// Nobody knows whether the API did something. The lease ends now, and what is set for that case happens.
    async fn lose(&self, token: u64) -> Problem {
        self.extend(token, 0).await;
        CallError::Lost.into()
    }

    /// The API did nothing, so the next request with the key is the first one again.
    async fn free(&self, token: u64) {
        let (account, key) = (self.account.clone(), self.key.clone());
        let retires = self.gateway.api.service.format().has(Capability::RetiredAttempts);
        let abandon = AbandonCommand { account, key, token, retires };
        let until = Instant::now() + REPEAT_FOR;
        while self.gateway.api.service.abandon(abandon.clone(), Instant::now() + DEADLINE).await.is_err()
            && Instant::now() < until
        {
            sleep(REPEAT_PAUSE).await;
        }
    }

    fn completion(&self, token: u64, answer: &ApiAnswer) -> CompleteCommand {
        let publishing = Publishing {
            retention_us: self.gateway.api.webhooks.retention_us(),
            event: self.event(token, answer).map(Box::new),
            ..Publishing::default()
        };
        let (account, key, response) = (self.account.clone(), self.key.clone(), answer.stored());
        CompleteCommand { account, key, token, response: response.into(), wall_ms: 0, publishing, trace: None }
    }

    /// Stores the answer, and repeats that until it is certain. `tell` learns the outcome, or after a while that it is
    /// unknown.
    async fn complete(&self, command: CompleteCommand, tell: impl FnOnce(Result<(), Problem>)) {
        let (begun, mut waiting) = (Instant::now(), Some(tell));
        while begun.elapsed() < REPEAT_FOR {
            let reply = self.gateway.api.service.complete(command.clone(), Instant::now() + DEADLINE).await;
            if let Ok(reply) = reply {
                let Some(tell) = waiting else { return };
                return tell(match reply {
                    CompleteReply::Completed { .. } => Ok(()),
                    // Another attempt took over, or a person settled the key. Its answer counts.
                    _ => Err(outstanding()),
                });
            }
            if begun.elapsed() >= DEADLINE
                && let Some(tell) = waiting.take()
            {
                let detail = "the API has answered, but its answer is not stored yet: send the request again with the same \
                              Idempotency-Key";
                tell(Err(Problem::new(Code::OutcomeUnknown, detail)));
            }
            sleep(REPEAT_PAUSE).await;
        }
        warn!(gate = %self.gate, "the answer of an API could not be stored; its key stays open");
    }
}

fn outstanding() -> Problem {
    Problem {
        retry_after_ms: Some(1_000),
        ..Problem::new(
            Code::InProgress,
            "a request is outstanding for this Idempotency-Key: send yours again to get its answer",
        )
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
