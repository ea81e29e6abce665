//! One URL of the cluster, and the execution of a single request on it. Behind a load balancer, the URL may lead to
//! several nodes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use reqwest::{
    Method, RequestBuilder, Response, Url,
    header::{AUTHORIZATION, HeaderValue},
};
use tokio::sync::Semaphore;

use super::{
    CaPem, CallOptions, FailureCause, TransportFailure,
    connections::ConnectionPool,
    health::{UrlHealth, stall_tolerant_sleep},
};
use crate::{Answer, Error, lock};

/// The most calls of one [`TrafficClass`] that may be in flight.
const CALLS_MAX: usize = 64;
/// How long a call may take before a probe is sent on another connection, to distinguish a slow call from an
/// unresponsive node.
const PROBE_AFTER: Duration = Duration::from_millis(250);
/// The size of the process-wide URL cache at which it drops the URLs that no client uses.
const SHARED_MAX: usize = 1_000;

pub(super) struct Node {
    pub url: String,
    /// The URL without a password, for messages.
    pub name: String,
    pub health: Mutex<UrlHealth>,
    pub connections: ConnectionPool,
    class_permits: [Semaphore; 5],
}

/// The class of an unbatched call. Each class has its own concurrency limit, so that a flood of new work doesn't delay
/// completions.
#[derive(Clone, Copy)]
pub(crate) enum TrafficClass {
    Begin,
    /// A `begin` that long-polls on its node for another attempt to finish.
    WaitingBegin,
    /// Any other call that waits on its node.
    LongPoll,
    /// A call that renews or ends a lease.
    Lease,
    Other,
}

impl Node {
    /// Returns the node that all clients of this process use for a URL, if they trust the same CAs.
    pub(super) fn shared_for_url(text: &str, ca: Option<CaPem>) -> Result<Arc<Node>, Error> {
        type UrlAndCa = (Url, Option<CaPem>);
        static SHARED: Mutex<BTreeMap<UrlAndCa, Arc<Node>>> = Mutex::new(BTreeMap::new());
        let (key, mut shared) = ((parse_node_url(text)?, ca), lock(&SHARED));
        if let Some(node) = shared.get(&key) {
            return Ok(node.clone());
        }
        if shared.len() >= SHARED_MAX {
            shared.retain(|_, node| Arc::strong_count(node) > 1);
        }
        let (url, ca) = &key;
        let connections = ConnectionPool::for_url(url, ca.clone())?;
        let node = Node::new(url.as_str().trim_end_matches('/'), url.origin().ascii_serialization(), connections);
        Ok(shared.entry(key).or_insert(node).clone())
    }

    pub(super) fn with_http(&self, http: reqwest::Client) -> Arc<Node> {
        Node::new(&self.url, self.name.clone(), ConnectionPool::from_client(http))
    }

    fn new(url: &str, name: String, connections: ConnectionPool) -> Arc<Node> {
        let class_permits = std::array::from_fn(|_| Semaphore::new(CALLS_MAX));
        Arc::new(Node { url: url.to_owned(), name, health: Mutex::default(), connections, class_permits })
    }

