//! One URL of the cluster, and one exchange with it. The URL may lead to several nodes.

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
    Cause, Failure, Terms,
    connections::Connections,
    health::{Health, listen},
};
use crate::{Answer, Error, lock};

/// How many calls of one [`Lane`] are in flight at most.
const CALLS_MAX: usize = 64;
/// If a call takes longer, a probe on another connection tells a slow call from a silent node.
const PROBE_AFTER: Duration = Duration::from_millis(250);
/// With more URLs than this, a process forgets those that no client has.
const SHARED_MAX: usize = 1_000;

pub(super) struct Node {
    url: String,
    /// The URL without a password, for messages.
    pub name: String,
    pub health: Mutex<Health>,
    pub connections: Connections,
    lanes: [Semaphore; 4],
}

/// Calls that share no batch wait only behind those of their own kind. So a flood of new work delays no completion.
#[derive(Clone, Copy)]
pub(crate) enum Lane {
    Begin,
    /// A `begin` that waits on its node for another attempt.
    WaitingBegin,
    /// A call that renews or ends a lease.
    Lease,
    Other,
}

impl Node {
    /// Returns the node that all clients of this process use for a URL.
    pub(super) fn shared(text: &str) -> Result<Arc<Node>, Error> {
        static SHARED: Mutex<BTreeMap<Url, Arc<Node>>> = Mutex::new(BTreeMap::new());
        let (url, mut shared) = (parse(text)?, lock(&SHARED));
        if let Some(node) = shared.get(&url) {
            return Ok(node.clone());
        }
        if shared.len() >= SHARED_MAX {
            shared.retain(|_, node| Arc::strong_count(node) > 1);
        }
        let connections = Connections::to(&url)?;
        let node = Node::new(url.as_str().trim_end_matches('/'), url.origin().ascii_serialization(), connections);
        Ok(shared.entry(url).or_insert(node).clone())
    }

    pub(super) fn with_http(&self, http: reqwest::Client) -> Arc<Node> {
        Node::new(&self.url, self.name.clone(), Connections::of(http))
    }

    fn new(url: &str, name: String, connections: Connections) -> Arc<Node> {
        let lanes = std::array::from_fn(|_| Semaphore::new(CALLS_MAX));
        Arc::new(Node { url: url.to_owned(), name, health: Mutex::default(), connections, lanes })
    }

    pub(super) fn request(&self, method: Method, path: &str, terms: &Terms) -> RequestBuilder {
        // `supervise` ends a call, so a timeout of the user's HTTP client must not.
        let request = self.connections.fresh.request(method, format!("{}{path}", self.url)).timeout(Duration::MAX);
        // The node should give up first, because its 503 or 504 tells more than no answer.
        let timeout_ms = u32::try_from((terms.timeout / 5 * 4).as_millis()).unwrap_or(u32::MAX);
        let request = request.header("onceward-timeout-ms", timeout_ms.max(1));
        let Some(token) = &terms.token else { return request };
        // `bearer_auth` takes only ASCII, so it only reports a token that is no header at all.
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
        lane: Lane,
    ) -> Result<Answer, Failure> {
        let silences = self.health().silences;
        let _permit = self.lanes[lane as usize].acquire().await;
        if self.health().silences != silences {
            return Err(Failure::new(Cause::Own, "the calls before this one got no answer", false).at(&self.name));
        }
        self.supervise(timeout, self.exchange(request)).await
    }

    pub(super) async fn exchange(&self, request: RequestBuilder) -> Result<Answer, Failure> {
        Ok(Answer::read(self.send(request).await?).await?)
    }

    /// Returns the head of the node's answer.
    pub(super) async fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let (http, sent) = (self.connections.kept()?, Instant::now());
        let response = http.execute(request.build()?).await?;
        if response.status().is_server_error() {
            self.connections.try_another_address(sent);
        }
        self.hear(response).await
    }

    /// Asks on a new connection whether any node is alive.
    pub(super) async fn probe(self: Arc<Self>, timeout: Duration) -> Result<(), Failure> {
        let asking = async {
            let response = self.request(Method::GET, "/livez", &Terms { token: None, timeout }).send().await?;
            self.connections.prefer(self.hear(response).await?.remote_addr());
            Ok(())
        };
        tokio::select! {
            biased;
            outcome = asking => outcome,
            () = listen(timeout) => Err(Failure::timed_out(timeout)),
        }
    }

    /// An error of a proxy before the node is no answer.
    async fn hear(&self, response: Response) -> Result<Response, Failure> {
        if response.status().is_server_error() && !response.headers().contains_key("onceward-node") {
            return Err(Failure::of_proxy(&Answer::read(response).await?));
        }
        self.health().note_life();
        Ok(response)
    }

    /// Ends an exchange at its timeout, and notes a failure.
    pub(super) async fn supervise<T>(
        self: &Arc<Self>,
        timeout: Duration,
        exchange: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let (heard, sent) = (self.health().heard, Instant::now());
        let is_silent = || self.health().heard == heard;
        let silence = async {
            let until_probe = PROBE_AFTER.min(timeout / 2);
            listen(until_probe).await;
            if is_silent() {
                self.watch();
            }
            listen(timeout - until_probe).await;
        };
        let failure = tokio::select! {
            biased;
            result = exchange => match result {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            },
            () = silence => Failure::timed_out(timeout),
        };
        if matches!(failure.cause, Cause::TimedOut | Cause::Broken) {
            self.connections.leave(sent);
        }
        if failure.cause == Cause::TimedOut && is_silent() {
            self.health().note_silence(timeout);
        }
        self.health().note_failure(&failure);
        Err(failure.at(&self.name))
    }
}

/// A node without a scheme has `http://`.
fn parse(text: &str) -> Result<Url, Error> {
    let given = text.trim();
    // A URL may write an address as one number, but a user means a port by that.
    let is_host = !given.contains(":/") && !given.bytes().all(|byte| byte.is_ascii_digit());
    let url = Url::parse(&if is_host { format!("http://{given}") } else { given.to_owned() }).ok().filter(|url| {
        let has_scheme = matches!(url.scheme(), "http" | "https") && (is_host || given.contains("://"));
        has_scheme && url.query().is_none() && url.fragment().is_none()
    });
    url.ok_or_else(|| {
        let detail = format!("a node must be a URL like http://localhost:4001, not {text:?}");
        Error::Refused { status: 0, code: "invalid_node".to_owned(), detail }
    })
}
