//! Acquires an idempotency key and finishes its attempt, for `once` and the middleware.
//!
//! A key must not stay held for work that never began, and finished work must be recorded. So these steps continue in
//! the background if the caller is cancelled, its deadline passes or its runtime shuts down.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::{
    sync::{Semaphore, oneshot},
    task::JoinHandle,
};
use tracing::{error, warn};

use crate::{
    Answer, Begin, Ended, Error, Onceward,
    calls::{ApiCall, OutcomeTracker},
    transport::BEGIN,
};

/// How long a step is retried in the background. By then, any shard that can elect a leader has done so.
pub(crate) const BACKGROUND_RETRY_MAX: Duration = Duration::from_secs(60);
/// How long a handler's lease is renewed. After that, the key of a hung handler is subject to `on_lease_expiry`.
pub(crate) const RENEW_MAX: Duration = Duration::from_secs(600);
/// How long a single `begin` call long-polls on its node for another attempt to finish.
const WAIT_STEP: Duration = Duration::from_secs(1);
/// The shortest time between two `begin` calls, in case a node doesn't long-poll.
const POLL_MIN: Duration = Duration::from_millis(20);
/// Limits how many calls of a process long-poll at once, because each takes a connection. Further ones poll every
/// [`OVERFLOW_POLL_INTERVAL`].
static WAITERS: Semaphore = Semaphore::const_new(64);
const OVERFLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The header that marks a stored response as a placeholder, because the real one couldn't be kept. Gates use the same
/// name.
pub(crate) const NOT_KEPT_HEADER: &str = "onceward-answer-not-kept";

/// Returns the placeholder to store for work whose result can't be kept.
pub(crate) fn unstorable_result_placeholder(status: u16) -> Value {
    json!({ "status": status, "headers": { NOT_KEPT_HEADER: "true" } })
}

/// An idempotency key that this attempt holds, with its fencing token.
#[derive(Clone)]
pub(crate) struct HeldKey {
    pub onceward: Onceward,
    pub account: String,
    pub key: String,
    pub token: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CompletionOutcome {
    Stored,
    /// The node rejected the response, so the key only records that the work is done.
    NotKept,
    Fenced,
}

/// A guard for a `begin` in flight. If it is dropped while the call may have acquired the key, it frees the key.
struct PendingBegin<'a> {
    onceward: &'a Onceward,
    begin: &'a Begin<'a>,
    tracker: OutcomeTracker,
}

impl Drop for PendingBegin<'_> {
    fn drop(&mut self) {
        if !*self.tracker.is_unclear.get_mut() {
            return;
        }
        let onceward = self.onceward.clone().with_deadline(BACKGROUND_RETRY_MAX);
        let (account, key, body) = (self.begin.account.to_owned(), self.begin.key.to_owned(), self.begin.body());
        let in_flight = self.tracker.in_flight.clone();
        self.onceward.spawn_release(async move {
            // Wait for the tries in flight. One that arrived after the key was freed would acquire it again.
            in_flight.closed().await;
            // Repeat the `begin` to learn the token. The same attempt id gets the same token again.
            let begun = onceward.call(&ApiCall::post(&account, BEGIN, &body)).await;
            if let Ok(token) = begun.and_then(|answer| answer.token()) {
                HeldKey { onceward, account, key, token }.abandon().await;
            }
        });
    }
}

impl Onceward {
    /// Begins a key, and waits up to `wait` for another attempt to finish. Each call to the nodes has its own deadline.
    pub(crate) async fn acquire(&self, begin: &Begin<'_>, wait: Duration) -> Result<Answer, Error> {
        let pending = PendingBegin { onceward: self, begin, tracker: OutcomeTracker::default() };
        let (started, mut body, mut step) = (Instant::now(), begin.body(), Duration::ZERO);
        loop {
            let waiter = (!step.is_zero()).then(|| WAITERS.try_acquire());
            if let Some(Err(_)) = waiter {
                tokio::time::sleep(std::mem::take(&mut step).min(OVERFLOW_POLL_INTERVAL)).await;
            }
            body["wait_ms"] = json!(step.as_millis() as u64);
            let mut call = ApiCall::post(begin.account, BEGIN, &body);
            (call.wait, call.tracker) = (step, Some(&pending.tracker));
            let answer = self.call(&call).await?;
            step = wait.saturating_sub(started.elapsed()).min(WAIT_STEP);
            if answer.status != 409 || answer.error_body().code != "in_progress" || step.is_zero() {
                return Ok(answer);
            }
            tokio::time::sleep(POLL_MIN).await;
        }
    }

    pub(crate) fn to_held_key(&self, begin: &Begin<'_>, token: i64) -> HeldKey {
        HeldKey { onceward: self.clone(), account: begin.account.to_owned(), key: begin.key.to_owned(), token }
    }
}

/// A guard for the task that renews a lease. Dropping it stops the renewal.
pub(crate) struct RenewalGuard(JoinHandle<()>);

