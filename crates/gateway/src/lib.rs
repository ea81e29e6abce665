//! The front ends that protect somebody else's API.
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
    Turns, identify::Identities, jwt::JwtVerifier, receiving::inboxes::LocalInboxes, traffic::Traffic,
    upstreams::Upstreams,
};

/// The state of gates.
pub struct Gateway {
    /// Gates check limits and publish events as the API does.
    api: App,
    settings: GateSettings,
    /// Connections to the APIs behind gates.
    upstreams: Arc<Upstreams>,
    /// The key sets for tokens that say who calls these APIs.
    tokens: JwtVerifier,
    identities: Identities,
    turns: Turns,
    pub inboxes: LocalInboxes,
    pub traffic: Traffic,
}

/// Nodes ask each other with these bytes whether they have `gates.listen`. The answer is one byte, which is 0 for no.
pub const HAS_GATE_PORT: &[u8] = b"has gate port";

impl Gateway {
    pub fn has_port(&self) -> bool {
        self.settings.listen.is_some()
    }

    /// The error names a setting whose file can't be read.
    pub fn new(settings: &Settings, api: App) -> Result<Arc<Gateway>, String> {
        let upstreams = Arc::new(Upstreams::new(settings)?);
        let (tokens, inboxes) =
            (JwtVerifier::new(upstreams.clone()), LocalInboxes::new(settings.http.max_buffered_bytes as usize));
        let (identities, turns) = (Identities::default(), Turns::default());
        Ok(Arc::new(Gateway {
            api,
            settings: settings.gates.clone(),
            upstreams,
            tokens,
            identities,
            turns,
            inboxes,
            traffic: Traffic::default(),
        }))
    }
}
