//! Acquires an idempotency key and finishes its attempt, for `once` and the middleware.
//!
//! A key must not stay held for work that never began, and finished work must be recorded. So these steps continue in
//! the background if the caller is cancelled, its deadline passes or its runtime shuts down.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tokio::{
    sync::{Semaphore, oneshot},
    task::JoinHandle,
};
use tracing::{error, warn};

use crate::{
    Answer, Begin, Ended, Error, OnLeaseExpiry, Onceward, calls::ApiCall, keys::with_application, retries::TURN,
    transport::BEGIN,
};

/// How long a handler's lease is renewed. After that, the key of a hung handler is subject to `on_lease_expiry`.
pub(crate) const RENEW_MAX: Duration = Duration::from_secs(600);
/// The shortest lease that a node grants.
const LEASE_MIN: Duration = Duration::from_millis(100);
/// The largest response body that a cluster stores.
pub(crate) const BODY_BYTES_MAX: usize = 256 << 10;
const ABANDON: &str = "/v1/idempotency/abandon";
/// How long a single `begin` call long-polls on its node for another attempt to finish.
const WAIT_STEP: Duration = Duration::from_secs(1);
/// The shortest time between two `begin` calls, in case a mock responds without waiting.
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
    may_hold_key: AtomicBool,
}

impl PendingBegin<'_> {
    /// Frees the key if the attempt has it, and retires its id, so that a `begin` that is still in flight takes nothing.
    /// The receiver learns when that has ended.
    fn spawn_abandon(&self) -> oneshot::Receiver<()> {
        let (onceward, (done, ended)) = (self.onceward.clone().with_deadline(TURN), oneshot::channel());
        let Begin { account, key, attempt_id, .. } = self.begin;
        let body = json!({ "account": account, "key": key, "attempt_id": attempt_id });
        let (account, key) = ((*account).to_owned(), (*key).to_owned());
        self.onceward.spawn_release(async move {
            let _done = done;
            let call = ApiCall::post(&account, ABANDON, &body);
            let answer = onceward.until_shutdown(onceward.tasks.releases.retry(|| onceward.call(&call))).await;
            if let Err(error) = answer.and_then(|answer| answer.parse_ended()) {
                log_not_freed(&account, &key, &error);
            }
        });
        ended
    }
}

fn log_not_freed(account: &str, key: &str, error: &Error) {
    error!(account, key, %error, "an idempotency key may stay open");
}

impl Drop for PendingBegin<'_> {
    fn drop(&mut self) {
        if *self.may_hold_key.get_mut() {
            self.spawn_abandon();
        }
    }
}

impl Onceward {
    /// Begins a key, and waits up to `wait` for another attempt to finish. Each call to the nodes has its own deadline.
    pub(crate) async fn acquire(&self, begin: &Begin<'_>, wait: Duration) -> Result<Answer, Error> {
        let pending = PendingBegin { onceward: self, begin, may_hold_key: AtomicBool::new(false) };
        let (started, mut body, mut step) = (Instant::now(), begin.body(), Duration::ZERO);
        loop {
            let waiter = (!step.is_zero()).then(|| WAITERS.try_acquire());
            if let Some(Err(_)) = waiter {
                tokio::time::sleep(std::mem::take(&mut step).min(OVERFLOW_POLL_INTERVAL)).await;
            }
            body["wait_ms"] = json!(step.as_millis() as u64);
            let mut call = ApiCall::post(begin.account, BEGIN, &body);
            (call.wait, call.is_outcome_unknown) = (step, Some(&pending.may_hold_key));
            let answer = self.call(&call).await?;
            step = wait.saturating_sub(started.elapsed()).min(WAIT_STEP);
            match (answer.status, answer.error_body().code.as_str()) {
                (409, "in_progress") if !step.is_zero() => tokio::time::sleep(POLL_MIN).await,
                (200 | 201, _) => {
                    pending.may_hold_key.store(false, Relaxed);
                    return Ok(answer);
                }
                // The lease that has ended may be this attempt's own. Only the caller's retry can tell.
                (409, "indeterminate") if pending.may_hold_key.swap(false, Relaxed) => {
                    self.transport.timeout_after(self.deadline, pending.spawn_abandon()).await;
                    let reason = "the lease of the key may have ended before its work began";
                    return Err(Error::Unavailable(reason.to_owned()));
                }
                _ => return Ok(answer),
            }
        }
    }

    pub(crate) fn to_held_key(&self, begin: &Begin<'_>, token: i64) -> HeldKey {
        HeldKey { onceward: self.clone(), account: begin.account.to_owned(), key: begin.key.to_owned(), token }
    }
}

/// A guard for the task that renews a lease. Dropping it stops the renewal.
pub(crate) struct RenewalGuard {
    /// The task, and the channel whose end stops it between two renewals.
    running: Option<(JoinHandle<()>, oneshot::Sender<()>)>,
    /// The key whose lease ends when the guard is dropped.
    ending: Option<HeldKey>,
}

impl RenewalGuard {
    /// Keeps the lease from ending early, because its key is about to be completed or freed.
    pub(crate) fn keep_lease(&mut self) {
        self.ending = None;
    }
}

impl Drop for RenewalGuard {
    fn drop(&mut self) {
        let Some((task, stop)) = self.running.take() else { return };
        let Some(held) = self.ending.take() else { return task.abort() };
        drop(stop);
        held.onceward.clone().spawn_tracked(async move {
            // A renewal that arrived later would undo this call. If the call fails, a retry waits for the whole lease.
            let _ = task.await;
            let _ = held.onceward.extend(&held.account, &held.key, held.token, LEASE_MIN).await;
        });
    }
}

