//! Puts the front doors of a node together. Nothing else knows all of them.

use std::sync::Arc;

use onceward_api::{App, webhooks::UrlGuard};
use onceward_core::audit::Section;
use onceward_gateway::Gateway;
use onceward_http::{Edge, Frontend, Routes, audit::Audited};
use onceward_settings::Settings;
use onceward_shard::Service;
use onceward_web::Console;

use crate::node;

/// These calls are data traffic, or change nothing. All others are audited unless they are a GET.
const NOT_AUDITED: [&str; 14] = [
    "/v1/limits/check",
    "/v1/limits/batch",
    "/v1/limits/refund",
    "/v1/limits/extend",
    "/v1/limits/settle",
    "/v1/idempotency/begin",
    "/v1/idempotency/complete",
    "/v1/idempotency/abandon",
    "/v1/idempotency/extend",
    "/api/v1/app/{app_id}/msg",
    "/api/v1/app/{app_id}/endpoint/{endpoint_id}/send-example",
    "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}/commit",
    "/v1/gates/{gate}/explain",
    "/console/gates",
];

/// A GET of these shows a secret.
const SECRETS: [&str; 6] = [
    "/v1/cluster/backup/shards/{shard}",
    "/api/v1/app/{app_id}/endpoint/{endpoint_id}/secret",
    "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers",
    "/api/v1/operational-webhook/endpoint/{endpoint_id}/secret",
    "/api/v1/operational-webhook/endpoint/{endpoint_id}/headers",
    "/portal/endpoint/{endpoint}",
];

/// Says how an operation or a page is audited.
fn audited(method: &str, path: &str) -> Option<Audited> {
    let below = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
    let section = match path {
        // Any token may call this, but it is for customers.
        "/api/v1/auth/logout" => Section::Tenants,
        _ if below(&["/api/v1/operational-webhook/"]) => Section::Cluster,
        _ if below(&["/api/v1/", "/v1/limits/", "/v1/idempotency/"]) => Section::Services,
        "/v1/policies/{policy}/assignments" => Section::Services,
        _ => Section::Cluster,
    };
    match method {
        "GET" | "HEAD" => SECRETS.contains(&path).then_some(Audited::Secret(section)),
        "POST" if NOT_AUDITED.contains(&path) => None,
        _ => Some(Audited::Change(section)),
    }
}

pub struct Doors {
    pub frontend: Arc<Frontend>,
    pub api: App,
    pub gateway: Arc<Gateway>,
    pub console: Arc<Console>,
}

impl Doors {
    pub fn new(settings: &Settings, service: Arc<dyn Service>, url_guard: Arc<dyn UrlGuard>) -> Result<Doors, String> {
        let frontend = Frontend::new(settings, service.clone());
        let api = App::new(settings, frontend.clone(), service, url_guard, node::clock());
        let gateway = Gateway::new(settings, api.clone())?;
        Ok(Doors { console: Console::new(api.clone(), gateway.clone()), frontend, api, gateway })
    }

    /// What the doors serve on the node's HTTP port.
    pub fn routes(&self) -> Routes {
        let operations = onceward_api::routes(&self.api).merge(onceward_gateway::routes(&self.gateway));
        operations.merge(onceward_web::routes(&self.console)).audited(audited)
    }

    /// Answers the requests of that port.
    pub fn edge(&self) -> Edge {
        Edge::new(self.frontend.clone(), self.routes())
    }
}