impl Drop for RenewalGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl HeldKey {
    /// Renews the lease at every third of its length, so that one renewal may fail. It stops after `time`. Without a
    /// `time`, it logs a warning after [`RENEW_MAX`] and continues.
    pub(crate) fn spawn_lease_renewal(&self, lease: Duration, time: Option<Duration>) -> RenewalGuard {
        let (held, started) = (self.clone(), Instant::now());
        RenewalGuard(self.onceward.transport.spawn(async move {
            let mut end = time.unwrap_or(RENEW_MAX);
            loop {
                tokio::time::sleep(lease / 3).await;
                if started.elapsed() >= end {
                    if time.is_some() {
                        return warn!(
                            held.key,
                            "the work of an idempotency key has run for {end:?}, so its lease will end"
                        );
                    }
                    warn!(held.key, "the work of an idempotency key has run for ten minutes: renew_for can bound that");
                    end = Duration::MAX;
                }
                match held.onceward.extend(&held.account, &held.key, held.token, lease).await {
                    Ok(Ended::Done) => {}
                    Ok(Ended::Fenced) => return,
                    Err(error) => warn!(%error, "the lease of an idempotency key was not renewed"),
                }
            }
        }))
    }

    /// Stores the response and publishes the messages.
    pub(crate) async fn complete(self, response: Value, messages: Vec<Value>) -> Result<CompletionOutcome, Error> {
        self.run_with_background_retry(move |held| held.try_complete(response.clone(), messages.clone())).await
    }

    /// Frees the key.
    pub(crate) async fn abandon(self) {
        // Ignore errors. A key that isn't freed is subject to `on_lease_expiry`, which is safe.
        let _ = self.run_with_background_retry(HeldKey::try_abandon).await;
    }

    /// Abandons the key and retires the attempt's id, so that a `begin` that is still in flight can't acquire the key
    /// again.
    async fn try_abandon(self) -> Result<Ended, Error> {
        let HeldKey { onceward, account, key, token } = &self;
        let body = json!({ "account": account, "key": key, "token": token, "retire": true });
        let answer = onceward.call(&ApiCall::post(account, "/v1/idempotency/abandon", &body)).await?;
        let is_older_cluster = answer.status == 400 || answer.error_body().code == "conflict";
        if is_older_cluster { onceward.abandon(account, key, *token).await } else { answer.parse_ended() }
    }

    /// Runs `step` in its own task. If the nodes don't respond in time, the caller gets the error, and the task keeps
    /// retrying in the background.
    async fn run_with_background_retry<T, F>(self, step: impl Fn(HeldKey) -> F + Send + 'static) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let (caller, result_receiver) = oneshot::channel();
        self.onceward.clone().spawn_tracked(async move {
            let result = step(self.clone()).await;
            let goes_on = matches!(result, Err(Error::Unavailable(_)));
            // The caller may have been cancelled.
            let _ = caller.send(result);
            let later = HeldKey { onceward: self.onceward.clone().with_deadline(BACKGROUND_RETRY_MAX), ..self.clone() };
            if goes_on && let Err(error) = step(later).await {
                error!(account = self.account, key = self.key, %error, "an idempotency key stays open");
            }
        });
        result_receiver.await.unwrap_or_else(|_| Err(Error::Unavailable("the client failed".to_owned())))
    }

    /// Completes the key. If the node rejects the response or the messages, it retries without that part, so that the
    /// key is completed in any case.
    async fn try_complete(self, response: Value, messages: Vec<Value>) -> Result<CompletionOutcome, Error> {
        let HeldKey { onceward, account, key, token } = self;
        let (mut completed, mut has_messages) = (CompletionOutcome::Stored, !messages.is_empty());
        let status = response["status"].as_u64().and_then(|status| u16::try_from(status).ok());
        let mut body =
            json!({ "account": account, "key": key, "token": token, "response": response, "messages": messages });
        loop {
            let answer = onceward.send_completion(&account, &body).await?;
            let error = match answer.parse_ended() {
                Ok(Ended::Done) => return Ok(completed),
                Ok(Ended::Fenced) => return Ok(CompletionOutcome::Fenced),
                Err(error) => error,
            };
            let blames_response = answer.error_body().errors.iter().any(|error| error.field.starts_with("response"));
            if has_messages && !(blames_response && completed == CompletionOutcome::Stored) {
                error!(account, key, %error, "the events of an idempotency key are not published");
                (body["messages"], has_messages) = (json!([]), false);
            } else if completed == CompletionOutcome::Stored && matches!(answer.status, 400 | 413) {
                warn!(account, key, %error, "the response of an idempotency key is not kept");
                let status = status.filter(|status| *status < 600).unwrap_or(500);
                (body["response"], completed) = (unstorable_result_placeholder(status), CompletionOutcome::NotKept);
            } else {
                return Err(error);
            }
        }
    }
}
