//! The layer that runs a handler once for each `Idempotency-Key`, and replays its response.

use std::{
    collections::BTreeSet,
    fmt,
    iter::successors,
    panic::{AssertUnwindSafe, resume_unwind},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    body::{Body, Bytes},
    extract::{NestedPath, OriginalUri, Request},
    http::{HeaderValue, Method, StatusCode, Uri, header, request::Parts},
    response::{IntoResponse, Response},
};
use futures::FutureExt;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde_json::Value;
use tracing::{error, warn};

use super::{
    InnerService, RequestFn,
    admission::{Admission, charge_as, request_admissions, waive_charges},
    body_state::BodyState,
    call_inner,
    events::PendingEvents,
    is_valid_status_code,
    problem::Problem,
    stored_response,
};
use crate::{
    Answer, Begin, Error, OnLeaseExpiry, Onceward,
    attempts::{CompletionOutcome, HeldKey, RENEW_MAX, unstorable_result_placeholder},
    lock, multipart, new_id,
};

/// Runs the handler once for each `Idempotency-Key` of an account. Retries get the same response.
///
/// With a key, the handler runs in a task of its own, which [`Onceward::shutdown`] waits for. It has the request's span
/// and extensions, but no task-locals of outer layers.
///
/// If a route has two layers, both must find the same account, and their options may differ only in `when` and
/// `required`. Otherwise its requests with a key get 500. The outer layer's `when` can leave the route out. A handler's
/// sub-request with the same extensions shares its attempt if it meets an equal layer and has no other key.
///
/// Invalid options cause a panic.
#[derive(Clone)]
pub struct Idempotency {
    onceward: Onceward,
    account: RequestFn<Option<String>>,
    when: RequestFn<bool>,
    scope: String,
    required: bool,
    /// The name of the key's header in the user's spelling. It has been validated.
    key_header: String,
    fingerprint: Option<FingerprintFn>,
    lease: Duration,
    ttl: Duration,
    wait: Duration,
    on_lease_expiry: OnLeaseExpiry,
    frees: Vec<u16>,
    max_body_bytes: usize,
}

type FingerprintFn = Arc<dyn Fn(&Parts, &[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// The attempt that holds the request's key. A handler takes it as `Option<Extension<Attempt>>`.
#[derive(Clone)]
pub struct Attempt {
    held: HeldKey,
    layer: Arc<Idempotency>,
    method: Method,
    uri: Uri,
    /// The result of [`path_depth`] at the layer that began the attempt.
    depth: usize,
    state: Arc<Mutex<AttemptState>>,
}

#[derive(Default)]
struct AttemptState {
    events: PendingEvents,
    has_invalid_event: bool,
    is_released: bool,
    /// Whether an inner layer with other options has refused the request, so that no handler ran.
    is_refused_inside: bool,
    has_ended: bool,
}

/// The error of [`Attempt::publish`].
#[derive(Debug, thiserror::Error)]
#[error("the event is not published: it is invalid, as the log explains, or the handler has already responded")]
pub struct AttemptEnded;

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt")
            .field("account", &self.account())
            .field("key", &self.key())
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}

impl Attempt {
    /// The fencing token. It is greater than those of all earlier attempts on this key.
    pub fn token(&self) -> i64 {
        self.held.token
    }

    pub fn account(&self) -> &str {
        &self.held.account
    }

    pub fn key(&self) -> &str {
        &self.held.key
    }

    /// Publishes an event to the account's endpoints, in the same step that stores a response below 500.
    ///
    /// The payload must be an object. A request may publish 16 events, with 1 MiB of payloads in all. If a node would
    /// refuse the event, this logs why and returns an error. The request can't succeed then: a status below 400 is
    /// replaced by 500.
    pub fn publish(&self, event_type: &str, payload: &Value) -> Result<(), AttemptEnded> {
        let mut state = self.state();
        if state.has_ended {
            return Err(AttemptEnded);
        }
        state.events.add(event_type, payload).map_err(|reason| {
            error!(account = self.account(), key = self.key(), event_type, reason, "an event is invalid");
            state.has_invalid_event = true;
            AttemptEnded
        })
    }

    /// Declares that the handler had no effect. Its response is not stored, and a retry runs it again.
    pub fn release(&self) {
        self.state().is_released = true;
    }

    fn state(&self) -> MutexGuard<'_, AttemptState> {
        lock(&self.state)
    }
}

