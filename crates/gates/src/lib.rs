//! What the front ends share about gates and Envoy's domains. It has no listener or handler, and forwards no request.
//!
//! - [`definition`], [`hazards`]: parse and describe a gate, and find what a write would break
//! - [`request`]: matches a request to its route, and plans and checks its limits
//! - [`explain`], [`account`]: the same as a dry run, and for a credential alone
//! - `identify`, `jwt`: who calls; [`upstreams`]: the HTTP client that they share with the proxy
//! - [`receiving`]: the secrets and inboxes of incoming webhooks; [`traffic`]: response counts per route
//! - [`envoy`]: the limits of Envoy's domains

pub mod account;
pub mod bounds;
pub mod definition;
pub mod envoy;
pub mod explain;
pub mod hazards;
mod identify;
mod jwt;
pub mod receiving;
pub mod request;
pub mod traffic;
pub mod upstreams;

use std::sync::Arc;

use identify::IdentityCache;
use jwt::JwtVerifier;
use onceward_services::Services;
use onceward_settings::{GateSettings, Settings};
use receiving::inboxes::LocalInboxes;
use traffic::RouteTraffic;
use upstreams::{UpstreamClient, servers::RoundRobin};

/// The state that all gates on a node share.
pub struct Gateway {
    /// The node's services, through which gates check limits and publish events.
    pub services: Services,
    pub settings: GateSettings,
    /// The HTTP client for the upstreams of gates.
    pub upstreams: Arc<UpstreamClient>,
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
    pub fn new(settings: &Settings, services: Services) -> Result<Arc<Gateway>, String> {
        let upstreams = Arc::new(UpstreamClient::new(settings)?);
        let (tokens, inboxes) =
            (JwtVerifier::new(upstreams.clone()), LocalInboxes::new(settings.http.max_buffered_bytes as usize));
        let (identities, round_robin) = (IdentityCache::default(), RoundRobin::default());
        Ok(Arc::new(Gateway {
            services,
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
