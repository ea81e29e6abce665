//! Handles requests with an idempotency key. This node calls the upstream once and stores the response, which retries
//! then get. The call continues if the client disconnects.

mod event;
mod fingerprint;
mod relay;
mod response;

use std::{convert::Infallible, mem, pin::pin, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header},
    response::Response,
};
use bytes::Bytes;
pub use fingerprint::RequestFingerprint;
use onceward_core::{
    faults::{self, Fault},
    gates::{GateName, GateSpec, IdempotencySpec, RouteMatch},
    idempotency::{
        AbandonAttemptCommand, AbandonCommand, AbandonReply, Account, CompleteCommand, CompleteReply, ExtendCommand,
        Key, OnLeaseExpiry, Outbox, RecordState, bounds::TTL_MS_MIN,
    },
    limits::DenialReason,
};
use onceward_gates::{
    Gateway,
    bounds::CALL_LEASE_MS,
    request::{context::RequestContext, idempotency_key::key_of, unguessable_id},
    upstreams::{
        UpstreamError, UpstreamTarget, build_request,
        idle_timeout::IdleTimeoutBody,
        overtime::{CallTimeout, Overtime},
    },
};
use onceward_http::{
    bounds::DEADLINE_MS_MAX,
    problem::{Code, Problem},
};
use onceward_shard::{BeginOutcome, BeginRequest, ServiceError};
use response::{BufferedResponse, replay};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};
use tracing::{error, warn};

use super::leases::LeaseGuard;
use crate::bounds::RETRY_WAIT_MS;

/// The header with the attempt's fencing token. The upstream can store it with its writes, and recognise an earlier
/// attempt by its smaller token.
const FENCING_TOKEN: HeaderName = HeaderName::from_static("onceward-token");

const DEADLINE: Duration = Duration::from_millis(DEADLINE_MS_MAX);
/// How much of the request's path is stored in the key's record. The query is never stored, because it may hold
/// secrets.
const PATH_CHARS_KEPT: usize = 200;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A request to the upstream, with its body buffered.
pub struct BufferedRequest {
    pub method: Method,
    pub uri: Uri,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// A request with an idempotency key, and everything that is needed to run it in its own task.
pub struct IdempotentRequest {
    pub gateway: Arc<Gateway>,
    pub gate: GateName,
    pub spec: IdempotencySpec,
    pub account: Account,
    pub key: Key,
    /// A random id of this attempt, which makes it safe to retry `begin` if its reply is lost.
    pub attempt: String,
    pub fingerprint: RequestFingerprint,
    pub(super) target: UpstreamTarget,
    /// The idle timeout within the upstream's response body.
    pub idle_timeout: Duration,
    pub(super) overtime: Arc<Overtime>,
    pub request: BufferedRequest,
    /// The refusal of a quota or of slots. With it, the request may only be replayed.
    pub refusal: Option<Problem>,
}

type ResponseSender = oneshot::Sender<Result<Response, Problem>>;

/// Returns the key and the settings under which a request runs, or `None` if it runs without a key.
pub fn key_and_settings(
    matched: &RouteMatch<'_, '_>,
    gate: &GateSpec,
    spec: &IdempotencySpec,
    headers: &HeaderMap,
) -> Result<Option<(Key, IdempotencySpec)>, Problem> {
    Ok(match key_of(gate, headers, matched.requires_idempotency_key())? {
        Some(key) => Some((key, spec.clone())),
        // Nobody can retry a key that the gate has made up, so it is neither held nor kept.
        None if matched.always_has_idempotency_key() => {
            let key = Key::parse(&unguessable_id()).expect("hex digits are a key");
            Some((
                key,
                IdempotencySpec { on_lease_expiry: OnLeaseExpiry::Takeover, ttl_ms: TTL_MS_MIN, ..spec.clone() },
            ))
        }
        None => None,
    })
}

/// Returns whether a request that a quota or slots have refused has a completed key. Its replay would need neither.
pub async fn is_refused_retry(
    context: &RequestContext<'_>,
    matched: &RouteMatch<'_, '_>,
    account: Option<&Account>,
    refusal: &Problem,
) -> bool {
    let is_waived = [DenialReason::Quota, DenialReason::Slots].iter().any(|it| refusal.reason == Some(it.as_str()));
    let Some(account) = account.filter(|_| is_waived && matched.idempotency().is_some()) else { return false };
    let Ok(Some(key)) = key_of(&context.gate.spec, &context.head.headers, false) else { return false };
    let record = context.gateway.services.node.get_record(account.clone(), key, Instant::now() + DEADLINE).await;
    matches!(record, Ok(Some(record)) if record.state == RecordState::Completed)
}

impl IdempotentRequest {
    /// Claims the key, and then calls the upstream or replays the stored response. The result goes to `client`. It runs
    /// to the end even after the client has its response or has disconnected.
    pub async fn run(mut self, lease_guard: Option<LeaseGuard>, client: ResponseSender) {
        if faults::active(Fault::CallBeforeBegin) {
            let _ = self.call_upstream(0, self.request.body.clone(), None).await;
        }
        let mut is_unclear = false;
        let mut begun = self.claim_key(&mut is_unclear).await;
        if matches!(begun, Ok(BeginOutcome::FingerprintMismatch)) {
            self.fingerprint.switch_to_format2(&self.request);
            begun = self.claim_key(&mut is_unclear).await;
        }
        // If the upstream won't be called, drop the lease guard now, so that the leases are settled at no cost before
        // the client gets its response.
        let lease_guard = lease_guard.filter(|_| matches!(begun, Ok(BeginOutcome::Started { .. })));
        let answer = match begun {
            // The stored response has expired since it was found.
            Ok(BeginOutcome::Started { token, .. }) if let Some(refusal) = self.refusal.take() => {
                drop(lease_guard);
                return self.release_key_and_respond(token, client, Err(refusal)).await;
            }
            Ok(BeginOutcome::Started { token, .. }) => {
                // The body counts against the node's budget, so it must not stay for as long as the call does.
                let body = mem::take(&mut self.request.body);
                return self.call_and_store(token, body, lease_guard, client).await;
            }
            Ok(BeginOutcome::Completed(done)) => replay(done.response, &self.request.headers),
            // An attempt is retired only after its last `begin`, and a gate takes replays of any size.
            Ok(BeginOutcome::InProgress { .. } | BeginOutcome::Retired | BeginOutcome::ReplayTooLarge) => {
                Err(in_progress_error())
            }
            // The key may be indeterminate only because the lease of this attempt's own first try has ended.
            Ok(BeginOutcome::Indeterminate) if is_unclear => Err(not_called_error()),
            Ok(BeginOutcome::Indeterminate) => Err(Problem::new(
                Code::Indeterminate,
                "an earlier request with this Idempotency-Key ended without an answer: it may or may not have been done, \
                 and a person or the API's own records must decide",
            )),
            Ok(BeginOutcome::FingerprintMismatch) => Err(Problem::new(
                Code::FingerprintMismatch,
                "Idempotency-Key is already used: it belongs to a request with another gate, method, path or body",
            )),
            Err(error @ (ServiceError::Unavailable { .. } | ServiceError::NeedsUpgrade { .. })) => {
                Err(Problem::unavailable(error.to_string()))
            }
            Err(ServiceError::Unknown) => Err(not_called_error()),
        };
        // Sending fails only if the client has disconnected.
        let _ = client.send(answer);
        if is_unclear {
            self.release_key_if_claimed().await;
        }
    }