impl HeldKey {
    /// Renews the lease at every third of its length, so that one renewal may fail. It stops after `time`. Without a
    /// `time`, it logs a warning after [`RENEW_MAX`] and continues.
    ///
    /// If the work fails, panics or is dropped, the guard ends a lease that may be taken over, so that a retry runs at
    /// once.
    pub(crate) fn spawn_lease_renewal(&self, begin: &Begin<'_>, time: Option<Duration>) -> RenewalGuard {
        let (held, lease, started, (stop, mut stopped)) =
            (self.clone(), begin.lease, Instant::now(), oneshot::channel());
        let task = self.onceward.transport.spawn(async move {
            let mut end = time.unwrap_or(RENEW_MAX);
            while tokio::time::timeout(lease / 3, &mut stopped).await.is_err() {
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
        });
        let ending = (begin.on_lease_expiry == OnLeaseExpiry::Takeover).then(|| self.clone());
        RenewalGuard { running: Some((task, stop)), ending }
    }

    /// Stores the response and publishes the messages.
    pub(crate) async fn complete(self, response: Value, messages: Vec<Value>) -> Result<CompletionOutcome, Error> {
        let status = response["status"].as_u64();
        let events: Value = messages.iter().map(|message| message["eventType"].clone()).collect();
        let log = move |account: &str, key: &str, error: &Error| {
            error!(
                account, key, status, %events, %error,
                "the response of an idempotency key was not stored, so the key may stay open"
            );
        };
        self.run_with_background_retry(move |held| held.try_complete(response.clone(), messages.clone()), log).await
    }

    /// Frees the key.
    pub(crate) async fn abandon(self) {
        // Ignore errors. A key that isn't freed is subject to `on_lease_expiry`, which is safe.
        let _ = self.run_with_background_retry(HeldKey::try_abandon, log_not_freed).await;
    }

    /// Abandons the key and retires the attempt's id, so that a `begin` that is still in flight can't acquire the key
    /// again.
    async fn try_abandon(self) -> Result<Ended, Error> {
        let HeldKey { onceward, account, key, token } = &self;
        let body = json!({ "account": account, "key": key, "token": token, "retire": true });
        onceward.call(&ApiCall::post(account, ABANDON, &body)).await?.parse_ended()
    }

    /// Runs `step` in its own task. If the nodes don't respond in time, the caller gets the error, and the task keeps
    /// retrying in the background. If that fails, `log_failure` gets the account, the key and the error.
    async fn run_with_background_retry<T, F>(
        self,
        step: impl Fn(HeldKey) -> F + Send + Sync + 'static,
        log_failure: impl FnOnce(&str, &str, &Error) + Send + 'static,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let (caller, result_receiver) = oneshot::channel();
        self.onceward.clone().spawn_tracked(async move {
            let later = HeldKey { onceward: self.onceward.clone().with_deadline(TURN), ..self.clone() };
            let tries = async {
                let result = step(self.clone()).await;
                let goes_on = matches!(result, Err(Error::Unavailable(_)));
                // The caller may have been cancelled.
                let _ = caller.send(result);
                if goes_on {
                    self.onceward.tasks.results.retry(|| step(later.clone())).await?;
                }
                Ok(())
            };
            if let Err(error) = self.onceward.until_shutdown(tries).await {
                log_failure(&self.account, &self.key, &error);
            }
        });
        result_receiver.await.unwrap_or_else(|_| Err(Error::Unavailable("the client has shut down".to_owned())))
    }

    /// Completes the key. If a node's error names the response or some messages, it retries without those. Any other
    /// refusal is an error.
    async fn try_complete(self, response: Value, messages: Vec<Value>) -> Result<CompletionOutcome, Error> {
        let HeldKey { onceward, account, key, token } = self;
        let mut completed = CompletionOutcome::Stored;
        let status = response["status"].as_u64().and_then(|status| u16::try_from(status).ok());
        let messages: Value = messages.into_iter().map(|message| with_application(message, &account)).collect();
        let mut body =
            json!({ "account": account, "key": key, "token": token, "response": response, "messages": messages });
        loop {
            let answer = onceward.send_completion(&account, &body).await?;
            let error = match answer.parse_ended() {
                Ok(Ended::Done) => return Ok(completed),
                Ok(Ended::Fenced) => return Ok(CompletionOutcome::Fenced),
                Err(error) => error,
            };
            let errors = answer.error_body().errors;
            let blames = |part: &str| errors.iter().any(|error| error.field.split('.').next() == Some(part));
            let messages = body["messages"].as_array_mut().expect("it was built as a list");
            if let Some(index) = (0..messages.len()).find(|index| blames(&format!("messages[{index}]"))) {
                let message = messages.remove(index);
                let (event_type, payload) = (message["eventType"].as_str(), &message["payload"]);
                error!(account, key, event_type, %payload, %error, "an event of an idempotency key is not published");
            } else if completed == CompletionOutcome::Stored && blames("response") {
                warn!(account, key, %error, "the response of an idempotency key is not kept");
                let status = status.filter(|status| *status < 600).unwrap_or(500);
                (body["response"], completed) = (unstorable_result_placeholder(status), CompletionOutcome::NotKept);
            } else {
                return Err(error);
            }
        }
    }
}
