//! Assembles the front ends of a node. No other module depends on all of them.

use std::sync::Arc;

use onceward_gates::Gateway;
use onceward_http::{FrontendState, HttpService, Routes};
use onceward_services::{Services, webhooks::url_guard::UrlGuard};
use onceward_settings::Settings;
use onceward_shard::NodeService;
use onceward_web::Console;

use crate::node;

pub struct Frontends {
    pub frontend: Arc<FrontendState>,
    pub services: Services,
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
        let services = Services::new(settings, frontend.clone(), service, url_guard, node::clock());
        let gateway = Gateway::new(settings, services.clone())?;
        Ok(Frontends { console: Console::new(services.clone(), gateway.clone()), frontend, services, gateway })
    }

    /// Returns the routes that the front ends serve on the node's HTTP port.
    pub fn routes(&self) -> Routes {
        let operations = onceward_api::routes(&self.services).merge(onceward_gateway::api::routes(&self.gateway));
        let operations = operations.merge(onceward_configuration::routes(&self.services, &self.gateway));
        operations.merge(onceward_web::routes(&self.console))
    }

    /// Builds the request handler for the node's HTTP port.
    pub fn http_service(&self) -> HttpService {
        HttpService::new(self.frontend.clone(), self.routes())
    }
}
