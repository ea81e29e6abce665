//! The transport to the nodes. It makes single tries of calls, and tracks what they reveal about each node's health.
//! Retries are up to the callers.
//!
//! All connections and timeouts run on the client's own thread. So an application runtime that is blocked, idle or shut
//! down neither delays other callers nor makes a node look unresponsive.

mod batch;
mod connections;
mod dns;
mod failure;
mod health;
mod node;
#[cfg(feature = "axum")]
mod outage;
mod queue;

use std::{
    io,
    sync::{Arc, Mutex, OnceLock},
    thread,
    time::Duration,
};

pub(crate) use batch::{BEGIN, BatchKind, CHECK, COMPLETE};
use failure::FailureCause;
pub(crate) use failure::{RetryableError, TransportFailure, outlasts_shedding};
use node::Node;
pub(crate) use node::TrafficClass;
pub(crate) use queue::{BatchableRequest, NodeChoice, TryOutcome};
use reqwest::{Method, RequestBuilder};
use tokio::{
    runtime::{Builder, Handle},
    task::{JoinHandle, JoinSet},
};
use tracing::Instrument;

use crate::{Answer, Error, lock};

const CA_AND_HTTP: &str = "use either with_ca or with_http: give your own HTTP client the CA with tls_certs_only";

/// The content of a PEM file with the CAs that a client trusts.
type CaPem = Arc<[u8]>;

/// The nodes of a cluster, and the queues of requests that wait for them.
pub(crate) struct Transport {
    runtime: Handle,
    nodes: Vec<Arc<Node>>,
    queues: [OnceLock<queue::BatchQueue>; 3],
}

/// The API token and the timeout of a call. Only requests with equal options share a batch.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CallOptions {
    pub token: Option<Arc<str>>,
    pub timeout: Duration,
}

impl Transport {
    pub(crate) fn new(nodes: &[String]) -> Result<Arc<Transport>, Error> {
        let runtime =
            runtime().map_err(|error| Error::Unavailable(format!("the client's thread can't start: {error}")))?;
        let nodes = nodes.iter().map(|node| Node::shared_for_url(node, None)).collect::<Result<_, _>>()?;
        Ok(Arc::new(Transport { runtime, nodes, queues: Default::default() }))
    }

    /// Returns a transport to the same nodes that uses the given HTTP client.
    #[track_caller]
    pub(crate) fn with_http(&self, http: &reqwest::Client) -> Arc<Transport> {
        assert!(!self.nodes[0].connections.has_own_ca(), "{CA_AND_HTTP}");
        let nodes = self.nodes.iter().map(|node| node.with_http(http.clone())).collect();
        Arc::new(Transport { runtime: self.runtime.clone(), nodes, queues: Default::default() })
    }

    /// Returns a transport to the same nodes that trusts only the CAs in a PEM file.
    #[cfg(feature = "https")]
    pub(crate) fn with_ca(&self, path: &std::path::Path) -> Result<Arc<Transport>, Error> {
        if self.nodes[0].connections.is_user_supplied() {
            return Err(Error::local("invalid_ca", CA_AND_HTTP));
        }
        let invalid = |reason: &dyn std::fmt::Display| {
            Error::local("invalid_ca", format!("{} must be a PEM file with certificates: {reason}", path.display()))
        };
        let pem: CaPem = std::fs::read(path).map_err(|error| invalid(&error))?.into();
        if !reqwest::Certificate::from_pem_bundle(&pem).is_ok_and(|certificates| !certificates.is_empty()) {
            return Err(invalid(&"it has none, or one that can't be read"));
        }
        let nodes = self.nodes.iter().map(|node| Node::shared_for_url(&node.url, Some(pem.clone())));
        let nodes = nodes.collect::<Result<_, _>>().map_err(|_| invalid(&"one of them is invalid"))?;
        Ok(Arc::new(Transport { runtime: self.runtime.clone(), nodes, queues: Default::default() }))
    }

    pub(crate) fn close(&self) {
        self.nodes.iter().for_each(|node| node.connections.close());
    }

    pub(crate) fn node_names(&self) -> Vec<&str> {
        self.nodes.iter().map(|node| node.name.as_str()).collect()
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn request(
        &self,
        node: usize,
        method: Method,
        path: &str,
        call_options: &CallOptions,
    ) -> RequestBuilder {
        self.nodes[node].request(method, path, call_options)
    }

    /// Sends an unbatched request. Dropping the future cancels it.
    pub(crate) async fn call(
        &self,
        node: usize,
        request: RequestBuilder,
        timeout: Duration,
        traffic_class: TrafficClass,
    ) -> Result<Answer, TransportFailure> {
        self.run_on_client_thread(self.nodes[node].clone().call(request, timeout, traffic_class)).await
    }

    /// Spawns the future on the client's thread, where it continues even if the caller's runtime shuts down.
    pub(crate) fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime.spawn(future.in_current_span())
    }

    /// Runs the future on the client's thread. It is cancelled if the caller stops waiting.
    async fn run_on_client_thread<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let mut task = JoinSet::new();
        task.spawn_on(future, &self.runtime);
        task.join_all().await.pop().expect("the set has one task")
    }

    /// Awaits the future with a timeout that runs on the client's thread. Returns `None` if it times out.
    pub(crate) async fn timeout_after<T>(&self, time: Duration, future: impl Future<Output = T>) -> Option<T> {
        let limited = {
            let _entered = self.runtime.enter();
            tokio::time::timeout(time, future)
        };
        limited.await.ok()
    }
}

/// Returns the runtime that all clients of a process share. Its thread starts with the first client.
fn runtime() -> io::Result<Handle> {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
    let mut known = lock(&RUNTIME);
    if let Some(handle) = &*known {
        return Ok(handle.clone());
    }
    // The thread builds the runtime itself, because dropping a runtime inside the caller's runtime would panic.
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