impl fmt::Debug for Idempotency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Idempotency").field("scope", &self.scope).finish_non_exhaustive()
    }
}

impl Idempotency {
    /// Creates the layer. `account` returns the account that a request belongs to. Anyone who can name an account gets
    /// its replays, so derive it from verified credentials. A request with a key but no account gets 401.
    pub fn new(onceward: &Onceward, account: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> Idempotency {
        Idempotency {
            onceward: onceward.clone(),
            account: Arc::new(account),
            when: Arc::new(|_| true),
            scope: String::new(),
            required: false,
            key_header: "Idempotency-Key".to_owned(),
            fingerprint: None,
            lease: Duration::from_secs(30),
            ttl: Duration::from_secs(24 * 3_600),
            wait: Duration::from_secs(5),
            on_lease_expiry: OnLeaseExpiry::Hold,
            frees: vec![401, 429],
            max_body_bytes: 1 << 20,
        }
    }

    /// Chooses the requests that the layer handles. It never handles safe methods such as GET.
    pub fn when(self, when: impl Fn(&Parts) -> bool + Send + Sync + 'static) -> Idempotency {
        Idempotency { when: Arc::new(when), ..self }
    }

    /// Sets the name of this API. If APIs share accounts, a key that one has used gets 422 at the others instead of a
    /// replay.
    pub fn scope(self, scope: impl Into<String>) -> Idempotency {
        Idempotency { scope: scope.into(), ..self }
    }

    /// Sets whether a request without a key gets 400. By default, it passes.
    pub fn required(self, required: bool) -> Idempotency {
        Idempotency { required, ..self }
    }

    /// Sets the name of the header that has the key. Default: `Idempotency-Key`.
    #[track_caller]
    pub fn key_header(self, name: impl Into<String>) -> Idempotency {
        let key_header = name.into();
        // Proxies drop headers with other characters.
        let is_plain =
            !key_header.is_empty() && key_header.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        assert!(is_plain, "key_header must be a name of letters, digits and hyphens, like X-Idempotency-Key");
        Idempotency { key_header, ..self }
    }

    /// Sets a function that returns the bytes that must match in a retry, instead of the query and the body. The method
    /// and the path must always match. If it returns `None`, the query and the body are compared as usual.
    pub fn fingerprint(self, select: impl Fn(&Parts, &[u8]) -> Option<Vec<u8>> + Send + Sync + 'static) -> Idempotency {
        Idempotency { fingerprint: Some(Arc::new(select)), ..self }
    }

    /// Sets how long the key stays held after this process dies. Default: 30 s.
    #[track_caller]
    pub fn lease(self, lease: Duration) -> Idempotency {
        assert!((100..=3_600_000).contains(&lease.as_millis()), "lease must be 100 ms to 1 hour");
        Idempotency { lease, ..self }
    }

    /// Sets how long a response is kept. Default: a day.
    #[track_caller]
    pub fn ttl(self, ttl: Duration) -> Idempotency {
        assert!((1_000..=365 * 86_400_000).contains(&ttl.as_millis()), "ttl must be 1 s to 365 days");
        Idempotency { ttl, ..self }
    }

    /// Sets how long a retry waits for the first request before it gets 409. Default: 5 s.
    pub fn wait(self, wait: Duration) -> Idempotency {
        Idempotency { wait, ..self }
    }

    /// Sets what happens to a key whose lease expires without an outcome. Default: [`OnLeaseExpiry::Hold`].
    pub fn on_lease_expiry(self, on_lease_expiry: OnLeaseExpiry) -> Idempotency {
        Idempotency { on_lease_expiry, ..self }
    }

    /// Sets the statuses which mean that the handler had no effect, and which therefore free the key. Default: 401 and
    /// 429. The redirects 307 and 308 always free it.
    #[track_caller]
    pub fn frees(self, statuses: impl IntoIterator<Item = u16>) -> Idempotency {
        let frees: Vec<u16> = statuses.into_iter().collect();
        assert!(frees.iter().all(is_valid_status_code), "frees must be a list of statuses, like [401, 429]");
        Idempotency { frees, ..self }
    }

    /// Sets the largest body of a request with a key. A larger one gets 413. Default: 1 MiB.
    pub fn max_body_bytes(self, max_body_bytes: usize) -> Idempotency {
        Idempotency { max_body_bytes, ..self }
    }

    /// Returns whether a request keeps the attempt of an outer layer, or is a sub-request that stands alone. It fails if
    /// the request has the outer layer's key, and this layer would have begun another attempt.
    fn joins_outer_attempt(&self, outer: &Attempt, head: &Parts) -> Result<bool, Problem> {
        let other = &outer.layer;
        let identity = |layer: &Idempotency| layer.fingerprint.as_ref().map(|select| Arc::as_ptr(select).cast::<()>());
        let options = [
            ("account", (self.account)(head).as_deref() != Some(outer.account())),
            ("scope", self.scope != other.scope),
            ("key_header", !self.key_header.eq_ignore_ascii_case(&other.key_header)),
            ("fingerprint", identity(self) != identity(other)),
            ("lease", self.lease != other.lease),
            ("ttl", self.ttl != other.ttl),
            ("wait", self.wait != other.wait),
            ("on_lease_expiry", self.on_lease_expiry != other.on_lease_expiry),
            ("frees", BTreeSet::from_iter(&self.frees) != BTreeSet::from_iter(&other.frees)),
            ("max_body_bytes", self.max_body_bytes != other.max_body_bytes),
        ];
        let differences: Vec<_> = options.into_iter().filter_map(|(name, differs)| differs.then_some(name)).collect();
        match head.headers.get(&other.key_header) {
            None => return Ok(differences.is_empty()),
            Some(key) if key != outer.key() => return Ok(false),
            Some(_) if differences.is_empty() => return Ok(true),
            Some(_) => {}
        }
        error!(
            path = head.uri.path(),
            differences = differences.join(", "),
            "a route has two idempotency layers that differ: give the outer layer a `when` that leaves the route out"
        );
        // A nested router sees only the end of the path, and records what it has cut off. Any other request comes from a
        // handler, which may have done work.
        let [outer_path, path] = [&outer.uri, &head.uri].map(|uri| uri.path().trim_end_matches('/'));
        if head.method == outer.method && outer_path.ends_with(path) && path_depth(head) == outer.depth {
            outer.state().is_refused_inside = true;
        }
        let detail = "not applied: the route has two idempotency layers that differ".to_owned();
        Err(Problem { detail, ..Problem::handler_failed() })
    }

    pub(super) async fn handle_request(self: Arc<Self>, request: Request, next: InnerService) -> Response {
        let (mut head, body) = request.into_parts();
        let outer = request_admissions(&head.extensions);
        let refuse = |problem: Problem| {
            waive_charges(&outer);
            self.error_response(problem)
        };
        let (account, key) = match self.account_and_key(&mut head) {
            Ok(Some(names)) => names,
            Ok(None) => return call_inner(next, Request::from_parts(head, body)).await,
            Err(problem) => return refuse(problem),
        };
        let (body, fingerprint) = match self.read_body(&head, body).await {
            Ok(read) => read,
            Err(problem) => return refuse(problem),
        };
        // The server drops this future if the client disconnects. The task continues, and keeps its slots.
        let onceward = self.onceward.clone();
        let request = Request::from_parts(head, body.into());
        let task = async move {
            let outcome = self.clone().run_once(&account, &key, &fingerprint, request, next, &outer).await;
            outcome.unwrap_or_else(|problem| self.error_response(problem))
        };
        onceward.run_uncancellable(task).await.unwrap_or_else(|| Problem::handler_failed().into_response())
    }

    /// Builds the response for an error. Its text says `{key_header}` for the header's name.
    fn error_response(&self, problem: Problem) -> Response {
        Problem { detail: problem.detail.replace("{key_header}", &self.key_header), ..problem }.into_response()
    }

    /// Returns the account and the key of a request, or `None` if the layer should just pass it on.
    fn account_and_key(&self, head: &mut Parts) -> Result<Option<(String, String)>, Problem> {
        if head.method.is_safe() || !(self.when)(head) {
            return Ok(None);
        }
        if let Some(outer) = head.extensions.get::<Attempt>() {
            if self.joins_outer_attempt(outer, head)? {
                return Ok(None);
            }
            // Both belong to the outer request.
            head.extensions.remove::<Attempt>();
            head.extensions.insert(OriginalUri(head.uri.clone()));
        }
        let name = &self.key_header;
        let key = match head.headers.get_all(name).iter().collect::<Vec<_>>()[..] {
            [] if self.required => {
                return Err(Problem::invalid(format!(
                    "{name} is missing: send one that is new for each operation, and the same again with each retry"
                )));
            }
            [] => return Ok(None),
            [key] if !is_repeated(key) => {
                str::from_utf8(key.as_bytes()).map_err(|_| Problem::invalid(format!("{name} must be UTF-8")))?
            }
            _ => return Err(Problem::invalid(format!("the request has more than one {name}"))),
        };
        if head.headers.get(header::ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/event-stream")) {
            return Err(Problem::invalid("an {key_header} can't be used with event streams"));
        }
        let account = (self.account)(head).filter(|account| !account.is_empty());
        let nobody = || Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", "the request doesn't say who calls");
        Ok(Some((account.ok_or_else(nobody)?, key.to_owned())))
    }

    /// Reads the whole body, and returns it with the request's fingerprint.
    async fn read_body(&self, head: &Parts, body: Body) -> Result<(Bytes, String), Problem> {
        const ADVICE: &str = "put the idempotency layer outside the one that reads it, or let that pass on the body with \
                              its Content-Length";
        let path = head.uri.path();
        match Limited::new(body, self.max_body_bytes).collect().await.map(|body| body.to_bytes()) {
            Ok(body) => match BodyState::of(head, &body) {
                BodyState::Whole => Ok((body.clone(), self.fingerprint_of(head, &body))),
                BodyState::InDoubt => {
                    warn!(path, "an outer layer may have read the body of a request, so its retries get 422: {ADVICE}");
                    // No other request has this fingerprint, so none gets this one's response.
                    Ok((body, new_id()))
                }
                BodyState::Gone => {
                    error!(path, "the body of the request is gone: {ADVICE}");
                    Err(Problem::unavailable("the {key_header} can't be checked now"))
                }
            },
            Err(error) if error.is::<LengthLimitError>() => {
                let detail = format!("with an {{key_header}}, the body may have {} bytes", self.max_body_bytes);
                Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail))
            }
            // An outer layer has a lower limit.
            Err(error) if successors(error.source(), |&error| error.source()).any(|it| it.is::<LengthLimitError>()) => {
                Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", "the body of the request is too large"))
            }
            Err(_) => Err(Problem::invalid("the body of the request is incomplete")),
        }
    }

    fn fingerprint_of(&self, head: &Parts, body: &[u8]) -> String {
        // A nested router sees only the end of the path.
        let uri = head.extensions.get::<OriginalUri>().map_or(&head.uri, |original| &original.0);
        if let Some(own) = self.fingerprint.as_ref().and_then(|select| select(head, body)) {
            return multipart::digest(&[
                self.scope.as_bytes(),
                head.method.as_str().as_bytes(),
                uri.path().as_bytes(),
                &own,
            ]);
        }
        let target = uri.path_and_query().map_or("", |target| target.as_str());
        let mut parts = [self.scope.as_str(), head.method.as_str(), target].map(str::as_bytes).to_vec();
        parts.extend(multipart::boundary(&head.headers).map_or(vec![body], |found| multipart::split(body, found)));
        multipart::digest(&parts)
    }

    async fn run_once(
        self: Arc<Self>,
        account: &str,
        key: &str,
        fingerprint: &str,
        request: Request,
        next: InnerService,
        outer: &[Arc<Admission>],
    ) -> Result<Response, Problem> {
        let ((mut head, body), attempt_id) = (request.into_parts(), &new_id());
        let &Idempotency { lease, ttl, on_lease_expiry, .. } = &*self;
        let begin = Begin { account, key, fingerprint, attempt_id, lease, ttl, on_lease_expiry };
        let answer = self.onceward.acquire(&begin, self.wait).await;
        if !answer.as_ref().is_ok_and(|answer| answer.status == 201) {
            waive_charges(outer);
        }
        let answer = answer.map_err(begin_error_to_problem)?;
        if answer.status == 200 {
            return stored_response::replay(
                &answer.parse::<Value>().map_err(begin_error_to_problem)?["response"],
                &head.headers,
            );
        }
        let held = self.onceward.to_held_key(&begin, answer.token().map_err(|_| begin_refusal_to_problem(&answer))?);
        let mut renewal = held.spawn_lease_renewal(&begin, Some(RENEW_MAX));
        let (method, uri, depth) = (head.method.clone(), head.uri.clone(), path_depth(&head));
        let attempt = Attempt { held, layer: self.clone(), method, uri, depth, state: Arc::default() };
        head.extensions.insert(attempt.clone());
        // Ask for an uncompressed response, because a retry may come from a client that can't decompress it.
        head.headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let handled = async { stored_response::capture(call_inner(next, Request::from_parts(head, body)).await).await };
        let outcome = AssertUnwindSafe(handled).catch_unwind().await;
        renewal.keep_lease();
        let ended = AttemptState { has_ended: true, ..AttemptState::default() };
        let (state, mut panic) = (std::mem::replace(&mut *attempt.state(), ended), None);
        let (stored, response) = match outcome {
            Ok(Ok(captured)) if !state.has_invalid_event || captured.1.status().as_u16() >= 400 => captured,
            outcome => {
                panic = outcome.err();
                let failed = || Problem::handler_failed().into_response();
                stored_response::capture(failed())
                    .await
                    .unwrap_or_else(|_| (unstorable_result_placeholder(500), failed()))
            }
        };
        let finished = self.complete_or_free_key(attempt.held, state, response.status(), stored).await;
        drop(renewal);
        if let Some(panic) = panic {
            resume_unwind(panic);
        }
        finished.inspect_err(|_| charge_as(outer, response.status())).map(|()| response)
    }

    /// Completes or frees the key. The client gets the handler's response only afterwards, so that no retry can get a
    /// different one.
    async fn complete_or_free_key(
        &self,
        held: HeldKey,
        state: AttemptState,
        status: StatusCode,
        stored: Value,
    ) -> Result<(), Problem> {
        let mut messages = state.events.messages;
        // After these redirects, a client sends the same request with the same key to another target.
        let is_redirect = matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        let is_refused = state.is_refused_inside && status.is_server_error();
        let frees = state.is_released || is_refused || is_redirect || self.frees.contains(&status.as_u16());
        if (frees || status.is_server_error()) && !std::mem::take(&mut messages).is_empty() {
            warn!(%status, "the events of a request that did not succeed are not published");
        }
        if frees {
            held.abandon().await;
            return Ok(());
        }
        match held.complete(stored, messages).await {
            Ok(CompletionOutcome::Stored | CompletionOutcome::NotKept) => Ok(()),
            // Another attempt took over, or a person settled the key. Their response is the valid one.
            Ok(CompletionOutcome::Fenced) => Err(Problem::in_progress()),
            Err(error) => {
                warn!(%error, "the response of an idempotency key is not stored yet");
                let detail = "the request was handled, but its answer is not stored yet: send it again with the same \
                              {key_header}";
                Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome_unknown", detail))
            }
        }
    }
}