    /// Claims the key, retrying if a reply is lost. Sets `is_unclear` if one of the tries may have claimed the key
    /// without saying so, or may still do so. At the deadline, the error is then `ServiceError::Unknown`.
    async fn claim_key(&self, is_unclear: &mut bool) -> Result<BeginOutcome, ServiceError> {
        let until = Instant::now() + DEADLINE;
        loop {
            match self.gateway.services.node.begin(self.begin_request()).await {
                Err(ServiceError::Unknown) => *is_unclear = true,
                Err(ServiceError::Unavailable { .. }) if *is_unclear => {}
                answer => return answer,
            }
            if Instant::now() >= until {
                return Err(ServiceError::Unknown);
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    fn begin_request(&self) -> BeginRequest {
        BeginRequest {
            account: self.account.clone(),
            key: self.key.clone(),
            fingerprint: self.fingerprint.hash.clone(),
            ttl_ms: self.spec.ttl_ms,
            lease_ms: CALL_LEASE_MS,
            on_lease_expiry: self.spec.on_lease_expiry,
            attempt_id: Some(self.attempt.clone()),
            wait_ms: RETRY_WAIT_MS,
            replay_bytes_max: None,
            deadline: Instant::now() + DEADLINE,
            request: Some(format!("{} {:.PATH_CHARS_KEPT$}", self.request.method, self.request.uri.path())),
        }
    }

    /// Frees the key in case a `begin` with an unknown outcome has claimed it. The upstream was not called, so retries
    /// would otherwise wait for nothing.
    async fn release_key_if_claimed(&self) {
        let (account, key, attempt_id) = (self.account.clone(), self.key.clone(), self.attempt.clone());
        let abandon = AbandonAttemptCommand { account, key, attempt_id };
        retry_abandon(|deadline| self.gateway.services.node.abandon_attempt(abandon.clone(), deadline)).await;
    }

    async fn call_and_store(
        &self,
        token: u64,
        body: Bytes,
        lease_guard: Option<LeaseGuard>,
        mut client: ResponseSender,
    ) {
        // After its 504, the client's place is taken by a sender that nobody listens to.
        let time_out = || drop(mem::replace(&mut client, oneshot::channel().0).send(Err(overtime_error())));
        let call = self.with_lease_renewal(token, self.call_upstream(token, body, lease_guard));
        let result = match self.overtime.watch(call, time_out).await {
            Ok(answer) if self.spec.status_releases_key(answer.status.as_u16()) => {
                return self.release_key_and_respond(token, client, Ok(answer.into())).await;
            }
            Ok(answer) if matches!(answer.status.as_u16(), 502..=504) => Err(self.expire_lease(token).await),
            Ok(answer) if answer.is_stream() => return self.stream_and_store(token, answer, client).await,
            Ok(answer) => {
                let command = self.complete_command(token, &answer);
                // Respond only after the response is stored, so that no retry can get a different one.
                let notify = |stored: Result<(), Problem>| drop(client.send(stored.map(|()| answer.into())));
                return self.with_lease_renewal(token, self.store_response(command, notify)).await;
            }
            Err(UpstreamError::OutcomeUnknown | UpstreamError::BrokenRequest) => Err(self.expire_lease(token).await),
            Err(UpstreamError::Unmetered) => {
                self.expire_lease(token).await;
                Err(UpstreamError::Unmetered.into())
            }
            Err(UpstreamError::NotSent) => {
                return self.release_key_and_respond(token, client, Err(UpstreamError::NotSent.into())).await;
            }
        };
        let _ = client.send(result);
    }

    /// Streams the response to the client while it is read. The client sees its end only after it has been stored.
    async fn stream_and_store(&self, token: u64, mut answer: BufferedResponse, client: ResponseSender) {
        let (relay, response) = answer.begin_response();
        let _ = client.send(Ok(response));
        let relaying = self.with_lease_renewal(token, answer.relay_stream(&relay));
        let is_broken = self.overtime.watch(relaying, || relay.abort()).await.is_err();
        if is_broken || (self.overtime.has_begun() && answer.is_stream()) {
            self.expire_lease(token).await;
            return;
        }
        let command = self.complete_command(token, &answer);
        let notify = |stored: Result<(), Problem>| {
            if stored.is_ok() {
                relay.end(answer.into_unread_body());
            }
        };
        self.with_lease_renewal(token, self.store_response(command, notify)).await;
    }

    async fn call_upstream(
        &self,
        token: u64,
        body: Bytes,
        lease_guard: Option<LeaseGuard>,
    ) -> Result<BufferedResponse, UpstreamError> {
        let BufferedRequest { method, uri, headers, .. } = &self.request;
        let mut headers = headers.clone();
        let body = match lease_guard.as_ref().and_then(|lease_guard| lease_guard.usage_asked.as_ref()) {
            Some(injector) => injector.edit_buffered(body),
            None => body,
        };
        headers.insert(FENCING_TOKEN, HeaderValue::from(token));
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
        // A retry may come from a client that doesn't accept compressed responses.
        headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let request = build_request(method, uri, headers, Body::from(self.overtime.require_sent(body)));
        let timeout = self.call_timeout(Duration::from_millis(self.spec.timeout_ms));
        let target = UpstreamTarget { timeout: timeout.clone(), ..self.target.clone() };
        let (upstreams, idle_timeout) = (self.gateway.upstreams.clone(), self.call_timeout(self.idle_timeout));
        let call = async move {
            let response = upstreams.call(&target, request).await?;
            Ok(response.map(|body| IdleTimeoutBody::wrap(Body::new(body), idle_timeout)))
        };
        let response = match lease_guard {
            Some(lease_guard) => lease_guard.run_call(call).await,
            None => call.await,
        };
        BufferedResponse::read(response?, timeout).await
    }

    /// Returns a timeout for the upstream call. With `takeover` it has no overtime, because a retry can go ahead.
    fn call_timeout(&self, duration: Duration) -> CallTimeout {
        match self.spec.on_lease_expiry {
            OnLeaseExpiry::Hold => CallTimeout::with_overtime(duration, &self.overtime),
            OnLeaseExpiry::Takeover => duration.into(),
        }
    }

    /// Runs `work`, and renews the key's lease meanwhile.
    async fn with_lease_renewal<T>(&self, token: u64, work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = self.renew_lease_forever(token) => match never {},
        }
    }

    async fn renew_lease_forever(&self, token: u64) -> Infallible {
        loop {
            sleep(Duration::from_millis(CALL_LEASE_MS / 3)).await;
            self.extend_lease(token, CALL_LEASE_MS).await;
        }
    }

    /// Sets the key's lease to `lease_ms` from now. A failure is only logged, because the next renewal may succeed. A
    /// takeover is ignored, because the running call can't be undone.
    async fn extend_lease(&self, token: u64, lease_ms: u64) {
        let (account, key) = (self.account.clone(), self.key.clone());
        let extend = ExtendCommand { account, key, token, lease_us: lease_ms * 1_000, wall_ms: 0 };
        if let Err(error) = self.gateway.services.node.extend(extend, Instant::now() + DEADLINE).await {
            warn!(gate = %self.gate, ?error, "the lease of an idempotency key was not renewed");
        }
    }

    /// Ends the lease at once because it is unknown whether the upstream acted, so that the route's `on_lease_expiry`
    /// applies. Returns the error for the client.
    async fn expire_lease(&self, token: u64) -> Problem {
        self.extend_lease(token, 0).await;
        UpstreamError::OutcomeUnknown.into()
    }

    /// Frees the key because the upstream did nothing, so that the next request with it counts as the first. The
    /// client waits for that only until the deadline.
    async fn release_key_and_respond(&self, token: u64, client: ResponseSender, response: Result<Response, Problem>) {
        let (account, key) = (self.account.clone(), self.key.clone());
        let abandon = AbandonCommand { account, key, token, retires: true };
        let mut releasing =
            pin!(retry_abandon(|deadline| self.gateway.services.node.abandon(abandon.clone(), deadline)));
        let is_released = timeout(DEADLINE, &mut releasing).await.is_ok();
        let _ = client.send(response);
        if !is_released {
            releasing.await;
        }
    }

    fn complete_command(&self, token: u64, answer: &BufferedResponse) -> CompleteCommand {
        let publishing = Outbox {
            retention_us: self.gateway.services.webhooks.retention_us(),
            event: self.event_to_publish(token, answer).map(Box::new),
            ..Outbox::default()
        };
        let (account, key, response) = (self.account.clone(), self.key.clone(), answer.to_stored());
        CompleteCommand { account, key, token, response: response.into(), wall_ms: 0, publishing, trace: None }
    }

    /// Stores the response, retrying for as long as the node runs. `notify` is called once: with the result, or with an
    /// error if that is still unknown at the deadline.
    async fn store_response(&self, command: CompleteCommand, notify: impl FnOnce(Result<(), Problem>)) {
        let (begun, mut waiting) = (Instant::now(), Some(notify));
        let unstored = UnstoredResponse { gate: &self.gate, command: &command };
        loop {
            let reply = self.gateway.services.node.complete(command.clone(), Instant::now() + DEADLINE).await;
            if let Ok(reply) = reply {
                mem::forget(unstored);
                let Some(notify) = waiting else { return };
                return notify(match reply {
                    CompleteReply::Completed { .. } => Ok(()),
                    // Another attempt took over, or an operator settled the key, so that response is the valid one.
                    _ => Err(in_progress_error()),
                });
            }
            if begun.elapsed() >= DEADLINE
                && let Some(notify) = waiting.take()
            {
                let detail = "the API has answered, but its answer is not stored yet: send the request again with the same \
                              Idempotency-Key";
                notify(Err(Problem::new(Code::OutcomeUnknown, detail)));
            }
            sleep(RETRY_BACKOFF).await;
        }
    }
}

/// Logs a response if it is dropped, which happens when the node stops before the response is stored.
struct UnstoredResponse<'c> {
    gate: &'c GateName,
    command: &'c CompleteCommand,
}

impl Drop for UnstoredResponse<'_> {
    fn drop(&mut self) {
        let CompleteCommand { account, key, response, publishing, .. } = self.command;
        let status = response.clone().to_uncompressed().ok().map(|response| response.status);
        let event = publishing.event.as_ref().map(|event| event.event_type.as_str());
        let (gate, account, key) = (self.gate.as_str(), account.as_str(), key.as_str());
        error!(gate, account, key, status, event, "the node stops before the response of this key is stored");
    }
}

/// Calls `abandon` with a deadline until the shard has replied, or can't take that command.
async fn retry_abandon<F: Future<Output = Result<AbandonReply, ServiceError>>>(abandon: impl Fn(Instant) -> F) {
    while let Err(ServiceError::Unavailable { .. } | ServiceError::Unknown) = abandon(Instant::now() + DEADLINE).await {
        sleep(RETRY_BACKOFF).await;
    }
}

fn not_called_error() -> Problem {
    Problem::unavailable("not applied: the API was not called")
}

fn overtime_error() -> Problem {
    let detail = "the API behind this gate hasn't answered yet: send the request again with the same Idempotency-Key";
    Problem::new(Code::OutcomeUnknown, detail)
}

fn in_progress_error() -> Problem {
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
