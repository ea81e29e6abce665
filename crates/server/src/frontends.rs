//! Assembles the front ends of a node. No other module depends on all of them.

use std::sync::Arc;

use onceward_api::{App, webhooks::UrlGuard};
use onceward_gateway::Gateway;
use onceward_http::{FrontendState, HttpService, Routes};
use onceward_settings::Settings;
use onceward_shard::NodeService;
use onceward_web::Console;

use crate::node;

pub struct Frontends {
    pub frontend: Arc<FrontendState>,
    pub api: App,
    pub gateway: Arc<Gateway>,
    pub console: Arc<Console>,
}

impl Frontends {
    pub fn new(
        settings: &Settings,
        service: Arc<dyn NodeService>,
        url_guard: Arc<dyn UrlGuard>,
    ) -> Result<Frontends, String> {
        let frontend = FrontendState::new(settings, service.clone());
        let api = App::new(settings, frontend.clone(), service, url_guard, node::clock());
        let gateway = Gateway::new(settings, api.clone())?;
        Ok(Frontends { console: Console::new(api.clone(), gateway.clone()), frontend, api, gateway })
    }

    /// Returns the routes that the front ends serve on the node's HTTP port.
    pub fn routes(&self) -> Routes {
        let operations = onceward_api::routes(&self.api).merge(onceward_gateway::api::routes(&self.gateway));
        let operations = operations.merge(onceward_configuration::routes(&self.api, &self.gateway));
        operations.merge(onceward_web::routes(&self.console))
    }

    /// Builds the request handler for the node's HTTP port.
    pub fn http_service(&self) -> HttpService {
        HttpService::new(self.frontend.clone(), self.routes())
    }
}