/// Returns whether a value is like `k, k`, into which a proxy joins two equal lines of a header.
fn is_repeated(value: &HeaderValue) -> bool {
    let parts: Vec<_> = value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii).collect();
    parts.len() > 1 && parts.iter().all(|part| *part == parts[0])
}

fn begin_error_to_problem(error: Error) -> Problem {
    error!(%error, "an idempotency key can't be checked");
    Problem::unavailable("the {key_header} can't be checked now")
}

/// Converts the response to a `begin` that didn't acquire the key into an error response for the client.
fn begin_refusal_to_problem(answer: &Answer) -> Problem {
    let refusal = answer.error_body();
    match refusal.code.as_str() {
        "in_progress" => Problem::in_progress(),
        "indeterminate" => Problem::new(
            StatusCode::CONFLICT,
            "indeterminate",
            "an earlier request with this {key_header} ended without an answer: it may or may not have been done, and a \
             person must decide",
        ),
        "fingerprint_mismatch" => Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "fingerprint_mismatch",
            "{key_header} is already used: it belongs to a request with another method, path or body",
        ),
        _ if refusal.errors.iter().any(|error| matches!(error.field.as_str(), "key" | "account")) => {
            Problem::invalid("{key_header} and account must each be 1 to 255 bytes without control characters")
        }
        _ => begin_error_to_problem(answer.to_error()),
    }
}

/// Counts the segments of a request's path, with those that nested routers have cut off.
fn path_depth(head: &Parts) -> usize {
    let nested = head.extensions.get::<NestedPath>().map_or("", NestedPath::as_str);
    nested.split('/').chain(head.uri.path().split('/')).filter(|segment| !segment.is_empty()).count()
}
