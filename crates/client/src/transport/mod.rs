//! The way to the nodes: one try of a call, and what it tells about the node. Retries belong to the callers.
//!
//! All connections and timeouts live on one thread of the client's own. So a runtime of the application that is
//! blocked, idle or gone neither holds up another caller nor makes a node look silent.

mod addresses;
mod batch;
mod connections;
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

pub(crate) use batch::{BEGIN, CHECK, COMPLETE, Kind};
use failure::Cause;
pub(crate) use failure::{Failed, Failure};
pub(crate) use node::Lane;
use node::Node;
pub(crate) use queue::{Request, Route, Tried};
use reqwest::{Method, RequestBuilder};
use tokio::{
    runtime::{Builder, Handle},
    task::{JoinHandle, JoinSet},
};
use tracing::Instrument;

use crate::{Answer, Error, lock};

/// The nodes of a cluster, and the requests that wait for them.
pub(crate) struct Transport {
    runtime: Handle,
    nodes: Vec<Arc<Node>>,
    queues: [OnceLock<queue::Queue>; 3],
}

/// What all requests in one call to a node have in common.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Terms {
    pub token: Option<Arc<str>>,
    pub timeout: Duration,
}

impl Transport {
    pub(crate) fn new(nodes: &[String]) -> Result<Arc<Transport>, Error> {
        let runtime =
            runtime().map_err(|error| Error::Unavailable(format!("the client's thread can't start: {error}")))?;
        let nodes = nodes.iter().map(|node| Node::shared(node)).collect::<Result<_, _>>()?;
        Ok(Arc::new(Transport { runtime, nodes, queues: Default::default() }))
    }

    /// The same nodes, over other connections.
    pub(crate) fn with_http(&self, http: &reqwest::Client) -> Arc<Transport> {
        let nodes = self.nodes.iter().map(|node| node.with_http(http.clone())).collect();
        Arc::new(Transport { runtime: self.runtime.clone(), nodes, queues: Default::default() })
    }

    pub(crate) fn close(&self) {
        self.nodes.iter().for_each(|node| node.connections.close());
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.nodes.iter().map(|node| node.name.as_str()).collect()
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn request(&self, node: usize, method: Method, path: &str, terms: &Terms) -> RequestBuilder {
        self.nodes[node].request(method, path, terms)
    }

    /// Sends a request that shares no batch, and gives it up if the future is dropped.
    pub(crate) async fn call(
        &self,
        node: usize,
        request: RequestBuilder,
        timeout: Duration,
        lane: Lane,
    ) -> Result<Answer, Failure> {
        self.run(self.nodes[node].clone().call(request, timeout, lane)).await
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
}

/// The runtime that all clients of a process share. Its thread starts with the first client.
fn runtime() -> io::Result<Handle> {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
    let mut known = lock(&RUNTIME);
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
