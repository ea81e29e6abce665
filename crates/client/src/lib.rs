//! A client for an Onceward cluster: rate limits, idempotency keys and webhooks. See the README for examples.

#![warn(missing_debug_implementations)]

mod attempts;
mod billing;
mod calls;
mod charges;
mod keys;
mod known_policies;
mod leaders;
mod limits;
#[cfg(feature = "axum")]
pub mod middleware;
mod multipart;
mod once;
mod plans;
mod reservation;
mod retries;
mod send_once;
mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod token;
mod transport;
mod webhooks;

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

pub use billing::{Billing, ChargedPeriod, Credits};
use calls::ApiCall;
pub use keys::{Begin, Begun, Ended, OnLeaseExpiry, StoredResponse};
use known_policies::KnownPolicies;
use leaders::LeaderCache;
pub use limits::{Decision, Limit, LimitResult, Period};
pub use once::{OnceError, OnceOptions, Outcome};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
pub use plans::{Assign, Assignment, Usage};
use reqwest::{Method, header::HeaderMap};
pub use reservation::{Cost, InvalidCost, Reservation, ReserveError};
pub use send_once::{BinaryAnswer, send_once, send_once_binary};
use serde::Deserialize;
use serde_json::{Value, json};
use token::TokenSource;
use transport::Transport;
pub use webhooks::{Webhook, WebhookError};

/// The characters that are percent-encoded in a path segment: all but the unreserved ones of RFC 3986.
const PATH_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The header that marks responses from the fake cluster. The middleware never caches such a denial, because a test may
/// reset the buckets at any time.
#[cfg(any(test, feature = "axum", feature = "testing"))]
const FAKE_HEADER: &str = "onceward-fake";

/// A client for an Onceward cluster. Its calls can run concurrently and in any runtime. All clients of a process share
/// their connections.
#[derive(Clone)]
pub struct Onceward {
    transport: Arc<Transport>,
    token: TokenSource,
    deadline: Duration,
    leaders: Arc<Mutex<LeaderCache>>,
    /// When a proxy or a mock last rejected a completion with a raw response body.
    raw_refused_at: Arc<Mutex<Option<Instant>>>,
    known_policies: KnownPolicies,
    #[cfg(feature = "axum")]
    proxies: middleware::Proxies,
    #[cfg(feature = "axum")]
    rate_claims: Arc<middleware::RateClaims>,
    #[cfg(feature = "axum")]
    on_fail_open: Option<middleware::FailOpenHook>,
    tasks: Arc<tasks::Tasks>,
}

/// Shows no token and no password.
impl fmt::Debug for Onceward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Onceward")
            .field("nodes", &self.transport.node_names())
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There was no definite response before the deadline. The call may have taken effect.
    #[error("no node answers: {0}")]
    Unavailable(String),
    /// The call was rejected. `detail` says what would be accepted.
    #[error("{status} {code}: {detail}")]
    Refused { status: u16, code: String, detail: String },
    #[error("{0}")]
    Client(#[from] reqwest::Error),
}

impl Error {
    /// Creates an error that the client has found by itself, so that it has no HTTP status.
    fn local(code: &str, detail: impl Into<String>) -> Error {
        Error::Refused { status: 0, code: code.to_owned(), detail: detail.into() }
    }
}

/// An HTTP response whose body has been read completely.
#[derive(Debug, Clone)]
pub struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: String,
}

impl Onceward {
    /// Creates a client for at least one node, each like `http://localhost:4001`. The scheme defaults to `http://`. An
    /// invalid URL gives [`Error::Refused`] with the code `invalid_node`, and an invalid `ONCEWARD_PROXIES` the code
    /// `invalid_proxies`.
    pub fn new(nodes: impl IntoIterator<Item = impl Into<String>>) -> Result<Onceward, Error> {
        let nodes: Vec<String> = nodes.into_iter().map(Into::into).collect();
        assert!(!nodes.is_empty(), "a cluster has at least one node");
        let transport = Transport::new(&nodes)?;
        let known_policies = KnownPolicies::of_cluster(transport.node_names());
        Ok(Onceward {
            transport,
            token: TokenSource::Fixed(None),
            deadline: Duration::from_secs(5),
            leaders: Arc::default(),
            raw_refused_at: Arc::default(),
            known_policies,
            #[cfg(feature = "axum")]
            proxies: middleware::Proxies::from_environment()?,
            #[cfg(feature = "axum")]
            rate_claims: Arc::default(),
            #[cfg(feature = "axum")]
            on_fail_open: None,
            tasks: Default::default(),
        })
    }

    /// Sets how long a call may take, including its retries on all nodes.
    pub fn with_deadline(self, deadline: Duration) -> Onceward {
        Onceward { deadline, ..self }
    }

