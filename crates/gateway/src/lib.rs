//! The doors that stand before somebody's API: [`gates`], which requests pass through, and the rate limit service for
//! [`envoy`]. Each has a listener of its own, and [`routes`] on the node's HTTP port that configure it.

pub mod bounds;
pub mod envoy;
pub mod gates;

use std::sync::Arc;

use gates::{
    Turns, identify::Identities, jwt::JwtVerifier, receiving::inboxes::LocalInboxes, traffic::Traffic,
    upstreams::Upstreams,
};
use onceward_api::{
    App,
    bounds::{LIMITS_BODY_BYTES_MAX, POLICY_BODY_BYTES_MAX},
};
use onceward_http::{
    Routes,
    audit::{
        Audited::{Change, Unaudited},
        Section,
    },
    auth::Access::{Either, Proxy, Unbound},
    routes,
};
use onceward_settings::{GateSettings, Right, Settings};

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

pub fn routes(gateway: &Arc<Gateway>) -> Routes {
    let gates = routes! { gateway;
        gates::routes::list_gates => Unbound(Right::Gates), Unaudited;
        gates::routes::get_gate => Unbound(Right::Gates), Unaudited;
        gates::routes::put_gate => Unbound(Right::Gates), Change(Section::Cluster), POLICY_BODY_BYTES_MAX;
        gates::routes::delete_gate => Unbound(Right::Gates), Change(Section::Cluster);
        gates::routes::explain::explain => Unbound(Right::Gates), Unaudited, bounds::EXPLAIN_BODY_BYTES_MAX;
        gates::routes::account::name_account => Either(Right::Limits, Right::Gates), Unaudited, LIMITS_BODY_BYTES_MAX;
        gates::routes::inboxes::list_inboxes => Unbound(Right::Gates), Unaudited;
        gates::routes::auth::auth => Proxy(Right::Limits), Unaudited;
    };
    gates.merge(routes! { gateway.api;
        envoy::routes::list_domains => Either(Right::Limits, Right::Policies), Unaudited;
        envoy::routes::get_domain => Either(Right::Limits, Right::Policies), Unaudited;
        envoy::routes::put_domain => Unbound(Right::Policies), Change(Section::Cluster), envoy::routes::DOMAIN_BODY_BYTES_MAX;
        envoy::routes::delete_domain => Unbound(Right::Policies), Change(Section::Cluster);
    })
}
