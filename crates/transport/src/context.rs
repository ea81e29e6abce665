//! The state that the dialling tasks and the listening tasks share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use onceward_core::cluster::NodeId;
use onceward_tasks::abort_on_panic;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::limits;
use crate::links::{Hello, PeerAuthorizer, RequestHandler, TrafficClass};
use crate::log_limiter::LogLimiter;
use crate::security::PeerAuth;

/// The timeouts and intervals of peer connections. The defaults are in [`limits`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkTiming {
    pub handshake: Duration,
    pub ping_every: Duration,
    pub dead_after: Duration,
    pub backoff_min: Duration,
    pub backoff_max: Duration,
    pub snapshot_idle: Duration,
}

impl Default for LinkTiming {
    fn default() -> LinkTiming {
        LinkTiming {
            handshake: limits::HANDSHAKE_TIMEOUT,
            ping_every: limits::PING_EVERY,
            dead_after: limits::DEAD_AFTER,
            backoff_min: limits::BACKOFF_MIN,
            backoff_max: limits::BACKOFF_MAX,
            snapshot_idle: limits::SNAPSHOT_IDLE,
        }
    }
}

/// The configuration and state that all of a node's connection tasks share.
pub(crate) struct LinkContext {
    pub security: PeerAuth,
    pub timing: LinkTiming,
    pub authorizer: Arc<dyn PeerAuthorizer>,
    pub handler: Arc<dyn RequestHandler>,
    pub log_limiter: LogLimiter,
    pub inbound: InboundConnections,
    pub stopped: CancellationToken,
    pub tasks: TaskTracker,
}

impl LinkContext {
    /// Returns whether the result of a handshake that has just finished is still valid. During the handshake, this node
    /// may have changed its identity or its decision about the peer, and [`NodeLinks::drop_connections_of`] could not
    /// close the connection yet.
    pub fn is_handshake_still_valid(&self, own: &Hello, peer: &Hello) -> bool {
        self.authorizer.hello() == *own && self.authorizer.admit(peer).is_ok()
    }

    /// Runs a task until the links are stopped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(abort_on_panic(self.stopped.clone().run_until_cancelled_owned(task)));
    }
}

/// The inbound connections: the newest one for each peer and traffic class.
#[derive(Default)]
pub(crate) struct InboundConnections {
    connections: Mutex<HashMap<(NodeId, TrafficClass), CancellationToken>>,
}

impl InboundConnections {
    /// Registers a connection, and closes the previous one of the same peer and traffic class. The peer has abandoned
    /// that one, even if this side hasn't noticed yet.
    pub fn register(&self, node: NodeId, class: TrafficClass, token: CancellationToken) {
        let mut connections = self.connections.lock();
        if let Some(before) = connections.insert((node, class), token) {
            before.cancel();
        }
    }

    pub fn close(&self, node: NodeId) {
        let mut connections = self.connections.lock();
        for class in TrafficClass::ALL {
            if let Some(token) = connections.remove(&(node, class)) {
                token.cancel();
            }
        }
    }
}
