//! Runs work once for an idempotency key, and gives every caller the same result.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{
    Answer, Begin, Error, OnLeaseExpiry, Onceward, StoredResponse,
    attempts::{BODY_BYTES_MAX, CompletionOutcome, HeldKey, NOT_KEPT_HEADER, unstorable_result_placeholder},
    new_id,
};

/// The options of [`Onceward::once_outcome`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct OnceOptions {
    /// Identifies the request's content, for example as a hash, so that one key isn't used for two different requests.
    pub fingerprint: String,
    /// How long the key stays held after this process dies. It is renewed while the work runs. Default: 30 s.
    pub lease: Duration,
    /// How long the result is kept. Default: a day.
    pub ttl: Duration,
    /// Whether work that ended without an outcome may run again. Default: [`OnLeaseExpiry::Hold`], so a person decides.
    pub on_lease_expiry: OnLeaseExpiry,
    /// The longest time for which the lease is renewed. By default there is no limit, and a warning is logged after ten
    /// minutes.
    pub renew_for: Option<Duration>,
}

impl Default for OnceOptions {
    fn default() -> OnceOptions {
        let (lease, ttl) = (Duration::from_secs(30), Duration::from_secs(24 * 3_600));
        OnceOptions { fingerprint: "-".to_owned(), lease, ttl, on_lease_expiry: OnLeaseExpiry::Hold, renew_for: None }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome<T> {
    pub value: T,
    /// Whether an earlier call did the work.
    pub replayed: bool,
}

/// The error of [`Onceward::once`].
#[derive(Debug, thiserror::Error)]
pub enum OnceError<E> {
    /// The work failed. Unless `not_done` has freed the key, it becomes indeterminate when its lease expires. With
    /// [`OnLeaseExpiry::Takeover`], the work can run again at once.
    #[error("the work failed: {0}")]
    Work(E),
    #[error("an earlier attempt ended without an outcome, and a person must decide")]
    Indeterminate,
    #[error("the key was used for another request")]
    OtherRequest,
    /// Another attempt has taken the key over, so this attempt's result was not stored.
    #[error("another attempt has taken the key over")]
    Fenced,
    /// A call to the cluster failed. With the codes `not_json` and `answer_not_kept`, the work is done, but its result
    /// can't be stored.
    #[error(transparent)]
    Onceward(#[from] Error),
}

impl Onceward {
    /// Returns the result of `work`, which runs at most once for this key.
    ///
    /// The result is stored as JSON. The first caller also gets it deserialized from that JSON, so all callers get the
    /// same value. The work stops if this future is dropped, so a request handler should use
    /// [`Onceward::once_spawned`].
    pub async fn once<T, E, W>(&self, account: &str, key: &str, work: impl FnOnce() -> W) -> Result<T, OnceError<E>>
    where
        T: Serialize + DeserializeOwned,
        W: Future<Output = Result<T, E>>,
    {
        Ok(self.once_outcome(account, key, &OnceOptions::default(), work).await?.value)
    }

    /// Like [`Onceward::once`], but takes options and reports whether the result is a replay.
    pub async fn once_outcome<T, E, W>(
        &self,
        account: &str,
        key: &str,
        options: &OnceOptions,
        work: impl FnOnce() -> W,
    ) -> Result<Outcome<T>, OnceError<E>>
    where
        T: Serialize + DeserializeOwned,
        W: Future<Output = Result<T, E>>,
    {
        self.run_attempt(account, key, options, work, &mut None).await
    }

    /// Like [`Onceward::once_or_free`], but runs in a task that continues if this future is dropped, for example when
    /// an HTTP client disconnects.
    ///
    /// [`Onceward::shutdown`] waits for that task. The work sees none of the caller's task-locals.
    pub async fn once_spawned<T, E, W>(
        &self,
        account: &str,
        key: &str,
        options: &OnceOptions,
        not_done: impl FnOnce(&E) -> bool + Send + 'static,
        work: impl FnOnce() -> W + Send + 'static,
    ) -> Result<Outcome<T>, OnceError<E>>
    where
        T: Serialize + DeserializeOwned + Send + 'static,
        E: Send + 'static,
        W: Future<Output = Result<T, E>> + Send + 'static,
    {
        let (onceward, account, key, options) = (self.clone(), account.to_owned(), key.to_owned(), options.clone());
        let once = async move { onceward.once_or_free(&account, &key, &options, not_done, work).await };
        self.run_uncancellable(once).await.ok_or_else(|| Error::Unavailable("the runtime has ended".to_owned()))?
    }

    /// Like [`Onceward::once_outcome`], but frees the key if the work fails and `not_done` says that it certainly had
    /// no effect.
    pub async fn once_or_free<T, E, W>(
        &self,
        account: &str,
        key: &str,
        options: &OnceOptions,
        not_done: impl FnOnce(&E) -> bool,
        work: impl FnOnce() -> W,
    ) -> Result<Outcome<T>, OnceError<E>>
    where
        T: Serialize + DeserializeOwned,
        W: Future<Output = Result<T, E>>,
    {
        let mut failed = None;
        let outcome = self.run_attempt(account, key, options, work, &mut failed).await;
        if let Some(held) =
            failed.filter(|_| if let Err(OnceError::Work(error)) = &outcome { not_done(error) } else { false })
        {
            held.abandon().await;
        }
        outcome
    }

    /// Runs one attempt. If the work fails, its key is stored in `failed`. Nothing is awaited after that, so the error
    /// need not be `Send`.
    async fn run_attempt<T, E, W>(
        &self,
        account: &str,
        key: &str,
        options: &OnceOptions,
        work: impl FnOnce() -> W,
        failed: &mut Option<HeldKey>,
    ) -> Result<Outcome<T>, OnceError<E>>
    where
        T: Serialize + DeserializeOwned,
        W: Future<Output = Result<T, E>>,
    {
        let &OnceOptions { ref fingerprint, lease, ttl, on_lease_expiry, renew_for } = options;
        let attempt_id = &new_id();
        let begin = Begin { account, key, fingerprint, attempt_id, lease, ttl, on_lease_expiry };
        let answer = self.acquire(&begin, Duration::MAX).await?;
        let held = match (answer.status, answer.error_body().code.as_str()) {
            (201, _) => self.to_held_key(&begin, answer.token()?),
            (200, _) => return Ok(Outcome { value: parse_replayed_result(&answer)?, replayed: true }),
            (409, "indeterminate") => return Err(OnceError::Indeterminate),
            (422, "fingerprint_mismatch") => return Err(OnceError::OtherRequest),
            _ => return Err(answer.to_error().into()),
        };
        let mut renewal = held.spawn_lease_renewal(&begin, renew_for);
        let written = serde_json::to_string(&work().await.map_err(|error| {
            *failed = Some(held.clone());
            OnceError::Work(error)
        })?);
        renewal.keep_lease();
        let (response, value) = match written.and_then(|body| Ok((serde_json::from_str(&body)?, body))) {
            Ok((_, body)) if body.len() > BODY_BYTES_MAX => {
                (unstorable_result_placeholder(200), Err(result_not_stored_error()))
            }
            Ok((value, body)) => (json!(StoredResponse::new(200, "application/json", body)), Ok(value)),
            Err(error) => {
                let detail = format!("the work is done, but its result can't be stored as JSON: {error}");
                let error = Error::Refused { status: 0, code: "not_json".to_owned(), detail };
                (unstorable_result_placeholder(200), Err(error))
            }
        };
        match held.complete(response, Vec::new()).await? {
            CompletionOutcome::Fenced => Err(OnceError::Fenced),
            CompletionOutcome::NotKept => Err(result_not_stored_error().into()),
            CompletionOutcome::Stored => Ok(Outcome { value: value?, replayed: false }),
        }
    }
}

fn parse_replayed_result<T: DeserializeOwned>(answer: &Answer) -> Result<T, Error> {
    let response = &answer.parse::<Value>()?["response"];
    if response["headers"].get(NOT_KEPT_HEADER).is_some() {
        return Err(result_not_stored_error());
    }
    let body = response["body"].as_str().unwrap_or_default().to_owned();
    Answer { status: 200, headers: Default::default(), body }.parse()
}

fn result_not_stored_error() -> Error {
    let detail = "the work is done, but its result was not kept: it must be JSON of at most 256 KiB".to_owned();
    Error::Refused { status: 409, code: "answer_not_kept".to_owned(), detail }
}
