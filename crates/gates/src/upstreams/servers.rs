//! Round-robin load balancing over a gate's upstream servers, which avoids those that were recently unreachable. Each
//! node keeps its own state.

use std::{collections::BTreeMap, error::Error, iter, sync::Arc, time::Duration};

use onceward_core::{
    gates::{GateName, RouteSpec},
    system::Gate,
};
use onceward_http::problem::Problem;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::{UpstreamTarget, connections::UpstreamOrigin};
use crate::{
    Gateway,
    bounds::{SERVER_AVOIDED_FOR, SERVER_LOGGED_EVERY},
};

/// An upstream server that the settings allow, with its recent failures.
pub struct UpstreamServer {
    pub server: UpstreamOrigin,
    unreachable_at: Mutex<Option<Instant>>,
    /// The cause and the time of the last failure that was logged as a warning.
    logged: Mutex<Option<(String, Instant)>>,
}

impl UpstreamServer {
    pub fn new(server: UpstreamOrigin) -> UpstreamServer {
        UpstreamServer { server, unreachable_at: Mutex::default(), logged: Mutex::default() }
    }

    pub fn mark_unreachable(&self, error: &(dyn Error + 'static)) {
        *self.unreachable_at.lock() = Some(Instant::now());
        self.log("can't be reached", error);
    }

    pub fn log_no_response(&self, error: &(dyn Error + 'static)) {
        self.log("didn't answer", error);
    }

    fn log(&self, what: &str, error: &(dyn Error + 'static)) {
        let (cause, server) = (error_chain(error), format!("{}://{}", self.server.0, self.server.1));
        let mut logged = self.logged.lock();
        if logged.as_ref().is_some_and(|(last, at)| *last == cause && at.elapsed() < SERVER_LOGGED_EVERY) {
            return debug!(server, cause, "an upstream {what}");
        }
        warn!(server, cause, "an upstream {what}");
        *logged = Some((cause, Instant::now()));
    }

    fn is_avoided(&self) -> bool {
        let at = *self.unreachable_at.lock();
        at.is_some_and(|at| at.elapsed() < SERVER_AVOIDED_FOR)
    }
}

/// The round-robin position of each gate that has several upstream servers.
#[derive(Default)]
pub struct RoundRobin(Mutex<BTreeMap<GateName, usize>>);

impl RoundRobin {
    /// Puts the servers into the order in which the gate's next request tries them.
    pub fn order_servers(&self, gate: &GateName, servers: &mut [Arc<UpstreamServer>]) {
        if servers.len() < 2 {
            return;
        }
        servers.sort_by_cached_key(|server| server.is_avoided());
        let reachable = servers.iter().take_while(|server| !server.is_avoided()).count();
        let mut turns = self.0.lock();
        let turn = turns.entry(gate.clone()).and_modify(|turn| *turn += 1).or_default();
        servers[..reachable].rotate_left(*turn % reachable.max(1));
    }
}

/// Formats an error with its whole chain of sources. The outermost error of a connection often says only that it
/// failed.
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let all = iter::successors(Some(error), |error| (*error).source());
    all.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

impl Gateway {
    /// Returns the timeouts for a request, and the gate's upstream servers that this node's settings allow, in the
    /// order in which to try them.
    pub fn upstream_target(&self, gate: &Gate, route: &RouteSpec) -> Result<UpstreamTarget, Problem> {
        let allowed = gate.spec.upstream_urls().filter_map(|upstream| {
            self.upstreams.server(upstream).map_err(|why| warn!(upstream, "a gate's upstream must be {why}")).ok()
        });
        let mut servers: Vec<_> = allowed.collect();
        if servers.is_empty() {
            let detail = "not applied: this node may not call the API behind this gate; its log says why";
            return Err(Problem::unavailable(detail));
        }
        self.round_robin.order_servers(&gate.name, &mut servers);
        let [connect_timeout, timeout] = [route.connect_ms(), route.response_ms()].map(Duration::from_millis);
        Ok(UpstreamTarget { servers, connect_timeout, timeout: timeout.into() })
    }
}
