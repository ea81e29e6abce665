//! The front ends that protect a user's own API, which is called the upstream.
//!
//! - [`proxy`] is the reverse proxy that runs gates.
//! - [`envoy`] is the rate limit service that Envoy calls over gRPC.
//! - [`api`] has the HTTP operations that configure both.
//!
//! The first two have their own listeners, and import neither each other nor `api`.

pub mod api;
pub mod bounds;
pub mod envoy;
pub mod proxy;

use std::sync::Arc;

use onceward_api::App;
use onceward_settings::{GateSettings, Settings};
use proxy::{
    RoundRobin, identify::IdentityCache, jwt::JwtVerifier, receiving::inboxes::LocalInboxes, traffic::RouteTraffic,
    upstreams::UpstreamClient,
};

/// The state that all gates on a node share.
pub struct Gateway {
    /// The node's own API state, through which gates check limits and publish events.
    api: App,
    settings: GateSettings,
    /// The HTTP client for the upstreams of gates.
    upstreams: Arc<UpstreamClient>,
    /// Verifies the JWTs that identify callers, and caches their key sets.
    tokens: JwtVerifier,
    identities: IdentityCache,
    round_robin: RoundRobin,
    pub inboxes: LocalInboxes,
    pub traffic: RouteTraffic,
}

/// The request by which a node finds out whether another one has `gates.listen` set. The response is one byte, which is
/// 0 for no.
pub const HAS_GATE_PORT: &[u8] = b"has gate port";

impl Gateway {
    pub fn has_listener(&self) -> bool {
        self.settings.listen.is_some()
    }

    /// Creates the gateway. Fails with the name of a setting if the file that it refers to can't be read.
    pub fn new(settings: &Settings, api: App) -> Result<Arc<Gateway>, String> {
        let upstreams = Arc::new(UpstreamClient::new(settings)?);
        let (tokens, inboxes) =
            (JwtVerifier::new(upstreams.clone()), LocalInboxes::new(settings.http.max_buffered_bytes as usize));
        let (identities, round_robin) = (IdentityCache::default(), RoundRobin::default());
        Ok(Arc::new(Gateway {
            api,
            settings: settings.gates.clone(),
            upstreams,
            tokens,
            identities,
            round_robin,
            inboxes,
            traffic: RouteTraffic::default(),
        }))
    }
}
