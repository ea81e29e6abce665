//! The way to the nodes: one try of a call, and what it tells about the node. Retries belong to the callers.
//!
//! All connections and timeouts live on one thread of the client's own. So a runtime of the application that is
//! blocked, idle or gone neither holds up another caller nor makes a node look silent.

mod batch;
mod failure;
mod health;
#[cfg(feature = "axum")]
mod outage;
mod queue;

use std::{
    io,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    thread,
    time::Duration,
};

pub(crate) use batch::CHECK;
use failure::Cause;
pub(crate) use failure::{Failed, Failure};
use health::{Health, listen};
#[cfg(feature = "axum")]
pub(crate) use outage::LastVerdict;
pub(crate) use queue::{Check, Route};
use reqwest::{
    Method, RequestBuilder, Response, Url,
    header::{AUTHORIZATION, HeaderValue},
};
use tokio::{
    runtime::{Builder, Handle},
    sync::Semaphore,
    task::{JoinHandle, JoinSet},
};
use tracing::Instrument;

use crate::{Answer, Error};

/// How many calls of one [`Lane`] are in flight at most.
const CALLS_MAX: usize = 128;
/// If a call takes longer, a probe on another connection tells a slow call from a silent node.
const PROBE_AFTER: Duration = Duration::from_millis(250);

/// The nodes of a cluster, and the connections to them.
pub(crate) struct Transport {
    runtime: Handle,
    http: reqwest::Client,
    nodes: Vec<Node>,
    queue: OnceLock<queue::Queue>,
    lanes: [Semaphore; 3],
}

struct Node {
    url: String,
    /// The URL without a password, for messages.
    name: String,
    health: Mutex<Health>,
}

/// Calls other than checks wait only behind those of their own kind. So a flood of new work delays no completion.
#[derive(Clone, Copy)]
pub(crate) enum Lane {
    Begin,
    /// A `begin` that waits on its node for another attempt.
    WaitingBegin,
    Other,
}

/// What all checks in one request to a node have in common.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Terms {
    pub token: Option<Arc<str>>,
    pub timeout: Duration,
}

impl Transport {
    pub(crate) fn new(nodes: &[String], http: reqwest::Client) -> Result<Arc<Transport>, Error> {
        let runtime =
            runtime().map_err(|error| Error::Unavailable(format!("the client's thread can't start: {error}")))?;
        let nodes = nodes.iter().map(|node| Node::parse(node)).collect::<Result<_, _>>()?;
        Ok(Transport::of(runtime, nodes, http))
    }

    /// The same nodes, over other connections.
    pub(crate) fn with_http(&self, http: reqwest::Client) -> Arc<Transport> {
        let fresh = |node: &Node| Node { url: node.url.clone(), name: node.name.clone(), health: Mutex::default() };
        Transport::of(self.runtime.clone(), self.nodes.iter().map(fresh).collect(), http)
    }

    fn of(runtime: Handle, nodes: Vec<Node>, http: reqwest::Client) -> Arc<Transport> {
        let lanes = std::array::from_fn(|_| Semaphore::new(CALLS_MAX));
        Arc::new(Transport { runtime, http, nodes, queue: OnceLock::new(), lanes })
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn request(&self, node: usize, method: Method, path: &str, terms: &Terms) -> RequestBuilder {
        // `supervise` ends a call, so a timeout of the user's HTTP client must not.
        let request = self.http.request(method, format!("{}{path}", self.nodes[node].url)).timeout(Duration::MAX);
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

    /// Sends a request that is no check, and gives it up if the future is dropped.
    pub(crate) async fn call(
        self: &Arc<Self>,
        node: usize,
        request: RequestBuilder,
        timeout: Duration,
        lane: Lane,
    ) -> Result<Answer, Failure> {
        let transport = self.clone();
        self.run(async move {
            let _permit = transport.lanes[lane as usize].acquire().await;
            transport.supervise(node, timeout, transport.exchange(node, request)).await
        })
        .await
    }

    /// Runs the future on the client's thread, also if the caller's runtime ends.
    pub(crate) fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime.spawn(future.in_current_span())
    }

    /// Runs the future on the client's thread, for as long as the caller waits for it.
    async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let mut task = JoinSet::new();
        task.spawn_on(future, &self.runtime);
        task.join_all().await.pop().expect("the set has one task")
    }

    /// `None` if the future takes longer than this, by the clock of the client's thread.
    pub(crate) async fn within<T>(&self, time: Duration, future: impl Future<Output = T>) -> Option<T> {
        let limited = {
            let _entered = self.runtime.enter();
            tokio::time::timeout(time, future)
        };
        limited.await.ok()
    }

    async fn exchange(&self, node: usize, request: RequestBuilder) -> Result<Answer, Failure> {
        Ok(Answer::read(self.send(node, request).await?).await?)
    }

    /// Returns the head of the node's answer. An error of a proxy before the node is no answer.
    async fn send(&self, node: usize, request: RequestBuilder) -> Result<Response, Failure> {
        self.health(node).note_request();
        let response = request.send().await?;
        if response.status().is_server_error() && !response.headers().contains_key("onceward-node") {
            return Err(Failure::of_proxy(&Answer::read(response).await?));
        }
        self.health(node).note_answer();
        Ok(response)
    }

    /// Ends an exchange with a node at its timeout, and notes a failure.
    async fn supervise<T>(
        self: &Arc<Self>,
        node: usize,
        timeout: Duration,
        exchange: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let heard = self.health(node).heard;
        let silence = async {
            let until_probe = PROBE_AFTER.min(timeout / 2);
            listen(until_probe).await;
            self.watch(node);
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
        match failure.cause {
            Cause::Own => {}
            Cause::TimedOut => self.note_silence(node, heard, timeout),
            Cause::Unreachable | Cause::Broken => self.health(node).note_failure(),
        }
        Err(failure.at(&self.nodes[node].name))
    }
}

impl Node {
    /// A node without a scheme has `http://`.
    fn parse(text: &str) -> Result<Node, Error> {
        let given = text.trim();
        // A URL may write an address as one number, but a user means a port by that.
        let is_host = !given.contains(":/") && !given.bytes().all(|byte| byte.is_ascii_digit());
        let url = Url::parse(&if is_host { format!("http://{given}") } else { given.to_owned() }).ok().filter(|url| {
            let has_scheme = matches!(url.scheme(), "http" | "https") && (is_host || given.contains("://"));
            has_scheme && url.query().is_none() && url.fragment().is_none()
        });
        let Some(url) = url else {
            let detail = format!("a node must be a URL like http://localhost:4001, not {text:?}");
            return Err(Error::Refused { status: 0, code: "invalid_node".to_owned(), detail });
        };
        let name = url.origin().ascii_serialization();
        Ok(Node { url: url.as_str().trim_end_matches('/').to_owned(), name, health: Mutex::default() })
    }
}

/// The runtime that all clients of a process share. Its thread starts with the first client.
fn runtime() -> io::Result<Handle> {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
    let mut known = RUNTIME.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*known {
        return Ok(handle.clone());
    }
    // The thread builds its runtime itself, because one that is dropped inside the caller's would panic.
    let (sender, started) = std::sync::mpsc::channel();
    thread::Builder::new().name("onceward-client".to_owned()).spawn(move || {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = sender.send(Ok(runtime.handle().clone()));
                runtime.block_on(std::future::pending())
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    let handle = started.recv().map_err(io::Error::other)??;
    Ok(known.insert(handle).clone())
}