    /// Calls the nodes with this client, for example to use a proxy. By default, no proxy is used.
    ///
    /// # Panics
    ///
    /// Panics after `with_ca`, which can't change whom `http` trusts.
    #[track_caller]
    pub fn with_http(self, http: reqwest::Client) -> Onceward {
        Onceward { transport: self.transport.with_http(&http), ..self }
    }

    /// Trusts the CAs in this PEM file for the nodes, instead of the system's. Nothing else in the process is affected.
    ///
    /// A file without a certificate gives the code `invalid_ca`, and so does a client from [`Onceward::with_http`].
    #[cfg(feature = "https")]
    pub fn with_ca(self, path: impl AsRef<std::path::Path>) -> Result<Onceward, Error> {
        Ok(Onceward { transport: self.transport.with_ca(path.as_ref())?, ..self })
    }

    /// Sets a function for your metrics. A limit's layer calls it with the policies that a request passes without a
    /// node's check, while no node responds or by `on_unavailable: allow`. If it panics, the request still passes.
    #[cfg(feature = "axum")]
    pub fn with_on_fail_open(self, hook: impl Fn(&[&str]) + Send + Sync + 'static) -> Onceward {
        Onceward { on_fail_open: Some(Arc::new(hook)), ..self }
    }

    /// Closes the connections to the nodes once their calls have finished. A later call opens a new one.
    ///
    /// Idle connections also expire by themselves. The connections of a client from [`Onceward::with_http`] are not
    /// closed.
    pub fn close(&self) {
        self.transport.close();
    }

    /// Like [`Onceward::publish_message`], but doesn't return the message id.
    pub async fn publish(&self, app: &str, event_type: &str, event_id: &str, payload: &Value) -> Result<(), Error> {
        self.publish_message(app, event_type, event_id, payload).await.map(drop)
    }

    /// Sends a message to the endpoints of an application, and returns its id. A missing application is created.
    /// Publishing the same `event_id` again sends nothing new.
    pub async fn publish_message(
        &self,
        app: &str,
        event_type: &str,
        event_id: &str,
        payload: &Value,
    ) -> Result<String, Error> {
        #[derive(Deserialize)]
        struct Published {
            id: String,
        }
        let application = json!({ "name": app, "uid": app });
        let body =
            json!({ "eventType": event_type, "eventId": event_id, "payload": payload, "application": application });
        let path = format!("/api/v1/app/{}/msg", utf8_percent_encode(app, PATH_SEGMENT));
        let answer = self.call(&ApiCall::post(app, &path, &body)).await?;
        Ok(answer.expect(&[202])?.parse::<Published>()?.id)
    }

    /// Creates or replaces a policy.
    pub async fn put_policy(&self, name: &str, policy: &Value) -> Result<(), Error> {
        let path = format!("/v1/policies/{}", utf8_percent_encode(name, PATH_SEGMENT));
        self.request(Method::PUT, &path, Some(policy)).await?.expect(&[200, 201, 202])?;
        Ok(())
    }

    /// Makes an arbitrary API call. It may be retried, so a request that changes something needs an id in its body that
    /// makes it idempotent. With `wait_ms` in its query or its body, it may take that much longer than the deadline.
    pub async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Answer, Error> {
        let mut call = ApiCall::new("", method, path, body);
        call.wait = requested_wait(path, body).unwrap_or_default();
        self.call(&call).await
    }
}

/// Returns how long a request asks its node to wait. The node refuses a `wait_ms` that is wrong or too long.
fn requested_wait(path: &str, body: Option<&Value>) -> Option<Duration> {
    let in_query = || path.split(['?', '&']).skip(1).find_map(|pair| pair.strip_prefix("wait_ms=")?.parse().ok());
    let wait_ms: u16 = in_query().or_else(|| body?["wait_ms"].as_u64()?.try_into().ok())?;
    Some(Duration::from_millis(wait_ms.into()))
}

/// The body of an error response from the API.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    code: String,
    detail: Value,
    retry_after_ms: Option<u64>,
    errors: Vec<InvalidField>,
}

#[derive(Debug, Deserialize)]
struct InvalidField {
    field: String,
}

impl Answer {
    async fn read(response: reqwest::Response) -> Result<Answer, reqwest::Error> {
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Ok(Answer { status, headers, body: response.text().await? })
    }

    /// Returns the response if it has one of these statuses, and otherwise [`Error::Refused`].
    pub fn expect(self, statuses: &[u16]) -> Result<Answer, Error> {
        if statuses.contains(&self.status) { Ok(self) } else { Err(self.to_error()) }
    }