    pub(super) fn request(&self, method: Method, path: &str, call_options: &CallOptions) -> RequestBuilder {
        // Disable any timeout of the user's HTTP client, because `supervise` enforces ours.
        let request = self.connections.fresh.request(method, format!("{}{path}", self.url)).timeout(Duration::MAX);
        // Give the node a shorter timeout than ours, because its 503 or 504 says more than no response.
        let timeout_ms = u32::try_from((call_options.timeout / 5 * 4).as_millis()).unwrap_or(u32::MAX);
        let request = request.header("onceward-timeout-ms", timeout_ms.max(1));
        let Some(token) = &call_options.token else { return request };
        // `bearer_auth` accepts only ASCII, so use it just to produce the error for a token that isn't a valid header
        // value.
        let Ok(mut value) = HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()) else {
            return request.bearer_auth(token);
        };
        value.set_sensitive(true);
        request.header(AUTHORIZATION, value)
    }

    pub(super) async fn call(
        self: Arc<Self>,
        request: RequestBuilder,
        timeout: Duration,
        traffic_class: TrafficClass,
    ) -> Result<Answer, TransportFailure> {
        let silences = self.health().silences;
        let _permit = self.class_permits[traffic_class as usize].acquire().await;
        if self.health().silences != silences {
            return Err(TransportFailure::new(FailureCause::Own, "the calls before this one got no answer", false)
                .with_node_name(&self.name));
        }
        self.run_with_health_tracking(timeout, self.send_and_read_body(request)).await
    }

    pub(super) async fn send_and_read_body(&self, request: RequestBuilder) -> Result<Answer, TransportFailure> {
        Ok(Answer::read(self.send(request).await?).await?)
    }

    /// Sends the request, and returns the response as soon as its head has arrived.
    pub(super) async fn send(&self, request: RequestBuilder) -> Result<Response, TransportFailure> {
        let (http, sent) = (self.connections.pooled_client()?, Instant::now());
        let response = http.execute(request.build()?).await?;
        if response.status().is_server_error() {
            self.connections.try_another_address(sent);
        }
        self.record_response(response).await
    }

    /// Calls `/livez` on a new connection, to find out whether any node behind the URL is alive.
    pub(super) async fn probe(self: Arc<Self>, timeout: Duration) -> Result<(), TransportFailure> {
        let request = async {
            let response = self.request(Method::GET, "/livez", &CallOptions { token: None, timeout }).send().await?;
            self.connections.prefer_address(self.record_response(response).await?.remote_addr());
            Ok(())
        };
        tokio::select! {
            biased;
            outcome = request => outcome,
            () = stall_tolerant_sleep(timeout) => Err(TransportFailure::timed_out(timeout)),
        }
    }

    /// Records a response as a sign of life. A 5xx from a proxy in front of the node is a failure instead.
    async fn record_response(&self, response: Response) -> Result<Response, TransportFailure> {
        if response.status().is_server_error() && !response.headers().contains_key("onceward-node") {
            return Err(TransportFailure::from_proxy_response(&Answer::read(response).await?));
        }
        self.health().record_activity();
        Ok(response)
    }

    /// Runs an exchange with a timeout, starts probing if the node stays silent, and records any failure.
    pub(super) async fn run_with_health_tracking<T>(
        self: &Arc<Self>,
        timeout: Duration,
        exchange: impl Future<Output = Result<T, TransportFailure>>,
    ) -> Result<T, TransportFailure> {
        let (activity_count, sent) = (self.health().activity_count, Instant::now());
        let is_silent = || self.health().activity_count == activity_count;
        let silence = async {
            let until_probe = PROBE_AFTER.min(timeout / 2);
            stall_tolerant_sleep(until_probe).await;
            if is_silent() {
                self.start_probing();
            }
            stall_tolerant_sleep(timeout - until_probe).await;
        };
        let failure = tokio::select! {
            biased;
            result = exchange => match result {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            },
            () = silence => TransportFailure::timed_out(timeout),
        };
        if matches!(failure.cause, FailureCause::TimedOut | FailureCause::Broken) {
            self.connections.switch_address(sent);
        }
        if failure.cause == FailureCause::TimedOut && is_silent() {
            self.health().record_silence(timeout);
        }
        self.health().record_failure(&failure);
        Err(failure.with_node_name(&self.name))
    }
}

/// Parses a node's URL. The scheme defaults to `http://`.
fn parse_node_url(text: &str) -> Result<Url, Error> {
    let given = text.trim();
    // A URL parser would accept a bare number as an IP address, but the user most likely means a port.
    let is_host = !given.contains(":/") && !given.bytes().all(|byte| byte.is_ascii_digit());
    let url = Url::parse(&if is_host { format!("http://{given}") } else { given.to_owned() }).ok().filter(|url| {
        let has_scheme = matches!(url.scheme(), "http" | "https") && (is_host || given.contains("://"));
        has_scheme && url.query().is_none() && url.fragment().is_none()
    });
    url.ok_or_else(|| {
        Error::local("invalid_node", format!("a node must be a URL like http://localhost:4001, not {text:?}"))
    })
}