    pub fn parse<T: for<'a> Deserialize<'a>>(&self) -> Result<T, Error> {
        serde_json::from_str(&self.body).map_err(|error| Error::Refused {
            status: self.status,
            code: "unexpected".to_owned(),
            detail: format!("the answer can't be read: {error}"),
        })
    }

    fn error_body(&self) -> ErrorBody {
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    fn to_error(&self) -> Error {
        let ErrorBody { code, detail, .. } = self.error_body();
        // In some responses, `detail` is a list of validation errors.
        let detail = detail.as_str().map_or_else(|| detail.to_string(), str::to_owned);
        Error::Refused { status: self.status, code, detail }
    }
}

/// Returns a new random request id. Send the same id with each retry, so that the cluster recognizes it.
pub fn new_id() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the system has randomness");
    format!("{:032x}", u128::from_ne_bytes(bytes))
}

/// Locks a mutex and ignores poisoning, as parking_lot does in the server. This spares users of the client that
/// dependency.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use axum::{Router, http::StatusCode, routing::post};
    use tokio::net::TcpListener;

    use super::*;

    const BEGIN: Begin<'_> = Begin {
        account: "alice",
        key: "k",
        fingerprint: "f",
        attempt_id: "a1",
        lease: Duration::from_secs(30),
        ttl: Duration::from_secs(3_600),
        on_lease_expiry: OnLeaseExpiry::Takeover,
    };

    /// Starts a mock node that gives these responses in order and then repeats the last one. It records the requests.
    async fn node(answers: Vec<(u16, &'static str)>) -> (String, Arc<Mutex<Vec<String>>>) {
        let asked = Arc::new(Mutex::new(Vec::new()));
        let seen = asked.clone();
        let handler = async move |body: String| {
            let mut seen = seen.lock().unwrap();
            let (status, answer) = answers[seen.len().min(answers.len() - 1)];
            seen.push(body);
            (StatusCode::from_u16(status).unwrap(), answer)
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let routes = Router::new().route("/v1/idempotency/begin", post(handler));
        tokio::spawn(async move { axum::serve(listener, routes).await });
        (url, asked)
    }

    fn client(nodes: &[&str]) -> Onceward {
        Onceward::new(nodes.iter().copied()).unwrap().with_deadline(Duration::from_secs(2))
    }

    #[tokio::test]
    async fn failed_call_is_retried_on_another_node_with_the_same_attempt_id() {
        let (first, asked_first) = node(vec![(504, "{}")]).await;
        let (second, asked_second) = node(vec![(503, "{}"), (201, r#"{"state": "started", "token": 7}"#)]).await;
        let onceward = client(&["http://127.0.0.1:1", &first, &second]);
        let begun = onceward.begin(&BEGIN).await.unwrap();
        assert!(matches!(begun, Begun::Started { token: 7 }), "{begun:?}");
        let all = [asked_first.lock().unwrap().clone(), asked_second.lock().unwrap().clone()].concat();
        assert_eq!(all.len(), 4, "each once, then the first two again until the last answered: {all:?}");
        assert!(all.iter().all(|body| *body == all[0] && body.contains(r#""attempt_id":"a1""#)), "{all:?}");
        // After that, the node that responded is called first.
        onceward.begin(&BEGIN).await.unwrap();
        assert_eq!((asked_first.lock().unwrap().len(), asked_second.lock().unwrap().len()), (2, 3));
    }

    #[tokio::test]
    async fn call_fails_at_its_deadline_if_no_node_gives_a_final_response() {
        let (node, asked) = node(vec![(503, "{}")]).await;
        let error = client(&["http://127.0.0.1:1", &node]).begin(&BEGIN).await.unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{error}");
        assert!(asked.lock().unwrap().len() > 2);
    }

    #[tokio::test]
    async fn begin_maps_each_error_code_to_its_own_result() {
        let in_progress = (409, r#"{"code": "in_progress", "retry_after_ms": 250}"#);
        let mismatch = (422, r#"{"code": "fingerprint_mismatch"}"#);
        let indeterminate = (409, r#"{"code": "indeterminate"}"#);
        let (node, _) = node(vec![in_progress, mismatch, indeterminate, (200, "no JSON")]).await;
        let onceward = client(&[&node]);
        let begun = onceward.begin(&BEGIN).await.unwrap();
        assert!(matches!(begun, Begun::InProgress { retry_after } if retry_after == Duration::from_millis(250)));
        assert!(matches!(onceward.begin(&BEGIN).await.unwrap(), Begun::OtherRequest));
        assert!(matches!(onceward.begin(&BEGIN).await.unwrap(), Begun::Indeterminate));
        let error = onceward.begin(&BEGIN).await.unwrap_err();
        assert!(matches!(error, Error::Refused { status: 200, .. }), "{error}");
    }
}
